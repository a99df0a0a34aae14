//! The checkpoints in an archive (`<store>.ts`), without those that are damaged.
//!
//! They have no checksum, and one that is ahead of PD ends the log for good ([`history`](crate::history)). So such a value counts only
//! if it is possible at all, and is not what PD has recorded with one wrong bit. A rollback may cause the same difference by chance, so
//! the value does count if another store has it too.

use bytes::Bytes;
use pitr_archive::catalog;
use pitr_archive::open::{is_flipped, is_impossible_checkpoint};
use pitr_cluster::tasks::{Task, TaskRegistry};
use pitr_env::SystemClock;
use pitr_format::{Ts, checkpoint_ts, object_name};
use pitr_storage::{SharedStorage, StorageErrorKind, empty_if_oversized};

use crate::claim::object;
use crate::error::AuthorityError;

/// The checkpoints that an archive records.
pub(crate) struct StoredCheckpoints {
    /// The checkpoint in the claim. A TiKV that writes its log itself begins again with a smaller one when it is set back.
    claimed: Ts,
    objects: Vec<StoredCheckpoint>,
}

struct StoredCheckpoint {
    path: String,
    bytes: Bytes,
    /// `None` if the object is damaged.
    ts: Option<Ts>,
}

impl StoredCheckpoints {
    /// Reads all of them. `start` is that of the running task, or zero. Fails if the archive is closed.
    pub(crate) async fn read(storage: &SharedStorage, start: Ts) -> Result<Self, AuthorityError> {
        let clock = SystemClock::new();
        let claim = object::read(storage).await?.map(|standing| standing.claim);
        let closed_at = match &claim {
            Some(claim) => claim.closed.then_some(claim.checkpoint),
            None => {
                let stored = catalog::read(storage.as_ref(), &clock).await?;
                stored.catalog.closed_at()
            }
        };
        if let Some(reached) = closed_at {
            let uri = storage.uri();
            return Err(AuthorityError::Closed { uri, reached });
        }

        let claimed = claim.as_ref().map_or(Ts::ZERO, |claim| claim.checkpoint);
        let dated = claim.map_or(Ts::ZERO, |claim| claim.checkpoint.max(start));
        let mut listed = storage.list(object_name::CHECKPOINT_DIR).await?;
        listed.retain(|object| object.path.ends_with(object_name::CHECKPOINT_SUFFIX));
        let mut objects = Vec::new();
        let mut archived = None;
        for path in listed.into_iter().map(|object| object.path) {
            let bytes = match empty_if_oversized(storage.get(&path).await) {
                Ok(bytes) => bytes,
                Err(error) if error.is_not_found() => continue,
                Err(error) if error.is_archived() => {
                    archived = Some(error);
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let ts = match checkpoint_ts::decode(&bytes) {
                Ok(ts) if is_impossible_checkpoint(storage.as_ref(), &clock, ts, dated).await? => {
                    None
                }
                decoded => decoded.ok(),
            };
            objects.push(StoredCheckpoint { path, bytes, ts });
        }

        let found = StoredCheckpoints { claimed, objects };
        // That of a store that left long ago. Those that were written since reach as far.
        match archived {
            Some(error) if found.reached().is_zero() => Err(error.into()),
            _ => Ok(found),
        }
    }

    /// The largest one; zero without any.
    pub(crate) fn reached(&self) -> Ts {
        let intact = self.objects.iter().filter_map(|object| object.ts);
        intact.fold(self.claimed, Ts::max)
    }

    /// Marks those as damaged that one wrong bit has put ahead of `known`, the checkpoint of the task in PD.
    pub(crate) async fn compare_with_pd(
        &mut self,
        tasks: &TaskRegistry,
        task: &Task,
        known: Ts,
    ) -> Result<(), AuthorityError> {
        if self.reached() <= known {
            return Ok(());
        }

        let published = tasks.storage_checkpoints(&task.name).await?;
        let values: Vec<_> = self.objects.iter().filter_map(|object| object.ts).collect();
        for object in &mut self.objects {
            let Some(ts) = object.ts.filter(|ts| *ts > known) else {
                continue;
            };

            // A store writes the object before it reports to PD, so the object may have either value.
            let records = [published_in(&published, &object.path), Some(known)];
            let is_suspect = records
                .iter()
                .flatten()
                .any(|recorded| is_flipped(ts.get(), recorded.get()));
            let is_repeated = values.iter().filter(|other| **other == ts).count() > 1;
            if is_suspect && !is_repeated {
                object.ts = None;
            }
        }
        Ok(())
    }

    /// Replaces the damaged ones among the wanted paths with what PD has recorded.
    pub(crate) async fn rewrite_damaged(
        &self,
        tasks: &TaskRegistry,
        storage: &SharedStorage,
        task: &Task,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), AuthorityError> {
        for object in &self.objects {
            if object.ts.is_some() || !is_wanted(&object.path) {
                continue;
            }

            let published = tasks.storage_checkpoints(&task.name).await?;
            let ts = published_in(&published, &object.path).unwrap_or(Ts::new(task.info.start_ts));
            let bytes = Bytes::copy_from_slice(&checkpoint_ts::encode(ts));
            let replaced = storage.replace(&object.path, &object.bytes, bytes.clone().into());
            match replaced.await {
                // Its store has written a newer one meanwhile.
                Err(error) if error.kind == StorageErrorKind::AlreadyExists => continue,
                // This storage cannot do it.
                Err(error) if error.kind == StorageErrorKind::InvalidConfig => {
                    storage.put(&object.path, bytes.into()).await?;
                }
                replaced => replaced?,
            }
            tracing::warn!("{} was damaged, and was written again", object.path);
        }
        Ok(())
    }
}

/// The checkpoint that the store of this object last reported to PD.
fn published_in(published: &[(u64, Ts)], path: &str) -> Option<Ts> {
    published
        .iter()
        .find(|(store, _)| object_name::checkpoint_path(*store) == path)
        .map(|(_, ts)| *ts)
}
