//! Opens storages with the credentials that the environment has, and knows where this user keeps caches.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::{Archive, Env};
use pitr_buckets::StorageUrl;
use pitr_buckets::storage::{keys_of_task, open_archive_of};
use pitr_buckets::storage_url::{environment, environment_with};
use pitr_capture::OpenStorage;
use pitr_catalog::{Timeline, base, lineage, snapshot_folders};
use pitr_encryption::Keys;
use pitr_failure::Failure;
use pitr_format::object_name::BACKUP_META;
use pitr_format::sha256::Sha256;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_proto::backup::storage_backend::Backend;
use pitr_restore_worker::base::Base;
use pitr_storage::cloud::{CloudAccess, ConnectionPool};
use pitr_storage::{Location, SharedStorage, StorageError};

use crate::config::{Config, StorageConfig};

/// Begins the variables with the credentials of the second copy, as in `TIKV_PITR_COPY_AWS_ACCESS_KEY_ID`.
const COPY_PREFIX: &str = "TIKV_PITR_COPY_";
/// The clients that are cached at most. Each task has its own.
const MAX_CLIENTS: usize = 32;

/// Opens the snapshot of `--snapshot`, unless it belongs to another history than the log. Also returns the doubt about that which
/// `accept_gaps` has overridden.
pub async fn open_base(
    url: &StorageUrl,
    log: &Timeline,
    accept_gaps: bool,
) -> Result<(Base, Option<String>), Failure> {
    let key = url.keys().data.as_ref();
    let base = base::open_alone(&url.open_existing()?, key).await?;
    let url = url.with_credentials();
    let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let path = format!("{}/", path.trim_end_matches('/'));
    let mut home = None;
    if let Some(root) = path.strip_suffix(&snapshot_folders::of_whole(base.ts)) {
        let opening = async {
            let storage = StorageUrl::from(format!("{root}{query}")).open_existing()?;
            Ok::<_, Failure>(Archive::open(storage, log.archive().env().clone()).await?)
        };
        // The credentials may be limited to the snapshot.
        match opening.await {
            Ok(archive) => home = Some(archive),
            Err(failure) => tracing::warn!(
                reason = failure.one_line(),
                "cannot check that the snapshot has the history of the log"
            ),
        }
    }
    let doubt = lineage::check_snapshot(&base, home.as_ref(), log.archive(), accept_gaps).await?;
    Ok((base, doubt))
}

/// Opens the storage that a task names, with the keys that it names.
pub fn open_task(info: &StreamBackupTaskInfo) -> Result<SharedStorage, StorageError> {
    let keys = Keys {
        clouds: environment(),
        ..Keys::default()
    };
    let archive = open_archive_of(info, &keys.clouds)?;
    Ok(with_keys(archive, info, &keys))
}

/// [`open_task`] with the settings of `serve`. Callers share the client of a bucket, which keeps its working credentials while their
/// files are being replaced.
pub fn opener(config: &Config) -> OpenStorage {
    caching_opener(config, ConnectionPool::default())
}

/// Opens the storage of a task to find out whether the TiKVs can use it. Unlike [`opener`], it does not replace refused credentials.
pub(crate) fn opener_of_stores(config: &Config) -> OpenStorage {
    let config = config.storage.clone();
    Arc::new(move |info| {
        let mut clouds = environment_of(&config);
        clouds.profile_region = None;
        pitr_buckets::storage::open_task(info, &clouds)
    })
}

/// [`opener`] with given connections.
pub(crate) fn caching_opener(config: &Config, connections: ConnectionPool) -> OpenStorage {
    let config = config.clone();
    let cache = ClientCache(Mutex::default());
    Arc::new(move |info| {
        let open = || open_for_serve(info, &config.storage, &connections);
        let backend = info.storage.as_ref().and_then(|it| it.backend.as_ref());
        let archive = match backend {
            Some(Backend::Local(_)) => open()?,
            _ => cache.get_or_open(info, open)?,
        };
        Ok(with_keys(archive, info, &keys_of(&config)))
    })
}

/// The clients, and for which task each was opened. The oldest is first.
struct ClientCache<T>(Mutex<Vec<(T, StreamBackupTaskInfo)>>);

impl<T: Clone> ClientCache<T> {
    fn get_or_open(
        &self,
        info: &StreamBackupTaskInfo,
        open: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let mut cached = self.0.lock();
        if let Some((client, _)) = cached.iter().find(|(_, task)| task == info) {
            return Ok(client.clone());
        }

        let client = open()?;
        if cached.len() == MAX_CLIENTS {
            cached.remove(0);
        }
        cached.push((client.clone(), info.clone()));
        Ok(client)
    }
}

/// The keys in the settings of `serve`. One that is unreadable is reported by the start of the log, and wherever it is needed.
pub fn keys_of(config: &Config) -> Keys {
    let clouds = environment_of(&config.storage);
    config
        .encryption
        .load(clouds.clone())
        .unwrap_or_else(|error| {
            tracing::debug!("the keys in `[encryption]` are not used: {error}");
            Keys {
                clouds,
                ..Keys::default()
            }
        })
}

/// A task with an unsupported method gets no keys: its metas can still be read, and every writer refuses it.
fn with_keys(archive: SharedStorage, info: &StreamBackupTaskInfo, own: &Keys) -> SharedStorage {
    match keys_of_task(info, own) {
        Ok(keys) => keys.open(archive),
        Err(_) => archive,
    }
}

fn open_for_serve(
    info: &StreamBackupTaskInfo,
    config: &StorageConfig,
    connections: &ConnectionPool,
) -> Result<SharedStorage, StorageError> {
    let mut clouds = pooled_environment(config, connections);
    // A task without a region was written for that of the environment, or for the usual one.
    clouds.profile_region = None;
    open_archive_of(info, &clouds)
}

/// Returns whether the archive of a task is in a versioned bucket of an S3-compatible server. Amazon has no fixed limit, so a lifecycle rule suffices there.
///
/// Versioning may have been enabled after the start of the log, so `recent` has to be an object that was written a short time ago.
pub(crate) async fn may_limit_versions(
    info: &StreamBackupTaskInfo,
    config: &StorageConfig,
    recent: &str,
) -> Result<bool, StorageError> {
    let mut clouds = environment_of(config);
    let backend = info.storage.clone().unwrap_or_default();
    let is_compatible = matches!(&backend.backend, Some(Backend::S3(s3)) if !s3.endpoint.is_empty() && !s3.endpoint.contains(".amazonaws.com"));
    if !is_compatible {
        return Ok(false);
    }
    clouds.profile_region = None;
    match Location::from_backend(&clouds.with_working_keys(backend).await)? {
        Location::Cloud(place) => place.is_versioned(&clouds, recent).await,
        _ => Ok(false),
    }
}

/// [`lists_from_name`] for the archive of a task.
pub(crate) async fn task_lists_from_name(
    info: &StreamBackupTaskInfo,
    config: &StorageConfig,
) -> bool {
    let storage = info.storage.clone().unwrap_or_default();
    if !matches!(storage.backend, Some(Backend::AzureBlobStorage(_))) {
        return false;
    }
    let clouds = environment_of(config);
    let place = Location::from_backend(&clouds.with_working_keys(storage).await);
    lists_from_name(place.as_ref().ok(), &clouds).await
}

/// Returns whether an archive is on a server of Azure that proves able to begin a listing at a name.
pub(crate) async fn lists_from_name(archive: Option<&Location>, clouds: &CloudAccess) -> bool {
    match archive {
        Some(Location::Cloud(place)) if place.uri().starts_with("azure:") => {
            let probed = place.lists_from_name(clouds, BACKUP_META).await;
            probed.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot check whether listings can begin at a name; assuming that they cannot");
                false
            })
        }
        _ => false,
    }
}

/// [`environment`] with the settings of `serve`.
pub fn environment_of(config: &StorageConfig) -> CloudAccess {
    let mut clouds = environment_with(config.url.as_ref());
    clouds.network.ca_path.clone_from(&config.ca_path);
    clouds
}

/// [`environment_of`] for callers that open a storage repeatedly.
pub(crate) fn pooled_environment(
    config: &StorageConfig,
    connections: &ConnectionPool,
) -> CloudAccess {
    let mut clouds = environment_of(config);
    clouds.network.connections = Some(connections.clone());
    clouds
}

/// Where it is kept what was read of an archive; `None` for users without a home.
pub fn cache_file(uri: &str) -> Option<PathBuf> {
    cache_path("archives", uri)
}

/// Where the indexes are kept that `view` and its sisters made of an archive.
pub fn index_dir(uri: &str) -> Option<PathBuf> {
    cache_path("indexes", uri)
}

fn cache_path(kind: &str, uri: &str) -> Option<PathBuf> {
    let folder = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let cache = folder("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(folder("HOME")?).join(".cache")))?;
    let name = hex::encode(&Sha256::digest(uri)[..8]);
    Some(cache.join("tikv-pitr").join(kind).join(name))
}

/// How this process reaches the second copy. If any variable begins with [`COPY_PREFIX`], those variables replace all that the clouds'
/// tools read, so that two identities are never mixed.
pub fn copy_environment() -> CloudAccess {
    let is_separate =
        std::env::vars_os().any(|(name, _)| name.to_string_lossy().starts_with(COPY_PREFIX));
    let variable = |name: &str| {
        let is_of_cloud = ["AWS_", "AZURE_", "GOOGLE_"]
            .iter()
            .any(|cloud| name.starts_with(cloud));
        let prefix = if is_separate && is_of_cloud {
            COPY_PREFIX
        } else {
            ""
        };
        Some(
            std::env::var_os(format!("{prefix}{name}"))?
                .to_string_lossy()
                .into_owned(),
        )
    };
    pitr_buckets::logins::cloud_access(&variable)
}

/// Opens the timeline of an archive, with the cache of this machine for its proofs.
pub async fn timeline(url: &StorageUrl, env: Env, temp_dir: PathBuf) -> Result<Timeline, Failure> {
    let mut timeline = Timeline::open(url.open_existing()?, env).await?;
    timeline.completeness_cache = cache_file(&timeline.info().uri);
    timeline.temp_dir = Some(temp_dir);
    Ok(timeline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_task_reuses_its_client_until_the_cache_is_full() {
        let cache = ClientCache(Mutex::default());
        let get = |start_ts: u64, new: u32| {
            let info = StreamBackupTaskInfo {
                start_ts,
                ..Default::default()
            };
            cache.get_or_open(&info, || Ok(new)).unwrap()
        };

        assert_eq!([get(7, 1), get(8, 2), get(7, 3), get(8, 4)], [1, 2, 1, 2]);
        for task in 1..MAX_CLIENTS as u64 {
            get(100 + task, 0);
        }
        assert_eq!(cache.0.lock().len(), MAX_CLIENTS);
        assert_eq!([get(8, 5), get(7, 6)], [2, 6]);
    }
}
