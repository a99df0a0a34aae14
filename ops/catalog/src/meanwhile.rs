//! Recognizes failures of a command that read an archive while it was truncated. Without this, the objects that it misses would
//! be reported as damage.

use std::collections::BTreeSet;
use std::sync::Arc;

use pitr_archive::Archive;
use pitr_archive::open::truncated_to;
use pitr_archive::states::STATES_DIR;
use pitr_env::SystemClock;
use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;

use super::references::References;
use super::running::{Standing, running};
use crate::snapshot_folders::{self, folder_of, list_path};

/// The state of an archive when a command began to read it.
#[derive(Clone)]
pub struct Watch {
    storage: SharedStorage,
    /// Up to where it had been truncated.
    before: Ts,
    /// The truncation that was running.
    at_work: Option<Arc<Standing>>,
}

impl Watch {
    /// Reads it.
    pub async fn begin(storage: &SharedStorage) -> Result<Watch, Failure> {
        Ok(Watch {
            storage: storage.clone(),
            before: truncated_to(storage.as_ref(), &SystemClock::new()).await?,
            at_work: running(storage).await?.map(Arc::new),
        })
    }

    /// [`Watch::begin`] for an archive that has just been opened.
    pub async fn of(archive: &Archive) -> Result<Watch, Failure> {
        Ok(Watch {
            storage: archive.storage().clone(),
            before: archive.info.truncate_safepoint,
            at_work: running(archive.storage()).await?.map(Arc::new),
        })
    }

    /// Returns the failure of the command, with the truncation as the reason if it can be one.
    pub async fn explain(&self, failure: Failure) -> Failure {
        use Code::*;
        let may_be = [
            ArchiveDamaged,
            ArchiveIncomplete,
            NoBackupMeta,
            // No snapshot is left with which a restore can begin.
            NotProvenEmpty,
            ObjectNotFound,
            OutsideWindow,
        ];
        // The reader of a long-term state finds out from the index whether that was deleted.
        let object = failure.details.object.as_deref();
        let is_of_state = object.is_some_and(|object| object.starts_with(STATES_DIR));
        if is_of_state || !may_be.contains(&failure.code) {
            return failure;
        }
        // Without an answer the failure stays as it is.
        match self.reason(&failure).await {
            Ok(Some((reason, action))) => Failure {
                code: TruncationRunning,
                what: format!(
                    "{reason}, and data that was being read is gone: {}",
                    failure.what
                ),
                action,
                ..failure
            },
            _ => failure,
        }
    }

    /// [`Watch::explain`] for the failure in a result.
    pub async fn explained<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        match result {
            Err(failure) => Err(self.explain(failure).await),
            done => done,
        }
    }

    async fn reason(&self, failure: &Failure) -> Result<Option<(String, Advice)>, Failure> {
        // Only a truncation that has moved the begin of the archive makes a time unavailable.
        let is_of_time = failure.code == Code::OutsideWindow;
        let now = truncated_to(self.storage.as_ref(), &SystemClock::new()).await?;
        if now > self.before {
            let begin = time::line(now);
            let reason = format!("the archive was truncated meanwhile, and begins at {begin} now");
            return Ok(Some((reason, again("choose a time from then on, and "))));
        }
        if is_of_time {
            return Ok(None);
        }
        if let Some(truncation) = running(&self.storage).await? {
            let reason = format!("the archive is being truncated by {}", truncation.who());
            let action = format!("{}; then run the command again", truncation.action());
            return Ok(Some((reason, action.into())));
        }
        if let Some(truncation) = &self.at_work {
            let reason = format!(
                "the archive was truncated meanwhile by {}",
                truncation.who()
            );
            return Ok(Some((reason, again(""))));
        }
        let object = failure.details.object.as_deref().unwrap_or_default();
        // Only a truncation that moves the begin of the archive removes the snapshot there.
        let Some((at, folder)) = folder_of(object).filter(|(at, _)| *at != now) else {
            return Ok(None);
        };
        // A truncation updates the catalog first.
        let recorded = pitr_archive::catalog::read(self.storage.as_ref(), &SystemClock::new())
            .await?
            .catalog;
        if recorded
            .snapshot(&folder)
            .is_some_and(|entry| entry.list_digest.is_some())
            || self.storage.head(&list_path(&folder)).await?.is_some()
        {
            return Ok(None);
        }
        // Files to which newer snapshots refer have to be there without it.
        let listed = snapshot_folders::objects(&self.storage).await?;
        let references =
            References::read(&self.storage, &recorded, &listed, &BTreeSet::new()).await?;
        if references.contains(object) {
            return Ok(None);
        }
        let reason = format!("the snapshot of {} was removed meanwhile", time::line(at));
        Ok(Some((reason, again(""))))
    }
}

fn again(first: &str) -> Advice {
    advice![
        "{first}run the command again. ",
        command!["keep", "NAME", Archive],
        " protects a point in time from deletion while it is read"
    ]
}

#[cfg(test)]
mod tests {
    use pitr_format::lock;
    use pitr_format::object_name::TRUNCATE_SAFEPOINT;

    use super::*;
    use crate::fixture::storage;

    async fn put(storage: &SharedStorage, path: &str, text: &str) {
        let text = text.to_owned().into_bytes();
        storage.put(path, text.into()).await.unwrap();
    }

    fn missing(object: &str) -> Failure {
        let damage = pitr_archive::Damage::new(object, "the object is missing");
        Failure::from(pitr_archive::ArchiveError::Damage(damage)).effect("nothing was written")
    }

    #[tokio::test]
    async fn what_a_truncation_took_away_is_not_called_damage() {
        let storage = storage();
        let watch = Watch::begin(&storage).await.unwrap();
        let damage = missing("v1/x.log");
        assert_eq!(watch.explain(damage.clone()).await, damage);
        let other = Failure::new(Code::StorageDenied, "no");
        put(&storage, lock::TRUNCATING, "{}").await;
        assert_eq!(watch.explain(other.clone()).await, other);
        let no_snapshot = Failure::new(Code::NotProvenEmpty, "bases/1/2.sst is missing");
        assert_eq!(
            watch.explain(no_snapshot).await.code,
            Code::TruncationRunning
        );
        let told = watch.explain(damage.clone()).await;
        assert_eq!(
            (told.code, &*told.effect),
            (Code::TruncationRunning, "nothing was written")
        );
        assert!(
            told.what.contains("is being truncated") && told.what.contains("v1/x.log"),
            "{told}"
        );

        let during = Watch::begin(&storage).await.unwrap();
        storage.delete(lock::TRUNCATING).await.unwrap();
        let told = during.explain(damage.clone()).await;
        assert!(told.what.contains("was truncated meanwhile by"), "{told}");

        put(&storage, TRUNCATE_SAFEPOINT, "470630700887572481").await;
        let told = watch.explain(damage.clone()).await;
        assert!(told.what.contains("470630700887572481"), "{told}");
        // The next command begins with the archive as it is now.
        let next = Watch::begin(&storage).await.unwrap();
        assert_eq!(next.explain(damage.clone()).await, damage);
    }

    #[tokio::test]
    async fn a_snapshot_that_was_removed_is_named() {
        let storage = storage();
        put(&storage, "bases/470630700887572481/backupmeta", "").await;
        let watch = Watch::begin(&storage).await.unwrap();
        let damage = missing("bases/470630700887572481/1/2_write.sst");
        assert_eq!(watch.explain(damage.clone()).await, damage);
        storage
            .delete("bases/470630700887572481/backupmeta")
            .await
            .unwrap();
        let told = watch.explain(damage).await;
        assert!(told.what.contains("the snapshot of"), "{told}");
    }
}
