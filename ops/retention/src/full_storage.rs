//! Makes room for the lock, the safepoint and the catalog, which a truncation writes before its first deletion.
//!
//! This happens without the lock, so it deletes only data of expired times, in small steps, and checks the pins before each. Lists and metas
//! with records stay until the safepoint is written: after an interruption, a restore of an expired time fails instead of lacking data.

use std::collections::HashSet;

use pitr_archive::Archive;
use pitr_archive::truncation::{delete, logs_of};
use pitr_catalog::references::References;
use pitr_catalog::running::running;
use pitr_catalog::snapshot_folders::{self, finished, folder_of};
use pitr_failure::{Code, Failure};
use pitr_format::object_name::MetaName;
use pitr_storage::ObjectVersion;

use super::{Retention, going};

/// Objects of the first step. Each later one doubles the total, because a log that waits competes for the space.
const FIRST_STEP: usize = 16;

/// What was deleted to make room.
#[derive(Default)]
pub(super) struct Room {
    deleted: HashSet<String>,
}

impl Room {
    /// Returns `Ok` if an attempt has failed for lack of space, and the next one has more.
    pub async fn make_after(&mut self, failure: Failure, plan: &Retention) -> Result<(), Failure> {
        let failure = if failure.code == Code::StorageFull {
            match self.delete_some(plan).await {
                Ok(true) => return Ok(()),
                Ok(false) => failure.action(
                    "deleting expired data does not free enough space: retain a shorter period, or enlarge the storage",
                ),
                Err(other) => other,
            }
        } else {
            failure
        };
        if self.deleted.is_empty() {
            return Err(failure);
        }
        Err(failure.effect(
            "expired data was deleted to make room, so restores of those times fail; every retained point in time can be restored",
        ))
    }

    /// Returns whether there was anything to delete.
    async fn delete_some(&mut self, plan: &Retention) -> Result<bool, Failure> {
        let (storage, env) = (plan.timeline.storage(), plan.timeline.archive().env());
        let archive = Archive::open(storage.clone(), env.clone()).await?;
        let listed = snapshot_folders::objects(storage).await?;
        let paths = self.choose(plan, &archive, &listed).await?;

        // Last, so that little time passes between these checks and the deletions.
        if let Some(truncation) = running(storage).await? {
            return Err(truncation.refusal().at(storage.uri()));
        }
        plan.require_allowed(&archive, &finished(&listed)).await?;
        for path in &paths {
            // The removal under the lock reports an object that cannot be deleted.
            if let Err(error) = delete(storage, path).await {
                tracing::info!(%error, "cannot delete an expired object to make room");
            }
            self.deleted.insert(path.clone());
        }
        Ok(!paths.is_empty())
    }

    /// The objects of the next step: files of expired snapshots first, because they are the largest.
    async fn choose(
        &self,
        plan: &Retention,
        archive: &Archive,
        listed: &[ObjectVersion],
    ) -> Result<Vec<String>, Failure> {
        let truncation = &plan.sweep.truncation;
        let count = FIRST_STEP.max(self.deleted.len());
        let mut expired = going(&plan.snapshots);
        expired.retain(|folder| folder_of(folder).is_some_and(|(at, _)| at < truncation.until));
        let references =
            References::read(archive.storage(), archive.catalog(), listed, &expired).await?;
        let is_unused = |path: &String| {
            path.ends_with(".sst")
                && folder_of(path).is_some_and(|(_, folder)| expired.contains(folder.as_str()))
                && !references.contains(path)
                && !self.deleted.contains(path)
        };
        let mut paths: Vec<_> = listed
            .iter()
            .map(|listed| listed.object.path.clone())
            .filter(is_unused)
            .take(count)
            .collect();

        let has_safepoint = archive.info.truncate_safepoint >= truncation.until;
        for page in plan.expired_metas.pages() {
            for meta in &page? {
                if paths.len() >= count {
                    return Ok(paths);
                }
                let logs = logs_of(archive, meta).await.unwrap_or_default();
                let mut objects: Vec<_> = logs.into_iter().map(|log| log.path).collect();
                if has_safepoint || MetaName::parse(meta).is_ok_and(|name| name.is_marked_empty()) {
                    objects.push(meta.clone());
                }
                objects.retain(|path| !self.deleted.contains(path));
                paths.extend(objects);
            }
        }
        Ok(paths)
    }
}
