//! Makes the files in a folder a snapshot. From then on, retention removes nothing to which it refers.
//!
//! A truncation may run at the same time. It reads the lists of all snapshots after it has taken its lock; this looks for the lock after the
//! list was written, and then for the files. So one of the two notices the other.

use std::time::Duration;

use pitr_archive::Archive;
use pitr_buckets::json;
use pitr_catalog::running::running;
use pitr_catalog::snapshot_folders::{self, list_path};
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::{base, catalog};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::cipher::DataKey;
use pitr_format::file_digests::FileDigests;
use pitr_format::object_name::{FILE_DIGESTS, SNAPSHOT_HEAD};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_notation::time;
use pitr_proto::backup::File;
use pitr_storage::SharedStorage;
use tokio::time::{Instant, sleep};

use crate::backup::missing_file;

/// How long a truncation is waited for, and how often it is looked whether it has ended.
const TRUNCATION_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const TRUNCATION_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A snapshot whose files are all written.
pub(super) struct WrittenSnapshot {
    pub archive: Archive,
    /// The archive has a damaged snapshot of the same time.
    pub replaces_damaged: bool,
    pub folder: String,
    pub head: Head,
    pub meta: SnapshotMeta,
    pub digests: FileDigests,
    /// The key of its files.
    pub key: Option<DataKey>,
}

impl WrittenSnapshot {
    /// Publishes it, unless another process has published the same one.
    pub async fn publish(self) -> Result<(), Failure> {
        let (storage, folder, at) = (self.archive.storage(), &self.folder, self.meta.ts);
        refuse_missing(storage, folder, &self.meta.files).await?;
        let mut digests = FileDigests::default();
        for file in &self.meta.files {
            if let Some(digest) = self.digests.get(&file.sha256) {
                digests.add(&file.sha256, digest);
            }
        }
        if self.replaces_damaged {
            self.remove_damaged().await?;
        }
        for (name, bytes) in [
            (SNAPSHOT_HEAD, json::encode(&self.head).into()),
            (FILE_DIGESTS, digests.encode()),
        ] {
            storage
                .put(&format!("{folder}{name}"), bytes.into())
                .await?;
        }
        let written_by = format!("tikv-pitr {}", env!("CARGO_PKG_VERSION"));
        let is_own = catalog::publish_snapshot(
            &self.archive,
            folder,
            &self.meta,
            Ts::ZERO,
            &written_by,
            self.key.as_ref(),
        )
        .await?;
        let confirmed = confirm(storage, folder, at).await;
        // Not after a failure of the storage: another process that made the same snapshot may count on it.
        let is_lost = |failure: &Failure| {
            [Code::SnapshotNotTaken, Code::TruncationRunning].contains(&failure.code)
        };
        if confirmed.as_ref().is_err_and(is_lost)
            && is_own
            && let Err(error) = self.withdraw(folder).await
        {
            // Readers see that files are missing.
            tracing::warn!(folder, %error, "the unusable snapshot remains until `log truncate` deletes it");
        }
        confirmed
    }

    /// Its files stay: other snapshots may refer to them.
    async fn remove_damaged(&self) -> Result<(), Failure> {
        let at = self.meta.ts;
        for folder in [
            snapshot_folders::of_whole(at),
            snapshot_folders::of_referring(at),
        ] {
            self.withdraw(&folder).await?;
            // An entry for the whole folder would also condemn the new snapshot, but others may still use the old files.
            let forget = |catalog: &mut Catalog| {
                if catalog
                    .snapshots
                    .iter()
                    .all(|it| !it.uses.contains(&folder))
                {
                    catalog.damage.retain(|known| known.object != folder);
                }
            };
            catalog::record(&self.archive, forget).await?;
        }
        Ok(())
    }

    /// Makes a folder an unfinished snapshot again.
    async fn withdraw(&self, folder: &str) -> Result<(), Failure> {
        catalog::forget_snapshots(&self.archive, |entry| entry.folder == folder).await?;
        let storage = self.archive.storage();
        storage.delete(&format!("{folder}{SNAPSHOT_HEAD}")).await?;
        Ok(storage.delete(&list_path(folder)).await?)
    }
}

/// Fails if a truncation has removed a part of a snapshot that has just been published.
async fn confirm(storage: &SharedStorage, folder: &str, at: Ts) -> Result<(), Failure> {
    let began = Instant::now();
    while let Some(truncation) = running(storage).await? {
        if began.elapsed() > TRUNCATION_TIMEOUT {
            return Err(truncation.refusal().at(storage.uri()));
        }
        sleep(TRUNCATION_POLL_INTERVAL).await;
    }
    // As every reader will.
    let published = base::open(storage, folder).await?;
    refuse_missing(storage, folder, &published.files).await?;
    if at < catalog::open(storage).await?.info.truncate_safepoint {
        let what = format!(
            "the archive was truncated past {} meanwhile",
            time::line(at)
        );
        return Err(Failure::new(Code::TruncationRunning, what)
            .at(storage.uri())
            .action("choose a later time"));
    }
    Ok(())
}

async fn refuse_missing(
    storage: &SharedStorage,
    folder: &str,
    files: &[File],
) -> Result<(), Failure> {
    let listed = snapshot_folders::objects(storage).await?;
    let listed: Vec<_> = listed.into_iter().map(|listed| listed.object).collect();
    match missing_file(files, folder, &listed) {
        None => Ok(()),
        Some(file) => {
            let what = "a file of the snapshot was deleted while the snapshot was being created";
            Err(Failure::new(Code::SnapshotNotTaken, what).at(&file.name))
        }
    }
}
