//! The input and the result of planning.

use std::fmt;

use pitr_env::Env;
use pitr_format::{EncodedRange, Ts};

use crate::slices::{Amount, Reads};

/// What to restore.
#[derive(Clone, Debug)]
pub struct Window {
    /// Commit timestamps above this one; the archive's own start if `None`.
    pub start: Option<Ts>,
    /// Commit timestamps up to and including this one (T).
    pub restored: Ts,
    /// Encoded source ranges; empty = everything.
    pub ranges: Vec<EncodedRange>,
    /// Restore although the archive does not prove that its ranges were empty at its start: only
    /// the changes since then arrive.
    pub log_only: bool,
}

/// Slices that are not read, by reason. Those of metas that were not read either are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Wholly outside the window of their column family.
    pub by_window: Amount,
    /// Wholly outside the ranges.
    pub by_range: Amount,
    /// Deletes of column-family keys.
    pub deletes: Amount,
}

/// What a restore does, before it does it. `Display` prints it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The archive.
    pub uri: String,
    /// Commit timestamps above this one.
    pub start: Ts,
    /// Smallest start ts of a value that a write record of the window may refer to; zero = unknown.
    pub shift: Ts,
    /// Commit timestamps up to this one.
    pub restored: Ts,
    /// Encoded source ranges; empty = everything.
    pub ranges: Vec<EncodedRange>,
    /// Range requests, in the order of object names and offsets.
    pub reads: Reads,
    /// Slices of `write` that are read.
    pub write: Amount,
    /// Slices of `default` that are read.
    pub default: Amount,
    /// Slices that are not.
    pub skipped: Skipped,
}

impl Plan {
    /// Reads no log: for a snapshot of `ts` that is restored alone.
    pub fn of_snapshot(uri: String, ts: Ts, env: &Env) -> Plan {
        Plan {
            uri,
            start: ts,
            shift: ts,
            restored: ts,
            ranges: Vec::new(),
            reads: Reads::none(env.budget.nothing()),
            write: Amount::default(),
            default: Amount::default(),
            skipped: Skipped::default(),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "archive:  {}", self.uri)?;
        writeln!(
            f,
            "window:   {} < commit ts <= {}",
            self.start, self.restored
        )?;
        writeln!(f, "shift ts: {}", self.shift)?;
        let mut row = |name: &str, a: &Amount| {
            let Amount {
                slices,
                records,
                stored_bytes,
                plain_bytes,
            } = a;
            writeln!(
                f,
                "{name:<9} {slices} slices, {records} records, {stored_bytes} bytes ({plain_bytes} plain)"
            )
        };
        row("write:", &self.write)?;
        row("default:", &self.default)?;
        row("not read:", &self.skipped.by_window)?;
        row(" by range", &self.skipped.by_range)?;
        row(" deletes:", &self.skipped.deletes)?;
        write!(
            f,
            "requests: {} to {} objects",
            self.reads.len(),
            self.reads.objects()
        )
    }
}
