//! Follows the restores and imports that are registered in PD. Their keys are noted elsewhere, so what they cause is no unlogged change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pitr_cluster::tasks::import_events::{self, Import, ImportEvent};
use pitr_format::catalog::UnloggedKind;
use pitr_tikv::cluster::Cluster;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A store may show a request some seconds after it has answered it.
pub(super) const COUNTER_DELAY: Duration = Duration::from_secs(10);

pub(super) struct RegisteredImports {
    events: mpsc::Receiver<ImportEvent>,
    /// Those that run or have just ended, each with the time of its end.
    recent: BTreeMap<Import, Option<Instant>>,
}

impl RegisteredImports {
    /// Includes those that have ended after the revision `since`.
    pub fn follow(cluster: &Cluster, since: i64) -> Self {
        RegisteredImports {
            events: import_events::follow(cluster.etcd.clone(), since, BTreeSet::new()),
            recent: BTreeMap::new(),
        }
    }

    /// Whether none was running or had just ended when [`Self::explained`] was called last.
    pub fn are_idle(&self) -> bool {
        self.recent.is_empty()
    }

    /// Returns the kinds of changes that those cause which have run since shortly before this was asked last.
    pub fn explained(&mut self) -> BTreeSet<UnloggedKind> {
        while let Ok(event) = self.events.try_recv() {
            match event {
                ImportEvent::Began { import, .. } => self.recent.insert(import, None),
                ImportEvent::Ended(import) => self.recent.insert(import, Some(Instant::now())),
            };
        }

        let kinds = self.recent.keys().flat_map(caused_by).copied().collect();
        self.recent
            .retain(|_, ended| ended.is_none_or(|at| at.elapsed() < COUNTER_DELAY));
        kinds
    }
}

fn caused_by(import: &Import) -> &'static [UnloggedKind] {
    if import.is_removal() {
        &[UnloggedKind::RangeDelete]
    } else if import.is_ours() {
        &[UnloggedKind::Ingest]
    } else {
        // The note of another tool covers all of TiDB's keys.
        &[UnloggedKind::Ingest, UnloggedKind::SchemaChange]
    }
}
