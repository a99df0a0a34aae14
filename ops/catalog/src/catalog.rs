//! Keeps the [catalog](pitr_format::catalog) of an archive in step with the objects beside it.
//!
//! Stock tools know only those objects. What they add is adopted; what they remove is believed only where that cannot
//! be mistaken for a loss. An archive without a catalog gets one with the first change, and is readable without.

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_archive::catalog::{LOST_CATALOG_PIN, migrate};
use pitr_archive::encryption::stored_key_rings;
use pitr_archive::open::ArchiveInfo;
use pitr_archive::snapshots::head::Head;
use pitr_archive::truncation::delete;
use pitr_archive::{Archive, Env};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, LogStart, RecordedHead, SnapshotEntry, digest};
use pitr_format::cipher::DataKey;
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::object_name::{self, SNAPSHOT_HEAD, snapshot_file};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_format::start_probe::StartProbe;
use pitr_notation::ranges::RawRange;
use pitr_storage::{SharedStorage, StorageError};
use tokio::time::timeout;

use super::snapshot_folders::{self, folder_of, list_path};
use super::{base, truncation_point, upgrade};
use crate::snapshot_folders::read_optional;

/// More than the log that a truncation leaves before its cut.
const UNREADABLE_MARGIN_MS: u64 = 24 * 3600 * 1000;

/// The newest unlogged changes and differences before the start of the log remain. A flush of their time may outlast the truncation, and a copy that lags
/// must not take it without them.
const EXPIRED_CHANGES: usize = 64;
/// How long a reader waits to record what it has found.
pub(crate) const READER_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens an archive for [`record`].
pub async fn open(storage: &SharedStorage) -> Result<Archive, Failure> {
    Ok(Archive::open(storage.clone(), Env::default()).await?)
}

/// Changes the catalog, and returns the result. `change` may be called several times, also on its own result.
pub async fn record(archive: &Archive, change: impl Fn(&mut Catalog)) -> Result<Catalog, Failure> {
    Box::pin(upgrade::unless_in_use(archive)).await?;
    record_in_any_format(archive, change).await
}

/// [`record`] for a caller that does not have to write, and so must not lock older programs out.
pub(crate) async fn record_in_any_format(
    archive: &Archive,
    change: impl Fn(&mut Catalog),
) -> Result<Catalog, Failure> {
    let info = &archive.info;
    let start = info.backup_meta.as_ref().map(|meta| LogStart {
        cluster_id: meta.cluster_id,
        start_ts: meta.start_ts,
        probe: info.start_probe.clone(),
    });
    let truncated_to = if archive.catalog().start.is_some() {
        archive.catalog().truncated_to
    } else {
        Box::pin(truncation_point::for_new_catalog(archive)).await?
    };
    let identity = |start: &LogStart| (start.cluster_id, start.start_ts);
    let apply = |catalog: &mut Catalog| {
        let recorded = catalog.start.as_ref().map(identity);
        if recorded.is_some() && recorded != start.as_ref().map(identity) {
            if archive.catalog().start.is_some() {
                // A new log has begun in the storage since the archive was opened.
                return;
            }
            *catalog = Catalog::default();
        }
        if catalog.start.is_none() {
            catalog.truncated_to = catalog.truncated_to.max(truncated_to);
            let started = start.as_ref().map_or(Ts::ZERO, |start| start.start_ts);
            catalog.retain_findings(|finding| finding.to > started.max(truncated_to));
            if let Some(pin) = catalog
                .holds
                .iter_mut()
                .find(|pin| pin.name == LOST_CATALOG_PIN)
            {
                pin.at = started.max(truncated_to);
            }
        }
        if catalog
            .start
            .as_ref()
            .is_none_or(|known| known.probe.is_none())
        {
            catalog.start.clone_from(&start);
        }
        change(catalog);
    };
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    Ok(pitr_archive::catalog::update(storage, clock, apply).await?)
}

/// [`record`] for a reader, which needs no right to write. Returns whether the change was recorded.
pub async fn record_if_writable(archive: &Archive, change: impl Fn(&mut Catalog)) -> bool {
    let recorded = timeout(READER_TIMEOUT, record_in_any_format(archive, change)).await;
    let is_recorded = matches!(recorded, Ok(Ok(_)));
    if !is_recorded {
        tracing::info!(
            "cannot record the findings in the catalog: {:?}",
            recorded.map(Result::err)
        );
    }
    is_recorded
}

/// Adopts what other tools have added to the archive, and creates the catalog if there is none.
pub async fn reconcile(archive: &Archive) -> Result<Catalog, Failure> {
    if archive.info.backup_meta.is_none() {
        return Ok(archive.catalog().clone());
    }
    reconcile_with(archive, &base::list(archive.storage()).await?).await
}

/// [`reconcile`] for a caller that has listed the `finished` snapshots since it opened the archive.
pub async fn reconcile_with(
    archive: &Archive,
    finished: &[(Ts, String)],
) -> Result<Catalog, Failure> {
    let (storage, known) = (archive.storage(), archive.catalog());
    if archive.info.backup_meta.is_none() {
        return Ok(known.clone());
    }
    let (rings, _) = stored_key_rings(storage.as_ref(), archive.env().clock.as_ref()).await?;
    let mut snapshots = Vec::new();
    for (at, folder) in finished {
        let is_known = known
            .snapshot(folder)
            .is_some_and(|entry| entry.list_digest.is_some());
        if !is_known && !known.is_foreign(folder) && *at >= archive.info.log_min() {
            snapshots.extend(describe_snapshot(storage, folder).await?);
        }
    }
    let safepoint = archive.info.truncate_safepoint;
    let is_truncated = truncation_point::is_confirmed(archive, finished).await?;
    record_in_any_format(archive, |catalog| {
        rings.iter().for_each(|ring| catalog.put_key_ring(ring));
        if let Some(end) = archive.closed_at() {
            catalog.close(end);
        }
        snapshots
            .iter()
            .for_each(|entry| adopt_snapshot(catalog, entry, false));
        truncate(catalog, if is_truncated { safepoint } else { Ts::ZERO });
    })
    .await
}

/// What the coordinator of a running task does: [`reconcile`], and it records the `ranges` of the task if the archive has lost them.
pub async fn maintain(
    storage: &SharedStorage,
    task: &str,
    ranges: &[RawRange],
) -> Result<(), Failure> {
    let archive = open(storage).await?;
    let reconciled = reconcile(&archive).await?;
    if !reconciled.is_outdated() {
        // This only writes a lost marker again, and deletes what an interrupted migration has left.
        Box::pin(migrate(storage.as_ref(), archive.env().clock.as_ref())).await?;
    }
    adopt_heads(&archive, &reconciled).await?;
    match refuse_lost_ranges(&archive).await {
        Err(lost) if lost.code == Code::ArchiveDamaged => {
            adopt_ranges(&archive, task, ranges).await
        }
        checked => checked,
    }
}

/// Records the heads of the snapshots that other commands have added.
async fn adopt_heads(archive: &Archive, known: &Catalog) -> Result<(), Failure> {
    let mut found = Vec::new();
    for entry in &known.snapshots {
        if entry.list_digest.is_some()
            && known.snapshot_head(&entry.folder).is_none()
            && let Some(head) = describe_head(archive.storage(), entry, true).await?
        {
            found.push((entry.clone(), head));
        }
    }
    if found.is_empty() {
        return Ok(());
    }

    let adopt = |catalog: &mut Catalog| {
        for (entry, head) in &found {
            // The snapshot may have been replaced meanwhile.
            if catalog.snapshot(&entry.folder) == Some(entry) {
                catalog.put_snapshot_head(&entry.folder, head);
            }
        }
    };
    record(archive, adopt).await.map(drop)
}

/// `None` if the head of the snapshot is missing, or evidently damaged.
async fn describe_head(
    storage: &SharedStorage,
    entry: &SnapshotEntry,
    is_adopted: bool,
) -> Result<Option<RecordedHead>, StorageError> {
    let path = format!("{}{SNAPSHOT_HEAD}", entry.folder);
    let bytes = read_optional(storage, &path).await?.unwrap_or_default();
    let text = String::from_utf8(bytes.to_vec()).unwrap_or_default();
    let is_valid = serde_json::from_str::<Head>(&text).is_ok_and(|head| head.ts == entry.at.get());
    Ok(is_valid.then_some(RecordedHead { text, is_adopted }))
}

/// Records the ranges of a running task for an archive that has lost `tikv-pitr/start.json` before it had a catalog. Whether they were
/// empty is not known any more.
async fn adopt_ranges(archive: &Archive, task: &str, ranges: &[RawRange]) -> Result<(), Failure> {
    let adopt = |catalog: &mut Catalog| {
        if let Some(start) = &mut catalog.start {
            start.probe.get_or_insert(StartProbe {
                task: task.to_owned(),
                start_ts: start.start_ts,
                ranges: ranges.to_vec(),
                empty: false,
            });
        }
    };
    record(archive, adopt).await.map(drop)
}

/// Moves the start of the log up to `until`, and drops the entries that concern only earlier times. Gaps stay, because
/// long-term states may have inherited them.
pub fn truncate(catalog: &mut Catalog, until: Ts) {
    let until = until.max(catalog.truncated_to);
    catalog.truncated_to = until;
    catalog.snapshots.retain(|entry| entry.at >= until);
    catalog.prune_snapshot_heads();
    let remains = |folder: &String| {
        catalog
            .snapshots
            .iter()
            .any(|entry| entry.folder == *folder)
    };
    catalog
        .evidence
        .snapshots
        .retain(|folder, _| remains(folder));
    let expired = catalog
        .unlogged
        .iter()
        .filter(|change| change.to <= until)
        .count();
    let mut excess = EXPIRED_CHANGES..expired;
    catalog
        .unlogged
        .retain(|change| change.to > until || excess.next().is_none());
    let is_difference = |finding: &Finding| finding.kind == FindingKind::Difference;
    let differences = catalog.findings().iter().filter(|it| is_difference(it));
    let mut excess = EXPIRED_CHANGES..differences.filter(|it| it.to <= until).count();
    catalog.retain_findings(|finding| {
        finding.to > until || (is_difference(finding) && excess.next().is_none())
    });
    catalog.seals.truncate(until);
    if let Some(copy) = &mut catalog.copy {
        copy.missed.retain(|(_, to)| *to > until.get());
    }
    let is_retained = |folder: &String| folder_of(folder).is_some_and(|(at, _)| at >= until);
    catalog.moved_out.snapshots.retain(is_retained);
    let snapshots = &catalog.snapshots;
    catalog
        .damage
        .retain(|damage| match folder_of(&damage.object) {
            Some((at, folder)) => {
                at >= until || snapshots.iter().any(|entry| entry.uses.contains(&folder))
            }
            // The last metas before the cut remain, and readers pass an unreadable one only while it is recorded.
            None if damage.is_unreadable => damage.log_until > until.earlier(UNREADABLE_MARGIN_MS),
            None => damage.log_until > until,
        });
}

/// Makes a folder of the archive a snapshot. `read_until`: when the cluster was read last for it. Returns false if another process has
/// published the same one.
pub async fn publish_snapshot(
    archive: &Archive,
    folder: &str,
    meta: &SnapshotMeta,
    read_until: Ts,
    written_by: &str,
    key: Option<&DataKey>,
) -> Result<bool, Failure> {
    let (storage, opened) = (archive.storage(), archive.catalog());
    if opened.is_foreign(folder) {
        delete(storage, &list_path(folder)).await?;
    }
    // The snapshot may be of the history that a take-over has removed since. One that comes later finds the entry.
    let is_taken_over = |catalog: &Catalog| catalog.moved_out.claims != opened.moved_out.claims;
    // First, so that no reader finds the list without it.
    let recorded = record(archive, |catalog| {
        if is_taken_over(catalog) {
            return;
        }
        catalog.moved_out.snapshots.remove(folder);
        let mut entry = catalog.snapshot(folder).cloned().unwrap_or_default();
        (entry.at, entry.folder) = (meta.ts, folder.to_owned());
        entry.read_until = entry.read_until.max(read_until);
        catalog.put_snapshot(entry);
    })
    .await?;
    if is_taken_over(&recorded) {
        let what = "`log start --take-over` has changed the history of the archive meanwhile";
        return Err(Failure::new(Code::SnapshotNotTaken, what)
            .at(storage.uri())
            .effect("the snapshot was not published")
            .action("run the command again"));
    }
    let is_own = snapshot_folders::publish(storage, folder, meta, written_by, key).await?;
    if let Some(entry) = describe_snapshot(storage, folder).await? {
        let head = describe_head(storage, &entry, !is_own).await?;
        let adopt = |catalog: &mut Catalog| {
            adopt_snapshot(catalog, &entry, is_own);
            if let Some(head) = &head {
                catalog.put_snapshot_head(folder, head);
            }
        };
        record(archive, adopt).await?;
    }
    Ok(is_own)
}

/// Removes the entries of snapshots, before their lists are removed on purpose.
pub async fn forget_snapshots(
    archive: &Archive,
    is_removed: impl Fn(&SnapshotEntry) -> bool,
) -> Result<(), Failure> {
    let forget = |catalog: &mut Catalog| catalog.snapshots.retain(|entry| !is_removed(entry));
    record(archive, forget).await.map(drop)
}

/// `is_new`: the list was just written, so it replaces one that the catalog may know.
fn adopt_snapshot(catalog: &mut Catalog, found: &SnapshotEntry, is_new: bool) {
    let known = catalog.snapshot(&found.folder).cloned().unwrap_or_default();
    if is_new || known.list_digest.is_none() {
        catalog.put_snapshot(SnapshotEntry {
            read_until: known.read_until,
            ..found.clone()
        });
    }
}

/// `None` if its list is gone or cannot be decoded.
pub async fn describe_snapshot(
    storage: &SharedStorage,
    folder: &str,
) -> Result<Option<SnapshotEntry>, Failure> {
    let Some(bytes) = read_optional(storage, &list_path(folder)).await? else {
        return Ok(None);
    };
    let Ok(meta) = snapshot_folders::decode(folder, &bytes) else {
        return Ok(None);
    };
    let paths = meta
        .files
        .iter()
        .map(|file| snapshot_file(folder, &file.name));
    let folders: BTreeSet<_> = paths.filter_map(|path| Some(folder_of(&path)?.1)).collect();
    Ok(Some(SnapshotEntry {
        at: meta.ts,
        folder: folder.to_owned(),
        read_until: Ts::ZERO,
        list_digest: Some(digest(&bytes)),
        uses: folders
            .into_iter()
            .filter(|other| other != folder)
            .collect(),
    }))
}

/// Refuses an archive that `log start` began, and that has lost the record of its ranges. Nothing would show which keys
/// a restore lacks.
pub async fn refuse_lost_ranges(archive: &Archive) -> Result<(), Failure> {
    let info = &archive.info;
    let Err(refusal) = require_known_ranges(info) else {
        return Ok(());
    };
    // An engine that embeds the library writes no lock. Its log is read with all keys.
    let lock = archive.storage().head(object_name::BACKUP_LOCK).await?;
    if lock.is_none() || info.lacks_head() {
        return Ok(());
    }
    Err(refusal)
}

/// Fails unless the ranges of a log are recorded, or are those of BR.
pub fn require_known_ranges(info: &ArchiveInfo) -> Result<(), Failure> {
    let is_unknown = info.has_own_head && info.start_probe.is_none();
    let (Some(meta), true) = (&info.backup_meta, is_unknown) else {
        return Ok(());
    };
    let what = "the object is missing, so it is not known which keys the log covers";
    Err(Failure::new(Code::ArchiveDamaged, what)
        .at(format!("{} in {}", object_name::START_PROBE, info.uri))
        .effect("nothing was read or changed")
        .action(format!(
            r#"bring the object back from a copy. While the task runs, its coordinator records the ranges again. Otherwise write it with the ranges of the log in hex; for all keys: {{"task":"","start_ts":{},"ranges":[{{"start":"","end":"{}"}}],"empty":false}}"#,
            meta.start_ts,
            hex::encode(pitr_notation::ranges::EVERYTHING_END)
        )))
}

/// The time of the newest finished snapshot that a take-over has not disowned.
pub async fn newest(archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
    let opened = open(archive).await?;
    let listed = base::list(archive).await?;
    let is_own = |(_, folder): &&(Ts, String)| !opened.catalog().is_foreign(folder);
    Ok(listed.iter().rfind(is_own).map(|(at, _)| *at))
}
