//! Explains to people why a state is not exact, and what to do.

use pitr_archive::verdict::{Cause, Gap};
use pitr_archive::{Archive, strays};
use pitr_failure::{Advice, Code, Failure, NextCommand, advice, command};
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::object_name::REPLICATION_STATE;
use pitr_format::{EncodedRange, Ts, r_keys};
use pitr_notation::{ranges, time};

/// The outcome of a command that has read a period only from `start`, because a gap precedes that.
pub fn skipped_gap(start: Ts) -> Failure {
    let what = format!("the archive lacks changes before {}", time::line(start));
    Failure::new(Code::Unproven, what)
        .effect("only the time after the gap was read")
        .action(format!(
            "specify `--since {}`, or an `--until` before the gap; with `--accept-doubts`, the exit code is 0",
            time::argument(start)
        ))
}

/// What a gap is, and when it was.
pub fn describe(gap: &Gap) -> String {
    let local = |ts| time::show(ts).local;
    match &gap.cause {
        Cause::Diverged(change)
            if change.kind == UnloggedKind::Difference && gap.keys != EncodedRange::ALL =>
        {
            let keys = gap.keys.user_keys().unwrap_or_default();
            format!(
                "{}, in {}",
                describe_unlogged(change),
                ranges::show_all_as_text(&[keys])
            )
        }
        Cause::Unlogged(change) | Cause::Diverged(change) => describe_unlogged(change),
        Cause::Unmonitored(reason) if gap.up_to == Ts::MAX => {
            format!("{reason}, since {}", local(gap.after))
        }
        cause @ (Cause::NoSnapshot
        | Cause::OutsideLog
        | Cause::Damaged(_)
        | Cause::LostMeta(_)
        | Cause::Ddl(_)
        | Cause::UncapturedInSnapshot) => cause.to_string(),
        cause if gap.after.is_zero() && gap.up_to == Ts::MAX => cause.to_string(),
        cause if gap.after.is_zero() => format!("{cause} up to {}", local(gap.up_to)),
        cause if gap.up_to == Ts::MAX => format!("{cause} after {}", local(gap.after)),
        cause => format!(
            "{cause} between {} and {}",
            local(gap.after),
            local(gap.up_to)
        ),
    }
}

/// How to make later times exact again.
pub fn remedy(gap: &Gap) -> Advice {
    match &gap.cause {
        Cause::NoCheckpoint => advice![
            "if the log is running, wait for its next flush. Otherwise copy `v1/global_checkpoint/` back, by hand or with ",
            NextCommand::archive_repair(),
            ", or specify an earlier time. A restore with `--accept-gaps` reads as far as the log is proven"
        ],
        cause if cause.is_loss() => advice![
            command!["gaps", Archive],
            " lists what is lost. Recover it with ",
            NextCommand::archive_repair(),
            ", or take a snapshot with ",
            NextCommand::snapshot_create()
        ],
        Cause::Imported if gap.up_to == Ts::MAX => {
            "wait until it has ended; `serve` then takes a snapshot".into()
        }
        Cause::Unmonitored(_) if gap.up_to == Ts::MAX => {
            "make the status address of each store reachable from `serve`, or set `unlogged-check-interval` to 0 to do without this check".into()
        }
        Cause::LostMeta(_) => "copy the missing file of `v1/backupmeta` back, or specify a full backup that is later than this log file, and repeat the \
             command. A restore needs an empty target again. If the store in its path was killed during that flush, nothing is missing".into(),
        Cause::ImplausibleCheckpoint => format!("specify `--at {}` or an earlier time, or copy `v1/global_checkpoint/` back", time::argument(gap.after)).into(),
        Cause::Unconfirmed => advice![
            "find out why the log has missed changes. The audit of the next snapshot then confirms it, or ",
            command!["verify live", Cluster, Archive]
        ],
        _ => advice!["take a snapshot with ", NextCommand::snapshot_create()],
    }
}

/// What happened, and when.
pub fn describe_unlogged(change: &UnloggedChange) -> String {
    if r_keys::is_loss(change) {
        return format!(
            "sidecars of an older version did not log the cluster's keys that begin with `r` until {}",
            time::show(change.to).local
        );
    }
    let what = match change.kind {
        UnloggedKind::Difference => "the archive was found to differ from the cluster, by a change",
        UnloggedKind::RangeDelete => "a range of keys was deleted, bypassing the log,",
        UnloggedKind::Ingest => "files were ingested, bypassing the log,",
        UnloggedKind::SchemaChange => "the schema of TiDB changed",
    };
    let (from, to) = (time::show(change.from).local, time::show(change.to).local);
    format!("{what} between {from} and {to}")
}

/// What may be wrong in a restore across such a change.
pub fn effect_of(change: &UnloggedChange) -> &'static str {
    match change.kind {
        _ if r_keys::is_loss(change) => "Their changes are missing",
        UnloggedKind::Difference => "Some keys are wrong",
        UnloggedKind::RangeDelete => "The deleted keys reappear",
        UnloggedKind::Ingest => {
            "The ingested keys are missing, such as imported rows or a new index of TiDB"
        }
        UnloggedKind::SchemaChange => "A new index or a changed column may lack its data",
    }
}

/// Why nothing proves the log after `from` and up to `to`.
pub fn why_unproven(archive: &Archive, (from, to): (Ts, Ts)) -> String {
    let seals = &archive.catalog().seals;
    let mut uncounted = seals.uncounted.iter();
    if let Some(found) = uncounted.find(|it| it.from < to && from < it.to) {
        return found.reason.clone();
    }
    let reason = if seals.from <= from && to <= seals.until {
        "a seal in `tikv-pitr/seals/` is missing or damaged, or another tool has compacted the log"
    } else {
        "no coordinator has sealed this interval, and its metas contain no proof of completeness"
    };
    reason.to_owned()
}

/// A warning if the log goes on far beyond its checkpoint. A storage that fails ends the reader anyway.
pub async fn stale_checkpoint(archive: &Archive) -> Option<Advice> {
    if let Some(unconfirmed) = archive.unconfirmed_checkpoint() {
        return Some(format!(
            "the log has a checkpoint at {}, but `{REPLICATION_STATE}` confirms this bucket only until {}, and nothing later can be \
             restored. If this is the source of a replication that has ended, delete that object",
            time::show(unconfirmed).local,
            time::show(archive.info.log_max?).local
        ).into());
    }
    let newest = strays::flush_beyond_checkpoint(archive).await.ok()??;
    let advice = if archive.catalog().copy.is_some() {
        advice![
            "The copy was interrupted, or its source lacks objects: run ",
            command!["archive copy", Archive, "--to COPY"],
            " again"
        ]
    } else {
        advice![
            "If this is a copy of an archive, copy `v1/global_checkpoint/` again; otherwise ",
            command!["status", Cluster],
            " shows what blocks the checkpoint"
        ]
    };
    let flushed = time::show(newest).local;
    let checkpoint = time::show(archive.info.log_max?).local;
    Some(advice![
        "the log was flushed until {flushed}, but its checkpoint is {checkpoint}, and nothing later can be restored. ",
        advice
    ])
}
