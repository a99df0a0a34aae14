//! The table of a task: snapshots, pins, checks and the second copy. What is absent is named too.

use maud::{Html, html};
use pitr_format::Ts;
use pitr_notation::time::{self, Point, Shown};
use pitr_tasks::log::job_reports::JobReports;
use pitr_tasks::log::long_term;
use pitr_tasks::status::sidecar_status::TaskStatus;

use super::{duration, prose};

const MAX_ITEMS: usize = 4;

pub(super) fn draw(task: &TaskStatus) -> Html {
    let flushed = task
        .last_flush
        .as_deref()
        .map_or("none yet".to_owned(), local_second);
    let lag = task
        .lag_seconds
        .map(|lag| format!("{}; last flush {flushed}", duration(lag)));
    html! {
        dl {
            (row("Lag", lag, "unknown"))
            @if task.has_flushed.is_some() {
                @if task.archive_problem.is_none() { (draw_archive(task)) }
                (row("Second copy", task.copy.iter().map(ToString::to_string), "none that serve maintains"))
            }
            (row("Archive read", task.archive_read_at.iter().map(Shown::to_second), "not yet"))
            @if let Some(at) = &task.cluster_read_at { (row("Cluster as of", [at.to_second()], "")) }
            (draw_jobs(&task.job_reports))
        }
    }
}

fn draw_archive(task: &TaskStatus) -> Html {
    let archive = &task.archive;
    let pins = archive
        .pins
        .iter()
        .map(|pin| format!("{}: from {}", pin.name, pin.at.to_second()));
    let verifications = archive
        .verifications
        .iter()
        .map(|run| format!("verify {} {}", run.kind.as_str(), run.line()));
    let proof = archive.last_proof.as_ref().map(|proof| {
        format!(
            "{}: {} at {}",
            proof.verb,
            proof.outcome,
            proof.at.to_second()
        )
    });
    html! {
        (row("Snapshots", archive.snapshots.iter().rev().map(Shown::to_second), "none"))
        (draw_long_term(task))
        (row("Pins", pins, "none"))
        (row("Last verification", verifications, "never"))
        (row("Confirmed by the cluster", archive.confirmed_at.iter().map(Shown::to_second), "never"))
        (row("Last check for gaps", proof, "never"))
    }
}

/// Only the process that runs the jobs reads the states, so the others cannot say that there are none.
fn draw_long_term(task: &TaskStatus) -> Html {
    html! {
        @if let Some(report) = &task.long_term.long_term {
            dt { "Long-term states" }
            dd {
                details {
                    summary { (report.states.len()) "; policy: " (report.policy) }
                    @for state in report.states.iter().rev() { (long_term::describe(state)) br; }
                }
                @if let Some(notice) = &report.contents_notice { small { "Note: " (notice) } }
            }
        }
    }
}

fn draw_jobs(reports: &JobReports) -> Html {
    let overdue = reports.jobs.iter().filter(|job| job.overdue).count();
    html! {
        (row("Retention", reports.retention_line(), "unknown"))
        dt { "Coordinator" }
        dd { (prose(&reports.coordinator_line())) }
        @if !reports.jobs.is_empty() {
            dt { "Jobs" }
            dd { details {
                summary { (overdue) " of " (reports.jobs.len()) " overdue" }
                @for job in &reports.jobs { (prose(&job.to_string())) br; }
            } }
        }
    }
}

fn row(title: &str, items: impl IntoIterator<Item = String>, absent: &str) -> Html {
    let items: Vec<_> = items.into_iter().collect();
    html! {
        dt { (title) }
        dd {
            @for item in items.iter().take(MAX_ITEMS) { (item) br; }
            @if items.is_empty() {
                (absent)
            } @else if items.len() > MAX_ITEMS {
                "and " (items.len() - MAX_ITEMS) " more"
            }
        }
    }
}

fn local_second(utc: &str) -> String {
    let at = Point::parse(utc).and_then(|point| point.resolve(Ts::ZERO, None));
    at.map_or(utc.to_owned(), |at| time::show(at).to_second())
}
