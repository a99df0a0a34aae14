//! The objects at the root of an archive: who owns it, how far it reaches, and how a new one is
//! begun. `log start` writes them as BR does (pingcap/tidb `br/pkg/task/stream.go`), `serve` and
//! `log metadata` read them.

use pitr_archive::open::ArchiveInfo;
use pitr_buckets::storage::if_exists;
use pitr_env::SystemClock;
use pitr_failure::{Code, Failure};
use pitr_format::backup_meta::{self, LogBackupMeta, SCHEMA_VERSION};
use pitr_format::catalog::Catalog;
pub use pitr_format::object_name::oldest_change;
use pitr_format::start_probe::{self, StartProbe};
use pitr_format::{lock, object_name};
use pitr_storage::{SharedStorage, Storage, StorageError, StorageErrorKind};

use super::catalog;

/// What stands in a storage that a task wants to write to.
#[derive(Clone, Debug)]
pub enum Found {
    /// Nothing, or the lock of a start that was interrupted before it did anything else.
    Nothing {
        /// `backup.lock` is there already.
        locked: bool,
    },
    /// The archive of an earlier task.
    Archive(Box<ArchiveInfo>),
}

/// Looks into a storage without changing it.
pub async fn look(storage: &SharedStorage) -> Result<Found, Failure> {
    let locked = head(storage, object_name::BACKUP_LOCK).await?;
    let has_meta = head(storage, object_name::BACKUP_META).await?;
    if has_meta {
        return Ok(Found::Archive(Box::new(info(storage.as_ref()).await?)));
    }
    let objects = if_exists(storage.list("v1/").await)?.unwrap_or_default();
    match objects.first() {
        None => Ok(Found::Nothing { locked }),
        Some(object) => {
            let info = info(storage.as_ref()).await?;
            if info.lacks_head() {
                return Ok(Found::Archive(Box::new(info)));
            }
            let what = "the storage holds log files of an unknown task: `backupmeta` is missing";
            Err(Failure::new(Code::UnknownLog, what)
                .at(format!("{}, for example {}", storage.uri(), object.path))
                .effect("nothing was changed")
                .action("specify an empty storage, or restore `backupmeta` from a copy"))
        }
    }
}

/// Writes the `backupmeta` of an archive in which it is lost or damaged.
pub async fn write_lost_head(
    storage: &SharedStorage,
    info: &ArchiveInfo,
    cluster_version: String,
) -> Result<(), Failure> {
    let Some(meta) = info.backup_meta.clone().filter(|_| info.lacks_head()) else {
        return Ok(());
    };
    let bytes = backup_meta::encode(&LogBackupMeta {
        cluster_version,
        ..meta
    });
    Ok(storage.put(object_name::BACKUP_META, bytes.into()).await?)
}

/// Everything the archive says about itself.
pub async fn info(storage: &dyn Storage) -> Result<ArchiveInfo, Failure> {
    Ok(ArchiveInfo::read(storage, &SystemClock::new()).await?)
}

/// Claims an empty storage with `backup.lock`. A single writer needs no conditional write for that.
pub async fn claim(storage: &SharedStorage, is_single_writer: bool) -> Result<(), Failure> {
    let text = if is_single_writer {
        lock::SINGLE_WRITER_TEXT
    } else {
        lock::TEXT
    };
    let written = put_lock(storage, text, is_single_writer).await;
    written.map_err(claimed)
}

/// Records `--single-writer` in an archive that was begun without it.
pub async fn record_single_writer(storage: &SharedStorage) -> Result<(), Failure> {
    let text = lock::SINGLE_WRITER_TEXT;
    Ok(storage.put(object_name::BACKUP_LOCK, text.into()).await?)
}

/// Writes `backup.lock` unless it exists. With it, a storage without conditional writes accepts the other objects too.
pub async fn put_lock(
    storage: &SharedStorage,
    text: &'static str,
    is_single_writer: bool,
) -> Result<(), StorageError> {
    match storage.put_new(object_name::BACKUP_LOCK, text.into()).await {
        Err(error) if error.is_unconditional() && is_single_writer => {
            storage.put(object_name::BACKUP_LOCK, text.into()).await
        }
        written => written,
    }
}

fn claimed(error: StorageError) -> Failure {
    match error.kind {
        StorageErrorKind::AlreadyExists => Failure::new(
            Code::ArchiveClaimed,
            "another task has just claimed the storage",
        )
        .at(error.uri)
        .effect("nothing was changed")
        .action("specify another storage"),
        _ => error.into(),
    }
}

/// Writes what the start found and then `backupmeta`, whose presence makes it an archive. Another start may have taken
/// the lock of this one for that of an interrupted start: then the first `backupmeta` decides.
pub async fn create(
    storage: &SharedStorage,
    cluster_id: u64,
    cluster_version: &str,
    probe: &StartProbe,
) -> Result<(), Failure> {
    keep_probe(storage, probe).await?;
    let meta = LogBackupMeta {
        cluster_id,
        cluster_version: cluster_version.to_owned(),
        start_ts: probe.start_ts,
        backup_schema_version: SCHEMA_VERSION,
    };
    let bytes = backup_meta::encode(&meta);
    let written = storage.put_new(object_name::BACKUP_META, bytes.into());
    written.await.map_err(claimed)?;
    record_probe(storage, probe).await
}

/// Corrects what a start found in its ranges.
pub async fn replace_probe(storage: &SharedStorage, probe: &StartProbe) -> Result<(), Failure> {
    record_probe(storage, probe).await?;
    keep_probe(storage, probe).await
}

async fn record_probe(storage: &SharedStorage, probe: &StartProbe) -> Result<(), Failure> {
    let set_probe = |catalog: &mut Catalog| {
        if let Some(start) = &mut catalog.start {
            start.probe = Some(probe.clone());
        }
    };
    catalog::record(&catalog::open(storage).await?, set_probe).await?;
    Ok(())
}

async fn keep_probe(storage: &SharedStorage, probe: &StartProbe) -> Result<(), Failure> {
    let bytes = start_probe::encode(probe).map_err(Failure::internal)?;
    Ok(storage.put(object_name::START_PROBE, bytes.into()).await?)
}

pub(crate) async fn head(storage: &SharedStorage, path: &str) -> Result<bool, Failure> {
    Ok(if_exists(storage.head(path).await)?.flatten().is_some())
}
