//! `restore point --volume … --remove-volume`: removes a restored volume, whole or in part.
//!
//! Its metadata is removed past transactions, so nothing brings it back. Therefore a volume that is mounted is refused, and so
//! is one that was written to since it was restored, unless the changes may be lost. Files in the bucket stay: they belong to
//! the living volume too.

use pitr_cluster::tasks::imports::REMOVAL_NAME;
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::time;
use pitr_reader::VolumeRename;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use schemars::JsonSchema;
use serde::Serialize;
use uuid::Uuid;

use super::registration::{self, RegisteredRestore, Registration};
use super::volume_restore::{VolumeOrigin, VolumeRestore};
use super::volume_use::{changed_counter, refuse_sessions, written_since};

/// What `--remove-volume` removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RemovalPlan {
    /// The volume that would be removed, by the path in its metadata URL.
    pub volume_to_remove: String,
    /// The volume that it was restored from.
    pub restored_from: String,
    /// The archive that it was restored from, without credentials.
    pub archive: String,
    /// The moment to which it was restored.
    pub restored: time::Shown,
    /// What was written to it since then, and would be lost; null if nothing was.
    pub written_since: Option<String>,
    #[serde(skip)]
    origin: VolumeOrigin,
}

/// Checks what would be removed. Fails if no volume was restored to this name, if another one has it now, or if it is mounted.
pub async fn plan(cluster: &Cluster, volume: &str) -> Result<RemovalPlan, Failure> {
    let Some(origin) = VolumeOrigin::read(cluster, volume).await? else {
        let what = format!("no volume was restored to {volume:?}, or it has been removed already");
        return Err(Failure::new(Code::NothingToAbort, what));
    };
    // It is empty where the settings could not be read at the end of the restore.
    if let Some(whole) = origin.whole.as_ref().filter(|id| !id.is_empty()) {
        let found = juicefs::setting(cluster, volume, cluster.now().await?)
            .await
            .map(|setting| setting.uuid)
            .unwrap_or_default();
        if found != *whole {
            let what = format!("{volume:?} is no longer the volume that was restored there");
            return Err(Failure::new(Code::NothingToAbort, what)
                .at(format!("id {found:?}, expected {whole:?}")));
        }
    }
    origin.unregister_dead(cluster).await?;
    registration::refuse_imports(cluster).await?;
    let restored = Ts::new(origin.restored_ts);
    refuse_sessions(cluster, volume, restored).await?;
    Ok(RemovalPlan {
        volume_to_remove: volume.to_owned(),
        restored_from: origin.from.clone(),
        archive: origin.archive.clone(),
        restored: time::show(restored),
        written_since: written_since(cluster, volume, restored).await?,
        origin,
    })
}

/// Removes the volume. `discard_changes`: also if it was written to since it was restored.
pub async fn remove(
    cluster: &Cluster,
    clouds: &CloudAccess,
    plan: &RemovalPlan,
    discard_changes: bool,
) -> Result<(), Failure> {
    let volume = &plan.volume_to_remove;
    if let Some(written) = plan.written_since.as_ref().filter(|_| !discard_changes) {
        return Err(changed(volume, written));
    }
    let rename = VolumeRename {
        from: plan.restored_from.clone(),
        to: volume.clone(),
    };
    // It is registered like a restore: no log and no other restore begins meanwhile, and no coordinator takes the snapshot that
    // follows a removal before all keys are gone.
    let registered = RegisteredRestore {
        archive: plan.archive.clone(),
        restored: Ts::new(plan.origin.restored_ts),
        ranges: EncodedRange::of_user_keys(&[rename.target()]),
        volume: Some(VolumeRestore {
            rename,
            clouds: clouds.clone(),
            is_resumed: true,
            identity: plan.origin.identity.clone(),
        }),
        shared_name: Some(format!("{REMOVAL_NAME}{}-", Uuid::new_v4())),
    };
    let registration = Registration::enter(cluster, registered).await?;
    let removed = remove_registered(cluster, &registration, plan, discard_changes).await;
    registration.leave().await;
    removed
}

async fn remove_registered(
    cluster: &Cluster,
    registration: &Registration,
    plan: &RemovalPlan,
    discard_changes: bool,
) -> Result<(), Failure> {
    let volume = &plan.volume_to_remove;
    // Much may have happened since the plan was made: it reads the names of all keys.
    if VolumeOrigin::read(cluster, volume).await?.as_ref() != Some(&plan.origin) {
        let what = format!("{volume:?} was removed or restored again meanwhile");
        return Err(Failure::new(Code::NothingToAbort, what));
    }
    let restored = Ts::new(plan.origin.restored_ts);
    refuse_sessions(cluster, volume, restored).await?;
    if !discard_changes && let Some(written) = changed_counter(cluster, volume, restored).await? {
        return Err(changed(volume, &written));
    }
    let (start, end) = juicefs::range_of(volume);
    let client = cluster.kv();
    let removing = async { client.delete_range(start, end).await.map_err(Failure::from) };
    registration.remove_volume(removing).await
}

fn changed(volume: &str, written: &str) -> Failure {
    let what = format!("the restored volume {volume:?} was written to since: {written}");
    Failure::new(Code::RestoredVolumeInUse, what).action(
        "copy the files that you need, then add `--discard-changes`: all changes since the restore will be lost",
    )
}
