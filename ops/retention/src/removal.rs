//! Deletes what a [`Retention`] has planned, under the lock of truncations. An object that cannot be deleted does not keep the others.

use std::time::Duration;

use futures::StreamExt;
use jiff::Timestamp;
use pitr_archive::Archive;
use pitr_archive::open::truncated_to;
use pitr_archive::sorted::remove_useless;
use pitr_archive::truncation::{Truncation, delete};
use pitr_buckets::listing::Listing;
use pitr_catalog::references::References;
use pitr_catalog::running::Lock;
use pitr_catalog::snapshot_folders::{self, finished, is_referring, list_path};
use pitr_catalog::{catalog, upgrade};
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_format::object_name::{ROOT_DIR, SNAPSHOT_HEAD, log_folder, oldest_change};
use pitr_storage::{ObjectVersion, SharedStorage, StorageError};

use super::{Retention, going, long_term};

const CONCURRENT_DELETIONS: usize = 16;
/// Metas or files that are deleted before the lock is checked again.
const BATCH: usize = 128;
/// A temporary file in a directory that has not changed for so long belongs to a process that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// The first reason why something that has expired remains.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Option<Failure>);

impl Leftovers {
    /// Returns the value of a step that has succeeded.
    pub fn note<T>(&mut self, result: Result<T, impl Into<Failure>>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.0.get_or_insert_with(|| error.into());
                None
            }
        }
    }

    pub fn into_result(self) -> Result<(), Failure> {
        let Some(failure) = self.0 else {
            return Ok(());
        };
        let effect = "the archive was truncated, but some expired objects remain; the next truncation tries them again";
        if failure.code == Code::StorageDenied {
            let action = "allow this process to read and delete the object, or delete it yourself";
            return Err(failure.effect(effect).action(action));
        }
        Err(failure.effect(effect))
    }
}

/// One attempt, while it holds the lock. Its methods fail only if nothing more may be deleted.
struct Removal<'a> {
    plan: &'a Retention,
    storage: &'a SharedStorage,
    lock: Lock,
    leftovers: Leftovers,
}

impl Retention {
    /// `gone` hears of each flush.
    pub(super) async fn remove_under_lock(&self, gone: impl Fn()) -> Result<Leftovers, Failure> {
        let storage = self.timeline.storage();
        let mut removal = Removal {
            plan: self,
            storage,
            lock: Lock::take(storage, Timestamp::now()).await?,
            leftovers: Leftovers::default(),
        };
        let removed = Box::pin(removal.run(gone)).await;
        removal.lock.release(storage).await;
        removed?;

        // This walks the whole directory, which may take longer than the lock lasts.
        if let Err(error) = storage.remove_leftovers(ABANDONED_AFTER).await {
            tracing::info!(%error, "cannot delete the temporary files of killed processes");
        }
        Ok(removal.leftovers)
    }
}

impl Removal<'_> {
    async fn run(&mut self, gone: impl Fn()) -> Result<(), Failure> {
        let (plan, storage) = (self.plan, self.storage);
        let archive = Archive::open(storage.clone(), plan.timeline.archive().env().clone()).await?;
        let listed = snapshot_folders::objects(storage).await?;
        let finished = finished(&listed);
        plan.require_allowed(&archive, &finished).await?;
        Box::pin(upgrade::unless_in_use(&archive)).await?;
        let catalog = catalog::reconcile_with(&archive, &finished).await?;
        // Read again: a snapshot may have been finished since the plan was made.
        let references =
            References::read(storage, &catalog, &listed, &going(&plan.snapshots)).await?;

        // First, so that a reader that misses an object finds the reason.
        let truncation = &plan.sweep.truncation;
        let forget = |catalog: &mut Catalog| {
            // An entry without a list remains while the log has its time, so that a copy can tell this from a rollback.
            for entry in &mut catalog.snapshots {
                if plan.snapshots.contains(&entry.folder) {
                    entry.list_digest = None;
                    entry.uses.clear();
                }
            }
            catalog::truncate(catalog, truncation.until);
        };
        self.write_safepoint(&archive).await?;
        catalog::record(&archive, forget).await?;

        self.remove_snapshots(&catalog, &listed, references).await?;
        for page in plan.expired_metas.pages() {
            for metas in page?.chunks(BATCH) {
                self.hold_lock().await?;
                self.leftovers
                    .note(Truncation::remove(&archive, metas, &gone).await);
            }
        }
        self.remove_unreferenced_logs().await?;
        self.leftovers.note(remove_useless(storage).await);
        if let Some(damage) = plan.sweep.unreadable.first() {
            let failure = Failure::from_error(Code::ArchiveDamaged, damage)
                .at(storage.uri())
                .action("recover the meta from a copy, or delete it once its flush has expired");
            self.leftovers.0.get_or_insert(failure);
        }

        // Another process may have adopted a snapshot again while its list was still there.
        catalog::record(&archive, forget).await?;

        if plan.report.long_term.is_some() {
            long_term::remove_expired(&archive, &mut self.lock, &mut self.leftovers).await?;
        }
        Ok(())
    }

    async fn hold_lock(&mut self) -> Result<(), Failure> {
        self.lock.hold(self.storage, Timestamp::now()).await
    }

    async fn write_safepoint(&mut self, archive: &Archive) -> Result<(), Failure> {
        let plan = self.plan;
        let truncation = &plan.sweep.truncation;
        if truncation.until.is_zero() {
            return Ok(());
        }
        let begun = truncation.begin(archive).await;
        // After the safepoint, that only deletes objects which no reader uses any more.
        let (storage, clock) = (self.storage.as_ref(), archive.env().clock.as_ref());
        if begun.is_err() && truncated_to(storage, clock).await? < truncation.until {
            return Ok(begun?);
        }
        self.leftovers.note(begun);
        Ok(())
    }

    /// Files to which the others refer stay.
    async fn remove_snapshots(
        &mut self,
        catalog: &Catalog,
        listed: &[ObjectVersion],
        mut references: References,
    ) -> Result<(), Failure> {
        let (plan, storage) = (self.plan, self.storage);
        let mut removed = plan.snapshots.clone();
        // An interruption must not leave a snapshot that refers to deleted files.
        let (referring, whole): (Vec<_>, Vec<_>) = plan
            .snapshots
            .iter()
            .partition(|folder| is_referring(folder));
        for folder in referring.into_iter().rev().chain(whole) {
            self.hold_lock().await?;
            if self
                .leftovers
                .note(unpublish(storage, folder).await)
                .is_none()
            {
                removed.retain(|other| other != folder);
                references = References::read(storage, catalog, listed, &going(&removed)).await?;
                continue;
            }
            let objects = self.leftovers.note(storage.list(folder).await);
            let unused: Vec<_> = objects
                .into_iter()
                .flatten()
                .map(|object| object.path)
                .filter(|path| !references.contains(path))
                .collect();
            self.delete_all(&unused).await?;
        }
        Ok(())
    }

    /// Deletes the expired log files that no meta names. Their folders are named after the hour of their newest record.
    async fn remove_unreferenced_logs(&mut self) -> Result<(), Failure> {
        let (storage, before) = (self.storage, self.plan.sweep.unreferenced_before);
        if before.is_zero() {
            return Ok(());
        }
        let end = log_folder(before);
        // The first digit of the year excludes the metas.
        let mut listing = Listing::new(storage, &end[..=ROOT_DIR.len()]);
        let mut paths = Vec::new();
        while let Some(object) = self.leftovers.note(listing.next().await).flatten()
            && object.path < end
        {
            if oldest_change(&object.path).is_some_and(|oldest| oldest < before) {
                paths.push(object.path);
            }
        }
        self.delete_all(&paths).await
    }

    async fn delete_all(&mut self, paths: &[String]) -> Result<(), Failure> {
        let deleted = delete_all(self.storage, &mut self.lock, &mut self.leftovers, paths);
        deleted.await.map(drop)
    }
}

/// Returns whether all objects were deleted. Fails only if the lock is lost.
pub(super) async fn delete_all(
    storage: &SharedStorage,
    lock: &mut Lock,
    leftovers: &mut Leftovers,
    paths: &[String],
) -> Result<bool, Failure> {
    let mut is_complete = true;
    for batch in paths.chunks(BATCH) {
        lock.hold(storage, Timestamp::now()).await?;
        let results: Vec<_> = futures::stream::iter(batch)
            .map(|path| delete(storage, path))
            .buffer_unordered(CONCURRENT_DELETIONS)
            .collect()
            .await;
        for result in results {
            is_complete &= leftovers.note(result).is_some();
        }
    }
    Ok(is_complete)
}

/// Deletes the head and the list of a snapshot. Nobody takes the rest for a snapshot then, nor for a damaged one.
async fn unpublish(storage: &SharedStorage, folder: &str) -> Result<(), StorageError> {
    delete(storage, &format!("{folder}{SNAPSHOT_HEAD}")).await?;
    delete(storage, &list_path(folder)).await
}
