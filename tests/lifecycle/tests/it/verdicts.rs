//! Shortened sequences in which the product once gave a wrong answer, or a worse one than the archive allowed.

use pitr_lifecycle::Step::*;
use pitr_lifecycle::steps::Command::*;
use pitr_lifecycle::steps::Time::{Back, End};
use pitr_lifecycle::steps::{CopyPass, Reader, Sealing, UndatedName};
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
fn retention_keeps_a_time_that_was_pinned_before_its_flush() {
    assert_holds(&[
        Snapshot,
        Flush,
        Days(2),
        Snapshot,
        Flush,
        Write(1),
        Run(KeepNow(0)),
        Write(1),
        Days(2),
        Snapshot,
        Flush,
        Run(KeepDaily(1)),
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

#[test]
fn a_copy_remembers_a_fork_whose_evidence_retention_has_deleted() {
    assert_holds(&[
        Snapshot,
        Flush,
        SaveDisks,
        Write(64),
        Flush,
        COPY,
        RollBack,
        Write(66),
        Flush,
        COPY,
        Snapshot,
        Flush,
        Run(TruncateUntil(End)),
        COPY,
    ]);
}

#[test]
fn a_meta_without_a_date_in_its_name_shows_a_fork() {
    let undated = FlushSealed(Sealing::Undated(UndatedName::Hex));
    assert_holds(&[
        Snapshot,
        Write(65),
        Flush,
        SaveDisks,
        Write(64),
        undated,
        COPY,
        RollBack,
        Write(66),
        Flush,
        Snapshot,
        Flush,
        COPY,
    ]);
}

#[test]
fn the_remains_of_an_interrupted_truncation_are_not_damage() {
    for changes in 8..18 {
        let interrupted = Interrupt(TruncateUntil(End), changes);
        assert_holds(&[
            Write(64),
            Flush,
            Snapshot,
            Write(65),
            Flush,
            interrupted,
            Run(VerifyData),
            Run(Compact),
        ]);
    }
}

#[test]
fn a_snapshot_that_an_interrupted_truncation_has_left_is_not_copied() {
    for changes in 5..11 {
        assert_holds(&[
            Snapshot,
            Flush,
            COPY,
            SnapshotDuringBypass,
            Flush,
            Snapshot,
            Flush,
            Interrupt(TruncateUntil(End), changes),
            COPY,
        ]);
    }
}

#[test]
fn a_recorded_import_of_other_keys_does_not_change_the_choice_of_a_snapshot() {
    assert_holds(&[
        Snapshot,
        Bypass,
        Flush,
        Gaps,
        BeginSnapshot,
        DeleteRange,
        ResumeSnapshot,
        Flush,
        Read(Reader::RestorePart, Back(5)),
    ]);
}

#[test]
fn a_copy_that_lags_learns_of_a_range_delete_before_the_truncation_point() {
    assert_holds(&[
        Snapshot,
        Write(64),
        Flush,
        COPY,
        DeleteRange,
        Write(66),
        Snapshot,
        Write(67),
        Flush,
        Run(TruncateUntil(End)),
        COPY,
    ]);
}

#[test]
fn a_newer_snapshot_does_not_hide_a_rollback_from_a_copy_without_log() {
    assert_holds(&[
        SaveDisks,
        Write(41),
        Snapshot,
        COPY,
        RollBack,
        Snapshot,
        COPY,
    ]);
}
