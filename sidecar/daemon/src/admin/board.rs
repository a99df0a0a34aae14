//! The state that `/status.json` and `/healthz` show. Written by the task runners of `serve`,
//! read by the HTTP server; nothing but the reporting decides anything by reading it.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_coordinator::leadership::PauseCause;
use pitr_failure::Code;
use pitr_format::Ts;
use pitr_notation::time::Shown;
use pitr_tasks::log::long_term::LongTermStatus;
use pitr_tasks::log::reason::Reason;
use pitr_tasks::status::health::{self, Severity, TaskFacts};
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};
use pitr_tikv::cluster::members;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::TaskState;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// How often the archives are read while somebody requests the status page or `/healthz`, and at least while they cannot be read.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How long such a request waits for a new reading.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);
const REFRESH_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The coordinator resumes a task without knowing that its error has gone, and a store takes minutes to give up again. Meanwhile the
/// task must not look healthy.
#[derive(Debug)]
struct Relapse {
    failing: TaskState,
    /// The checkpoint when the task was resumed.
    checkpoint: Option<Ts>,
}

impl Relapse {
    fn show(&self, task: &mut TaskStatus) {
        let is_working =
            |state: &TaskState| matches!(state, TaskState::Loading | TaskState::Running);
        if !is_working(&task.state) {
            return;
        }
        task.state = self.failing.clone();
        for log in task
            .tikv_logs
            .iter_mut()
            .filter(|log| is_working(&log.state))
        {
            log.state = self.failing.clone();
        }
    }
}

fn checkpoint_of(task: &TaskStatus) -> Option<Ts> {
    task.checkpoint.as_ref().map(Shown::ts)
}

/// Shared by the runners and the server.
#[derive(Debug)]
pub struct Board {
    page: Mutex<SidecarStatus>,
    /// What delays the start of the log. Separate from the page, whose `waiting_for` is cleared whenever PD answers.
    log_start: Mutex<String>,
    /// Since when tasks are being loaded.
    loading: Mutex<BTreeMap<String, Instant>>,
    /// Since when tasks fail, until something is written again. A retry that has just begun does not end an outage.
    outages: Mutex<BTreeMap<String, Instant>>,
    /// The tasks that a store has paused after an error, until their checkpoint advances again.
    relapses: Mutex<BTreeMap<String, Relapse>>,
    /// The tasks whose jobs this process runs. One is listed twice while cancelled jobs overlap their successors.
    with_jobs: Mutex<Vec<String>>,
    /// Whether a task was removed. A process that never had one waits for `log start`, which may in turn wait for its health.
    has_lost_task: AtomicBool,
    /// Whether the archives should be read before their interval has passed.
    wants_refresh: AtomicBool,
    refresh_requested: Notify,
    /// Lag above which the sidecar is not healthy.
    lag_limit: Duration,
}

impl Board {
    /// An empty board of this version.
    pub fn new(lag_limit: Duration) -> Self {
        let page = SidecarStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            waiting_for: "PD".to_owned(),
            ..SidecarStatus::default()
        };
        Board {
            page: Mutex::new(page),
            log_start: Mutex::default(),
            loading: Mutex::default(),
            outages: Mutex::default(),
            relapses: Mutex::default(),
            with_jobs: Mutex::default(),
            has_lost_task: AtomicBool::new(false),
            wants_refresh: AtomicBool::new(false),
            refresh_requested: Notify::new(),
            lag_limit,
        }
    }

    /// Returns the faults of this process and its tasks. Without any, returns why new writes are not protected, if they are not.
    pub fn health(&self) -> Result<Option<String>, String> {
        let page = self.snapshot();
        if !page.waiting_for.is_empty() {
            return Err(format!("waiting for {}", page.waiting_for));
        }
        let (mut faults, mut waiting) = (Vec::new(), Vec::new());
        if page.tasks.is_empty() && self.has_lost_task.load(Relaxed) {
            faults
                .push("the log was stopped, and there is no task: nothing is captured".to_owned());
        } else if page.tasks.is_empty() {
            waiting.push("there is no task: nothing is captured".to_owned());
        }
        for task in page.tasks.values() {
            let facts = TaskFacts::of_process(&page, task);
            for cause in health::assess(&facts, self.lag_limit) {
                match cause.severity() {
                    Severity::Fault => {
                        faults.push(format!("{}: {cause}; {}", task.name, cause.action(&facts)))
                    }
                    Severity::Waiting => {
                        waiting.push(format!("{} is not protected: {cause}", task.name))
                    }
                    Severity::Warning => {}
                }
            }
        }
        faults.extend(page.temp_disk_problem);
        if faults.is_empty() {
            Ok(waiting.into_iter().next())
        } else {
            Err(faults.join("; "))
        }
    }

    /// Returns the factor by which this process lengthens the intervals between its readings of the archives and the cluster. Each
    /// reading has a part for every store, so in a large cluster only the coordinator uses the shortest intervals.
    pub fn interval_factor(&self) -> u32 {
        let page = self.page.lock();
        if page.coordinator.as_ref().is_some_and(|own| own.leads) {
            1
        } else {
            members::interval_factor(&page.stores)
        }
    }

    /// Notes that this process has started the jobs of a task.
    pub fn start_jobs(&self, name: &str) {
        self.with_jobs.lock().push(name.to_owned());
    }

    /// Notes that it has ended them. From then on, another process reports the long-term states.
    pub fn end_jobs(&self, name: &str) {
        {
            let mut tasks = self.with_jobs.lock();
            if let Some(position) = tasks.iter().position(|task| task == name) {
                tasks.swap_remove(position);
            }
        }
        if !self.runs_jobs(name) {
            self.task(name, |task| task.long_term = LongTermStatus::default());
        }
    }

    /// Returns whether this process runs the jobs of a task. No other one reads its long-term states.
    pub fn runs_jobs(&self, name: &str) -> bool {
        self.with_jobs.lock().iter().any(|task| task == name)
    }

    /// Asks for the archives to be read again soon.
    pub fn request_refresh(&self) {
        self.wants_refresh.store(true, Relaxed);
        self.refresh_requested.notify_one();
    }

    /// Asks for that, and waits briefly if the last reading is outdated.
    pub async fn refresh(&self) {
        self.request_refresh();
        let max_age = REFRESH_INTERVAL * self.interval_factor();
        let is_outdated = || self.page.lock().archive_age() > Some(max_age);
        let refreshed = async {
            while is_outdated() {
                sleep(REFRESH_POLL_INTERVAL).await;
            }
        };
        // A storage that hangs must not block the answer, which states its age.
        let _ = timeout(REFRESH_TIMEOUT, refreshed).await;
    }

    /// Returns when that is requested, or after `limit`.
    pub async fn wait_for_refresh_request(&self, limit: Duration) {
        let _ = timeout(limit, self.refresh_requested.notified()).await;
    }

    /// Returns whether that was requested since the last call.
    pub fn take_refresh_request(&self) -> bool {
        self.wants_refresh.swap(false, Relaxed)
    }

    /// Lag above which the sidecar is not healthy.
    pub fn lag_limit(&self) -> Duration {
        self.lag_limit
    }

    /// A copy of everything.
    pub fn snapshot(&self) -> SidecarStatus {
        let mut page = self.page.lock().clone();
        if page.waiting_for.is_empty() {
            page.waiting_for.clone_from(&self.log_start.lock());
        }
        let loading = self.loading.lock();
        let relapses = self.relapses.lock();
        for task in page.tasks.values_mut() {
            if let Some(relapse) = relapses.get(&task.name)
                && checkpoint_of(task) <= relapse.checkpoint
            {
                relapse.show(task);
            }
            let since = loading.get(&task.name);
            task.loading_seconds = since.map(|since| since.elapsed().as_secs());
            // The archive is asked now and then only; what was published since is in it.
            if let Some(checkpoint) = task.checkpoint.clone() {
                task.archive.advance_to(&checkpoint);
            }
        }
        page
    }

    /// Shows what delays the start of the log; empty if nothing does.
    pub fn set_log_start(&self, waiting_for: &str) {
        waiting_for.clone_into(&mut self.log_start.lock());
    }

    /// Changes the page.
    pub fn update(&self, change: impl FnOnce(&mut SidecarStatus)) {
        change(&mut self.page.lock());
    }

    /// Changes one task, if it is on the board.
    pub fn task(&self, name: &str, change: impl FnOnce(&mut TaskStatus)) {
        if let Some(task) = self.page.lock().tasks.get_mut(name) {
            change(task);
        }
    }

    /// Puts a task on the board, or a new state on the one that is there.
    pub fn set_state(&self, name: &str, start_ts: u64, state: TaskState) {
        let mut page = self.page.lock();
        self.note_loading(name, &state);
        match page.tasks.get_mut(name) {
            Some(task) => {
                if task.state == TaskState::Paused
                    && let Some(relapse) = self.relapses.lock().get_mut(name)
                {
                    relapse.checkpoint = checkpoint_of(task);
                }
                task.state = state;
                task.pause = None;
                task.next_attempt = None;
            }
            None => {
                let task = TaskStatus::new(name, start_ts, state);
                page.tasks.insert(name.to_owned(), task);
            }
        }
    }

    /// Puts a task on the board, or says of the one that is there, that it is paused.
    pub fn set_paused(&self, name: &str, start_ts: u64, pause: Option<Pause>) {
        self.set_state(name, start_ts, TaskState::Paused);
        self.outages.lock().remove(name);
        self.relapses.lock().remove(name);
        let error = pause
            .as_ref()
            .filter(|pause| pause.cause() == PauseCause::TemporaryFailure);
        if let Some(reason) = error.and_then(|pause| pause.message.clone()) {
            let relapse = Relapse {
                failing: TaskState::Paused.after_failure(reason, false),
                checkpoint: None,
            };
            self.relapses.lock().insert(name.to_owned(), relapse);
        }
        self.task(name, |task| task.pause = pause);
    }

    fn note_loading(&self, name: &str, state: &TaskState) {
        let mut loading = self.loading.lock();
        if *state != TaskState::Loading {
            loading.remove(name);
        } else if !loading.contains_key(name) {
            loading.insert(name.to_owned(), Instant::now());
        }
    }

    /// Notes a failure: attempts count up while it keeps failing, and since when stays.
    pub fn set_failing(&self, name: &str, reason: &str, gap: bool) {
        self.task(name, |task| {
            // A storage that refuses writes also lets the claim expire, which would hide the cause.
            let reason = match &task.state {
                TaskState::Failing {
                    reason: earlier, ..
                } if Code::of_line(reason) == Some(Code::ClaimExpired)
                    && Reason::of_line(earlier).0.fault.is_some() =>
                {
                    earlier
                }
                _ => reason,
            };
            task.state = task.state.after_failure(reason.to_owned(), gap);
            self.note_loading(name, &task.state);
            let mut outages = self.outages.lock();
            outages.entry(name.to_owned()).or_insert_with(Instant::now);
        });
    }

    /// The task works. Returns for how long it did not, if it failed before.
    pub fn end_outage(&self, name: &str) -> Option<Duration> {
        let began = self.outages.lock().remove(name)?;
        Some(began.elapsed())
    }

    /// Takes a task off.
    pub fn remove(&self, name: &str) {
        self.has_lost_task.store(true, Relaxed);
        self.page.lock().tasks.remove(name);
        self.loading.lock().remove(name);
        self.outages.lock().remove(name);
        self.relapses.lock().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use pitr_notation::time;
    use pitr_tasks::status::sidecar_status::RegionStatus;
    use pitr_tikv::cluster::task_state::HeldBy;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(600);

    #[test]
    fn attempts_count_up_while_a_task_keeps_failing_and_begin_anew_after_it_ran() {
        let board = Board::new(LIMIT);
        board.set_state("t", 7, TaskState::Loading);
        let attempts = |board: &Board| match board.snapshot().tasks["t"].state {
            TaskState::Failing { attempts, .. } => attempts,
            _ => 0,
        };
        board.set_failing("t", "storage is away", false);
        board.set_failing("t", "storage is away", false);
        assert_eq!(attempts(&board), 2);
        board.set_state("t", 7, TaskState::Running);
        board.set_failing("t", "storage is away", false);
        assert_eq!(attempts(&board), 1);
    }

    #[test]
    fn the_long_term_states_are_shown_until_the_last_jobs_end() {
        let board = Board::new(LIMIT);
        board.set_state("t", 7, TaskState::Running);
        assert!(!board.runs_jobs("t"));
        board.start_jobs("t");
        board.start_jobs("t");
        board.task("t", |task| {
            task.long_term.long_term_problem = Some("timeout".to_owned());
        });
        let is_shown = || board.snapshot().tasks["t"].long_term != LongTermStatus::default();

        board.end_jobs("t");
        assert!(board.runs_jobs("t") && is_shown());
        board.end_jobs("t");
        assert!(!board.runs_jobs("t") && !is_shown());
    }

    #[test]
    fn health_names_what_is_wrong() {
        let board = Board::new(LIMIT);
        assert_eq!(board.health(), Err("waiting for PD".to_owned()));
        board.update(|page| page.waiting_for.clear());
        board.set_state("t", 7, TaskState::Paused);
        assert_eq!(board.health().err(), None);
        board.set_failing("t", "disk full", false);
        assert_eq!(
            board.health(),
            Err("t: the log fails: disk full; fix the cause; the log resumes by itself".to_owned())
        );
        board.set_state("t", 7, TaskState::Running);
        board.task("t", |task| {
            task.archive_problem = Some("timeout".to_owned())
        });
        assert!(
            board
                .health()
                .unwrap_err()
                .contains("cannot be read: timeout")
        );
        board.remove("t");
        assert!(board.health().unwrap_err().contains("the log was stopped"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_new_reading_of_the_archive_but_not_for_long() {
        let board = Board::new(LIMIT);
        board.set_state("t", 7, TaskState::Running);
        let read_at = |at| board.task("t", |task| task.archive_read_at = Some(time::show(at)));
        let is_current = || board.snapshot().archive_age() < Some(REFRESH_INTERVAL);
        read_at(7.into());

        let request = async {
            board.refresh().await;
            is_current()
        };
        let reader = async {
            board.wait_for_refresh_request(LIMIT).await;
            sleep(REFRESH_TIMEOUT / 2).await;
            read_at(time::local_now());
        };
        assert!(tokio::join!(request, reader).0);

        read_at(7.into());
        board.refresh().await;
        assert!(!is_current());
    }

    #[tokio::test(start_paused = true)]
    async fn in_a_large_cluster_only_the_coordinator_reads_at_the_full_rate() {
        let board = Board::new(LIMIT);
        let store = |store_id| members::StoreStatus {
            store_id,
            store_address: String::new(),
            sidecar: Some(members::Member::default()),
            tikv_logs: BTreeMap::new(),
        };
        board.update(|page| page.stores = (0..100).map(store).collect());
        board.set_state("t", 7, TaskState::Running);
        let read_at = time::show(time::local_now().earlier(60_000));
        board.task("t", |task| task.archive_read_at = Some(read_at));

        let began = Instant::now();
        board.refresh().await;
        assert_eq!(board.interval_factor(), 10);
        assert_eq!(began.elapsed(), Duration::ZERO);

        board.update(|page| page.coordinator.get_or_insert_default().leads = true);
        board.refresh().await;
        assert_eq!(board.interval_factor(), 1);
        assert!(began.elapsed() >= REFRESH_TIMEOUT);
    }

    #[test]
    fn a_load_that_hangs_is_not_healthy() {
        let board = Board::new(LIMIT);
        board.update(|page| page.waiting_for.clear());
        board.set_state("t", 7, TaskState::Loading);
        assert_eq!(board.health().err(), None);
        *board.loading.lock().get_mut("t").unwrap() -= LIMIT + Duration::from_secs(1);
        // Told again, it is the same load.
        board.set_state("t", 7, TaskState::Loading);
        let why = board.health().unwrap_err();
        assert!(why.contains("10m 1s"), "{why}");
        board.set_state("t", 7, TaskState::Running);
        assert_eq!(board.health().err(), None);
    }

    #[test]
    fn a_task_that_was_given_up_is_not_healthy_and_a_wanted_pause_is() {
        let board = Board::new(LIMIT);
        board.update(|page| page.waiting_for.clear());
        board.set_paused("t", 7, Some(Pause::by_us(None)));
        assert_eq!(board.health().err(), None);
        board.set_paused("t", 7, Some(Pause::by_failure("it lags by 48 h")));
        let why = board.health().unwrap_err();
        assert!(why.contains("paused") && why.contains("48 h"), "{why}");
        board.set_state("t", 7, TaskState::Loading);
        assert_eq!(board.health().err(), None, "it was resumed");
    }

    #[test]
    fn a_task_that_is_resumed_after_an_error_fails_until_its_checkpoint_advances() {
        let board = Board::new(LIMIT);
        board.update(|page| page.waiting_for.clear());
        let reach = |ts: u64| board.task("t", |task| task.checkpoint = Some(time::show(ts.into())));
        let error = "KV:LogBackup:Io No space left on device";
        board.set_paused("t", 7, Some(Pause::by_failure(error)));
        reach(8);
        let paused = board.health().unwrap_err();

        board.set_state("t", 7, TaskState::Running);
        assert_eq!(board.health(), Err(paused));
        reach(9);
        assert_eq!(board.health().err(), None);
    }

    #[test]
    fn an_expired_claim_does_not_hide_why_the_storage_refuses_writes() {
        let board = Board::new(LIMIT);
        board.update(|page| page.waiting_for.clear());
        board.set_state("t", 7, TaskState::Running);
        board.set_failing("t", "PITR1205: no space left", false);
        let expired = pitr_authority::AuthorityError::GrantExpired { uri: String::new() };
        board.set_failing("t", &pitr_failure::Failure::from(expired).one_line(), false);
        assert!(board.health().unwrap_err().contains("no space left"));
    }

    #[test]
    fn lag_over_the_limit_is_not_healthy_and_what_holds_it_is_named() {
        let board = Board::new(LIMIT);
        board.update(|page| page.waiting_for.clear());
        board.set_state("t", 7, TaskState::Running);
        board.task("t", |task| {
            task.lag_seconds = Some(601.0);
            task.held_by = Some(HeldBy {
                store_id: None,
                lock: None,
                region_id: Some(44),
                range: "[61, 62)".to_owned(),
                ts: time::show(7.into()),
                reason: "a lock".to_owned(),
            });
        });
        let why = board.health().unwrap_err();
        assert!(
            why.contains("601 s") && why.contains("region 44") && why.contains("a lock"),
            "{why}"
        );
        board.task("t", |task| task.lag_seconds = Some(600.0));
        assert_eq!(board.health().err(), None);
        board.task("t", |task| task.lag_seconds = Some(1e6));
        board.set_state("t", 7, TaskState::Paused);
        assert_eq!(board.health().err(), None, "a pause is wanted");
    }

    #[test]
    fn a_sidecar_is_ready_once_pd_is_known_and_its_tasks_are_loaded() {
        let board = Board::new(LIMIT);
        assert_eq!(
            board.snapshot().readiness(),
            Err("waiting for PD".to_owned())
        );
        board.update(|page| page.waiting_for.clear());
        assert_eq!(board.snapshot().readiness(), Ok(()));
        board.set_state("t", 7, TaskState::Loading);
        assert!(board.snapshot().readiness().unwrap_err().contains("task t"));
        board.set_failing("t", "storage is away", false);
        assert_eq!(
            board.snapshot().readiness(),
            Ok(()),
            "it is told, not waited for"
        );
    }

    #[test]
    fn the_page_is_read_back_as_it_was_written() {
        let board = Board::new(LIMIT);
        board.set_state("t", 7, TaskState::Running);
        board.set_failing("t", "disk full", true);
        let text = serde_json::to_string(&board.snapshot()).unwrap();
        let read: SidecarStatus = serde_json::from_str(&text).unwrap();
        assert_eq!(read, board.snapshot());
    }

    #[test]
    fn a_task_is_one_flat_object_in_json() {
        let board = Board::new(LIMIT);
        board.set_state("t", 7, TaskState::Running);
        board.task("t", |task| {
            task.tracking = Some(RegionStatus {
                ended: [("overrun".to_owned(), 2)].into(),
                ..RegionStatus::default()
            });
        });
        let json = serde_json::to_value(board.snapshot()).unwrap();
        assert_eq!(json["tasks"][0]["state"], "running");
        assert_eq!(json["tasks"][0]["start_ts"], 7);
        assert_eq!(json["tasks"][0]["tracking"]["ended"]["overrun"], 2);
    }
}
