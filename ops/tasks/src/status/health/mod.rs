//! Judges the health of a task. `status`, `check`, the status page, `/healthz`, the metrics and the operator present the result of
//! [`assess`], and have no rules of their own. What the archive can restore is taken from its recovery window.

mod cause;
mod facts;

use std::cmp::Reverse;
use std::time::Duration;

use pitr_archive::verdict::Grade;
use pitr_failure::Code;
use pitr_recovery_window::Defect;
use pitr_recovery_window::last_runs::{Kind, Outcome};
use pitr_tikv::cluster::task_state::{StateOnStore, TaskOnStore, TaskState};

use crate::log::job_reports::{JobSettings, SNAPSHOT_JOB};
pub use cause::{Cause, Severity};
pub use facts::TaskFacts;

/// The lag above which a task is not protected, unless the user sets another limit.
pub const LAG_LIMIT: Duration = Duration::from_secs(600);

/// Returns all findings about a task. Those that leave it unprotected come first, and a cause precedes its consequences.
pub fn assess<'a>(task: &'a TaskFacts<'a>, lag_limit: Duration) -> Vec<Cause<'a>> {
    let mut causes = Vec::new();
    if task.is_finished {
        causes.push(Cause::Finished);
    }
    assess_state(task, &mut causes);
    if !task.is_finished {
        assess_writers(task, &mut causes);
        assess_progress(task, lag_limit, &mut causes);
    }
    causes.extend(
        task.condition
            .settings_problem
            .as_deref()
            .map(Cause::SettingsNotApplied),
    );
    assess_archive(task, &mut causes);
    causes.extend(task.hazards.iter().map(Cause::Unsafe));
    causes.extend(task.volume_fault.map(Cause::VolumeContents));
    causes.sort_by_key(|cause| Reverse(cause.severity().min(Severity::Waiting)));
    causes
}

/// Omits the findings that follow from an earlier one.
pub fn without_consequences<'a>(causes: &'a [Cause<'a>]) -> impl Iterator<Item = &'a Cause<'a>> {
    let is_independent = |(at, cause): &(usize, &Cause<'_>)| {
        !causes[..*at]
            .iter()
            .any(|earlier| cause.follows_from(earlier))
    };
    causes
        .iter()
        .enumerate()
        .filter(is_independent)
        .map(|(_, cause)| cause)
}

fn assess_state<'a>(task: &'a TaskFacts<'a>, causes: &mut Vec<Cause<'a>>) {
    causes.extend(task.lost_history.then_some(Cause::HistoryLost));
    // Every store may have recorded an error. A broken history matters most.
    let worst = task
        .errors
        .iter()
        .min_by_key(|error| (!error.is_fork(), !error.is_gap()));
    let failed = worst.map(|error| Cause::Failed {
        error,
        others: task.errors.len() - 1,
    });
    let paused = match task.pause {
        Some(pause) if pause.is_brief() && !task.is_stalled() => Some(Cause::Reloading),
        // The pause only repeats the error.
        Some(pause) if pause.is_error() && failed.is_some() => None,
        Some(pause) => Some(Cause::Paused(Some(pause))),
        None => (task.own_state == Some(&TaskState::Paused)).then_some(Cause::Paused(None)),
    };
    causes.extend(failed);
    causes.extend(paused);
}

fn assess_writers<'a>(task: &'a TaskFacts<'a>, causes: &mut Vec<Cause<'a>>) {
    let select = |is_wanted: fn(&TaskOnStore) -> bool| {
        let stores: Vec<_> = task
            .stores
            .iter()
            .filter(|store| is_wanted(store))
            .collect();
        (!stores.is_empty()).then_some(stores)
    };
    let failing = |stores, state: &'a TaskState| match state {
        TaskState::Failing { reason, gap, .. } => Some(Cause::Failing {
            stores,
            reason,
            is_broken: *gap,
        }),
        _ => None,
    };
    causes.extend(task.own_state.and_then(|state| failing(Vec::new(), state)));
    // Without a pause key in PD, the sidecar has paused by itself.
    if task.pause.is_none() {
        let waiting = select(|store| store.state == StateOnStore::Known(TaskState::Paused));
        causes.extend(waiting.map(Cause::WaitsForRestore));
    }
    let down: Vec<_> = task
        .tikvs
        .iter()
        .filter(|store| store.tikv_problem.is_some())
        .collect();
    match down.len() {
        0 => {}
        count if count == task.tikvs.len() => causes.push(Cause::ClusterDown(down)),
        _ if task.pause.is_none() && task.is_stalled() => causes.push(Cause::StoresBlock(down)),
        _ => causes.push(Cause::StoresDown(down)),
    }
    causes.extend(
        select(|store| store.state == StateOnStore::NotCoordinated).map(|_| Cause::NoCoordinator),
    );
    let unserved =
        select(|store| store.state == StateOnStore::NoSidecar && store.read_from.is_none());
    causes.extend(unserved.map(Cause::NoSidecar));
    causes.extend(task.older_serve.map(Cause::OlderServe));
    causes.extend(select(|store| store.read_from.is_some()).map(Cause::CapturedRemotely));
    let failing_stores =
        select(|store| matches!(store.state, StateOnStore::Known(TaskState::Failing { .. })));
    if let Some(stores) = failing_stores
        && let StateOnStore::Known(state) = &stores[0].state
    {
        causes.extend(failing(stores.clone(), state));
    }
}

fn assess_progress<'a>(task: &'a TaskFacts<'a>, limit: Duration, causes: &mut Vec<Cause<'a>>) {
    if task.loading > limit {
        causes.push(Cause::LoadHangs(task.loading));
    }
    if task.lag_seconds > limit.as_secs_f64() {
        causes.push(Cause::Lag {
            seconds: task.lag_seconds,
            limit,
            held_by: task.held_by,
        });
    }
}

fn assess_archive<'a>(task: &'a TaskFacts<'a>, causes: &mut Vec<Cause<'a>>) {
    let (archive, window) = (&task.condition.archive, &task.window);
    if let Some(problem) = task.snapshot_problem {
        causes.push(if task.needs_first_snapshot {
            Cause::FirstSnapshotFails(problem)
        } else {
            Cause::SnapshotFails(problem)
        });
    }
    if let Some(problem) = task.condition.archive_problem.as_deref() {
        return causes.push(Cause::UnreadableArchive(problem));
    }
    causes.extend(match (task.has_flushed, window.defect()) {
        (None, _) => Some(Cause::Loading),
        (Some(false), _) => Some(Cause::FirstFlush),
        (_, Some(defect)) if is_being_settled(task, defect) => Some(Cause::Settling(defect)),
        (_, Some(defect)) if defect.grade == Grade::Unproven => Some(Cause::Unproven(defect)),
        (_, Some(defect))
            if defect.grade == Grade::Inexact
                && archive.br.as_ref().is_some_and(|br| br.replaces_snapshot) =>
        {
            Some(Cause::OnlyBr)
        }
        (_, Some(defect)) if defect.grade == Grade::Inexact && archive.needs_index_repair => {
            Some(Cause::IndexRepair)
        }
        (_, Some(defect)) if defect.grade == Grade::Inexact => Some(Cause::Inexact(defect)),
        (_, Some(defect)) if task.needs_first_snapshot && !window.has_lost_the_end() => {
            Some(Cause::NoSnapshot(defect))
        }
        (_, Some(defect)) => Some(Cause::Refused(defect)),
        (_, None) => window.latest().is_none().then_some(Cause::CheckpointLost),
    });
    causes.extend(archive.difference.as_deref().map(Cause::Difference));
    let failed = archive
        .verifications
        .iter()
        .filter(|run| run.outcome == Outcome::Failed);
    causes.extend(failed.map(|run| {
        let is_uncured = run.kind == Kind::Restore && archive.keeps_failing_restore;
        if window.newest_snapshot() > Some(run.at.ts()) && !is_uncured {
            Cause::EarlierVerificationFailed(run)
        } else {
            Cause::VerificationFailed(run)
        }
    }));
    causes.extend(archive.damaged_snapshots.last().map(Cause::DamagedSnapshot));
    causes.extend((window.ended_losses() > 0).then_some(Cause::EarlierLoss));
    causes.extend(
        archive
            .br
            .iter()
            .filter(|br| br.problem.is_some())
            .map(Cause::BrBackups),
    );
    assess_long_term(task, causes);
    causes.extend(task.condition.pinned.as_ref().map(Cause::Pinned));
    // Not reached if the archive cannot be read, which makes every job fail.
    assess_jobs(task, causes);
}

/// The end of the log serves as the clock. If that stands still, the lag is the fault.
fn is_being_settled(task: &TaskFacts<'_>, defect: &Defect) -> bool {
    let deadline = defect.deadline.as_ref();
    task.snapshot_problem.is_none()
        && deadline.is_some_and(|deadline| task.window.latest() <= Some(deadline.ts()))
}

fn assess_long_term<'a>(task: &'a TaskFacts<'a>, causes: &mut Vec<Cause<'a>>) {
    let problem = task.condition.long_term.long_term_problem.as_deref();
    causes.extend(problem.map(Cause::UnreadableStates));
    if let Some(oldest) = task.condition.long_term.damaged().next() {
        let count = task.condition.long_term.damaged().count();
        causes.push(Cause::DamagedStates { oldest, count });
    }
}

fn assess_jobs<'a>(task: &'a TaskFacts<'a>, causes: &mut Vec<Cause<'a>>) {
    let settings = task.condition.job_reports.job_settings.iter();
    let conflicts = settings.flat_map(|settings| &settings.conflicts);
    causes.extend(conflicts.map(|conflict| Cause::Conflict(conflict)));
    if let Some(settings) = &task.condition.job_reports.job_settings {
        let is_configured = |copy: &str| {
            let mut work = settings.configured.iter();
            work.any(|work| work.setting == JobSettings::copy_setting(copy))
        };
        let copies = task.condition.archive.promised_copies.iter();
        let forgotten = copies.filter(|copy| !is_configured(copy));
        causes.extend(forgotten.map(|copy| Cause::CopyNotMade(copy)));
    }
    let mut reported = None;
    for job in &task.condition.job_reports.jobs {
        let has_own_cause = job.name == SNAPSHOT_JOB && task.snapshot_problem.is_some();
        // All jobs of a process that is gone have the same failure.
        let is_repeated = reported.is_some() && reported == job.current_failure();
        let failure = job.current_failure();
        if failure.is_some_and(|failure| failure.has_code(Code::RetentionAwaitsDecision)) {
            causes.push(Cause::JobRefused(job));
        } else if job.overdue && !has_own_cause && !is_repeated {
            reported = job.current_failure();
            causes.push(Cause::JobOverdue(job));
        }
    }
    causes.extend(
        task.condition
            .archive
            .late_check
            .as_ref()
            .map(Cause::LateCheck),
    );
}
