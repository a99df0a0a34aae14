//! The screen for each cause, as `causes.txt` has it. `PITR_UPDATE_DOCS=1` writes that file again.

use pitr_authority::history::FORK_CODE;
use pitr_catalog::states::{StateReport, StatesReport};
use pitr_coordinator::renewal;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_notation::time::{self, Shown};
use pitr_reader::DamagedSnapshot;
use pitr_reader::br::BrWindow;
use pitr_recovery_window::check_ages::LateCheck;
use pitr_recovery_window::last_runs::{Kind, LastRun, Outcome};
use pitr_recovery_window::{Defect, Grade, RecoverableReport, Stretch, VerdictReport};
use pitr_retention::pinned::PinnedData;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::{HeldBy, HoldingLock};
use pitr_tikv::juicefs::MetadataUrls;

use super::*;
use crate::fixture::on_store;
use crate::log::flush_pace::{FlushLimit, FlushPace};
use crate::log::job_reports::{
    CHECK_JOB, ElectedProcess, JobFailure, JobSettings, JobStatus, SNAPSHOT_JOB,
};
use crate::log::status::GAP_CODE;
use crate::log::status::fixture::{self, recorded_error};
use crate::preflight::hazards::Hazard;
use crate::status::SidecarReport;
use crate::status::health::{self, Cause, LAG_LIMIT, TaskFacts};
use crate::status::sidecar_status::{SidecarStatus, TaskStatus};

const EXPECTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/status/screen/causes.txt");
/// The minute of the checkpoint, and of the latest time in any case.
const LAST_MINUTE: u64 = 9;

type Change = fn(&mut TaskReport);

/// Defines `CASES`, and the exhaustive match that makes a new cause need one.
macro_rules! cases {
    ($($cause:ident => [$($change:expr),*],)*) => {
        const CASES: &[(&str, &[Change])] = &[$((stringify!($cause), &[$($change),*])),*];

        fn variant(cause: &Cause<'_>) -> &'static str {
            match cause {
                $(Cause::$cause { .. } => stringify!($cause),)*
            }
        }
    };
}

cases! {
    Finished => [|task| task.end_ts = task.checkpoint],
    HistoryLost => [|task| {
        task.extra_pause_information = Some(pause(Pause::by_us(None)));
        task.lost_history = true;
    }],
    Paused => [
        |task| task.extra_pause_information = Some(pause(Pause::by_us(Some("moving the bucket")))),
        |task| task.extra_pause_information = Some(pause(Pause::by_failure(&recorded_error("denied").text())))
    ],
    Reloading => [|task| task.extra_pause_information = Some(pause(Pause::by_failure(renewal::PAUSE_MESSAGE)))],
    Failed => [
        |task| give_up(task, "denied"),
        |task| give_up(task, "full"),
        |task| give_up(task, "keys"),
        |task| give_up(task, "away"),
        |task| task.last_errors = fixture::report(0.0, Some(FORK_CODE)).remove(0).last_errors,
        |task| task.last_errors = fixture::report(0.0, Some(GAP_CODE)).remove(0).last_errors
    ],
    WaitsForRestore => [|task| use_sidecars(task, StateOnStore::Known(TaskState::Paused))],
    ClusterDown => [|task| stop_stores(task, 0)],
    StoresDown => [|task| stop_stores(task, 2)],
    StoresBlock => [|task| {
        stop_stores(task, 1);
        task.lag_seconds = 95.0;
    }],
    NoCoordinator => [stop_serve],
    NoSidecar => [|task| use_sidecars(task, StateOnStore::NoSidecar)],
    CapturedRemotely => [|task| {
        use_sidecars(task, StateOnStore::NoSidecar);
        task.stores[1..].iter_mut().for_each(|store| store.read_from = Some(1));
    }],
    Failing => [
        |task| fail(task, &denied()),
        |task| fail(task, &Failure::new(Code::TikvDoesNotFlush, "TiKV has not flushed its log for 260 s").action("search the log of that TiKV for `log backup`, and check that it reaches the storage. If it has not loaded the log, `serve` makes it do so"))
    ],
    // Only `serve` has these three. It shows them on its page.
    Loading => [],
    LoadHangs => [],
    VolumeContents => [],
    Lag => [|task| task.lag_seconds = 700.0, |task| {
        task.lag_seconds = 700.0;
        task.stores[0].held_by = Some(lock());
    }],
    FirstFlush => [|task| {
        task.checkpoint = task.start_ts;
        task.archive = Default::default();
    }],
    UnreadableArchive => [|task| {
        task.archive = Default::default();
        task.archive_problem = Some(denied().what);
    }],
    CheckpointLost => [|task| task.archive = Default::default()],
    NoSnapshot => [lack_snapshot, |task| {
        lack_snapshot(task);
        task.job_reports.jobs.push(JobStatus { due_since: Some(minute(1)), ..job(SNAPSHOT_JOB) });
    }],
    FirstSnapshotFails => [|task| {
        lack_snapshot(task);
        task.snapshot_problem = Some(job_failure(&denied()).to_string());
    }],
    SnapshotFails => [|task| task.snapshot_problem = Some(job_failure(&denied()).to_string())],
    Refused => [|task| add_defect(task, Grade::Refused, "a log file is missing", None)],
    Inexact => [|task| add_defect(task, Grade::Inexact, "a range of keys was deleted, bypassing the log", None)],
    Settling => [|task| add_defect(task, Grade::Unproven, "a store has restarted", Some(minute(LAST_MINUTE)))],
    Unproven => [|task| add_defect(task, Grade::Unproven, "a store has restarted", None)],
    OnlyBr => [|task| {
        add_defect(task, Grade::Inexact, "the schema of TiDB changed", None);
        task.archive.br = Some(BrWindow { replaces_snapshot: true, ..BrWindow::default() });
    }],
    IndexRepair => [|task| {
        add_defect(task, Grade::Inexact, "files were ingested", None);
        task.archive.needs_index_repair = true;
    }],
    BrBackups => [|task| task.archive.br = Some(BrWindow {
        problem: Some("no full backup of BR lies within the log".to_owned()),
        action: Some("run `br backup full`".into()),
        ..BrWindow::default()
    })],
    VerificationFailed => [|task| fail_verification(task, 8)],
    EarlierVerificationFailed => [|task| fail_verification(task, 0)],
    Difference => [|task| task.archive.difference = Some("10 keys with the prefix \"orders/\"".to_owned())],
    JobOverdue => [|task| fail_retention(task, &denied())],
    JobRefused => [|task| fail_retention(task, &Failure::new(Code::RetentionAwaitsDecision, "BR began this log, and `--retention` could delete what its full backups need").action("add `--br-backups`"))],
    LateCheck => [|task| task.archive.late_check = Some(LateCheck {
        what: "keys were not test-restored".to_owned(),
        since: minute(0),
    })],
    CopyNotMade => [|task| task.archive.promised_copies.push("s3://other/prod".to_owned())],
    DamagedSnapshot => [|task| task.archive.damaged_snapshots.push(DamagedSnapshot {
        at: minute(0),
        what: "1/2_write.sst is missing".to_owned(),
    })],
    DamagedStates => [damage_state],
    UnreadableStates => [|task| task.long_term.long_term_problem = Some(denied().what)],
    EarlierLoss => [|task| task.archive.verdict = Some(VerdictReport { ended_losses: 1, ..exact() })],
    Conflict => [|task| {
        let settings = task.job_reports.job_settings.as_mut().unwrap();
        settings.conflicts.push("`--retention` is 7d on host alpha and 1d on host beta; 7d applies".to_owned());
    }],
    SettingsNotApplied => [|task| {
        let what = "`serve` on beta: its credentials cannot be given to the task: the credentials are refused (InvalidAccessKeyId)";
        let action = "do not revoke the old credentials yet; correct the credentials of that `serve`, or their permissions";
        task.settings_problem = Some(Failure::new(Code::BadConfig, what).action(action).one_line());
    }],
    Pinned => [pin],
    OlderServe => [|task| task.older_serve = Some("the `serve` on host beta".to_owned())],
    Unsafe => [|task| task.hazards.push(Hazard {
        name: "raw_writes",
        what: "a RawKV client was writing: its data is not logged".to_owned(),
        action: "move the RawKV client to a separate cluster".to_owned(),
    })],
}

fn minute(number: u64) -> Shown {
    time::show(Ts::compose(1_800_000_000_000 + number * 60_000, 0))
}

/// TiKV writes the log of a cluster with this many stores.
fn healthy(stores: u64) -> TaskReport {
    let mut task = fixture::report(6.0, None).remove(0);
    task.name = "pitr".to_owned();
    task.storage = "s3://backups/tikv/prod".to_owned();
    task.start_ts = minute(0).tso;
    task.checkpoint = minute(LAST_MINUTE).tso;
    task.checkpoint_time = minute(LAST_MINUTE);
    task.archive.snapshots = vec![minute(1)];
    task.archive.recoverable = Some(RecoverableReport {
        from: minute(1),
        to: minute(LAST_MINUTE),
        needs_full_copy: false,
    });
    task.stores = (1..=stores)
        .map(|id| on_store(id, StateOnStore::LoggedByTikv))
        .collect();
    task.job_reports.coordinator = Some(ElectedProcess::default());
    task.job_reports.jobs = vec![job(CHECK_JOB)];
    task.job_reports.job_settings = Some(JobSettings {
        host: "alpha".to_owned(),
        retention_seconds: Some(7 * 24 * 3600),
        flush_pace: Some(FlushPace {
            requested: true,
            ..FlushPace::unrequested(5, FlushLimit::Minimum)
        }),
        ..JobSettings::default()
    });
    task
}

fn job(name: &str) -> JobStatus {
    JobStatus {
        name: name.to_owned(),
        ..JobStatus::default()
    }
}

fn job_failure(failure: &Failure) -> JobFailure {
    JobFailure::new(failure, minute(8))
}

fn fail_retention(task: &mut TaskReport, failure: &Failure) {
    task.job_reports.jobs.push(JobStatus {
        last_failure: Some(job_failure(failure)),
        failures: 3,
        overdue: true,
        ..job("retention")
    });
}

fn denied() -> Failure {
    let what = "permission denied (check the credentials, or the owner, mode and mount of the storage): Server returned non-2xx status code: \
                403 Forbidden: <?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>AccessDenied</Code><Message>Access Denied.</Message>\
                </Error>: cannot write tikv-pitr/lock-probe.txt in s3://backups/tikv/prod";
    Failure::new(Code::StorageDenied, what)
}

fn pause(pause: Pause) -> Pause {
    Pause {
        operation_hostname: "alpha".to_owned(),
        operation_pid: 4711,
        operation_time: "2027-01-15T08:09:05Z".to_owned(),
        ..pause
    }
}

/// Every store records the error, and the last one pauses the task.
fn give_up(task: &mut TaskReport, outage: &str) {
    let error = recorded_error(outage);
    task.extra_pause_information = Some(pause(Pause::by_failure(&error.text())));
    task.last_errors = vec![error; task.stores.len()];
    task.lag_seconds = 190.0;
    for store in &mut task.stores {
        store.state = StateOnStore::Known(TaskState::Paused);
    }
}

fn fail(task: &mut TaskReport, failure: &Failure) {
    task.lag_seconds = 40.0;
    for store in &mut task.stores {
        store.state =
            StateOnStore::Known(TaskState::Running.after_failure(failure.one_line(), false));
    }
}

/// The sidecar of the first store runs, and the others are in this state.
fn use_sidecars(task: &mut TaskReport, state: StateOnStore) {
    for store in &mut task.stores {
        store.state = state.clone();
    }
    task.stores[0].state = StateOnStore::Known(TaskState::Running);
    task.stores[0].sidecar = Some("tikv-1:20190".to_owned());
}

fn stop_stores(task: &mut TaskReport, remaining: usize) {
    for store in &mut task.stores[remaining..] {
        store.tikv_problem = Some("Connection refused (os error 111)".to_owned());
    }
}

fn stop_serve(task: &mut TaskReport) {
    task.job_reports.coordinator = None;
    task.job_reports.jobs.clear();
    for store in &mut task.stores {
        store.state = StateOnStore::NotCoordinated;
    }
}

fn lock() -> HeldBy {
    HeldBy {
        store_id: Some(1),
        region_id: Some(44),
        range: "[61, 62)".to_owned(),
        ts: minute(LAST_MINUTE),
        reason: "a lock of a live transaction".to_owned(),
        lock: Some(HoldingLock {
            key: "61".to_owned(),
            primary: "61".to_owned(),
            start_ts: 1,
            age_seconds: 700,
        }),
    }
}

fn exact() -> VerdictReport {
    VerdictReport {
        latest: Some(minute(LAST_MINUTE)),
        periods: vec![Stretch {
            from: minute(1),
            to: minute(LAST_MINUTE),
        }],
        ..VerdictReport::default()
    }
}

fn add_defect(task: &mut TaskReport, grade: Grade, cause: &str, deadline: Option<Shown>) {
    let defect = Defect {
        grade,
        cause: cause.to_owned(),
        action: advice!["take a snapshot with ", NextCommand::snapshot_create()],
        deadline,
    };
    task.archive.verdict = Some(VerdictReport {
        defect: Some(defect),
        ..exact()
    });
}

fn lack_snapshot(task: &mut TaskReport) {
    task.archive.snapshots.clear();
    task.archive.recoverable.as_mut().unwrap().needs_full_copy = true;
}

fn fail_verification(task: &mut TaskReport, at: u64) {
    task.archive.verifications.push(LastRun {
        kind: Kind::Restore,
        at: minute(at),
        moment: minute(at),
        milliseconds: 4000,
        outcome: Outcome::Failed,
        keys: 0,
        read: None,
        share_percent: None,
        problem: Some("a checksum differs".to_owned()),
    });
}

fn damage_state(task: &mut TaskReport) {
    let state = StateReport {
        at: minute(0),
        kept_by: Vec::new(),
        bytes: 1,
        new_bytes: 1,
        verified: minute(0),
        damaged: true,
        problem: Some("1/2_write.sst is missing".to_owned()),
        notes: Vec::new(),
    };
    task.long_term.long_term = Some(StatesReport {
        policy: Default::default(),
        states: vec![state],
        stored_bytes: 1,
        contents_notice: None,
    });
}

fn pin(task: &mut TaskReport) {
    task.pinned = Some(PinnedData {
        pin: "audit".to_owned(),
        at: minute(1),
        other_pins: 0,
        until: minute(8),
        bytes: 5 << 30,
    });
}

/// Returns the screen with one volume, after checking its limits. Times are in UTC, whatever the zone of the machine.
fn screen(tasks: Vec<TaskReport>, volume_warning: Option<&str>) -> String {
    let volumes = vec![LoggedVolume::example(minute(1), volume_warning)];
    let mut protection = Protection::of(&tasks, None);
    crate::status::add_volume_faults(
        &mut protection,
        &Ok(volumes.clone()),
        &MetadataUrls::default(),
    );
    let report = Report {
        protection,
        cluster_id: 7,
        now: minute(LAST_MINUTE),
        gc_safe_point: minute(0),
        sidecar: SidecarReport {
            address: String::new(),
            store_id: None,
            problem: None,
            page: None,
        },
        sidecars: Vec::new(),
        stores: Vec::new(),
        coordinators: Vec::new(),
        notes: tasks.iter().flat_map(TaskReport::hazard_notes).collect(),
        tasks,
        copies: Vec::new(),
        restore: None,
        volumes,
    };
    let mut shown = text(&report, &|advice| advice.to_string());
    assert!(shown.lines().count() <= MAX_LINES, "{shown}");
    assert!(size(&shown) <= MAX_CHARS, "{shown}");
    assert!(!shown.contains(['<', '{']), "{shown}");

    for number in 0..=LAST_MINUTE {
        let utc = format!("2027-01-15 08:0{number}:00 +00:00");
        let at = minute(number);
        shown = shown
            .replace(&at.local, &utc)
            .replace(&at.to_second(), &utc);
    }
    shown
}

fn changed(stores: u64, changes: &[Change]) -> TaskReport {
    let mut task = healthy(stores);
    changes.iter().for_each(|change| change(&mut task));
    task
}

/// The causes of `serve`, as its page has them.
fn of_process(loading_seconds: u64) -> (&'static str, String) {
    let task = TaskStatus {
        loading_seconds: Some(loading_seconds),
        ..TaskStatus::new("pitr", 1, TaskState::Loading)
    };
    let facts = TaskFacts::of_process(&SidecarStatus::default(), &task);
    let cause = health::assess(&facts, LAG_LIMIT).remove(0);
    (
        variant(&cause),
        format!("{cause}\n{}", action_line(&cause.action(&facts))),
    )
}

#[test]
fn the_screen_of_each_cause_is_as_recorded() {
    let mut screens = vec![("healthy", screen(vec![healthy(3)], None))];
    let mut wrong = Vec::new();
    for (name, changes) in CASES {
        for change in *changes {
            let task = changed(3, &[*change]);
            let found = health::assess(&TaskFacts::of_report(&task), LAG_LIMIT)
                .first()
                .map(variant);
            if found != Some(name) {
                wrong.push((name, found));
            }
            let has_sidecars = task.stores.iter().any(|store| store.sidecar.is_some());
            let shown = screen(vec![task], None);
            assert!(has_sidecars || !shown.contains("sidecar"), "{shown}");
            screens.push((name, shown));
            screen(vec![changed(100, &[*change])], None);
        }
    }
    screens.extend([of_process(0), of_process(700)]);
    let too_brief = "the contents of deleted files are retained for 1 day (`trash-days`), and the bucket does not retain them after that, \
                     but the retention period needs 7 days: files from an earlier point in time would be restored without their contents";
    screens.push(("VolumeContents", screen(vec![healthy(3)], Some(too_brief))));
    for (name, _) in CASES {
        assert!(screens.iter().any(|(shown, _)| shown == name), "{name}");
    }

    let several: [Change; 5] = [
        |task| give_up(task, "full"),
        stop_serve,
        |task| stop_stores(task, 90),
        damage_state,
        pin,
    ];
    screens.push(("no log", screen(Vec::new(), None)));
    screens.push((
        "several causes, 100 stores",
        screen(vec![changed(100, &several)], Some(too_brief)),
    ));
    let second = changed(
        3,
        &[
            |task| task.name = "second".to_owned(),
            |task| fail(task, &denied()),
        ],
    );
    screens.push(("two tasks", screen(vec![healthy(3), second], None)));

    let all: Vec<_> = screens
        .iter()
        .map(|(name, shown)| format!("## {name}\n{shown}\n"))
        .collect();
    let all = all.join("\n");
    if std::env::var_os("PITR_UPDATE_DOCS").is_some() {
        std::fs::write(EXPECTED, &all).unwrap();
    }
    let recorded = std::fs::read_to_string(EXPECTED).unwrap();
    assert!(wrong.is_empty() && recorded == all, "{wrong:?}\n{all}");
}

#[test]
fn any_two_causes_and_many_tasks_fit_one_screen() {
    let changes: Vec<Change> = CASES
        .iter()
        .flat_map(|(_, changes)| *changes)
        .copied()
        .collect();
    let stays_whole = |change: &Change| changed(3, &[*change]).archive.recoverable.is_some();
    for first in changes.iter().filter(|change| stays_whole(change)) {
        for second in &changes {
            screen(vec![changed(100, &[*first, *second])], None);
        }
    }
    screen(
        changes
            .iter()
            .map(|change| changed(100, &[*change]))
            .collect(),
        None,
    );
}
