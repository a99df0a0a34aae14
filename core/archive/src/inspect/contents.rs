//! What an object holds. A log file is read through the metas that refer to it; only slices that match their metadata
//! are shown.

use std::collections::BTreeSet;

use pitr_env::Env;
use pitr_format::backup_meta::LogBackupMeta;
use pitr_format::object_name::MetaName;
use pitr_format::start_probe::StartProbe;
use pitr_format::{Ts, backup_meta, checkpoint_ts, start_probe, truncate_safepoint};
use pitr_storage::{ObjectInfo, SharedStorage, StorageErrorKind};

use super::findings::{Findings, InspectError, walk};
use super::objects::read_name;
use super::record::Record;
use super::slices;
use crate::damage::Damage;
use crate::layout;
use crate::open::{ArchiveError, MetaContent, meta_paths, read_one};
use crate::slices::Slice;

/// Largest object at the root of an archive that is read.
const MAX_ROOT_OBJECT: u64 = 1 << 20;

/// What an object holds that is no log file.
#[derive(Clone, Debug)]
pub enum Contents {
    /// What one flush wrote.
    Meta {
        /// What the name of the object says; `None` for names of the oldest form and of unknown writers.
        name: Option<MetaName>,
        /// The rest.
        content: MetaContent,
    },
    /// The log is complete up to here.
    Checkpoint(Ts),
    /// Nothing before it can be restored.
    TruncateSafepoint(Ts),
    /// Whose log it is.
    BackupMeta(LogBackupMeta),
    /// What the start of the task found.
    Start(StartProbe),
    /// Text for people.
    Text(String),
}

/// Reads an object. The records of a log file are shown one by one; then, and if the object is damaged, there is nothing
/// to return.
pub async fn contents(
    storage: &SharedStorage,
    env: &Env,
    path: &str,
    findings: &mut impl Findings,
) -> Result<Option<Contents>, InspectError> {
    let object = find(storage, path).await?;
    let read = match read_name(path).object_type {
        Some(layout::META) => meta(storage, env, path).await?,
        Some(layout::LOG | layout::SCHEMA_LOG) => {
            log(storage, env, path, findings).await?;
            return Ok(None);
        }
        _ => small(storage, &object).await?,
    };
    Ok(read.map_err(|damage| findings.damage(damage)).ok())
}

async fn find(storage: &SharedStorage, path: &str) -> Result<ObjectInfo, InspectError> {
    match storage.head(path).await {
        Ok(found) => found.ok_or(InspectError::NoSuchObject),
        // Names that no object can have are as unknown as others.
        Err(error) if error.kind == StorageErrorKind::InvalidPath => {
            Err(InspectError::NoSuchObject)
        }
        Err(error) => Err(error.into()),
    }
}

async fn meta(
    storage: &SharedStorage,
    env: &Env,
    path: &str,
) -> Result<Result<Contents, Damage>, InspectError> {
    let meta = read_one(storage.as_ref(), env.clock.as_ref(), path.to_owned()).await?;
    let name = meta.name;
    Ok(meta.content.map(|content| Contents::Meta { name, content }))
}

async fn log(
    storage: &SharedStorage,
    env: &Env,
    path: &str,
    findings: &mut impl Findings,
) -> Result<(), InspectError> {
    for slice in slices_of(storage, env, path, findings).await? {
        let plain = match slices::open(storage, env, &slice).await? {
            Ok(plain) => plain,
            Err(damage) => {
                findings.damage(damage);
                continue;
            }
        };
        let shown = slices::each_record(&slice, &plain, |offset, key, value| {
            Ok(findings.record(&Record::read(&slice, offset, key, value)?))
        });
        match shown {
            Ok(flow) if flow.is_break() => break,
            Ok(_) => {}
            Err(damage) => findings.damage(damage),
        }
    }
    Ok(())
}

/// The slices of a log file, by offset. Metas whose names say that they hold its first record come
/// first; the others are read only if none of those refers to it.
async fn slices_of(
    storage: &SharedStorage,
    env: &Env,
    path: &str,
    findings: &mut impl Findings,
) -> Result<Vec<Slice>, InspectError> {
    let first = read_name(path).earliest;
    let spans = |meta: &String| {
        let name = read_name(meta);
        match (name.earliest, name.latest, first) {
            (Some(earliest), Some(latest), Some(first)) => earliest <= first && first <= latest,
            _ => false,
        }
    };
    let (likely, others): (Vec<_>, Vec<_>) =
        meta_paths(storage).await?.into_iter().partition(spans);
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    let mut damaged = false;
    for paths in [likely, others] {
        let mut walk = walk(storage, env, paths);
        while let Some(meta) = walk.next().await? {
            match meta.content {
                Err(damage) => {
                    damaged = true;
                    findings.damage(damage);
                }
                Ok(content) => found.extend(content.slices.into_iter().filter(|slice| {
                    // A repeated flush refers to the same slice again.
                    let at = (slice.info.range_offset, slice.info.range_length);
                    slice.object == path && seen.insert(at)
                })),
            }
            if findings.meta().is_break() {
                return Ok(Vec::new());
            }
        }
        if !found.is_empty() {
            break;
        }
    }
    if found.is_empty() && !damaged {
        return Err(InspectError::UnreferencedLog);
    }
    found.sort_by_key(|slice| slice.info.range_offset);
    Ok(found)
}

/// Objects that are decoded whole.
async fn small(
    storage: &SharedStorage,
    object: &ObjectInfo,
) -> Result<Result<Contents, Damage>, InspectError> {
    let path = object.path.as_str();
    let object_type = read_name(path).object_type.unwrap_or_default();
    let known = [
        layout::CHECKPOINT,
        layout::BACKUP_META,
        layout::LOCK,
        layout::PROBE,
        layout::START,
        layout::RAW_KEYS,
        layout::TRUNCATE_SAFEPOINT,
    ];
    if !known.contains(&object_type) {
        return Err(InspectError::UnknownKind);
    }
    if object.size > MAX_ROOT_OBJECT {
        let what = format!(
            "{} bytes are too many for an object of this type",
            object.size
        );
        return Ok(Err(Damage::new(path, what)));
    }
    let bytes = storage.get(path).await?;
    let damage = |error: &dyn std::error::Error| Damage::new(path, error);
    Ok(match object_type {
        layout::CHECKPOINT => checkpoint_ts::decode(&bytes)
            .map(Contents::Checkpoint)
            .map_err(|error| damage(&error)),
        layout::TRUNCATE_SAFEPOINT => truncate_safepoint::decode(&bytes)
            .map(Contents::TruncateSafepoint)
            .map_err(|error| damage(&error)),
        layout::START => start_probe::decode(&bytes)
            .map(Contents::Start)
            .map_err(|error| damage(&error)),
        layout::BACKUP_META => match backup_meta::decode(&bytes) {
            Ok(meta) => Ok(Contents::BackupMeta(meta)),
            Err(error @ backup_meta::BackupMetaError::Damaged(_)) => Err(damage(&error)),
            Err(error) => {
                let uri = storage.uri();
                return Err(ArchiveError::NotALog { uri, error }.into());
            }
        },
        _ => Ok(Contents::Text(String::from_utf8_lossy(&bytes).into_owned())),
    })
}
