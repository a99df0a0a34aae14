//! What `status --verbose` says about each task: its archive, its checks and all findings.

use std::time::Duration;

use pitr_catalog::states::StatesReport;
use pitr_recovery_window::daily_work::SnapshotInterval;
use pitr_tasks::log::long_term;
use pitr_tasks::log::status::TaskReport;
use pitr_tasks::status::Report;
use pitr_tasks::status::health::{self, TaskFacts};
use pitr_tasks::status::screen::count_states;
use pitr_tikv::cluster::task_state;

use crate::cli::{estimate, output};

/// `snapshot list` lists all.
const MAX_LISTED_STATES: usize = 24;

/// Omits what the `verdict` has said.
pub(super) fn lines(report: &Report, verdict: &str, lag_limit: Duration) -> Vec<String> {
    let mut lines = Vec::new();
    for volume in &report.volumes {
        let line = format!("JuiceFS volume {:?}: {volume}", volume.path);
        lines.push(output::stored(&line));
    }
    let notes = report.restore.iter().chain(&report.notes);
    lines.extend(notes.map(|note| format!("note: {note}")));
    for task in &report.tasks {
        lines.push(format!(
            "\ntask {}: {}, in {}",
            task.name, task.status, task.storage
        ));
        let details = [
            window(task),
            facts(task),
            problems(task, verdict, lag_limit),
        ]
        .concat();
        lines.extend(details.iter().map(|line| format!("  {line}")));
    }
    lines.extend(report.copies.iter().map(|copy| format!("copy: {copy}")));
    lines
}

fn field(name: &str, value: impl std::fmt::Display) -> String {
    format!("{:<15} {value}", format!("{name}:"))
}

fn window(task: &TaskReport) -> Vec<String> {
    let mut lines = vec![task.window_sentence()];
    lines.extend(task.window().doubt_lines());
    lines.extend(
        task.archive
            .br
            .iter()
            .flat_map(|br| br.lines(&task.storage)),
    );
    lines
}

fn schedule(interval: SnapshotInterval) -> String {
    let longest = pitr_notation::time::period(interval.max_seconds);
    if interval.min_seconds < interval.max_seconds {
        format!("; by need, at least every {longest}")
    } else {
        format!("; every {longest}")
    }
}

fn facts(task: &TaskReport) -> Vec<String> {
    let archive = &task.archive;
    let pace = task.job_reports.flush_pace().map(|pace| {
        let verb = if pace.requested {
            "are asked to flush"
        } else {
            "flush"
        };
        format!("; the stores {verb} {pace}")
    });
    let mut lines = vec![
        field(
            "lag",
            format!("{:.1} s{}", task.lag_seconds, pace.unwrap_or_default()),
        ),
        field("stores", count_states(&task.stores)),
        field("coordinator", task.job_reports.coordinator_line()),
    ];
    lines.extend(
        task.job_reports
            .retention_line()
            .map(|period| field("retention", period)),
    );
    if task.archive_problem.is_none() {
        let confirmed = match &archive.confirmed_at {
            Some(at) => format!("the cluster matched the log at {}", at.to_second()),
            None => "not yet; the audit of a later snapshot does that".to_owned(),
        };
        let confirmed = task.job_reports.with_missing_checks(&confirmed);
        lines.push(field("confirmed", confirmed));
    }
    lines.extend(archive.oldest_checks.iter().map(|oldest| {
        field(
            "oldest check",
            format!(
                "files read since {}, keys compared since {}",
                oldest.read.to_second(),
                oldest.compared.to_second()
            ),
        )
    }));
    if let Some(newest) = archive.snapshots.last() {
        lines.push(field(
            "snapshots",
            format!(
                "{}, the newest of {}{}",
                archive.snapshots.len(),
                newest.to_second(),
                archive.snapshot_interval.map(schedule).unwrap_or_default()
            ),
        ));
    }
    lines.extend(task.long_term.long_term.iter().flat_map(long_term_lines));
    lines.extend(archive.last_proof.iter().map(|proof| {
        field(
            "last check",
            format!(
                "{}, by `{}` at {}",
                proof.outcome,
                proof.verb,
                proof.at.to_second()
            ),
        )
    }));
    lines.extend(
        archive
            .verifications
            .iter()
            .map(|run| field(&format!("verify {}", run.kind.as_str()), run.line())),
    );
    if let Some(seconds) = archive.restore_seconds {
        lines.push(field(
            "restore",
            format!(
                "takes about {}",
                humantime::format_duration(Duration::from_secs(seconds))
            ),
        ));
    }
    if let Some(cost) = &archive.cost {
        let stored = &cost.stored_bytes;
        lines.push(field(
            "size",
            format!(
                "{}; in a month, the log adds about {} and {} write requests",
                output::bytes(stored.total()),
                estimate::rounded_bytes(cost.monthly.log_bytes, 2),
                estimate::rounded(cost.monthly.write_requests as f64, 2)
            ),
        ));
    }
    lines
}

fn long_term_lines(report: &StatesReport) -> Vec<String> {
    let count = report.states.len();
    let size = output::bytes(report.stored_bytes);
    let summary = format!("{count} in {size}; policy: {}", report.policy);
    let mut lines = vec![field("long-term", summary)];

    let newest = report.states.iter().rev().take(MAX_LISTED_STATES);
    lines.extend(newest.map(|state| output::stored(&format!("  {}", long_term::describe(state)))));
    if count > MAX_LISTED_STATES {
        let older = count - MAX_LISTED_STATES;
        lines.push(format!("  and {older} older; `snapshot list` shows all"));
    }
    lines.extend(
        report
            .contents_notice
            .iter()
            .map(|notice| format!("note: {notice}")),
    );
    lines
}

/// Everything that the `verdict` does not mention.
fn problems(task: &TaskReport, verdict: &str, lag_limit: Duration) -> Vec<String> {
    let (facts, mut lines) = (TaskFacts::of_report(task), Vec::new());
    let causes = health::assess(&facts, lag_limit);
    for cause in &causes {
        let action = output::advice(cause.action(&facts));
        let is_action_new = !verdict.contains(&action);
        if is_action_new || !verdict.contains(&cause.to_string()) {
            lines.push(field("problem", cause));
        }
        if is_action_new {
            lines.push(field("action", action));
        }
    }
    lines.extend(
        task_state::first_blocker(&task.stores)
            .filter(|held| !verdict.contains(&held.to_string()))
            .map(|held| field("held by", held)),
    );
    lines.extend(
        task.note_of_no_keys
            .iter()
            .map(|note| format!("note: {note}")),
    );
    lines.extend(task.note_of_older_data().map(output::advice));
    lines
}
