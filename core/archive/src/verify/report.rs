//! The result of a check.

use crate::damage::Damage;
use crate::verdict::{Cause, Gap};

/// What a check found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyReport {
    /// `.meta` objects.
    pub metas: u64,
    /// Referenced log objects.
    pub objects: u64,
    /// Slices that are whole.
    pub slices: u64,
    /// Records in them.
    pub records: u64,
    /// Bytes of log objects read.
    pub bytes: u64,
    /// Damage, by object.
    pub problems: Vec<Damage>,
    /// What prevents a restore to the end of the log, although no object is damaged.
    pub gap: Option<Gap>,
    /// Log objects that no `.meta` refers to: left by flushes that did not end; harmless.
    pub unreferenced: Vec<String>,
    /// What a restore would miss.
    pub warnings: Vec<String>,
    /// The metas that lack an intact note, or differ from their copies in the index, which proofs read instead.
    #[doc(hidden)]
    pub suspect_metas: Vec<String>,
}

impl VerifyReport {
    /// Whether nothing is damaged or missing.
    pub fn is_sound(&self) -> bool {
        self.problems.is_empty() && self.gap.is_none()
    }

    /// Records why the end of the log cannot be restored.
    pub(super) fn add_refusal(&mut self, gap: Gap) {
        match gap.cause {
            Cause::Damaged(damage) => self.problems.push(damage),
            _ => self.gap = Some(gap),
        }
    }

    /// Adds what was found in another part.
    pub(super) fn add(&mut self, found: VerifyReport) {
        self.slices += found.slices;
        self.records += found.records;
        self.bytes += found.bytes;
        self.problems.extend(found.problems);
    }
}
