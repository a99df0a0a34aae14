//! Runs a few unattended days, and with `PITR_LIFECYCLE_YEARS=FIRST..END,SEED` whole years.

use std::panic::catch_unwind;
use std::time::Instant;

use pitr_lifecycle::storage::ReadFault;
use pitr_lifecycle::year::{DataFile, Fault, SmallObject, Year, YearReport};
use pitr_lifecycle::{Bug, Invariant, Setup};

use crate::sequences::parse_seeds;

fn days(is_written_by_tikv: bool, faults: &[(u16, Fault)]) -> Year {
    Year {
        seed: 1,
        setup: Setup {
            has_older_data: true,
            is_written_by_tikv,
            ..Setup::default()
        },
        days: 5,
        retention_days: 2,
        has_standby: false,
        has_copy: false,
        snapshots_by_need: false,
        derives_snapshots: false,
        faults: faults.to_vec(),
    }
}

/// The defaults of `serve --retention 7d`.
fn weeks(is_written_by_tikv: bool, faults: &[(u16, Fault)]) -> Year {
    Year {
        retention_days: 7,
        snapshots_by_need: true,
        ..days(is_written_by_tikv, faults)
    }
}

#[test]
fn protection_and_retention_return_without_a_command() {
    let faults = [
        (2, Fault::GcDuringOutage(4)),
        (2, Fault::Cut(SmallObject::Claim)),
        (2, Fault::Lost(SmallObject::Marker)),
        (5, Fault::Lost(SmallObject::Head)),
        (5, Fault::HiddenCommit(0)),
        (9, Fault::LostLogFile),
        (9, Fault::KilledRetention(6)),
    ];
    for is_written_by_tikv in [false, true] {
        let year = Year {
            has_standby: true,
            has_copy: true,
            ..days(is_written_by_tikv, &faults)
        };

        let report = year.run(None).unwrap();
        println!("{report}");
        assert!(report.pins_moved_in_rehearsals > 0);
    }
}

#[test]
fn snapshots_by_need_are_weekly_and_follow_every_loss() {
    let faults = [
        (9, Fault::HiddenCommit(0)),
        (18, Fault::LostSnapshotFile),
        (22, Fault::GcDuringOutage(4)),
        (22, Fault::KilledRetention(6)),
    ];
    for is_written_by_tikv in [false, true] {
        let year = Year {
            days: 30,
            has_standby: true,
            has_copy: true,
            ..weeks(is_written_by_tikv, &faults)
        };
        // Those of days 0, 7 and 14, one after each of the three losses, and that of day 29.
        assert_eq!(year.run(None).unwrap().snapshots, 7);
    }
}

#[test]
fn two_snapshots_remain_with_a_short_period() {
    let year = Year {
        days: 8,
        retention_days: 2,
        ..weeks(false, &[])
    };
    assert_eq!(year.run(None).unwrap().snapshots, 5);
}

/// On day 9, the archive has the snapshots of days 0 and 7, and all its log.
fn assert_flipped_bits_are_found(kind: DataFile, numbers: [u8; 2]) {
    for (number, is_written_by_tikv) in numbers.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let year = Year {
            retention_days: 30,
            ..weeks(is_written_by_tikv, &[(9, Fault::FlippedBit(kind, number))])
        };
        assert_eq!(year.run(None).unwrap().found_files, 1, "{year:?}");
    }
}

#[test]
fn a_flipped_bit_is_found_in_new_and_old_log_files() {
    assert_flipped_bits_are_found(DataFile::Log, [0, 5]);
}

#[test]
fn a_flipped_bit_is_found_in_new_and_old_metas() {
    assert_flipped_bits_are_found(DataFile::Meta, [0, 5]);
}

#[test]
fn a_flipped_bit_is_found_in_new_and_old_snapshots() {
    assert_flipped_bits_are_found(DataFile::Snapshot, [0, 4]);
}

/// Runs these faults with both writers of the log, and with a retention period that lets the times before them be restored.
fn assert_holds(days: u16, retention_days: u8, faults: &[(u16, Fault)]) {
    for is_written_by_tikv in [false, true] {
        let year = Year {
            days,
            retention_days,
            ..weeks(is_written_by_tikv, faults)
        };
        year.run(None).unwrap();
    }
}

#[test]
fn a_range_delete_does_not_hide_a_commit_or_a_deletion_from_the_audit() {
    let faults = [
        (2, Fault::HiddenCommit(0)),
        (3, Fault::RangeDelete),
        // This number deletes the same key.
        (6, Fault::HiddenCommit(129)),
        (7, Fault::RangeDelete),
    ];
    assert_holds(10, 7, &faults);
}

#[test]
fn a_hidden_commit_before_a_gap_is_found_or_unproven() {
    for loss in [
        Fault::GcDuringOutage(4),
        Fault::LostLogFile,
        Fault::FlippedBit(DataFile::Log, 0),
    ] {
        assert_holds(6, 7, &[(2, Fault::HiddenCommit(0)), (3, loss)]);
    }
}

#[test]
fn a_copy_and_a_standby_do_not_trust_the_log_that_the_audit_could_not_read() {
    for loss in [
        Fault::Unreadable(DataFile::EmptyMeta, 3, ReadFault::ColdTier),
        Fault::FlippedBit(DataFile::Log, 1),
    ] {
        let year = Year {
            has_copy: true,
            has_standby: true,
            ..weeks(
                false,
                &[
                    (3, Fault::HiddenCommit(0)),
                    (3, loss),
                    (3, Fault::HiddenCommit(1)),
                ],
            )
        };
        year.run(None).unwrap();
    }
}

#[test]
fn years_that_have_failed_hold_until_after_their_fault() {
    // A flipped bit in the name of a log file, and a hidden commit behind a snapshot that only the copy has intact.
    for (seed, days) in [(59, 8), (65, 5)] {
        let mut year = Year::of_seed(seed);
        year.days = days;
        year.faults.retain(|(day, _)| *day < days);
        year.setup.has_target_cluster = false;
        year.run(None).unwrap();
    }
}

#[test]
fn a_pin_that_moves_during_every_read_does_not_stop_retention() {
    let year = Year {
        days: 8,
        faults: Vec::new(),
        ..Year::of_seed(9)
    };
    year.run(None).unwrap();
}

#[test]
fn a_damaged_meta_without_records_costs_no_earlier_time() {
    let year = weeks(false, &[(4, Fault::FlippedBit(DataFile::EmptyMeta, 0))]);
    assert_eq!(year.run(None).unwrap().found_files, 1);
}

#[test]
fn an_unreadable_file_of_the_only_snapshot_causes_another() {
    for fault in [ReadFault::BadSector, ReadFault::ColdTier] {
        assert_holds(
            5,
            7,
            &[(1, Fault::Unreadable(DataFile::Snapshot, 0, fault))],
        );
    }
}

#[test]
fn a_failed_restore_is_reported_before_any_job_has_read_the_file() {
    for file in [DataFile::Snapshot, DataFile::Log] {
        let faults = [
            (2, Fault::Unreadable(file, 0, ReadFault::BadSector)),
            (2, Fault::UserRestores),
        ];
        assert_holds(3, 7, &faults);
    }
}

#[test]
fn an_unreadable_old_file_stops_neither_the_audit_nor_retention() {
    for (file, number) in [
        (DataFile::Snapshot, 4),
        (DataFile::Log, 5),
        (DataFile::Meta, 5),
    ] {
        assert_holds(
            24,
            7,
            &[(8, Fault::Unreadable(file, number, ReadFault::BadSector))],
        );
    }
}

#[test]
fn checks_that_have_stopped_are_reported_and_catch_up() {
    assert_holds(24, 7, &[(3, Fault::StoppedChecks(5))]);
}

#[test]
fn a_restarted_spare_does_not_shorten_the_retention_period() {
    assert_holds(20, 14, &[(16, Fault::SpareAlone(3))]);
}

#[test]
fn a_worker_restores_as_soon_as_protection_has_returned() {
    for is_written_by_tikv in [false, true] {
        let mut year = days(is_written_by_tikv, &[(1, Fault::GcDuringOutage(4))]);
        year.setup.has_target_cluster = true;

        // The second restore is that at the end.
        assert_eq!(year.run(None).unwrap().restores_by_workers, 2);
    }
}

#[test]
fn a_loss_that_has_expired_does_not_widen_the_next_one() {
    let year = days(false, &[(2, Fault::LostLogFile), (12, Fault::LostLogFile)]);
    year.run(None).unwrap();
}

fn assert_found(year: &Year, bug: Bug, invariant: Invariant) {
    let violation = year.run(Some(bug)).unwrap_err();
    assert_eq!(violation.invariant, invariant, "{}", violation.what);
}

#[test]
fn a_year_finds_lost_history_that_is_not_recorded() {
    for is_written_by_tikv in [false, true] {
        let year = days(is_written_by_tikv, &[(1, Fault::GcDuringOutage(4))]);
        let bug = Bug::LostHistoryIsNotRecorded;
        assert_found(&year, bug, Invariant::RestorableIsRestored);
    }
}

#[test]
fn a_year_finds_a_retention_that_yields_to_every_moved_pin() {
    let year = Year {
        has_standby: true,
        ..days(false, &[])
    };
    let bug = Bug::MovedPinStopsRetention;
    assert_found(&year, bug, Invariant::RetentionConverges);
}

#[test]
fn a_year_finds_a_damaged_claim_that_stops_the_log() {
    let year = days(false, &[(1, Fault::Cut(SmallObject::Claim))]);
    let bug = Bug::DamagedClaimIsFatal;
    assert_found(&year, bug, Invariant::NothingPromisedIsDeleted);
}

#[test]
fn a_year_finds_a_hidden_commit_that_is_not_audited() {
    let year = days(false, &[(1, Fault::HiddenCommit(0))]);
    assert_found(&year, Bug::NoAudit, Invariant::LossesAreRecorded);
}

#[test]
fn a_year_finds_a_file_that_is_not_read_back() {
    let year = Year {
        retention_days: 30,
        ..weeks(false, &[(9, Fault::FlippedBit(DataFile::Log, 5))])
    };
    assert_found(&year, Bug::NoReadBack, Invariant::DamageIsFound);
}

#[test]
fn whole_years_hold() {
    let Ok(list) = std::env::var("PITR_LIFECYCLE_YEARS") else {
        return;
    };

    let (mut total, mut failed) = (YearReport::default(), Vec::new());
    for seed in list.split(',').flat_map(parse_seeds) {
        let (year, started) = (Year::of_seed(seed), Instant::now());
        match catch_unwind(|| year.run(None)) {
            Ok(Ok(report)) => {
                println!("year {seed}, in {:.0?}: {report}", started.elapsed());
                total.add(report);
                continue;
            }
            Ok(Err(found)) => println!("year {seed}: {:?}: {}", found.invariant, found.what),
            Err(_) => println!("year {seed}: panicked"),
        }
        println!("{year:?}\n");
        failed.push(seed);
    }

    println!("all years that held: {total}");
    assert_eq!(failed, [0; 0]);
}
