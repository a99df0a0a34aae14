//! Follows the tools that put data into the cluster past its change stream ([`super::imports`]).
//!
//! Their keys go when they end, so a list shows only who is at work now. A watch from an earlier revision also shows who
//! came and went since.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pitr_proto::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::imports::{self, RUNNING};
use crate::backoff::Backoff;
use crate::etcd::{EtcdClient, EtcdError};

/// Events that may wait for the receiver; the follower waits when it is full.
const MAX_QUEUED_EVENTS: usize = 64;

/// A tool that is registered, or was.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Import {
    key: String,
}

impl Import {
    /// Reads the key of one.
    pub fn new(key: impl Into<String>) -> Self {
        Import { key: key.into() }
    }

    /// Its key in PD's etcd.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The last part of its key, which is unique.
    pub fn name(&self) -> &str {
        self.key.rsplit('/').next().unwrap_or_default()
    }

    /// Returns whether this is `restore point` of ours, which informs the logs itself.
    pub fn is_ours(&self) -> bool {
        self.name().starts_with(imports::OWN_NAME)
    }

    /// Returns whether this is the removal of a volume that we have restored.
    pub fn is_removal(&self) -> bool {
        self.name().starts_with(imports::REMOVAL_NAME)
    }

    /// Returns whether this is a restore by BR. `br restore point` writes rows with their old commit timestamps, which a
    /// change stream delivers without their prewrites.
    pub fn is_br_restore(&self) -> bool {
        let kind = self.key.strip_prefix(RUNNING).unwrap_or_default();
        kind.starts_with("/restore/") && !self.is_ours()
    }
}

/// What a tool did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportEvent {
    /// It registered itself.
    Began {
        /// Who.
        import: Import,
        /// It had written nothing at this revision.
        revision: i64,
    },
    /// Its registration is gone: it has ended, or died.
    Ended(Import),
}

/// Follows every tool on the current runtime until the receiver is dropped. Those are reported too that ended after the
/// revision `since`, unless etcd has forgotten them. The end of those in `running`, which the caller knows, is always reported.
pub fn follow(
    etcd: Arc<EtcdClient>,
    since: i64,
    running: BTreeSet<Import>,
) -> mpsc::Receiver<ImportEvent> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
    let known = Known { running, since };
    tokio::spawn(async move {
        tokio::select! {
            () = follow_for_ever(&etcd, known, &sender) => {}
            () = sender.closed() => {}
        }
    });
    receiver
}

async fn follow_for_ever(etcd: &EtcdClient, mut known: Known, events: &mpsc::Sender<ImportEvent>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3), 23);
    let mut position = Position {
        next_revision: Some(known.since + 1),
        must_list: true,
    };
    loop {
        let Err(error) = follow_once(etcd, &mut known, &mut position, events).await else {
            return;
        };
        if matches!(error, EtcdError::Compacted { .. }) {
            position = Position {
                next_revision: None,
                must_list: true,
            };
        }
        tracing::debug!(%error, "following imports and restores again");
        sleep(backoff.next_delay()).await;
    }
}

/// From where an interrupted watch resumes.
struct Position {
    /// `None`: behind the next list.
    next_revision: Option<i64>,
    must_list: bool,
}

/// Returns with an error when anything breaks, with `Ok` when nobody listens any more.
async fn follow_once(
    etcd: &EtcdClient,
    known: &mut Known,
    position: &mut Position,
    events: &mpsc::Sender<ImportEvent>,
) -> Result<(), EtcdError> {
    if position.must_list {
        let (keys, revision) = imports::running_since(etcd).await?;
        for event in known.list(keys) {
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
        position.next_revision.get_or_insert(revision + 1);
        position.must_list = false;
    }
    let from = position.next_revision.unwrap_or_default();
    let mut watch = etcd.watch_prefix(RUNNING.as_bytes(), from).await?;
    loop {
        for event in watch.next().await?.events {
            let is_put = event.r#type() == EventType::Put;
            let kv = event.kv.unwrap_or_default();
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            let found = if is_put {
                known.put(key, kv.mod_revision)
            } else {
                known.delete(key)
            };
            for event in found {
                if events.send(event).await.is_err() {
                    return Ok(());
                }
            }
            position.next_revision = Some(kv.mod_revision + 1);
        }
    }
}

/// Who is at work, as far as it was reported.
#[derive(Debug)]
struct Known {
    running: BTreeSet<Import>,
    /// The revision after which events are reported.
    since: i64,
}

impl Known {
    /// Takes a list of all keys, each with the revision of its registration.
    fn list(&mut self, keys: Vec<(String, i64)>) -> Vec<ImportEvent> {
        let now: BTreeMap<Import, i64> = keys
            .into_iter()
            .map(|(key, revision)| (Import::new(key), revision))
            .collect();
        let ended = self.running.iter().filter(|old| !now.contains_key(old));
        let mut events: Vec<_> = ended.cloned().map(ImportEvent::Ended).collect();
        for (import, revision) in &now {
            if !self.running.contains(import) {
                events.push(ImportEvent::Began {
                    import: import.clone(),
                    revision: *revision,
                });
            }
        }
        self.running = now.into_keys().collect();
        events
    }

    fn put(&mut self, key: String, revision: i64) -> Vec<ImportEvent> {
        let import = Import::new(key);
        // BR writes its key again when its lease has ended.
        if self.running.insert(import.clone()) {
            vec![ImportEvent::Began { import, revision }]
        } else {
            Vec::new()
        }
    }

    fn delete(&mut self, key: String) -> Vec<ImportEvent> {
        let import = Import::new(key);
        let mut events = Vec::new();
        if !self.running.remove(&import) {
            // It ended before the first list, and began before the first event.
            events.push(ImportEvent::Began {
                import: import.clone(),
                revision: self.since,
            });
        }
        events.push(ImportEvent::Ended(import));
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_BR: &str = "/tidb/brie/import/restore/restore-5f0c";
    const OF_LIGHTNING: &str = "/tidb/brie/import/lightning/1-7";

    #[test]
    fn tools_are_told_apart_by_their_keys() {
        let ours = Import::new(format!("{RUNNING}/restore/{}host-1", imports::OWN_NAME));
        assert!(ours.is_ours() && !ours.is_br_restore());
        assert!(Import::new(OF_BR).is_br_restore());
        assert_eq!(Import::new(OF_BR).name(), "restore-5f0c");
        let lightning = Import::new(OF_LIGHTNING);
        assert!(!lightning.is_ours() && !lightning.is_br_restore());
    }

    #[test]
    fn every_tool_is_reported_once_also_one_that_came_and_went_unseen() {
        let mut known = Known {
            running: BTreeSet::new(),
            since: 3,
        };
        let (br, lightning) = (Import::new(OF_BR), Import::new(OF_LIGHTNING));
        let began = |import: &Import, revision| ImportEvent::Began {
            import: import.clone(),
            revision,
        };
        let ended = |import: &Import| ImportEvent::Ended(import.clone());
        assert_eq!(known.list(vec![(OF_BR.to_owned(), 5)]), [began(&br, 5)]);
        assert_eq!(known.put(OF_BR.to_owned(), 6), []);
        assert_eq!(
            known.delete(OF_LIGHTNING.to_owned()),
            [began(&lightning, 3), ended(&lightning)]
        );
        assert_eq!(
            known.list(vec![(OF_LIGHTNING.to_owned(), 8)]),
            [ended(&br), began(&lightning, 8)]
        );
    }
}
