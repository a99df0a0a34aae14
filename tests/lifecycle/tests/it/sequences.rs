//! Runs the seeds. `PITR_LIFECYCLE_SEEDS=FIRST..END,SEED` selects others; a failure prints the shortest sequence that was found.

use std::ops::Range;
use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use pitr_lifecycle::{Bug, Counts, Invariant, Sequence, embedded, run, shrink};

const QUICK_SEEDS: Range<u64> = 0..500;
const EMBEDDED_SEEDS: u64 = 8;
/// So many sequences are enough for each kind of step to have an effect.
const REPRESENTATIVE: usize = 250;
const PROGRESS_INTERVAL: usize = 1000;
/// Divided among the seeds, so that a long run hardly stops for a failure.
const SHRINK_LIMIT: Duration = Duration::from_secs(600);
const MAX_FAILURES: usize = 200;

pub fn parse_seeds(text: &str) -> Range<u64> {
    match text.split_once("..") {
        Some((first, end)) => first.parse().unwrap()..end.parse().unwrap(),
        None => text.parse().map(|seed| seed..seed + 1).unwrap(),
    }
}

/// Runs every second seed, so that two processors share the work.
fn assert_half_holds(half: u64) {
    let chosen = std::env::var("PITR_LIFECYCLE_SEEDS")
        .map(|list| list.split(',').flat_map(parse_seeds).collect());
    let mut seeds: Vec<_> = chosen.unwrap_or_else(|_| QUICK_SEEDS.collect());
    seeds.retain(|seed| seed % 2 == half);
    let (started, mut counts, mut failed) = (Instant::now(), Counts::default(), Vec::new());
    for (done, &seed) in (1..).zip(&seeds) {
        match catch_unwind(|| run_seed(seed, SHRINK_LIMIT / seeds.len() as u32)) {
            Ok(Some(of_seed)) => counts.add(of_seed),
            Ok(None) => failed.push(seed),
            Err(_) => {
                println!("seed {seed}: panicked\n");
                failed.push(seed);
            }
        }
        if done % PROGRESS_INTERVAL == 0 || done == seeds.len() {
            println!(
                "{done} of {} sequences, up to seed {seed}, in {:.0?}: {} failed; {counts}",
                seeds.len(),
                started.elapsed(),
                failed.len()
            );
        }
        if failed.len() == MAX_FAILURES {
            break;
        }
    }
    println!("steps (effective, all): {:?}", counts.steps);
    assert_eq!(failed, [0; 0]);
    if seeds.len() >= REPRESENTATIVE {
        assert_eq!(counts.ineffective(), [""; 0], "steps without any effect");
        assert!(
            counts.warned > 0
                && counts.refused > 0
                && counts.exact > counts.warned + counts.refused,
            "{counts}"
        );
    }
}

/// Prints a violation, and returns `None` for it.
fn run_seed(seed: u64, shrink_limit: Duration) -> Option<Counts> {
    let sequence = Sequence::of_seed(seed);
    let violation = match run(&sequence, None) {
        Ok(counts) => return Some(counts),
        Err(violation) => violation,
    };
    let (sequence, violation) = shrink(sequence, violation, shrink_limit);
    println!(
        "seed {seed}: {:?}: {}\n{sequence:?}\n",
        violation.invariant, violation.what
    );
    None
}

#[test]
fn the_sequences_of_even_seeds_hold() {
    assert_half_holds(0);
}

#[test]
fn the_sequences_of_odd_seeds_hold() {
    assert_half_holds(1);
}

/// These seeds found defects that need a certain damaged object, which a fixed list of steps cannot name.
#[test]
fn the_sequences_that_once_failed_hold() {
    for seed in [
        762, 861, 3057, 3399, 3996, 4076, 5788, 27198, 29116, 29547, 35950, 35976, 45357, 46599,
        52005, 65244, 73014, 76393, 96510, 98802, 99462, 1007693,
    ] {
        assert!(run_seed(seed, Duration::ZERO).is_some());
    }
}

#[test]
fn the_sequences_of_an_embedded_log_hold() {
    let mut counts = Counts::default();
    for seed in 0..EMBEDDED_SEEDS {
        counts.add(embedded::run(seed).unwrap_or_else(|found| panic!("seed {seed}: {found:?}")));
    }
    assert!(counts.exact > counts.refused, "{counts}");
}

/// Injects a bug, and expects one of the quick seeds to violate the invariant. `likely_seed` is tried first, which only saves time.
fn assert_found(bug: Bug, invariant: Invariant, likely_seed: u64) {
    let finds_it = |&seed: &u64| {
        run(&Sequence::of_seed(seed), Some(bug))
            .is_err_and(|violation| violation.invariant == invariant)
    };
    let mut seeds = (likely_seed..QUICK_SEEDS.end).chain(QUICK_SEEDS.start..likely_seed);
    let seed = seeds.find(finds_it).unwrap();
    println!("seed {seed} finds it");
}

#[test]
fn the_model_finds_a_missing_catalog() {
    assert_found(Bug::NoCatalog, Invariant::RightOrRefused, 8);
}

#[test]
fn the_model_finds_an_overlooked_loss() {
    assert_found(Bug::GapsOverlookLosses, Invariant::RestorableIsRestored, 46);
}

#[test]
fn the_model_finds_an_excessive_truncation() {
    assert_found(
        Bug::TruncationRemovesTooMuch,
        Invariant::NothingPromisedIsDeleted,
        0,
    );
}

#[test]
fn the_model_finds_a_lock_that_never_expires() {
    assert_found(Bug::LockNeverExpires, Invariant::AdviceWorks, 5);
}

#[test]
fn the_model_finds_a_target_without_identity() {
    assert_found(Bug::TargetLosesIdentity, Invariant::AdviceWorks, 394);
}

#[test]
fn the_model_finds_a_read_that_hangs() {
    assert_found(Bug::ReadWaitsForever, Invariant::NothingHangs, 6);
}
