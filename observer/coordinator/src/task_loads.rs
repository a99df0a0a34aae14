//! Finds the stock TiKV stores that have missed a change of the task in PD, by their metrics. No I/O.
//!
//! After an error, TiKV continues its watches of the task and pause keys at the current revision, and never lists them again.
//!
//! | Missed event | Effect on the store |
//! |---|---|
//! | resume, start | It logs nothing. |
//! | pause, stop | It continues. The next resume or start discards its unflushed changes without a new scan, and it still reports progress. |
//! | stop and start | It writes to the storage of the previous task. |
//!
//! A pause always unloads the task, and can be repeated. A resume after it reads the task from PD, and scans from the checkpoint.
//! A pause discards the unflushed changes, but not their resolved times, which the next flush reports even if its scan has not finished.
//!
//! The status becomes 0 before the initial scan, but only after every region has entered a queue of 32,768. So a store with more leaders
//! can take long to load a task. A reload would not interrupt that, but would repeat it, and the scans of all stores.
//! Source: tikv/tikv `components/backup-stream/src/{checkpoint_manager,endpoint,router,subscription_manager}.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::own_log::{PROCESS_START, label_value, labeled_count, sum_of};

/// How long a store may differ from PD. It retries a broken watch or a failed resume within five seconds.
pub(crate) const EVENT_TIMEOUT: Duration = Duration::from_secs(15);
/// The first flush after an event may have begun before it, or may report the progress from before it.
const FLUSHES_AFTER_EVENT: u64 = 2;
/// PD's clock advances in steps, and at a slightly different rate than ours.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// What the metrics of a TiKV show about loading a task. The counts are those since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskLoad {
    /// Its status is 0. That is 1 after a pause, 2 after an error, and absent after a stop, or a restart during a pause.
    pub is_loaded: bool,
    /// The starts and resumes that it has handled.
    pub loads: u64,
    /// The stops and pauses.
    unloads: u64,
    /// The other tasks that it has loaded.
    others: Vec<String>,
    /// Regions that it did not scan, because it was already observing them.
    skipped_scans: u64,
    /// Regions that it has taken from its queue to observe them.
    observed_regions: u64,
    flushes: u64,
    started: u64,
}

impl TaskLoad {
    /// Returns `None` if the store's own log backup is off.
    pub fn read(page: &[u8], task: &str) -> Option<Self> {
        let page = String::from_utf8_lossy(page);
        if sum_of(&page, "tikv_log_backup_enabled", "") == 0 {
            return None;
        }

        let name = label_value(task);
        let (own, others): (Vec<String>, Vec<String>) = page
            .lines()
            .filter_map(|line| labeled_count(line, "tikv_log_backup_task_status{task=\""))
            .filter(|(_, status)| *status == 0)
            .map(|(task, _)| task.to_owned())
            .partition(|task| *task == name);
        let handled = |event: &str| {
            let metric = "tikv_log_backup_interal_actor_acting_duration_sec_count";
            sum_of(&page, metric, &format!("\"watch_task.{event}\""))
        };
        Some(TaskLoad {
            is_loaded: !own.is_empty(),
            loads: handled("add") + handled("resume"),
            unloads: handled("remove") + handled("pause"),
            others,
            skipped_scans: sum_of(
                &page,
                "tikv_log_backup_skip_retry_observe",
                "\"stale-command\"",
            ),
            observed_regions: sum_of(
                &page,
                "tikv_log_backup_initial_scan_reason",
                "\"leader-changed\"",
            ),
            flushes: sum_of(
                &page,
                "tikv_log_backup_flush_duration_sec_count",
                "\"clear_temp_files\"",
            ),
            started: sum_of(&page, PROCESS_START, ""),
        })
    }

    fn loaded_tasks(&self) -> u64 {
        u64::from(self.is_loaded) + self.others.len() as u64
    }
}

/// How a store differs from the task in PD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It logs a task that is paused.
    MissedPause,
    /// It does not log a task that is running.
    NotLoaded,
    /// It reports progress for changes that it has discarded, or has written to another task.
    Incomplete,
}

impl Fault {
    pub fn cause(self) -> &'static str {
        match self {
            Fault::MissedPause => "it still logs the paused task",
            Fault::NotLoaded => "it has not loaded the running task",
            Fault::Incomplete => "it has missed a pause or a stop, so its log lacks changes",
        }
    }
}

#[derive(Debug, Default)]
struct Store {
    last: TaskLoad,
    /// The registration of the task at that reading.
    registered: i64,
    /// It has loaded no task since the registration changed.
    owes_load: bool,
    /// Since when it has been logging an earlier registration.
    outdated_since: Option<Instant>,
    /// After a load that no unload explains: the skipped scans before it, and the flush by which more would be counted.
    extra_load: Option<(u64, u64)>,
    /// When it was last seen to observe more regions without a loaded task, unless that was long before the last reading.
    loading_at: Option<Instant>,
    is_incomplete: bool,
    /// It was incomplete, and nobody has asked since.
    has_loss: bool,
    /// The coordinator has paused the task, which the metrics do not show yet.
    expects_unload: bool,
    /// The number of flushes at which its reports are true again.
    reliable_at: Option<u64>,
    /// When it was first seen to have unloaded a task that it was logging. Its reports of later times are not affected by that.
    unloaded_by: Option<Instant>,
}

impl Store {
    fn update(&mut self, load: TaskLoad, registered: i64, now: Instant) {
        let last = &self.last;
        let (Some(loads), Some(unloads), true) = (
            load.loads.checked_sub(last.loads),
            load.unloads.checked_sub(last.unloads),
            load.flushes >= last.flushes,
        ) else {
            // Concurrent requests were answered in another order.
            return;
        };
        let settled_at = load.flushes + FLUSHES_AFTER_EVENT;

        // Neither sign suffices alone: a resume that is retried counts twice, and a new leader can skip a scan too.
        if last.loaded_tasks() + loads > unloads + load.loaded_tasks() {
            self.extra_load = Some((last.skipped_scans, settled_at));
        } else if unloads > 0 {
            self.extra_load = None;
        }
        let has_discarded = self
            .extra_load
            .is_some_and(|(skipped, _)| load.skipped_scans > skipped);
        self.extra_load
            .take_if(|(_, until)| has_discarded || load.flushes >= *until);

        let has_no_task = last.loaded_tasks() + load.loaded_tasks() == 0;
        if has_no_task && load.observed_regions > last.observed_regions {
            self.loading_at = Some(now);
        }
        self.loading_at
            .take_if(|at| !has_no_task || now >= *at + EVENT_TIMEOUT);

        self.owes_load = loads == 0 && (self.owes_load || registered != self.registered);
        if loads > 0 || !load.is_loaded {
            self.outdated_since = None;
        } else if registered != self.registered {
            self.outdated_since = Some(now);
        }
        let is_outdated = self
            .outdated_since
            .is_some_and(|since| now >= since + EVENT_TIMEOUT);
        let is_shadowed = load.is_loaded && !load.others.is_empty();

        let is_incomplete = has_discarded || is_outdated || is_shadowed;
        self.is_incomplete |= is_incomplete;
        self.has_loss |= is_incomplete;
        let was_unloaded = !load.is_loaded || (unloads > 0 && !is_incomplete);
        if was_unloaded && (self.is_incomplete || self.expects_unload) {
            (self.is_incomplete, self.expects_unload) = (false, false);
            self.reliable_at = Some(settled_at);
        } else if was_unloaded && (last.is_loaded || loads > u64::from(load.is_loaded)) {
            self.unloaded_by = Some(now);
        }
        (self.last, self.registered) = (load, registered);
    }
}

/// The history of the stores. It outlasts a leadership, because the outage of PD that breaks a watch ends that too.
#[derive(Debug, Default)]
pub(crate) struct TaskLoads(BTreeMap<u64, Store>);

impl TaskLoads {
    /// Adds a reading that was taken while the task had the registration of revision `registered`.
    pub fn add(&mut self, store: u64, load: TaskLoad, registered: i64, now: Instant) {
        let first = || Store {
            last: load.clone(),
            registered,
            ..Store::default()
        };
        let known = self.0.entry(store).or_insert_with(first);
        if known.last.started != load.started {
            *known = first();
        }
        known.update(load, registered, now);
    }

    /// Forgets the stores that have left the cluster.
    pub fn retain(&mut self, exists: impl Fn(u64) -> bool) {
        self.0.retain(|store, _| exists(*store));
    }

    /// The faults of these stores at their last readings.
    pub fn faults(&self, stores: &[u64], is_paused: bool) -> BTreeMap<u64, Fault> {
        let fault_of = |id: &u64| {
            let store = self.0.get(id)?;
            let fault = match (is_paused, store.last.is_loaded) {
                (true, true) => Fault::MissedPause,
                (false, false) if store.loading_at.is_none() => Fault::NotLoaded,
                (false, true) if store.is_incomplete => Fault::Incomplete,
                _ => return None,
            };
            Some((*id, fault))
        };
        stores.iter().filter_map(fault_of).collect()
    }

    /// Whether none of these stores is known to have missed the last change of the registration.
    pub fn have_loaded_registration(&self, stores: &[u64]) -> bool {
        let owes_load = |id: &u64| self.0.get(id).is_some_and(|store| store.owes_load);
        !stores.iter().any(owes_load)
    }

    /// The other tasks that some store still logs.
    pub fn other_tasks(&self) -> BTreeSet<String> {
        let stores = self.0.values();
        stores.flat_map(|store| store.last.others.clone()).collect()
    }

    /// The coordinator is about to pause and resume the task, which discards the unflushed changes of the healthy stores too.
    pub fn expect_reload(&mut self) {
        for store in self.0.values_mut() {
            store.expects_unload |= store.last.is_loaded;
        }
    }

    /// A store that may have unloaded the task within `age` before `now`, so that reports of this age may be false.
    pub fn paused_within(&self, age: Duration, now: Instant) -> Option<u64> {
        let is_within = |at: Instant| now.saturating_duration_since(at) <= age + CLOCK_MARGIN;
        let mut stores = self.0.iter();
        let found = stores.find(|(_, store)| store.unloaded_by.is_some_and(is_within));
        found.map(|(id, _)| *id)
    }

    /// Whether the store has to reload the task.
    pub fn is_incomplete(&self, store: u64) -> bool {
        self.0.get(&store).is_some_and(|store| store.is_incomplete)
    }

    /// Whether the store was incomplete since this was asked last.
    pub fn take_loss(&mut self, store: u64) -> bool {
        self.0
            .get_mut(&store)
            .is_some_and(|store| std::mem::take(&mut store.has_loss))
    }

    /// Whether the caller must forget what the store has reported. That is so once more after it has recovered.
    pub fn take_void_reports(&mut self, store: u64) -> bool {
        self.0.get_mut(&store).is_some_and(|store| {
            let is_void = store.is_incomplete || store.reliable_at.is_some();
            store.reliable_at.take_if(|at| store.last.flushes >= *at);
            is_void
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status is 0 (`true`), and the counts of loads, unloads, skipped scans and flushes.
    fn load(is_loaded: bool, [loads, unloads, skipped_scans, flushes]: [u64; 4]) -> TaskLoad {
        TaskLoad {
            is_loaded,
            loads,
            unloads,
            skipped_scans,
            flushes,
            ..TaskLoad::default()
        }
    }

    /// Store 7 after these readings, which follow one of a running task.
    fn after(readings: &[TaskLoad]) -> TaskLoads {
        let (mut loads, now) = (TaskLoads::default(), Instant::now());
        loads.add(7, load(true, [1, 0, 0, 5]), 1, now);
        for reading in readings {
            loads.add(7, reading.clone(), 1, now);
        }
        loads
    }

    fn fault(loads: &TaskLoads, is_paused: bool) -> Option<Fault> {
        loads.faults(&[7], is_paused).remove(&7)
    }

    #[test]
    fn a_task_is_loaded_only_with_the_status_0() {
        let page = r#"tikv_log_backup_enabled 1
tikv_log_backup_interal_actor_acting_duration_sec_count{message="flush"} 90
tikv_log_backup_interal_actor_acting_duration_sec_count{message="watch_task.add"} 1
tikv_log_backup_interal_actor_acting_duration_sec_count{message="watch_task.pause"} 3
tikv_log_backup_interal_actor_acting_duration_sec_count{message="watch_task.resume"} 5
tikv_log_backup_skip_retry_observe{reason="not-leader"} 8
tikv_log_backup_skip_retry_observe{reason="stale-command"} 2
tikv_log_backup_task_status{task="failed"} 2
tikv_log_backup_task_status{task="paused"} 1
tikv_log_backup_task_status{task="t"} 0
"#;
        let read = |task| TaskLoad::read(page.as_bytes(), task).unwrap();
        assert_eq!(read("t"), load(true, [6, 3, 2, 0]));
        for task in ["failed", "paused", "absent"] {
            assert!(!read(task).is_loaded, "{task}");
            assert_eq!(read(task).others, ["t"]);
        }
        assert_eq!(TaskLoad::read(b"other 1\n", "t"), None);
    }

    #[test]
    fn a_missed_resume_and_a_missed_pause_are_faults() {
        let paused = after(&[load(false, [1, 1, 0, 5])]);
        assert_eq!(fault(&paused, false), Some(Fault::NotLoaded));
        assert_eq!(fault(&paused, true), None);
        assert!(paused.faults(&[8], false).is_empty());

        assert_eq!(fault(&after(&[]), true), Some(Fault::MissedPause));
        assert_eq!(fault(&after(&[]), false), None);
    }

    #[test]
    fn a_store_that_is_still_loading_has_no_fault() {
        let faults = |other_task: &str| {
            let (mut loads, start) = (after(&[]), Instant::now());
            let readings = [(0, 10), (15, 900), (16, 900), (600, 5000), (615, 5000)];
            readings.map(|(seconds, regions): (u64, u64)| {
                let page = format!(
                    "tikv_log_backup_enabled 1\n\
                     tikv_log_backup_initial_scan_reason{{reason=\"leader-changed\"}} {regions}\n\
                     tikv_log_backup_task_status{{task=\"t\"}} 1\n{other_task}"
                );
                let reading = TaskLoad {
                    loads: 1,
                    unloads: 1,
                    flushes: 5,
                    ..TaskLoad::read(page.as_bytes(), "t").unwrap()
                };
                loads.add(7, reading, 1, start + Duration::from_secs(seconds));
                fault(&loads, false)
            })
        };
        let missed = Some(Fault::NotLoaded);
        // The first regions may be from before the pause.
        assert_eq!(faults(""), [missed, None, None, None, missed]);
        // These are new leaders of a task whose stop it has missed.
        let stopped = "tikv_log_backup_task_status{task=\"old\"} 0\n";
        assert_eq!(faults(stopped), [missed; 5]);
    }

    #[test]
    fn a_resume_without_a_pause_voids_the_reports_until_the_second_flush_after_a_reload() {
        // The scans are skipped a little later.
        let mut loads = after(&[load(true, [2, 0, 0, 5]), load(true, [2, 0, 3, 6])]);
        assert_eq!(fault(&loads, false), Some(Fault::Incomplete));
        assert!(loads.take_loss(7) && !loads.take_loss(7));

        let is_void_after = |counts| {
            loads.add(7, load(true, counts), 1, Instant::now());
            loads.take_void_reports(7)
        };
        let readings = [
            [2, 0, 3, 9],
            [3, 1, 3, 9],
            [3, 1, 3, 10],
            [3, 1, 3, 11],
            [3, 1, 3, 11],
        ];
        assert_eq!(readings.map(is_void_after), [true, true, true, true, false]);
        assert_eq!(fault(&loads, false), None);
    }

    #[test]
    fn discarded_changes_void_the_reports_although_a_pause_has_followed() {
        let mut loads = after(&[load(false, [2, 1, 3, 6])]);
        assert!(loads.take_void_reports(7) && !loads.is_incomplete(7));
    }

    #[test]
    fn after_an_ordinary_pause_only_later_progress_counts() {
        let seconds = Duration::from_secs;
        // The pause itself is seen, or only its count.
        for is_resumed in [false, true] {
            let (mut loads, seen) = (after(&[]), Instant::now());
            let now = seen + seconds(200);
            assert_eq!(loads.paused_within(seconds(900), now), None);

            let first = load(is_resumed, [1 + u64::from(is_resumed), 1, 0, 5]);
            loads.add(7, first, 1, seen);
            loads.add(7, load(true, [2, 1, 0, 6]), 1, now);
            assert_eq!(loads.paused_within(seconds(205), now), Some(7));
            assert_eq!(loads.paused_within(seconds(190), now), None);
            assert!(!loads.take_void_reports(7), "the first flush can count");
        }
    }

    #[test]
    fn ordinary_events_void_nothing() {
        let restarted = TaskLoad {
            started: 9,
            ..load(true, [4, 0, 3, 7])
        };
        for readings in [
            // A pause and a resume, with a new leader meanwhile.
            vec![load(true, [2, 1, 1, 5])],
            // A resume that was retried, and a new leader much later.
            vec![
                load(true, [4, 1, 0, 5]),
                load(true, [4, 1, 0, 7]),
                load(true, [4, 1, 1, 8]),
            ],
            // A late response.
            vec![
                load(true, [2, 1, 0, 5]),
                load(true, [1, 0, 0, 5]),
                load(true, [2, 1, 1, 5]),
            ],
            vec![restarted],
        ] {
            let mut loads = after(&readings);
            assert!(!loads.take_void_reports(7), "{readings:?}");
            assert_eq!(fault(&loads, false), None, "{readings:?}");
        }
    }

    #[test]
    fn a_store_that_has_missed_a_stop_is_incomplete() {
        let fault_after_start = |later: TaskLoad| {
            let (mut loads, now) = (after(&[]), Instant::now());
            loads.add(7, load(true, [1, 0, 0, 5]), 2, now);
            assert_eq!(fault(&loads, false), None);
            loads.add(7, later, 2, now + EVENT_TIMEOUT);
            (fault(&loads, false), loads.other_tasks().len())
        };
        let incomplete = Some(Fault::Incomplete);
        assert_eq!(fault_after_start(load(true, [2, 1, 0, 5])), (None, 0));
        assert_eq!(fault_after_start(load(true, [2, 0, 3, 5])), (incomplete, 0));
        assert_eq!(fault_after_start(load(true, [1, 0, 0, 5])), (incomplete, 0));

        let with_another_name = TaskLoad {
            others: vec!["old".to_owned()],
            ..load(true, [2, 0, 3, 5])
        };
        assert_eq!(fault_after_start(with_another_name), (incomplete, 1));
    }

    #[test]
    fn new_credentials_void_the_reports_whichever_event_a_store_handles_first() {
        // The pause and then the registration; the reverse, which skips the scans.
        for first in [load(true, [2, 1, 0, 5]), load(false, [2, 1, 3, 5])] {
            let mut loads = after(&[]);
            let now = Instant::now();
            loads.add(7, load(true, [1, 0, 0, 5]), 2, now);
            assert!(!loads.have_loaded_registration(&[7]));
            loads.add(7, first.clone(), 2, now);
            assert!(loads.have_loaded_registration(&[7]));

            loads.expect_reload();
            loads.add(7, load(false, [2, 2, first.skipped_scans, 5]), 2, now);
            assert_eq!(fault(&loads, true), None);
            loads.add(7, load(true, [3, 2, first.skipped_scans, 6]), 2, now);
            assert_eq!(fault(&loads, false), None, "{first:?}");
            assert!(loads.take_void_reports(7), "{first:?}");
        }
    }

    #[test]
    fn a_reload_voids_the_reports_of_a_healthy_store_without_a_loss() {
        let mut loads = after(&[]);
        loads.expect_reload();
        loads.add(7, load(true, [2, 1, 0, 5]), 1, Instant::now());
        assert!(loads.take_void_reports(7));
        assert!(!loads.take_loss(7) && !loads.is_incomplete(7));
    }
}
