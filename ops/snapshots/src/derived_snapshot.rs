//! `snapshot create --from-archive`: a new snapshot, made of an archive alone. Restores that begin with it need no older log, and
//! the cluster is not read.
//!
//! ```text
//! make
//! ├─ LogSource::open             the newest usable snapshot before the moment, and the log since then, complete or refused
//! ├─ Unchanged::take          files of that snapshot in which the log has changed nothing: the new one refers to them
//! ├─ CheckedState::write_to   sorts the rest, partition by partition
//! │  └─ SnapshotFolder        writes the files of each partition into the archive, and reads them first as a restore would
//! └─ WrittenSnapshot::publish the list of all files, once they have what the archive shows at the moment
//! ```
//!
//! The files are those of `br backup txn`. Without one to which it refers, the whole snapshot is in that layout, and all versions and BR read it.
//! Another one has a layout of its own ([`snapshot_folders`]), and `snapshot export` makes a whole one of it.
//!
//! A reference names the folder that has the file, and never another reference: a reader needs one list, and the snapshots between can go.

pub mod growth;
pub mod new_files;
mod publish;
pub mod short_bounds;
mod unchanged;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use pitr_archive::snapshots::FileList;
use pitr_catalog::{Timeline, snapshot_folders, summary};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::digest::ScanDigest;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_proto::backup::File;
use pitr_reader::{CheckedState, LogSource, Purpose, Warning, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::RestoreOptions;
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use schemars::JsonSchema;
use serde::Serialize;

use self::new_files::SnapshotFolder;
use self::publish::WrittenSnapshot;
use self::unchanged::{Unchanged, read_digests, shown_by};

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
    /// The archive had a snapshot of this moment already, so nothing was written.
    pub existed: bool,
    /// What its user has to know.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Makes a snapshot of the moment that `source` names, unless there is a usable one. A damaged one is replaced.
pub async fn make(
    source: LogSource,
    temp_dir: PathBuf,
    progress: Arc<Progress>,
) -> Result<MadeSnapshot, Failure> {
    let began = Instant::now();
    let mut state = source.open().await?;
    loop {
        match make_of(
            &source.timeline,
            &mut state,
            temp_dir.clone(),
            progress.clone(),
        )
        .await
        {
            Ok(made) => {
                return Ok(MadeSnapshot {
                    seconds: began.elapsed().as_secs_f64(),
                    warnings: state.warnings().iter().map(ToString::to_string).collect(),
                    ..made
                });
            }
            Err(failure) => {
                let explained = state.explain(failure).await;
                state = source.reopen(state, explained).await?;
            }
        }
    }
}

async fn make_of(
    timeline: &Timeline,
    plan: &mut CheckedState,
    temp_dir: PathBuf,
    progress: Arc<Progress>,
) -> Result<MadeSnapshot, Failure> {
    if plan.long_term().is_some() {
        return Err(only_long_term(plan));
    }

    let existing = plan.base.clone().filter(|base| base.ts == plan.restored);
    if existing.is_none() {
        plan.review_schema_changes(&temp_dir).await;
        refuse_unproven(plan)?;
        if plan.is_empty() {
            return Err(plan.nothing_to_read());
        }
    }
    let (storage, at) = (plan.storage.clone(), plan.restored);
    let options = RestoreOptions {
        sst: Arc::new(RocksSstFactory::for_storage()),
        // One file for each column family: BR finds the two by their names.
        sst_bytes: u64::MAX,
        ..plan.worker_options(temp_dir)
    };
    if let Some(existing) = existing {
        let digests = read_digests(timeline, plan, &existing, &options).await?;
        let (files, shown) = (&existing.files, shown_by(&existing.files, &digests)?);
        return Ok(describe(plan, &existing.folder, files, files, &shown));
    }
    let is_base_encrypted = plan
        .base
        .as_ref()
        .is_some_and(|base| base.decrypt.is_some());
    let key = new_files::key_for(plan).await?;
    // All files of a snapshot have the same key, or none.
    let unchanged = if key.is_some() == is_base_encrypted {
        Unchanged::take(timeline, plan, &options).await?
    } else {
        Unchanged::default()
    };
    let referenced = unchanged.files.files.clone();
    let mut held = shown_by(&referenced, &unchanged.digests)?;
    let folder = if referenced.is_empty() {
        snapshot_folders::of_whole(at)
    } else {
        snapshot_folders::of_referring(at)
    };
    let target = SnapshotFolder {
        unchanged: unchanged.files,
        known: plan.summary().await,
        ..SnapshotFolder::new(plan, &folder, key.clone())
    };
    // The scan digest comes from the files, as they are read back.
    let writing = Writing {
        needs_scan_digest: false,
        ..Writing::default()
    };
    let outcome = plan.write_to(&target, writing, options, progress).await;
    let unfinished = |failure: Failure| {
        failure.effect(format!(
            "no snapshot was created; `log truncate` deletes the files in {folder}"
        ))
    };
    let report = outcome.map_err(unfinished)?.report;
    let written = std::mem::take(&mut *target.written.lock());
    let (mut files, mut digests) = (written.files, unchanged.digests);
    if key.is_some() {
        let of_files = referenced
            .iter()
            .flat_map(|file| [&file.start_key, &file.end_key]);
        let of_ranges = timeline
            .ranges()
            .iter()
            .flat_map(|(start, end)| [start, end]);
        short_bounds::shorten(&mut files, of_files.chain(of_ranges).cloned());
    }
    files.extend(referenced.iter().cloned());
    digests.merge(written.digests);
    // By the list that readers get: a file that is missing there, or is there twice, is noticed.
    let shown = shown_by(&files, &digests).map_err(unfinished)?;
    held.merge(&written.visible);
    if shown != held || written.visible.quick() != report.expected_scan.quick() {
        let what = "the files of the snapshot differ from the data in the archive";
        return Err(unfinished(Failure::new(Code::TargetDiffers, what)));
    }

    let ranges = timeline.ranges();
    let whole = (Bytes::new(), Bytes::new());
    let bounds = ranges.iter().map(|range| {
        if ranges::is_everything(range) {
            whole.clone()
        } else {
            range.clone()
        }
    });
    close_holes(&mut files, &bounds.collect::<Vec<_>>());
    let made = describe(plan, &folder, &files, &referenced, &shown);
    target.known.retain(&files);
    let (head, meta) = new_files::metadata(timeline, plan, files, key.as_ref())?;
    let is_of_same_time = |warning: &Warning| match warning {
        Warning::AvoidedSnapshot(damaged) => damaged.at.tso == at.get(),
        _ => false,
    };

    let list = FileList::new(meta.clone(), head.key_id.clone());
    let published = Base::of_list(
        &storage,
        &folder,
        list,
        key.clone(),
        timeline.tables.clone(),
    );
    let snapshot = WrittenSnapshot {
        archive: timeline.archive().clone(),
        replaces_damaged: plan.warnings().iter().any(is_of_same_time),
        folder: folder.clone(),
        head,
        meta,
        digests,
        key,
    };
    snapshot.publish().await.map_err(unfinished)?;
    // The first restore need not read the files.
    summary::store_if_possible(&published, &target.known).await;
    Ok(made)
}

/// The report of a snapshot with these `files`, of which those that are `referenced` were there before.
fn describe(
    plan: &CheckedState,
    folder: &str,
    files: &[File],
    referenced: &[File],
    shown: &ScanDigest,
) -> MadeSnapshot {
    let bytes = |files: &[File]| files.iter().map(|file| file.size).sum::<u64>();
    let began_with = plan.base.as_ref().map(|base| base.ts);
    MadeSnapshot {
        archive: plan.slices.uri.clone(),
        folder: folder.to_owned(),
        at: time::show(plan.restored),
        began_with: began_with.map(time::show),
        keys: shown.count(),
        files: files.len() as u64,
        stored_bytes: bytes(files) - bytes(referenced),
        referenced_files: referenced.len() as u64,
        referenced_bytes: bytes(referenced),
        scan_digest: shown.to_string(),
        seconds: 0.0,
        existed: began_with == Some(plan.restored),
        warnings: Vec::new(),
    }
}

/// No log continues from a long-term state, so a snapshot of it would serve no other point in time.
fn only_long_term(plan: &CheckedState) -> Failure {
    let at = time::argument(plan.restored);
    let shown = time::line(plan.restored);
    let what = format!("the log cannot restore {shown}, which exists only as a long-term state");
    Failure::new(Code::OutsideWindow, what)
        .at(&plan.slices.uri)
        .effect("no snapshot was created")
        .action(advice![
            "restores read the state without a snapshot. To copy it, run ",
            command!["snapshot export", Archive, "--at {at}", "--to COPY"]
        ])
}

/// Later restores take the snapshot for a full copy of the cluster, so whatever the log lacks would never be missed again.
pub fn refuse_unproven(plan: &CheckedState) -> Result<(), Failure> {
    if plan.trust(Purpose::Keys).is_exact()
        && plan.log.as_ref().is_some_and(|log| !log.changes_only)
    {
        return Ok(());
    }
    let why = plan
        .warnings()
        .last()
        .map_or(String::new(), |doubt| format!(": {doubt}"));
    let what = format!("the completeness of the log since the last snapshot is not proven{why}");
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
