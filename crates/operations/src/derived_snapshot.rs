//! `base make`: a new snapshot, made of an archive alone. Restores that begin with it need no older log, and the cluster is not read.
//!
//! ```text
//! make
//! ├─ RestorePlan::of_log      the newest snapshot before the moment, and the log since then, complete or refused
//! ├─ Unchanged::take          files of that snapshot in which the log has changed nothing: the new one refers to them
//! ├─ SharedRestore::run       sorts the rest, partition by partition
//! │  └─ SnapshotFolder        writes the files of each partition into the archive, and reads them first as a restore would
//! └─ WrittenSnapshot::publish the list of all files, once they have what the archive shows at the moment
//! ```
//!
//! The files are those of `br backup txn`. Without one to which it refers, the whole snapshot is in that layout, and all versions and BR read it.
//! Another one has a layout of its own ([`snapshot_folders`]), and `base export` makes a whole one of it.
//!
//! A reference names the folder that has the file, and never another reference: a reader needs one list, and the snapshots between can go.

pub mod derivation;
pub mod growth;
mod new_files;
mod publish;
mod unchanged;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_format::Ts;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_proto::backup::File;
use pitr_restore_worker::Progress;
use pitr_restore_worker::restore::{
    KnownFiles, MemoryLedger, RestoreOptions, SharedRestore, Versions,
};
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_storage::SharedStorage;
use schemars::JsonSchema;
use serde::Serialize;

use self::new_files::SnapshotFolder;
use self::publish::WrittenSnapshot;
use self::unchanged::{Unchanged, shown_by};
use crate::backup::kept::Head;
use crate::codes::Code;
use crate::completeness::Verdict;
use crate::failure::Failure;
use crate::ranges::{self, RawRange};
use crate::restore::failures::restore_failure;
use crate::restore::plan::{LogSource, LogState, RestorePlan};
use crate::restore::volumes_read::VolumesRead;
use crate::restore::{Options, kept_files, refuse_nothing};
use crate::retention::Watch;
use crate::snapshot_folders::{self, list_path};
use crate::{archive, time};

/// A snapshot that was made of an archive.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct MadeSnapshot {
    /// The archive, without credentials.
    pub archive: String,
    /// The folder of the snapshot in it.
    pub folder: String,
    /// Its moment.
    pub at: time::Shown,
    /// The snapshot with which it began; absent if the log has everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub began_with: Option<time::Shown>,
    /// Keys that have a value.
    pub keys: u64,
    /// Its files, wherever they lie.
    pub files: u64,
    /// Size of the new ones.
    pub stored_bytes: u64,
    /// Files of older snapshots to which it refers, because nothing has changed in them.
    pub referenced_files: u64,
    /// Their size.
    pub referenced_bytes: u64,
    /// Digest over what a reader sees, as that of `verify scan`.
    pub scan_digest: String,
    /// How long it took.
    pub seconds: f64,
}

/// Makes a snapshot of the moment that `source` names. Fails if there is one already.
pub async fn make(
    source: LogSource,
    temp_dir: PathBuf,
    progress: Arc<Progress>,
) -> Result<MadeSnapshot, Failure> {
    let storage = source.archive.storage().clone();
    let watch = Watch::begin(&storage).await?;
    match make_unwatched(source, temp_dir, progress).await {
        // What a truncation removed meanwhile is no damage.
        Err(failure) => Err(watch.explain(failure).await),
        made => made,
    }
}

async fn make_unwatched(
    source: LogSource,
    temp_dir: PathBuf,
    progress: Arc<Progress>,
) -> Result<MadeSnapshot, Failure> {
    let began = Instant::now();
    let info = source.archive.info.clone();
    let mut plan = RestorePlan::of_log(source).await?;
    plan.refuse_gaps()?;
    refuse_unproven(&plan)?;
    refuse_nothing(&plan, &Options::default()).await?;
    let (storage, at) = (plan.storage.clone(), plan.restored);
    refuse_existing(&storage, at).await?;
    let options = RestoreOptions {
        sst: Arc::new(RocksSstFactory::for_storage()),
        // One file for each column family: BR finds the two by their names.
        sst_bytes: u64::MAX,
        ..plan.worker_options(temp_dir)
    };
    let unchanged = match &mut plan.base {
        // One that lies elsewhere cannot be referred to.
        Some(base) if snapshot_folders::folder_of(&base.folder).is_some() => {
            Unchanged::take(base, &plan.slices, &options).await?
        }
        _ => Unchanged::default(),
    };
    let referenced = unchanged.files.files.clone();
    let mut held = shown_by(&referenced, &unchanged.digests)?;
    let folder = if referenced.is_empty() {
        snapshot_folders::of_whole(at)
    } else {
        snapshot_folders::of_referring(at)
    };
    let target = SnapshotFolder {
        storage: storage.clone(),
        folder: folder.clone(),
        run: plan.env.random.uuid(),
        at,
        env: plan.env.clone(),
        unchanged: unchanged.files,
        written: Mutex::default(),
        known: match &plan.base {
            Some(base) => kept_files::read(base).await,
            None => KnownFiles::default(),
        },
    };
    let volumes = VolumesRead::watch(&progress);
    let restore = SharedRestore {
        base: plan.base.as_ref(),
        plan: &plan.slices,
        storage: plan.storage.clone(),
        region_bytes: options.batch_bytes,
        versions: Versions::Newest,
        ledger: &MemoryLedger::default(),
        index: None,
        known_files: &KnownFiles::default(),
    };
    let outcome = restore.run(&target, options, progress).await;
    let unfinished = |failure: Failure| {
        failure.effect(format!(
            "no snapshot was made; `log truncate` removes what lies in {folder}"
        ))
    };
    let report = match outcome {
        Ok(outcome) => outcome.report,
        Err(error) => return Err(unfinished(restore_failure(&error, false, 0))),
    };
    volumes.refuse_replaced().map_err(unfinished)?;
    let written = std::mem::take(&mut *target.written.lock());
    let (mut files, mut digests) = (written.files, unchanged.digests);
    let stored_bytes = files.iter().map(|file| file.size).sum();
    files.extend(referenced.iter().cloned());
    digests.merge(written.digests);
    // By the list that readers get: a file that is missing there, or is there twice, is noticed.
    let shown = shown_by(&files, &digests).map_err(unfinished)?;
    held.merge(&report.expected_scan);
    if shown != held {
        let what = "the files of the snapshot do not show what the archive holds";
        return Err(unfinished(Failure::new(Code::TargetDiffers, what)));
    }
    let Some(logged) = info.backup_meta.as_ref() else {
        let what = "the archive does not say of which cluster it is";
        return Err(unfinished(Failure::new(Code::UnknownLog, what)));
    };
    let ranges = archive::ranges_of(&info).unwrap_or_default();
    let whole = (Bytes::new(), Bytes::new());
    let bounds = ranges.iter().map(|range| {
        if ranges::is_everything(range) {
            whole.clone()
        } else {
            range.clone()
        }
    });
    close_holes(&mut files, &bounds.collect::<Vec<_>>());
    let made = MadeSnapshot {
        archive: plan.slices.uri.clone(),
        at: time::show(at),
        began_with: plan.base.as_ref().map(|base| time::show(base.ts)),
        keys: shown.count(),
        files: files.len() as u64,
        stored_bytes,
        referenced_files: referenced.len() as u64,
        referenced_bytes: referenced.iter().map(|file| file.size).sum(),
        scan_digest: shown.to_string(),
        seconds: began.elapsed().as_secs_f64(),
        folder: folder.clone(),
    };
    target.known.retain(&files);
    let mut head = Head::new(logged.cluster_id, at, &ranges);
    head.made_from = Some(plan.base.as_ref().map_or(0, |base| base.ts.get()));
    let snapshot = WrittenSnapshot {
        storage: storage.clone(),
        folder: folder.clone(),
        head,
        meta: SnapshotMeta {
            cluster_id: logged.cluster_id,
            cluster_version: logged.cluster_version.clone(),
            ts: at,
            files,
        },
        digests,
    };
    snapshot.publish().await.map_err(unfinished)?;
    // The first restore need not read the files.
    kept_files::write_into(&storage, &folder, &target.known).await;
    Ok(made)
}

async fn refuse_existing(storage: &SharedStorage, at: Ts) -> Result<(), Failure> {
    for folder in [
        snapshot_folders::of_whole(at),
        snapshot_folders::of_referring(at),
    ] {
        if storage.head(&list_path(&folder)).await?.is_some() {
            let what = "there is a snapshot of this moment already";
            return Err(Failure::new(Code::SnapshotInTheWay, what)
                .at(format!("{folder} in {}", storage.uri()))
                .effect("nothing was changed"));
        }
    }
    Ok(())
}

/// Later restores take the snapshot for a full copy of the cluster, so whatever the log lacks would never be missed again.
fn refuse_unproven(plan: &RestorePlan) -> Result<(), Failure> {
    let is_proven =
        |log: &LogState| log.completeness.completeness == Verdict::Proven && !log.changes_only;
    if plan.log.as_ref().is_some_and(is_proven) {
        return Ok(());
    }
    let what = "the log does not prove that it has every change since the last snapshot";
    Err(Failure::new(Code::LogNotProven, what).at(&plan.slices.uri))
}

/// Lets files meet where there are no keys between them, as those of regions do: BR divides its target at their bounds, and needs not do
/// that more often than for a snapshot of the cluster. Bounds only move outwards: all keys of a file lie between them.
fn close_holes(files: &mut [File], ranges: &[RawRange]) {
    files.sort_by(|a, b| (&a.start_key, &a.cf).cmp(&(&b.start_key, &b.cf)));
    let mut next: Option<Bytes> = None;
    for (begin, end) in ranges.iter().rev() {
        let is_inside =
            |file: &File| file.start_key >= begin && (end.is_empty() || file.start_key < *end);
        let last = files.iter().rposition(is_inside);
        let first = files.iter().position(is_inside);
        let (Some(first), Some(last)) = (first, last) else {
            continue;
        };
        let (mut behind, lowest) = (end.clone(), files[first].start_key.clone());
        for file in files[first..=last].iter_mut().rev() {
            // Both files of a partition begin at the same key.
            if let Some(start) = next.take_if(|start| *start != file.start_key) {
                behind = start;
            }
            next = Some(file.start_key.clone());
            if behind.is_empty() || (!file.end_key.is_empty() && behind > file.end_key) {
                file.end_key = behind.clone();
            }
            if file.start_key == lowest {
                file.start_key = begin.clone();
            }
        }
        next = None;
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::Cf;

    use super::*;

    #[test]
    fn files_meet_inside_of_each_range_and_not_between_two() {
        let file = |start: &'static str, end: &'static str, cf: Cf| File {
            start_key: start.into(),
            end_key: end.into(),
            cf: cf.as_str().to_owned(),
            ..File::default()
        };
        let mut files = vec![
            file("x5", "x7", Cf::Write),
            file("b3", "b4", Cf::Write),
            file("b1", "b2", Cf::Write),
            file("b1", "b2", Cf::Default),
        ];
        let range = |start: &'static str, end: &'static str| (start.into(), end.into());
        close_holes(&mut files, &[range("b", "c"), range("x", "")]);
        let found: Vec<_> = files
            .iter()
            .map(|file| (&file.start_key[..], &file.end_key[..]))
            .collect();
        let expected: [(&[u8], &[u8]); 4] =
            [(b"b", b"b3"), (b"b", b"b3"), (b"b3", b"c"), (b"x", b"")];
        assert_eq!(found, expected);
    }
}
