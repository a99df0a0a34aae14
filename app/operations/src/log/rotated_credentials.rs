//! Gives a running task the credentials with which `serve` was restarted. Nothing else of the task changes: a URL that omits its credentials
//! or its encryption options must not remove them.

use std::mem::take;

use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_foundation::cluster::Cluster;
use pitr_foundation::source::Source;
use pitr_foundation::storage::open_task;
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_storage::cloud::with_write_checksums;
use pitr_timeline::archive;

use super::start::{self, Destination, NO_END, Request, Started};
use super::{Standing, already_running, restart, stop};

/// What a registration has to access its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Credentials {
    /// Each process uses its own.
    Absent,
    Temporary,
    Permanent,
}

/// Returns `None` unless the request differs from the task in its credentials alone. They are tried before the task is changed.
///
/// TiKV's own log is stopped and continued for this, so the task may be gone after a failure.
pub async fn adopt(
    cluster: &Cluster,
    task: &Task,
    request: &Request,
) -> Result<Option<Started>, Failure> {
    let asked = Destination::open(request).await?.backend;
    if !is_rotation(task, request, asked).await? {
        return Ok(None);
    }
    if request.source == Source::Builtin {
        let pause = Standing::of(cluster, &task.name).await?.pause;
        if pause.is_some_and(|pause| !pause.is_error()) {
            // A restart would resume it.
            return Ok(None);
        }
        let storage = restart::inspect(cluster, request).await?;
        crate::preflight::storage_contract::require_writable(&storage).await?;
        // Another process with the same settings may have been first.
        let current = cluster.tasks.find(&task.name).await?;
        if current.is_some_and(|(current, _)| current.info == task.info) {
            stop::stop(cluster, &task.name, &request.exceptions).await?;
        }
    }
    start::start(cluster, request.clone()).await.map(Some)
}

async fn is_rotation(
    task: &Task,
    request: &Request,
    asked: StorageBackend,
) -> Result<bool, Failure> {
    let keeps_encryption = match request.security_config()? {
        // Only a restart registers the task anew.
        None if request.source != Source::Builtin => true,
        keys => keys == task.info.security_config,
    };
    let is_endless = [0, NO_END].contains(&task.info.end_ts);
    if already_running::has_backend(task, &asked) || !keeps_encryption || !is_endless {
        return Ok(false);
    }

    let (registered, old) = split(task.info.storage.clone().unwrap_or_default());
    let (asked, new) = split(asked);
    if registered != asked {
        return Ok(false);
    }
    if old == Credentials::Absent || new == Credentials::Absent {
        return Ok(false);
    }

    // Working credentials stay if the new ones would expire, or if a running log had to be stopped, which no upgrade may do.
    let would_expire = (old, new) == (Credentials::Permanent, Credentials::Temporary);
    if !would_expire && request.source != Source::Builtin {
        return Ok(true);
    }
    let storage = open_task(&task.info, &request.clouds)?;
    let read = archive::info(storage.as_ref()).await;
    Ok(read.is_err_and(|failure| failure.code == Code::StorageDenied))
}

/// Returns the storage without its credentials, and their kind.
fn split(storage: StorageBackend) -> (StorageBackend, Credentials) {
    let mut storage = with_write_checksums(storage);
    let (permanent, temporary) = match &mut storage.backend {
        Some(Backend::S3(s3)) => {
            s3.access_key.clear();
            (take(&mut s3.secret_access_key), take(&mut s3.session_token))
        }
        Some(Backend::Gcs(gcs)) => (take(&mut gcs.credentials_blob), String::new()),
        Some(Backend::AzureBlobStorage(azure)) => {
            (take(&mut azure.shared_key), take(&mut azure.access_sig))
        }
        _ => (String::new(), String::new()),
    };
    let credentials = match (permanent.is_empty(), temporary.is_empty()) {
        (_, false) => Credentials::Temporary,
        (false, true) => Credentials::Permanent,
        (true, true) => Credentials::Absent,
    };
    (storage, credentials)
}
