//! Detects plaintext that is written to an encrypted archive, whoever writes it and whatever version it reports.
//!
//! The state is in PD, so that `status` and the next coordinator find it.

pub mod encryption_at_rest;

use pitr_archive::Env;
use pitr_archive::encryption::key_rings;
use pitr_archive::plaintext::Scanner;
use pitr_authority::archive_identity;
use pitr_buckets::json;
use pitr_buckets::storage::uri_of_task;
use pitr_catalog::archive;
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::seal::UPLOAD_MS;
use pitr_notation::time;
use pitr_proto::backup::{StorageBackend, StreamBackupTaskInfo};
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

use crate::preflight::hazards::Hazard;

const KEY_PREFIX: &str = "/tikv-pitr/v1/plaintext/";
/// How far a scan reaches back from the checkpoint at most. `verify data` covers the whole log.
const MAX_SCAN_MS: u64 = 24 * 3600 * 1000;
/// The position is stored only after it has advanced this far, to limit writes to PD.
const SAVE_INTERVAL_MS: u64 = 5 * 60 * 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// Records up to this TSO may have been logged before the archive was encrypted.
    encrypted_since: u64,
    /// The checkpoint up to which the log was scanned.
    scanned_until: u64,
    newest: Option<Finding>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Finding {
    max_ts: u64,
    object: String,
}

impl State {
    /// A value that cannot be decoded counts as absent, so that the next scan replaces it.
    async fn read(cluster: &Cluster, uri: &str) -> Result<Option<Self>, Failure> {
        let stored = cluster
            .etcd
            .get(format!("{KEY_PREFIX}{uri}").as_bytes())
            .await?;
        Ok(stored.and_then(|stored| serde_json::from_slice(&stored.value).ok()))
    }

    async fn write(&self, cluster: &Cluster, uri: &str) -> Result<(), Failure> {
        cluster
            .etcd
            .put(format!("{KEY_PREFIX}{uri}"), json::encode(self))
            .await?;
        Ok(())
    }
}

/// Records that an archive becomes encrypted: plaintext records after `since` are unexpected.
pub(super) async fn expect_none_after(
    cluster: &Cluster,
    storage: &StorageBackend,
    since: Ts,
) -> Result<(), Failure> {
    let info = StreamBackupTaskInfo {
        storage: Some(storage.clone()),
        ..Default::default()
    };
    let state = State {
        encrypted_since: since.get(),
        ..State::default()
    };
    state.write(cluster, &uri_of_task(&info)).await
}

/// Returns what a [`Monitor`] has found in the archive of a task.
pub(super) async fn hazard(cluster: &Cluster, task: &Task) -> Result<Option<Hazard>, Failure> {
    let state = State::read(cluster, &uri_of_task(&task.info)).await?;
    Ok(state.and_then(|state| state.newest).map(|found| Hazard {
        name: "plaintext_written",
        what: format!(
            "plaintext was written to the encrypted archive, most recently at {} in {}",
            time::line(Ts::new(found.max_ts)), found.object
        ),
        action: "Make sure that the task has a key, and that no TiKV ignores it (docs/tikv-versions.md). The plaintext stays readable \
                 until retention or `tikv-pitr log truncate` deletes it".to_owned(),
    }))
}

/// Scans the new metas of one task.
#[derive(Debug, Default)]
pub struct Monitor {
    scanner: Scanner,
    /// Cached, because an archive becomes encrypted only when a task starts.
    is_encrypted: Option<bool>,
}

impl Monitor {
    /// Whether a check has found that the archive is not encrypted.
    pub fn is_unneeded(&self) -> bool {
        self.is_encrypted == Some(false)
    }

    /// Returns the time of the newest unexpected plaintext record that is still in the archive.
    pub async fn check(
        &mut self,
        cluster: &Cluster,
        task: &Task,
        storage: &SharedStorage,
    ) -> Result<Option<Ts>, Failure> {
        let (clock, uri) = (Env::default().clock, uri_of_task(&task.info));
        if self.is_encrypted.is_none() {
            // `br` can start a task without a key in an encrypted archive.
            let is_encrypted = task.is_encrypted()
                || !key_rings(storage.as_ref(), clock.as_ref())
                    .await?
                    .is_empty();
            if !is_encrypted && State::read(cluster, &uri).await?.is_some() {
                // It belongs to an earlier archive at the same location.
                cluster
                    .etcd
                    .delete(format!("{KEY_PREFIX}{uri}").as_bytes())
                    .await?;
            }
            self.is_encrypted = Some(is_encrypted);
        }
        if self.is_unneeded() {
            return Ok(None);
        }
        let stored = State::read(cluster, &uri).await?;
        let mut state = match &stored {
            Some(state) => state.clone(),
            None => adopt(cluster, task, storage).await?,
        };
        if let Some(found) = &state.newest
            && storage.head(&found.object).await?.is_none()
        {
            // In a directory that is not mounted, every file seems to be deleted.
            archive_identity::check_presence(storage).await?;
            state.newest = None;
        }
        // Read before the listing, which then contains every flush up to it.
        let checkpoint = cluster
            .tasks
            .global_checkpoint(&task.name)
            .await?
            .unwrap_or(Ts::new(task.info.start_ts));
        let since = Ts::new(state.scanned_until).max(checkpoint.earlier(MAX_SCAN_MS));
        // Put back only on success, so that a finding that could not be stored is found again.
        let mut scanner = std::mem::take(&mut self.scanner);
        let newest_file = scanner
            .scan(storage, clock.as_ref(), since.earlier(UPLOAD_MS))
            .await?;
        let found = newest_file.map(|file| Finding {
            max_ts: file.max_ts.get(),
            object: file.object,
        });
        state.newest = state
            .newest
            .max(found.filter(|found| found.max_ts > state.encrypted_since));
        if checkpoint.earlier(SAVE_INTERVAL_MS).get() > state.scanned_until {
            state.scanned_until = checkpoint.get();
        }
        if stored.as_ref() != Some(&state) {
            state.write(cluster, &uri).await?;
        }
        self.scanner = scanner;
        Ok(state.newest.map(|found| Ts::new(found.max_ts)))
    }
}

/// The state for a task of `br` or of an older version. If it continued an archive, its predecessor may have flushed plaintext
/// beyond its start.
async fn adopt(cluster: &Cluster, task: &Task, storage: &SharedStorage) -> Result<State, Failure> {
    let head = archive::info(storage.as_ref()).await?.backup_meta;
    let is_first_task = head.is_some_and(|head| head.start_ts.get() == task.info.start_ts);
    let since = if is_first_task {
        Ts::ZERO
    } else {
        cluster.now().await?
    };
    Ok(State {
        encrypted_since: since.get(),
        ..State::default()
    })
}
