//! What the last restore into a cluster did, in one key of its PD that stays (`imports::LAST_RESTORE`). From it
//! `status` and `log start` know that the cluster holds a part of a restore only, and that an archive which was begun
//! before the restore must not be continued: no change stream tells of ingested files.
//!
//! ```json
//! {"archive":"s3://bucket/daily","restored_ts":470630700887572481,"began_ts":470631000887572481,"ended":false}
//! ```

use std::time::Duration;

use pitr_buckets::json;
use pitr_cluster::etcd::op;
use pitr_cluster::tasks::import_events::Import;
use pitr_cluster::tasks::imports;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_proto::etcdserverpb::RequestOp;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::ledger;

/// How long a look for what is left may take.
const LOOK: Duration = Duration::from_secs(2);

/// A copy of the value for each volume, and for the whole cluster, which a restore of other keys does not replace.
pub(super) const RESTORED_KEYS: &str = "/tikv-pitr/v1/restored/";

/// The value of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRestore {
    /// The archive, without credentials.
    pub archive: String,
    /// The moment that it went back to.
    pub restored_ts: u64,
    /// When it began to write, by the target's PD.
    pub began_ts: u64,
    /// Whether it wrote everything.
    pub ended: bool,
    /// The volume that was brought back beside others, by its path in the cluster; `None` = the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
}

impl LastRestore {
    /// Reads it; none also if it cannot be understood.
    pub async fn read(cluster: &Cluster) -> Result<Option<Self>, Failure> {
        let key = imports::LAST_RESTORE;
        let found = cluster.etcd.get(key.as_bytes()).await?;
        Ok(found.and_then(|kv| {
            serde_json::from_slice(&kv.value)
                .inspect_err(|error| tracing::warn!(%error, key, "not read"))
                .ok()
        }))
    }

    /// The last restore of the whole cluster, and of each volume, and the very last one, which may be of an older version.
    pub async fn read_all(cluster: &Cluster) -> Result<Vec<Self>, Failure> {
        let (found, _) = cluster.etcd.get_prefix(RESTORED_KEYS.as_bytes()).await?;
        let stored = found
            .iter()
            .filter_map(|kv| serde_json::from_slice(&kv.value).ok());
        Ok(stored.chain(LastRestore::read(cluster).await?).collect())
    }

    /// Records that the last restore is complete, because the caller has written what it had left.
    pub async fn mark_ended(cluster: &Cluster) -> Result<(), Failure> {
        if let Some(last) = LastRestore::read(cluster).await?.filter(|last| !last.ended) {
            let ended = LastRestore {
                ended: true,
                ..last
            };
            cluster.etcd.txn(Vec::new(), ended.puts()).await?;
        }
        Ok(())
    }

    /// The operations that store it, under both of its keys.
    pub(super) fn puts(&self) -> Vec<RequestOp> {
        let name = self
            .volume
            .as_ref()
            .map_or("cluster".to_owned(), |volume| format!("volume/{volume}"));
        let value = json::encode(self);
        vec![
            op::put(imports::LAST_RESTORE, value.clone()),
            op::put(format!("{RESTORED_KEYS}{name}"), value),
        ]
    }

    /// Whether it wrote into any of these ranges.
    pub fn concerns(&self, ranges: &[RawRange]) -> bool {
        self.volume.as_deref().is_none_or(|volume| {
            let keys = juicefs::range_of(volume);
            ranges::overlap(ranges, &keys)
        })
    }

    /// What whoever uses the cluster should know; nothing if all was written, or if the cluster was emptied since.
    pub async fn note_of_part(&self, cluster: &Cluster) -> Option<String> {
        if self.ended {
            return None;
        }
        let (start, end) = self
            .volume
            .as_deref()
            .map(juicefs::range_of)
            .unwrap_or_default();
        let client = cluster.kv();
        if let Ok(Ok(None)) = timeout(LOOK, client.leftover(start, end)).await {
            return None;
        }
        if let Some(volume) = &self.volume {
            return Some(format!(
                "the volume {volume:?} contains part of an unfinished restore ({} to {}): run the same `restore point` \
                 again, which resumes it, or remove the volume with `--remove-volume --yes`",
                self.archive,
                time::line(Ts::new(self.restored_ts))
            ));
        }
        let next = match ledger::Plan::read_unfinished(cluster).await {
            Ok(None) => "and restore again into a new, empty cluster",
            _ => "and run the same restore again, which resumes it",
        };
        Some(format!(
            "the cluster contains part of an unfinished restore ({} to {}): do not use it, {next}",
            self.archive,
            time::line(Ts::new(self.restored_ts))
        ))
    }
}

/// What `status` says of restores into the cluster: that one runs, or that one left a part of its data.
pub async fn note(cluster: &Cluster) -> Result<Option<String>, Failure> {
    let (running, _) = imports::running(&cluster.etcd).await?;
    if let Some(key) = running.first() {
        let mut note = format!("an import or a restore into the cluster is running ({key})");
        if Import::new(key).is_br_restore() {
            note.push_str(
                ": its writes are not logged, and logs of TiDB's tables may be paused until it finishes",
            );
        }
        return Ok(Some(note));
    }
    match LastRestore::read(cluster).await? {
        Some(last) => Ok(last.note_of_part(cluster).await),
        None => Ok(None),
    }
}
