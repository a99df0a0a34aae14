//! Sequences with a blind detector, and with the audit that reads the cluster.

use pitr_lifecycle::Step::*;
use pitr_lifecycle::steps::Command::{MakeBase, TruncateUntil};
use pitr_lifecycle::steps::Reader;
use pitr_lifecycle::steps::Time::{Again, End};
use pitr_lifecycle::{Counts, Sequence, Setup, Step, run};

/// Runs the steps after a snapshot and a flush, with the log of a sidecar and with that of TiKV.
#[track_caller]
fn run_with_both_writers(steps: &[Step]) -> [Counts; 2] {
    [false, true].map(|is_written_by_tikv| {
        let setup = Setup {
            has_older_data: true,
            is_written_by_tikv,
            ..Setup::default()
        };
        let steps = [&[Snapshot, Write(33), Flush], steps].concat();
        run(&Sequence { setup, steps }, None).unwrap()
    })
}

#[test]
fn a_blind_interval_is_unproven_until_a_snapshot_follows_its_end() {
    let restore = Read(Reader::Restore, End);
    let steps = [
        [BeginBlindness, Snapshot, Flush, restore],
        [StoreAsFormat1, Run(TruncateUntil(End)), Gaps, restore],
        [EndBlindness, Flush, Run(MakeBase(End)), restore],
        [Snapshot, Write(65), Flush, restore],
    ];

    for counts in run_with_both_writers(&steps.concat()) {
        // The first restore gives up the short unproven tail instead.
        assert!(counts.warned >= 2, "{counts}");
    }
}

#[test]
fn a_cached_scan_follows_a_blind_interval_that_is_recorded_or_withdrawn() {
    let (first, again) = (Read(Reader::Scan, End), Read(Reader::Scan, Again));

    run_with_both_writers(&[first, BeginBlindness, again]);
    run_with_both_writers(&[BeginBlindness, first, WithdrawBlindness, again]);
}

#[test]
fn the_rotating_check_finds_a_hidden_commit_and_nothing_else() {
    let steps = [
        [Write(66), Days(9), Flush, RotationJob],
        [Write(2), Days(9), Flush, RotationOfHiddenCommit],
        [SnapshotJob, Flush, Gaps, Read(Reader::Restore, End)],
    ];

    for counts in run_with_both_writers(&steps.concat()) {
        for kind in ["RotationJob", "RotationOfHiddenCommit"] {
            assert_eq!(counts.steps[kind], (1, 1), "{kind}");
        }
    }
}

#[test]
fn the_live_audit_finds_a_hidden_commit_and_nothing_else() {
    let steps = [
        [Write(66), Days(9), Flush, LiveAuditJob],
        [Write(2), Days(9), Flush, LiveAuditOfHiddenCommit],
        [SnapshotJob, Flush, Gaps, Read(Reader::Restore, End)],
    ];

    for counts in run_with_both_writers(&steps.concat()) {
        for kind in ["LiveAuditJob", "LiveAuditOfHiddenCommit"] {
            assert_eq!(counts.steps[kind], (1, 1), "{kind}");
        }
    }
}
