//! Runs the seeds. `PITR_LIFECYCLE_SEEDS=FIRST..END` selects others; a failure prints the shortest sequence that was found.

use std::ops::Range;

use pitr_lifecycle::{Bug, Invariant, Sequence, run, shrink};

const QUICK_SEEDS: Range<u64> = 0..500;

/// Runs every second seed, so that two processors share the work.
fn assert_half_holds(half: u64) {
    let chosen = std::env::var("PITR_LIFECYCLE_SEEDS").map(|range| {
        let (first, end) = range.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    let mut failed = Vec::new();
    for seed in chosen
        .unwrap_or(QUICK_SEEDS)
        .filter(|seed| seed % 2 == half)
    {
        let sequence = Sequence::of_seed(seed);
        if let Err(violation) = run(&sequence, None) {
            let (sequence, violation) = shrink(sequence, violation, None);
            println!(
                "seed {seed}: {:?}: {}\n{sequence:?}\n",
                violation.invariant, violation.what
            );
            failed.push(seed);
        }
        if failed.len() == 8 {
            break;
        }
    }
    assert_eq!(failed, [0; 0]);
}

#[test]
fn the_sequences_of_even_seeds_hold() {
    assert_half_holds(0);
}

#[test]
fn the_sequences_of_odd_seeds_hold() {
    assert_half_holds(1);
}

#[test]
fn each_invariant_finds_an_injected_bug_within_the_quick_seeds() {
    for (bug, invariant) in [
        (Bug::NoCatalog, Invariant::RightOrRefused),
        (Bug::GapsOverlookLosses, Invariant::RestorableIsRestored),
        (
            Bug::TruncationRemovesTooMuch,
            Invariant::NothingPromisedIsDeleted,
        ),
        (Bug::LockNeverExpires, Invariant::AdviceWorks),
        (Bug::TargetLosesIdentity, Invariant::AdviceWorks),
        (Bug::ReadWaitsForever, Invariant::NothingHangs),
    ] {
        let finds_it = |seed: &u64| {
            run(&Sequence::of_seed(*seed), Some(bug))
                .is_err_and(|violation| violation.invariant == invariant)
        };
        let seed = QUICK_SEEDS.into_iter().find(finds_it);
        println!("{bug:?}: seed {seed:?}");
        assert!(seed.is_some(), "{bug:?}");
    }
}
