//! One JuiceFS volume next to live data, in a cluster that is in use.
//!
//! The volume may get another name: its keys differ in their prefix only. PD keeps where a restored volume comes from
//! ([`VolumeOrigin`]), so that the same command resumes a restore that was interrupted, and `--remove-volume` removes a copy
//! ([`super::volume_removal`]). Logs that cover the keys are informed first ([`super::ingest_notes`]).

use pitr_authority::process::ProcessName;
use pitr_buckets::json;
use pitr_cluster::etcd::{compare, op};
use pitr_cluster::tasks::imports;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_proto::etcdserverpb::RequestOp;
use pitr_reader::VolumeRename;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

use super::completion::Completion;
use super::identity::{Identity, Subject};
use super::volume_use::changed_counter;

/// A restore of one volume.
#[derive(Clone)]
pub struct VolumeRestore {
    /// Which one.
    pub rename: VolumeRename,
    /// How to reach the archives of running logs.
    pub clouds: CloudAccess,
    /// Whether the target may hold a part of it, from the same restore that was interrupted.
    pub is_resumed: bool,
    /// See [`VolumeOrigin::identity`].
    pub identity: Option<Identity>,
}

impl VolumeRestore {
    /// Refuses to resume a restore if clients have written to the volume since: somebody may have formatted a new one there,
    /// and old files would come up among the new ones.
    pub(super) async fn refuse_changed(
        &self,
        cluster: &Cluster,
        restored: Ts,
    ) -> Result<(), Failure> {
        let volume = &self.rename.to;
        if !self.is_resumed {
            return Ok(());
        }
        let Some(written) = changed_counter(cluster, volume, restored).await? else {
            return Ok(());
        };
        let what = format!(
            "a restore to {volume:?} was interrupted, and the volume was written to since: {written}"
        );
        Err(Failure::new(Code::TargetNotEmpty, what).action(
            "copy the files that you need and remove the volume with `--remove-volume --yes --discard-changes`; or restore \
             under another name",
        ))
    }
}

/// Keys in PD: this and the name of a restored volume → a [`VolumeOrigin`] in JSON.
const ORIGIN_KEYS: &str = "/tikv-pitr/v1/volume/";

/// Where a restored volume comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOrigin {
    /// The archive, without credentials.
    pub archive: String,
    /// The volume there.
    pub from: String,
    /// The moment.
    pub restored_ts: u64,
    /// Under which name the restore is registered.
    pub restore: String,
    /// Who restores it.
    pub process: Option<ProcessName>,
    /// The id of the volume once all of it is there; another id means that a new volume was formatted there since.
    pub whole: Option<String>,
    /// The restore; absent if an older version began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// Its result; absent until it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completion: Option<Completion>,
}

impl VolumeOrigin {
    /// Adds the result to the origin of a volume that is whole.
    pub(super) async fn record(
        cluster: &Cluster,
        volume: &str,
        completion: Completion,
    ) -> Result<(), Failure> {
        let key = key_of(volume);
        let Some(stored) = cluster.etcd.get(key.as_bytes()).await? else {
            return Ok(());
        };
        let mut origin: Self = serde_json::from_slice(&stored.value).map_err(Failure::internal)?;
        origin.completion = origin.whole.is_some().then_some(completion);
        // Its removal may have begun meanwhile.
        let unchanged = compare::unchanged(key, stored.mod_revision);
        cluster
            .etcd
            .txn(vec![unchanged], vec![origin.put(volume)])
            .await?;
        Ok(())
    }

    /// Reads where the volume of this name comes from; `None` if it was not restored.
    pub async fn read(cluster: &Cluster, volume: &str) -> Result<Option<Self>, Failure> {
        let found = cluster.etcd.get(key_of(volume).as_bytes()).await?;
        Ok(found.and_then(|kv| serde_json::from_slice(&kv.value).ok()))
    }

    /// Reads the origin of a volume whose restore is not complete; `None` if there is no such restore.
    pub(super) async fn read_unfinished(
        cluster: &Cluster,
        volume: &str,
    ) -> Result<Option<Self>, Failure> {
        let origin = Self::read(cluster, volume).await?;
        let Some(origin) = origin.filter(|origin| origin.whole.is_none()) else {
            return Ok(None);
        };
        origin.unregister_dead(cluster).await?;
        Ok(Some(origin))
    }

    /// Refuses every restore but the one that began the volume.
    pub(super) fn refuse_other(
        &self,
        rename: &VolumeRename,
        asked: &Identity,
    ) -> Result<(), Failure> {
        let begun = self.identity.clone().unwrap_or_else(|| {
            let subject = Subject {
                restored_ts: self.restored_ts,
                ..asked.subject.clone()
            };
            Identity::without_scope(self.archive.clone(), subject)
        });
        let other_volume = || format!("it restores a different volume than {:?}", rename.from);
        let difference = (self.from != rename.from).then(other_volume);
        let Some(difference) = difference.or_else(|| begun.difference(asked)) else {
            return Ok(());
        };
        let what = format!("a restore to {:?} was interrupted: {difference}", rename.to);
        Err(Failure::new(Code::OtherRestoreBegun, what).at(format!(
            "the volume {:?} from {}, at {}",
            self.from,
            self.archive,
            time::line(begun.restored())
        )))
    }

    /// Forgets that the volume was restored.
    pub(super) async fn forget(cluster: &Cluster, volume: &str) -> Result<(), Failure> {
        cluster.etcd.delete(key_of(volume).as_bytes()).await?;
        Ok(())
    }

    /// The operation that stores it in PD.
    pub(super) fn put(&self, volume: &str) -> RequestOp {
        op::put(key_of(volume), json::encode(self))
    }

    /// Removes the registration of the restore if its process is known to be dead; otherwise its lease has to end first.
    pub async fn unregister_dead(&self, cluster: &Cluster) -> Result<(), Failure> {
        if self.process.as_ref().is_some_and(ProcessName::is_dead) {
            imports::forget_restore(&cluster.etcd, &self.restore).await?;
        }
        Ok(())
    }
}

fn key_of(volume: &str) -> String {
    format!("{ORIGIN_KEYS}{volume}")
}
