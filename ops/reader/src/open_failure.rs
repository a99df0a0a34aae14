//! Turns the reasons for which a state cannot be opened into messages with advice.

use pitr_archive::Archive;
use pitr_archive::open::ArchiveInfo;
use pitr_archive::snapshots::{FEWER_KEYS, Snapshot};
use pitr_archive::verdict::Gap;
use pitr_catalog::{base, doubts};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_restore_worker::open::OpenError;

/// Passes a failure of the program through the library. [`describe`] returns it unchanged.
pub(crate) fn of_hook(failure: Failure) -> OpenError {
    OpenError::Hook(Box::new(failure))
}

/// Returns the failure that a command reports.
pub(crate) fn describe(error: OpenError, archive: &Archive) -> Failure {
    let info = &archive.info;
    match error {
        OpenError::Hook(error) => match error.downcast() {
            Ok(failure) => *failure,
            Err(other) => Failure::from_error(Code::Internal, &*other),
        },
        OpenError::Archive(error) => error.into(),
        OpenError::Head(error) => error.into(),
        OpenError::LostEnd { gap, last } => lost_end(&gap, last).at(&info.uri),
        OpenError::AfterLog { time, snapshot } => between_log_and_snapshot(info, time, snapshot),
        OpenError::BeforeFirstSnapshot { time, first } => before_first_snapshot(info, time, first),
        OpenError::NoUsableSnapshot(damaged) => no_usable_snapshot(info, &damaged),
        OpenError::UnreadableSnapshot(snapshot, error) => {
            base::unreadable(error, archive.storage(), &snapshot)
        }
        OpenError::ExpiredState => {
            Failure::new(Code::OutsideWindow, "the long-term state has expired")
        }
        OpenError::OtherCluster {
            uri,
            of_snapshot,
            of_log,
        } => {
            let what = format!(
                "the snapshot belongs to cluster {of_snapshot}, the log to cluster {of_log}"
            );
            Failure::new(Code::OtherClustersArchive, what).at(uri)
        }
        OpenError::FewerKeys { uri, folder } => Failure::new(Code::NotASnapshot, FEWER_KEYS)
            .at(format!("{folder} in {uri}"))
            .action("specify a snapshot of all keys, or of the ranges of the log"),
        OpenError::Plan(_) | OpenError::NotLogged | OpenError::Refused(..) => {
            plan_failure(error.into_plan_error(archive))
        }
    }
}

pub(crate) fn not_logged(keys: &[RawRange], logged: &[RawRange]) -> Failure {
    let what = format!("the log does not cover {}", ranges::show_all_as_text(keys));
    let covered = ranges::show_all_as_text(logged);
    Failure::new(Code::OtherRanges, what)
        .effect("the archive has no data for these keys")
        .action(format!("choose keys among {covered}"))
}

pub(crate) fn volume_not_logged(volume: &str) -> Failure {
    let what = format!("the log does not cover the volume {volume:?}");
    Failure::new(Code::OtherRanges, what)
        .effect("nothing was written")
        .action(advice![
            "specify the path from the volume's metadata URL, as ",
            command!["volumes", Archive],
            " shows it"
        ])
}

fn lost_end(gap: &Gap, last: Option<Ts>) -> Failure {
    let effect = match last {
        Some(last) => format!(
            "the latest state is unknown; `{last}` is the last point in time that can be specified"
        ),
        None => "the latest state is unknown".to_owned(),
    };
    let code = if gap.cause.is_loss() {
        Code::ArchiveDamaged
    } else {
        Code::NoCheckpoint
    };
    Failure::new(code, doubts::describe(gap))
        .effect(effect)
        .action(doubts::remedy(gap))
}

fn between_log_and_snapshot(info: &ArchiveInfo, restored: Ts, snapshot: Ts) -> Failure {
    let what = format!("{} is after the end of the log", time::line(restored));
    let end = info.log_max.map_or("nowhere".to_owned(), time::line);
    Failure::new(Code::OutsideWindow, what)
        .at(format!("{}, which ends at {end}", info.uri))
        .effect("nothing was written")
        .action(format!(
            "the snapshot of {} can be restored without the log: specify `{snapshot}` as the point in time",
            time::show(snapshot).local
        ))
}

fn before_first_snapshot(info: &ArchiveInfo, restored: Ts, first: Ts) -> Failure {
    let what = format!(
        "{} is before the first snapshot of the archive, and the log alone lacks older data",
        time::line(restored)
    );
    Failure::new(Code::NotProvenEmpty, what)
        .at(&info.uri)
        .effect("nothing was written")
        .action(format!(
            "the earliest restorable point in time is {}: specify `{first}` or later",
            // Printed times have no logical part, so this is the first one that can be pasted.
            time::show(Ts::compose(first.prev().physical_ms() + 1, 0)).local
        ))
}

fn no_usable_snapshot(info: &ArchiveInfo, damaged: &Snapshot) -> Failure {
    let what = format!(
        "the log holds changes only, and no snapshot before that point in time can be used: {}",
        damaged.damage().unwrap_or_default()
    );
    let at = time::show(damaged.at);
    Failure::new(Code::NotProvenEmpty, what)
        .at(format!("{}, the snapshot of {at}", info.uri))
        .effect("nothing was written")
        .action(advice![
            "recover the object with ",
            NextCommand::archive_repair(),
            " or from an older version of the bucket, or specify an external snapshot with `--snapshot URL`.",
            " If the cluster is still running, ",
            NextCommand::snapshot_create(),
            " takes a new one. With `--log-only` only the changes are restored, and older data is missing"
        ])
}
