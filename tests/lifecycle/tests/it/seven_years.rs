//! Runs seven years with long-term states, and with `PITR_LIFECYCLE_STATES=FIRST..END,SEED` random ones.

use std::panic::catch_unwind;
use std::time::Instant;

use pitr_lifecycle::seven_years::Event::*;
use pitr_lifecycle::seven_years::{Event, Flags, Report, SevenYears};
use pitr_lifecycle::{Bug, Invariant, Setup};

use crate::sequences::parse_seeds;

/// Month 1 is December 2016.
const EVENTS: &[(u16, Event)] = &[
    (2, Keep(None)),
    (3, Keep(Some(200))),
    (4, Outage(40)),
    (8, Keep(None)),
    (10, Restart(Flags::Omitted)),
    // The year ends an hour after its last exact time.
    (13, RangeDelete(1)),
    (16, DamagedIndex),
    (18, Restart(Flags::Shorter)),
    // The next snapshot is nearer.
    (22, Outage(0)),
    (22, RangeDelete(200)),
    (24, Release),
    // The following month has no exact time.
    (27, Outage(45)),
    (27, RangeDelete(30)),
    (32, LostFile),
    (36, Shorten(3)),
    (42, Restart(Flags::Full)),
    // The copy still has the months that were deleted, and the policy would retain them again.
    (45, LostFile),
    (48, LostIndex),
    // More months become due at once than the policy retains.
    (50, ClockJump(430)),
    (68, StorageErrors(1)),
    (69, StorageErrors(2)),
    (70, StorageErrors(5)),
    (71, StorageErrors(11)),
    (72, Restart(Flags::Omitted)),
    (73, Outage(20)),
    (78, LostIndex),
];

/// Few snapshots keep it quick.
fn years(setup: Setup, has_copy: bool) -> SevenYears {
    let kills =
        (0..14u8).map(|number| (5 + 3 * u16::from(number), KilledRetention(4 * number + 1)));
    SevenYears {
        setup: Setup {
            has_older_data: true,
            ..setup
        },
        snapshot_days: 29,
        weekly: 0,
        has_copy,
        events: EVENTS.iter().copied().chain(kills).collect(),
    }
}

fn assert_holds(years: &SevenYears) -> Report {
    let report = years.run(None).unwrap();
    let count = |prefix: &str| {
        let names = report.names.iter();
        names.filter(|(name, _)| name.starts_with(prefix)).count()
    };
    assert_eq!(["monthly-", "yearly-", "audit-"].map(count), [12, 7, 1]);

    // 23:59:59 in Berlin is 22:59:59 in UTC in winter, and an hour earlier in summer.
    for (name, unix_seconds) in [
        ("yearly-2018", 1_546_297_199),
        ("monthly-2023-03", 1_680_299_999),
        ("monthly-2023-10", 1_698_793_199),
        ("monthly-2024-02", 1_709_247_599),
    ] {
        let (_, at) = report.names.iter().find(|(own, _)| own == name).unwrap();
        assert_eq!(at.physical_ms(), unix_seconds * 1000, "{name}");
    }

    assert!(
        report.earlier_states > 0 && report.later_states > 0,
        "{report:?}"
    );
    assert!(report.kills > 0 && report.failures > 0, "{report:?}");
    assert_eq!(report.lost_indexes, 2);
    assert!(report.shared_files > 0, "{report:?}");
    report
}

#[test]
fn seven_years_leave_the_states_of_the_calendar_in_an_encrypted_archive_and_its_copy() {
    let setup = Setup {
        is_encrypted: true,
        ..Setup::default()
    };
    assert_eq!(assert_holds(&years(setup, true)).repairs, 2);
}

#[test]
fn seven_years_of_the_log_of_tikv_leave_the_states_of_the_calendar() {
    let setup = Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    };
    let report = assert_holds(&SevenYears {
        weekly: 2,
        ..years(setup, false)
    });
    let names = report.names.iter();
    let weeks = names.filter(|(name, _)| name.starts_with("weekly-2024-W"));
    assert_eq!(weeks.count(), 2, "{report:?}");
}

#[test]
fn the_calendar_finds_a_restart_that_forgets_the_policy() {
    let years = SevenYears {
        events: vec![(4, Restart(Flags::Omitted))],
        ..years(Setup::default(), false)
    };
    let violation = years.run(Some(Bug::RestartForgetsPolicy)).unwrap_err();
    assert_eq!(
        violation.invariant,
        Invariant::StatesFollowCalendar,
        "{}",
        violation.what
    );
}

#[test]
fn random_seven_years_hold() {
    let Ok(list) = std::env::var("PITR_LIFECYCLE_STATES") else {
        return;
    };

    let mut failed = Vec::new();
    for seed in list.split(',').flat_map(parse_seeds) {
        let (years, started) = (SevenYears::of_seed(seed), Instant::now());
        match catch_unwind(|| years.run(None)) {
            Ok(Ok(report)) => {
                let states = report.names.len();
                println!("seed {seed}, in {:.0?}: {states} names", started.elapsed());
                continue;
            }
            Ok(Err(found)) => println!("seed {seed}: {:?}: {}", found.invariant, found.what),
            Err(_) => println!("seed {seed}: panicked"),
        }
        println!("{years:?}\n");
        failed.push(seed);
    }
    assert_eq!(failed, [0; 0]);
}
