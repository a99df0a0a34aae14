//! Compares what the stores have counted with the log files that their metas name. No I/O.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_format::seal::{
    Loss, PendingFile, Round, Seals, StoreReading, StoreTally, UPLOAD_MS, find_run,
};

use super::recount::{Flushed, Recounts, has_restarted};
use super::unexplained;

/// Uncounted files of a store that are remembered at most.
const MAX_PENDING: usize = 1_000;

/// The result of [`compare`].
pub(super) struct Comparison {
    pub losses: Vec<Loss>,
    /// A file was discarded or marked as doubtful, although newer counters may include it.
    pub needs_recount: bool,
}

/// What the comparison says of a store.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Counted,
    /// Why the metas of this round cannot be checked.
    Uncounted(&'static str),
    /// Metas with changes after this time may be those of a clone.
    Unexplained(Ts),
    /// Files and bytes that no meta names.
    Missing(u64, u64),
}

/// The seals from which a round continues. Counters that were read for another task say nothing about this one.
pub(super) fn continue_for(before: &Seals, round: &Round) -> Seals {
    let mut seals = before.clone();
    if !seals.is_empty() && seals.registration == round.registration {
        return seals;
    }
    seals.cut(round.begin);
    if before.is_empty() {
        seals.from = round.begin;
    } else if seals.until < round.begin {
        let reason = "no coordinator has sealed this time".to_owned();
        seals.add_uncounted(seals.until, round.begin, reason);
    }
    (seals.until, seals.registration) = (round.begin, round.registration);
    let known = round.stores.iter().filter(|it| it.baseline.is_some());
    let tallies = known.map(|reading| StoreTally {
        store: reading.store,
        counters: reading.baseline,
        ..StoreTally::default()
    });
    seals.stores = tallies.collect();
    seals
}

/// Moves the seals up to the candidate of the round. `is_truncated`: past the newest seal.
pub(super) fn compare(
    seals: &mut Seals,
    round: &Round,
    flushed: &Flushed,
    recounts: &Recounts,
    is_truncated: bool,
) -> Comparison {
    let (from, mut losses) = (seals.until, Vec::new());
    // Progress that nobody has checked is part of the checkpoint, so flushes may be needed that only an earlier process has counted.
    let is_overtaken = round.stored > from;
    let tallies = std::mem::take(&mut seals.stores).into_iter();
    let mut tallies: BTreeMap<_, _> = tallies.map(|tally| (tally.store, tally)).collect();
    let (mut interrupted, mut needs_recount) = (None, false);
    for reading in &round.stores {
        let store = reading.store;
        let mut tally = tallies.remove(&store).unwrap_or(StoreTally {
            store,
            ..StoreTally::default()
        });
        let mut new = flushed.get(&store).cloned().unwrap_or_default();
        // A meta that has come back ends its loss, so it must not also stand in for a later one.
        for file in &mut new {
            file.is_doubtful |= loss_ended_by(seals, store, file).is_some();
        }
        // If such a file may be the counted one, it does not prove that the lost one is back.
        let doubtful_from = (tally.pending.iter().chain(&new))
            .filter_map(|file| loss_ended_by(seals, store, file))
            .fold(from, Ts::min);
        if is_interrupted(&tally, reading, new.len() as u64) {
            interrupted = Some(store);
        }
        let mut lose = |files, bytes| {
            let to = round.now;
            losses.push(Loss {
                store,
                files,
                bytes,
                from,
                to,
            });
        };
        let (finding, is_premature) =
            compare_store(&mut tally, reading, &new, round, recounts, from);
        needs_recount |= is_premature;
        match finding {
            Finding::Counted => {}
            Finding::Uncounted(why) => {
                if doubtful_from < from {
                    seals.uncounted.retain(|time| time.from < doubtful_from);
                }
                seals.add_uncounted(doubtful_from, round.now, format!("store {store} {why}"));
            }
            Finding::Unexplained(since) => {
                let reason = format!(
                    "no counter of store {store} explains a meta in its name, which a clone of the cluster may have written"
                );
                seals.add_uncounted(since.max(seals.from).min(from), round.now, reason);
            }
            Finding::Missing(..) if is_truncated => {
                let reason = "the log was truncated before it was sealed".to_owned();
                seals.add_uncounted(from, round.now, reason);
            }
            Finding::Missing(files, bytes) => lose(files, bytes),
        }
        if reading.is_unchecked && reading.counters.is_some() {
            let reason =
                "pipelined transactions may be incomplete, because the stores refuse lock scans"
                    .to_owned();
            seals.add_uncounted(from, round.now, reason);
        }
        if reading.has_lost_flush {
            lose(0, 0);
        }
        seals.stores.push(tally);
    }
    let removed = tallies.values().find(|tally| !tally.is_down);
    if let Some(store) = interrupted
        .or(removed.map(|tally| tally.store))
        .filter(|_| is_overtaken)
    {
        let reason = format!(
            "store {store} stopped, or a flush of it failed, while the checkpoint was raised without a seal"
        );
        seals.add_uncounted(from, round.stored, reason);
    }
    seals.stores.extend(joining_stores(tallies, flushed, round));
    losses.iter().for_each(|loss| seals.add_loss(loss.clone()));
    seals.until = round.candidate.max(from);
    Comparison {
        losses,
        needs_recount,
    }
}

/// A new store can flush before the coordinator knows it. Its metas are listed only once, so their files must wait for its counters.
fn joining_stores(
    mut absent: BTreeMap<u64, StoreTally>,
    flushed: &Flushed,
    round: &Round,
) -> Vec<StoreTally> {
    absent.retain(|_, tally| tally.counters.is_none() && tally.is_down);
    for (&store, files) in flushed {
        if round.stores.iter().all(|reading| reading.store != store) {
            let tally = absent.entry(store).or_insert(StoreTally {
                store,
                is_down: true,
                ..StoreTally::default()
            });
            tally.pending.extend(files);
        }
    }
    absent.retain(|_, tally| {
        expire(&mut tally.pending, round.now);
        !tally.pending.is_empty()
    });
    absent.into_values().collect()
}

fn expire(pending: &mut Vec<PendingFile>, now: Ts) {
    pending.retain(|file| file.listed >= now.earlier(UPLOAD_MS));
    pending.drain(..pending.len().saturating_sub(MAX_PENDING));
}

/// The start of the first loss that readers may take this file to have ended.
fn loss_ended_by(seals: &Seals, store: u64, file: &PendingFile) -> Option<Ts> {
    let may_end =
        |loss: &&Loss| loss.store == store && file.flush_ts <= loss.to && loss.to < file.listed;
    seals.losses.iter().find(may_end).map(|loss| loss.from)
}

/// Whether the store may have reported progress that its counters do not vouch for: a process of it has ended, or a flush has failed.
fn is_interrupted(tally: &StoreTally, reading: &StoreReading, new_files: u64) -> bool {
    let Some(now) = reading.counters else {
        return !tally.is_down || new_files > 0;
    };
    match tally.counters {
        Some(before) if !has_restarted(before, now) => before.errors != now.errors,
        Some(_) if !tally.is_down => true,
        _ => now.errors > 0 || now.files < new_files,
    }
}

/// Also returns whether the store [needs a recount](Comparison::needs_recount).
fn compare_store(
    tally: &mut StoreTally,
    reading: &StoreReading,
    new: &[PendingFile],
    round: &Round,
    recounts: &Recounts,
    sealed_until: Ts,
) -> (Finding, bool) {
    let is_first_round = sealed_until == round.begin;
    let is_newly_listed =
        |file: &PendingFile| new.contains(file) && !recounts.has_listed(reading.store, file);
    let had_pending = !tally.pending.is_empty();
    tally.pending.extend(new);
    tally.pending.sort_by_key(|file| file.flush_ts);
    tally.is_down = reading.counters.is_none() && !reading.is_unchecked;
    let Some(now) = reading.counters else {
        if reading.is_unchecked || tally.pending.len() > MAX_PENDING {
            (tally.counters, tally.pending) = (None, Vec::new());
            return (
                Finding::Uncounted("does not show its metrics to the coordinator"),
                false,
            );
        }
        return (Finding::Counted, false);
    };
    let before = tally.counters.replace(now);
    let same_process = before.filter(|before| !has_restarted(*before, now));
    let base = same_process.unwrap_or_default();
    let (files, bytes) = (now.files - base.files, now.bytes - base.bytes);
    let is_silent = same_process.is_some() && now.files == 0 && had_pending && !new.is_empty();
    let may_have_surplus = same_process.is_none_or(|before| before.errors != now.errors);
    let all: Vec<_> = tally.pending.iter().map(|file| file.bytes).collect();
    let last = tally.pending.last().copied();
    let last_seen = reading
        .unwatched_since
        .filter(|_| before.is_some() && same_process.is_none())
        .map(|seen| seen.max(sealed_until));
    let is_between_processes = |file: &PendingFile| {
        last_seen.is_some_and(|seen| unexplained::is_between_processes(file, seen, now))
    };
    let mut unexplained_since = tally
        .pending
        .iter()
        .any(is_between_processes)
        .then_some(sealed_until);
    // A doubtful file of the right size must not stand in for a lost one. The flush that it belongs to would be the next to be counted.
    tally.pending.retain(|file| !file.is_doubtful || files == 0);
    let sizes: Vec<_> = tally.pending.iter().map(|file| file.bytes).collect();
    if let Some(end) = find_run(&sizes, files, bytes).filter(|_| !is_silent) {
        // Earlier ones will never be counted: their flush failed after the upload, or an earlier process wrote them.
        let skipped = &tally.pending[..end - files as usize];
        let mut needs_recount = skipped.iter().any(is_newly_listed);
        if reading.unwatched_since.is_some() && !may_have_surplus && !is_first_round {
            let oldest =
                unexplained::oldest_uncounted(skipped, &tally.pending[end..], now, round.now);
            // A flush has the changes since the previous one.
            unexplained_since = oldest.map(|flush_ts| flush_ts.earlier(UPLOAD_MS));
        }
        tally.pending.drain(..end);
        expire(&mut tally.pending, round.now);
        if may_have_surplus || is_first_round || unexplained_since.is_some() {
            // The last attempt has then listed every meta from before the error or restart.
            let is_stable = recounts.is_stable(reading.store, now);
            for file in tally
                .pending
                .iter_mut()
                .filter(|file| !(is_stable && is_newly_listed(file)))
            {
                needs_recount |= !file.is_doubtful;
                file.is_doubtful = true;
            }
        }
        let finding = unexplained_since.map_or(Finding::Counted, Finding::Unexplained);
        return (finding, needs_recount);
    }
    // Only the last flush may still be counted.
    tally
        .pending
        .retain(|file| Some(file.flush_ts) == last.map(|last| last.flush_ts));
    tally
        .pending
        .iter_mut()
        .for_each(|file| file.is_doubtful = true);
    let listed_bytes = sizes
        .iter()
        .fold(0, |sum: u64, size| sum.saturating_add(*size));
    let missing_files = files.saturating_sub(sizes.len() as u64);
    let missing_bytes = bytes.saturating_sub(listed_bytes);
    let finding = if is_silent {
        Finding::Uncounted("does not count its log files")
    } else if before.is_none() {
        Finding::Uncounted("had flushed before the coordinator read its counters")
    } else if find_run(&all, files, bytes).is_some() {
        Finding::Uncounted("has counted a log file that may or may not be one of an earlier meta")
    } else if may_have_surplus && (missing_files, missing_bytes) == (0, 0) {
        Finding::Uncounted("wrote metas that it did not count")
    } else {
        Finding::Missing(missing_files, missing_bytes)
    };
    (finding, new.iter().any(is_newly_listed))
}

#[cfg(test)]
mod tests {
    use pitr_format::seal::Counters;

    use super::*;

    /// One store, whose rounds are a second apart.
    struct Log {
        seals: Seals,
        counters: Counters,
        second: u64,
        is_truncated: bool,
        /// 1 if the first listed file was flushed before the last round, else 0.
        returned: u64,
        /// `None` seals every round at once.
        recounts: Option<Recounts>,
        unsealed: Vec<PendingFile>,
    }

    impl Log {
        fn new() -> Self {
            Log {
                seals: Seals::default(),
                counters: Counters::default(),
                second: 1,
                is_truncated: false,
                returned: 0,
                recounts: None,
                unsealed: Vec::new(),
            }
        }

        fn recounting() -> Self {
            Log {
                recounts: Some(Recounts::default()),
                ..Log::new()
            }
        }

        /// The store has `counted` files of these sizes, and the metas name those that are `listed`.
        fn round(
            &mut self,
            counted: &[u64],
            listed: &[u64],
            change: impl Fn(&mut Round),
        ) -> Vec<(u64, u64)> {
            self.counters.files += counted.len() as u64;
            self.counters.bytes += counted.iter().sum::<u64>();
            let stored = at(self.second);
            self.second += 1;
            let now = at(self.second);
            let mut round = Round {
                registration: 1,
                begin: at(1),
                stored: self.seals.until.max(at(1)),
                candidate: now,
                now,
                stores: vec![StoreReading {
                    store: 1,
                    counters: Some(self.counters),
                    baseline: Some(Counters::default()),
                    unwatched_since: Some(Ts::ZERO),
                    ..StoreReading::default()
                }],
            };
            change(&mut round);
            let files = listed.iter().zip(0..).map(|(bytes, order)| PendingFile {
                flush_ts: Ts::new(stored.get() + order + 1 - self.returned),
                listed: now,
                bytes: *bytes,
                is_doubtful: false,
            });
            self.unsealed.extend(files);
            let flushed = [(1, self.unsealed.clone())].into();
            let mut next = continue_for(&self.seals, &round);
            let Comparison {
                losses,
                needs_recount,
            } = compare(
                &mut next,
                &round,
                &flushed,
                self.recounts.as_ref().unwrap_or(&Recounts::default()),
                self.is_truncated,
            );
            if let Some(recounts) = &mut self.recounts {
                if needs_recount && recounts.request(&round, &flushed) {
                    return Vec::new();
                }
                *recounts = Recounts::default();
            }
            (self.seals, self.unsealed) = (next, Vec::new());
            losses.iter().map(|loss| (loss.files, loss.bytes)).collect()
        }

        fn flush(&mut self, counted: &[u64], listed: &[u64]) -> Vec<(u64, u64)> {
            self.round(counted, listed, |_| ())
        }

        fn restart(&mut self) {
            self.counters = Counters {
                started: self.second,
                ..Counters::default()
            };
        }

        fn is_proven(&self) -> bool {
            self.seals.proves(at(1), at(self.second))
        }
    }

    fn at(second: u64) -> Ts {
        Ts::compose(second * 1000, 0)
    }

    #[test]
    fn a_meta_from_the_time_when_a_store_was_down_is_unproven() {
        // The flush is at second 100. A process that was seen at 95 may have written it; one that was last seen at 50 has not.
        for (last_seen, is_proven) in [(0, false), (50, false), (95, true)] {
            for counted in [&[][..], &[7]] {
                let mut log = Log::new();
                log.flush(&[5], &[5]);
                log.second = 100;
                log.restart();
                log.counters.started = 101;
                log.round(counted, &[&[10], counted].concat(), |round| {
                    round.stores[0].unwatched_since = Some(at(last_seen));
                });
                assert_eq!(log.is_proven(), is_proven, "{last_seen}, {counted:?}");
                assert!(log.seals.proves(at(1), at(2)));
            }
        }
    }

    #[test]
    fn the_last_flush_before_a_crash_of_everything_is_proven() {
        let mut log = Log::new();
        log.flush(&[5], &[5]);
        log.restart();
        log.counters.started = 3;
        log.flush(&[], &[10]);
        assert!(log.is_proven());
    }

    #[test]
    fn a_meta_that_a_running_store_never_counts_is_unproven() {
        let mut busy = Log::new();
        busy.flush(&[5], &[5]);
        busy.flush(&[7], &[10, 7]);
        assert!(!busy.is_proven());

        let mut idle = Log::new();
        idle.flush(&[5], &[5]);
        idle.flush(&[], &[10]);
        assert!(idle.is_proven(), "it may be counted soon");
        idle.second += 61;
        idle.flush(&[], &[]);
        assert!(!idle.is_proven());

        let reported_until = at(idle.second);
        idle.flush(&[], &[]);
        assert!(idle.seals.proves(reported_until, at(idle.second)));
    }

    #[test]
    fn flushes_between_every_reading_and_its_listing_are_proven_by_one_recount() {
        for event in ["first round", "error", "restart"] {
            for mut log in [Log::new(), Log::recounting()] {
                if event != "first round" {
                    log.flush(&[5], &[5]);
                }
                log.counters.errors += u64::from(event == "error");
                if event == "restart" {
                    log.restart();
                }
                log.flush(&[10], &[10, 11]);
                for size in 11..15 {
                    log.flush(&[size], &[size + 1]);
                    assert_eq!(log.is_proven(), log.recounts.is_some(), "{event}");
                }
            }
        }
    }

    #[test]
    fn a_file_that_no_recount_includes_hides_no_loss_of_its_size() {
        for fails_during_recount in [false, true] {
            let mut log = Log::recounting();
            log.counters.errors = 1;
            log.flush(&[], &[10]);
            if fails_during_recount {
                log.counters.errors = 2;
                log.flush(&[10], &[10]);
            }
            for _ in 0..3 {
                log.flush(&[], &[]);
            }
            assert!(log.is_proven());
            log.flush(&[10], &[]);
            assert_eq!(log.seals.uncounted.len(), 1);
        }
    }

    #[test]
    fn a_recount_hides_no_loss() {
        let mut log = Log::recounting();
        log.flush(&[], &[10]);
        assert_eq!(log.flush(&[10, 10], &[]), [(1, 10)]);
    }

    #[test]
    fn a_flush_from_before_a_pause_may_end_after_a_later_one() {
        for (counted, listed) in [(&[20][..], &[10, 20][..]), (&[7, 20], &[7, 10, 20])] {
            let mut log = Log::recounting();
            log.flush(&[5], &[5]);
            log.flush(counted, listed);
            log.flush(&[10], &[]);
            assert!(log.is_proven(), "{listed:?}");
        }
    }

    #[test]
    fn the_first_flush_after_a_kill_may_end_during_a_round() {
        let mut log = Log::recounting();
        log.flush(&[5], &[5]);
        log.restart();
        log.flush(&[], &[10]);
        for _ in 0..3 {
            log.flush(&[], &[]);
        }
        log.flush(&[], &[20]);
        log.flush(&[20], &[]);
        assert!(log.is_proven());
    }

    #[test]
    fn a_new_store_may_flush_before_the_coordinator_knows_it() {
        for (listed, is_proven) in [(&[20][..], true), (&[], false)] {
            let mut log = Log::new();
            log.round(&[10], &[10], |round| round.stores.clear());
            log.round(&[20], listed, |round| round.stores.clear());
            log.flush(&[30], &[30]);
            assert_eq!(log.is_proven(), is_proven);
        }
    }

    #[test]
    fn a_meta_may_be_listed_before_it_is_counted_but_not_the_other_way_round() {
        let mut log = Log::new();
        assert_eq!(log.flush(&[5], &[5]), []);
        assert_eq!(log.flush(&[10], &[10, 20]), []);
        assert_eq!(log.flush(&[20, 30], &[30]), []);
        assert!(log.is_proven());
        assert_eq!(log.flush(&[40, 50], &[50]), [(1, 40)]);
        assert_eq!(log.flush(&[60], &[60]), []);
        assert!(!log.is_proven() && log.seals.proves(at(5), at(6)));
    }

    #[test]
    fn a_meta_that_is_never_counted_hides_no_loss() {
        let mut log = Log::new();
        log.counters.errors = 1;
        assert_eq!(log.flush(&[], &[10]), []);
        assert_eq!(log.flush(&[20], &[]), [(1, 20)]);
        // Nor does one that was counted, and has the same size.
        assert_eq!(log.flush(&[47, 47], &[47]), [(1, 47)]);
        assert_eq!(log.flush(&[47], &[]), []);
        assert!(!log.seals.proves(at(4), at(5)));
    }

    #[test]
    fn metas_that_were_truncated_before_their_seal_are_no_loss() {
        let mut log = Log::new();
        log.is_truncated = true;
        assert_eq!(log.flush(&[10, 20], &[20]), []);
        assert!(!log.is_proven());
    }

    #[test]
    fn a_failed_flush_costs_the_proof_if_somebody_else_has_raised_the_checkpoint() {
        let mut log = Log::new();
        log.counters.errors = 1;
        log.round(&[10], &[10], |round| round.stored = round.candidate);
        assert!(!log.is_proven());
    }

    #[test]
    fn a_restart_costs_the_proof_only_if_somebody_else_has_raised_the_checkpoint() {
        for is_overtaken in [false, true] {
            let mut log = Log::new();
            log.flush(&[10], &[10]);
            log.restart();
            let overtake = |round: &mut Round| {
                if is_overtaken {
                    round.stored = round.candidate;
                }
            };
            assert_eq!(log.round(&[30], &[20, 30], overtake), []);
            assert_eq!(log.is_proven(), !is_overtaken);
            log.restart();
            assert_eq!(log.flush(&[40], &[]), [(1, 40)]);
        }
    }

    #[test]
    fn counters_that_cannot_be_related_to_the_metas_prove_nothing_and_are_no_loss() {
        let unreadable = |round: &mut Round| {
            (round.stores[0].counters, round.stores[0].is_unchecked) = (None, true);
        };
        let late = |round: &mut Round| round.stores[0].baseline = None;
        for change in [&unreadable as &dyn Fn(&mut Round), &late] {
            let mut log = Log::new();
            assert_eq!(log.round(&[5, 10], &[10], change), []);
            assert_eq!(log.flush(&[20], &[20]), []);
            assert_eq!(log.flush(&[30], &[30]), []);
            assert!(!log.is_proven() && log.seals.proves(at(3), at(4)));
        }
    }

    #[test]
    fn progress_without_a_lock_scan_is_unproven_and_still_counted() {
        for (listed, losses) in [(&[10][..], 0), (&[], 1)] {
            let mut log = Log::new();
            assert_eq!(
                log.round(&[10], listed, |round: &mut Round| round.stores[0]
                    .is_unchecked = true)
                    .len(),
                losses
            );
            assert!(!log.is_proven() && log.seals.uncounted[0].reason.contains("pipelined"));
        }
    }

    #[test]
    fn a_store_that_counts_nothing_proves_nothing() {
        let mut log = Log::new();
        log.flush(&[], &[10]);
        log.flush(&[], &[20]);
        assert!(!log.is_proven());
    }

    #[test]
    fn what_a_store_counted_for_another_task_is_not_missed() {
        let mut log = Log::new();
        log.flush(&[10], &[10]);
        (log.counters.files, log.counters.bytes) = (7, 700);
        let baseline = Some(log.counters);
        let continued = |round: &mut Round| {
            (round.registration, round.begin) = (2, round.stored);
            round.stores[0].baseline = baseline;
        };
        assert_eq!(log.round(&[20], &[20], continued), []);
        assert!(log.is_proven());
    }

    #[test]
    fn a_meta_that_is_back_does_not_hide_the_loss_of_another_one_of_its_size() {
        let mut log = Log::new();
        assert_eq!(log.flush(&[70], &[]), [(1, 70)]);
        assert!(log.seals.uncounted.is_empty());
        log.returned = 1;
        assert_eq!(log.flush(&[70], &[70]), []);
        assert_eq!(log.seals.uncounted.len(), 1);
    }

    #[test]
    fn a_flush_during_a_loss_that_has_the_lost_size_does_not_prove_that_time() {
        for is_counted_late in [false, true] {
            let mut log = Log::new();
            assert_eq!(log.flush(&[70], &[]), [(1, 70)]);
            log.returned = 1;
            if is_counted_late {
                log.flush(&[], &[70]);
                log.flush(&[70], &[]);
            } else {
                log.flush(&[70], &[70]);
            }
            assert_eq!(log.seals.uncounted[0].from, log.seals.losses[0].from);
        }
    }
}
