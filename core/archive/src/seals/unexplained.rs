//! Finds log files that a store cannot have written. No I/O.
//!
//! A clone of the disks has the task and the store IDs of the original. If it runs without `serve`, nothing stops it from flushing
//! into the same archive, and only the counters of the original distinguish its metas.

use pitr_format::Ts;
use pitr_format::seal::{Counters, PendingFile};

/// How long after it was last seen a process may still have flushed. A clone needs longer to start, elect leaders and flush.
const LAST_FLUSH_MS: u64 = 15_000;
/// A store counts a file within this time after the upload of its meta.
const COUNTING_MS: u64 = 60_000;

/// Returns whether a file was flushed between two processes of the store. `last_seen` is when the earlier one was known to run.
pub(super) fn is_between_processes(file: &PendingFile, last_seen: Ts, now: Counters) -> bool {
    file.flush_ts.earlier(LAST_FLUSH_MS) > last_seen && !is_of_process(file, now)
}

/// Returns the oldest flush that a process without errors should have counted. It has counted later files than `skipped`, and none
/// of `remaining` by the time `read_at`.
pub(super) fn oldest_uncounted(
    skipped: &[PendingFile],
    remaining: &[PendingFile],
    counters: Counters,
    read_at: Ts,
) -> Option<Ts> {
    let overdue = remaining
        .iter()
        .filter(|file| file.listed < read_at.earlier(COUNTING_MS));
    skipped
        .iter()
        .chain(overdue)
        .filter(|file| !file.is_doubtful && is_of_process(file, counters))
        .map(|file| file.flush_ts)
        .min()
}

fn is_of_process(file: &PendingFile, counters: Counters) -> bool {
    file.flush_ts.physical_ms() / 1000 >= counters.started
}
