//! `log start` for a task that runs, with other credentials for the same storage, or other master keys: temporary keys end, and a log runs for
//! months. The registration is changed in place, so the task keeps its checkpoint, and every process that works for it
//! goes on from there. Called by [`super::start`].
//!
//! Only where sidecars write the log: what a TiKV makes of a registration that changes while it works is its own matter.

use pitr_authority::{AuthorityError, archive_identity};
use pitr_cluster::tasks::Task;
use pitr_encryption::{Keys, rotation};
use pitr_failure::Failure;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::source::Source;
use pitr_proto::backup::{StorageBackend, StreamBackupTaskInfo};
use pitr_storage::SharedStorage;

use super::notes::Note;
use super::start::{Request, Started};
use super::{already_running, require_safe_change};
use crate::preflight::{Command, Preflight, STABLE_TIKV, hazards, storage_contract};

/// The task as it will be, if that is all that is asked for.
pub(super) async fn asked_for(
    cluster: &Cluster,
    request: &Request,
    storage: &StorageBackend,
) -> Result<Option<(Task, i64)>, Failure> {
    if request.source == Source::Builtin || request.end.is_some() {
        return Ok(None);
    }
    let Some((task, registered)) = cluster.tasks.find(&request.task).await? else {
        return Ok(None);
    };
    // A log becomes encrypted only by a restart: sidecars that have not noticed the change would go on in plaintext.
    let is_encrypted = task.is_encrypted();
    let security_config = request.security_config()?;
    if security_config.is_some() && !is_encrypted {
        return Ok(None);
    }
    let renewed = Task {
        info: StreamBackupTaskInfo {
            storage: Some(storage.clone()),
            security_config: security_config.or(task.info.security_config.clone()),
            ..task.info.clone()
        },
        ranges: request.ranges.clone(),
        ..task.clone()
    };
    let is_unchanged = already_running::has_backend(&task, storage)
        && renewed.info.security_config == task.info.security_config;
    if is_unchanged || !renewed.continues(&task) {
        return Ok(None);
    }
    // Whatever `--source` says, a TiKV with its own log backup unloads the old registration and loads the new one.
    require_safe_change(cluster, &task, &request.exceptions).await?;
    let key = renewed.info.security_config.as_ref();
    let safe = hazards::refuse_unsafe_key(cluster, request.source, key).await;
    Preflight::new(Command::LogStart, request.exceptions.clone()).require(&STABLE_TIKV, safe)?;
    Ok(Some((renewed, registered)))
}

/// Gives the task its new credentials, once they were seen to do what the log needs.
pub(super) async fn exchange(
    cluster: &Cluster,
    (task, registered): (Task, i64),
    storage: &SharedStorage,
    keys: &Keys,
    mut notes: Vec<Note>,
) -> Result<Started, Failure> {
    let (found, own) = (
        archive_identity::cluster_of(storage).await?,
        cluster.pd.cluster_id(),
    );
    if found != own {
        let uri = storage.uri();
        return Err(AuthorityError::OtherCluster { uri, found, own }.into());
    }
    // It writes, and whether it keeps writers apart was said when the log began.
    storage_contract::require_writable(storage).await?;
    if !keys.is_empty() {
        rotation::enroll(storage, keys).await?;
    }
    cluster.tasks.renew(&task, registered).await?;
    notes.push(Note::NewCredentials);
    Ok(already_running::running(task, storage.uri(), notes))
}
