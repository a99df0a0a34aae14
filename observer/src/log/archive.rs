//! Creates the archive of an engine that has no PD, and checks it before its log continues.

use bytes::Bytes;
use pitr_archive::coverage::{self, ProofScope};
use pitr_archive::inventory::{Inventory, Query, gaps};
use pitr_archive::verdict::{Gap, Grade};
use pitr_archive::{Archive, ArchiveError};
use pitr_format::Ts;
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::object_name::{BACKUP_META, START_PROBE};
use pitr_format::start_probe::{self, StartProbe};
use pitr_storage::SharedStorage;

use super::LogError;
use super::input::check_time;
use crate::Env;

/// The task in metrics. It also replaces the version of the cluster in `backupmeta`.
pub(super) const TASK: &str = "embedded";

/// Turns an empty storage into the archive of an engine that has no data at the time `start`.
///
/// [`Log::create`](super::Log::create) calls this. Call it yourself before you write with a [`LogWriter`](crate::LogWriter).
pub async fn create_archive(
    storage: &SharedStorage,
    cluster_id: u64,
    start: Ts,
) -> Result<(), LogError> {
    check_time(start)?;
    let probe = StartProbe {
        task: TASK.to_owned(),
        start_ts: start,
        ranges: vec![(Bytes::new(), Bytes::new())],
        empty: true,
    };
    let encoded = start_probe::encode(&probe).map_err(LogError::rejected)?;
    let listed = match storage.list_after("", "", 2).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    match &listed[..] {
        [] => storage.put_new(START_PROBE, encoded.into()).await?,
        // The same call was interrupted.
        [only] if only.object.path == START_PROBE && storage.get(START_PROBE).await? == encoded => {
        }
        _ => {
            return Err(wrong_archive(
                storage,
                "it is not empty; choose another location, or continue its log with `Log::resume`",
            ));
        }
    }
    let head = LogBackupMeta {
        cluster_id,
        cluster_version: TASK.to_owned(),
        start_ts: start,
        backup_schema_version: backup_meta::SCHEMA_VERSION,
    };
    Ok(storage
        .put_new(BACKUP_META, backup_meta::encode(&head).into())
        .await?)
}

/// Returns the time after which the log of an archive continues.
pub(super) async fn checkpoint_of(storage: &SharedStorage, env: &Env) -> Result<Ts, LogError> {
    let archive = Archive::open(storage.clone(), env.clone()).await?;
    let info = &archive.info;
    let Some(head) = info.backup_meta.as_ref().filter(|_| !info.lacks_head()) else {
        return Err(wrong_archive(
            storage,
            "it has no `backupmeta`; check the URL and the mount, or start a log with `Log::create`",
        ));
    };
    if head.cluster_version != TASK || archive.claim().is_some() {
        return Err(wrong_archive(
            storage,
            "it is the archive of a cluster; create a log in another location",
        ));
    }
    if archive.catalog().copy.is_some() || archive.closed_at().is_some() {
        return Err(wrong_archive(
            storage,
            "it is a copy, or it was closed; create a log in another location",
        ));
    }
    match find_gap(&archive).await? {
        Some(gap) => Err(LogError::Incomplete {
            uri: storage.uri(),
            gap: Box::new(gap),
        }),
        None => Ok(info.log_max.unwrap_or(head.start_ts)),
    }
}

/// Returns what prevents a restore to the checkpoint, as far as the metadata shows it.
async fn find_gap(archive: &Archive) -> Result<Option<Gap>, ArchiveError> {
    let mut facts = Inventory::load(archive, &Query::all(archive)).await?.facts;
    let (Ok(_), Some(end)) = (facts.latest(), facts.log_end) else {
        return Ok(facts.latest().err());
    };
    let proof = coverage::examine(archive, &ProofScope::up_to(end), None).await?;
    gaps::add_proof(&mut facts, &proof);
    let verdict = facts.judge(end);
    Ok(verdict
        .gaps()
        .next()
        .filter(|_| verdict.grade >= Grade::Inexact)
        .cloned())
}

fn wrong_archive(storage: &SharedStorage, reason: &'static str) -> LogError {
    LogError::WrongArchive {
        uri: storage.uri(),
        reason,
    }
}
