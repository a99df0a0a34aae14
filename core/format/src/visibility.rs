//! The rule by which a reader at a timestamp finds the value of a key among its versions.
//!
//! A reader looks at the write records of a key, the newest first, until one decides. Read at ts 40:
//!
//! | record | decides | because |
//! |---|---|---|
//! | delete, committed at 50 | no | it is newer than the read |
//! | lock, committed at 35 | no | it changed nothing |
//! | put, committed at 30 | yes: its value | |
//! | put, committed at 20 | | never looked at |
//!
//! Source: tikv/tikv `src/storage/mvcc/reader/point_getter.rs`, `components/txn_types/src/write.rs`.

use crate::Ts;
use crate::write_cf::{WriteRecord, WriteType, WriteView};

/// What a write record means for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Look at the next older record.
    Undecided,
    /// The key has no value.
    Absent,
    /// The key has the value of this record.
    Present,
}

/// Returns what a write record that was committed at `commit_ts` means for a read at `read_ts`.
pub fn visibility(kind: WriteType, gc_fence: Option<Ts>, commit_ts: Ts, read_ts: Ts) -> Visibility {
    if commit_ts > read_ts {
        return Visibility::Undecided;
    }
    // Garbage collection removed the version that was committed at the fence, and left this older one behind.
    if gc_fence.is_some_and(|fence| !fence.is_zero() && fence <= read_ts) {
        return Visibility::Absent;
    }
    match kind {
        WriteType::Lock | WriteType::Rollback => Visibility::Undecided,
        WriteType::Delete => Visibility::Absent,
        WriteType::Put => Visibility::Present,
    }
}

impl WriteRecord {
    /// [`visibility`] of this record.
    pub fn visibility(&self, commit_ts: Ts, read_ts: Ts) -> Visibility {
        visibility(self.kind, self.gc_fence, commit_ts, read_ts)
    }
}

impl WriteView<'_> {
    /// [`visibility`] of this record.
    pub fn visibility(&self, commit_ts: Ts, read_ts: Ts) -> Visibility {
        visibility(self.kind, self.gc_fence, commit_ts, read_ts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_at_40(kind: WriteType, gc_fence: Option<u64>, commit_ts: u64) -> Visibility {
        let gc_fence = gc_fence.map(Ts::new);
        visibility(kind, gc_fence, Ts::new(commit_ts), Ts::new(40))
    }

    #[test]
    fn a_record_that_is_newer_than_the_read_decides_nothing() {
        for kind in [WriteType::Put, WriteType::Delete] {
            assert_eq!(read_at_40(kind, None, 41), Visibility::Undecided);
        }
        assert_eq!(read_at_40(WriteType::Put, None, 40), Visibility::Present);
        assert_eq!(read_at_40(WriteType::Delete, None, 40), Visibility::Absent);
    }

    #[test]
    fn locks_and_rollbacks_changed_nothing() {
        for kind in [WriteType::Lock, WriteType::Rollback] {
            assert_eq!(read_at_40(kind, None, 30), Visibility::Undecided);
        }
    }

    #[test]
    fn a_read_at_or_above_the_gc_fence_of_a_record_finds_no_value() {
        let put = |fence| read_at_40(WriteType::Put, Some(fence), 30);
        assert_eq!(put(0), Visibility::Present);
        assert_eq!(put(41), Visibility::Present);
        assert_eq!(put(40), Visibility::Absent);
        assert_eq!(
            read_at_40(WriteType::Lock, Some(40), 30),
            Visibility::Absent
        );
    }
}
