//! Shortened sequences in which the product once gave a wrong answer, or a worse one than the archive allowed.

use pitr_lifecycle::Step::*;
use pitr_lifecycle::steps::Command::*;
use pitr_lifecycle::steps::Time::{Back, End};
use pitr_lifecycle::steps::{CopyPass, Reader};
use pitr_lifecycle::{Sequence, Setup, Step, run};

const COPY: Step = CopyArchive(CopyPass::Whole);

/// Runs the steps with the log of a sidecar, and with that of TiKV, in a cluster with and without older data.
#[track_caller]
fn assert_holds(steps: &[Step]) {
    for (is_written_by_tikv, has_older_data) in [(false, false), (false, true), (true, true)] {
        let setup = Setup {
            has_older_data,
            is_written_by_tikv,
            ..Setup::default()
        };
        let result = run(
            &Sequence {
                setup,
                steps: steps.to_vec(),
            },
            None,
        );
        assert!(result.is_ok(), "{setup:?}: {result:?}");
    }
}

#[test]
fn a_lost_checkpoint_does_not_make_the_snapshot_the_latest_time() {
    assert_holds(&[
        Snapshot,
        Write(64),
        Flush,
        LoseCheckpoint,
        Read(Reader::Restore, End),
    ]);
}

#[test]
fn a_resumed_snapshot_is_not_used_for_times_before_its_range_delete() {
    assert_holds(&[
        Snapshot,
        BeginSnapshot,
        Write(66),
        DeleteRange,
        ResumeSnapshot,
        Flush,
        Read(Reader::Restore, Back(5)),
    ]);
}

#[test]
fn retention_keeps_a_pinned_time_exact() {
    assert_holds(&[
        Snapshot,
        DeleteRange,
        Snapshot,
        Flush,
        Run(Keep(0, End)),
        Snapshot,
        Flush,
        Run(KeepDaily(7)),
    ]);
}

#[test]
fn a_copy_does_not_mix_the_histories_before_and_after_a_rollback() {
    for pass in [COPY, CopyArchive(CopyPass::Job)] {
        assert_holds(&[
            Snapshot,
            Flush,
            SaveDisks,
            Write(64),
            Flush,
            pass,
            RollBack,
            Write(66),
            Flush,
            pass,
        ]);
    }
}

#[test]
fn a_pass_notices_that_the_copy_has_lost_an_object() {
    for kind in 0..5 {
        assert_holds(&[Snapshot, Write(64), Flush, COPY, LoseInCopy(kind, 0), COPY]);
    }
}
