//! The table of a task: snapshots, pins, checks and the second copy. What is absent is named too.

use pitr_format::Ts;
use pitr_foundation::time::{self, Point, Shown};
use pitr_operations::log::job_reports::JobReports;
use pitr_operations::log::long_term;
use pitr_operations::status::sidecar_status::TaskStatus;

use super::duration;
use super::html::Html;

const MAX_ITEMS: usize = 4;

pub(super) fn draw(out: &mut Html, task: &TaskStatus) {
    let archive = &task.archive;
    let flushed = task
        .last_flush
        .as_deref()
        .map_or("none yet".to_owned(), local_second);
    out.markup("<dl>");
    row(
        out,
        "Lag",
        task.lag_seconds
            .map(|lag| format!("{}; last flush {flushed}", duration(lag))),
        "unknown",
    );
    if task.archive_problem.is_none() && task.has_flushed.is_some() {
        row(
            out,
            "Snapshots",
            archive.snapshots.iter().rev().map(Shown::to_second),
            "none",
        );
        draw_long_term(out, task);
        row(
            out,
            "Pins",
            archive
                .pins
                .iter()
                .map(|pin| format!("{}: from {}", pin.name, pin.at.to_second())),
            "none",
        );
        row(
            out,
            "Last verification",
            archive
                .verifications
                .iter()
                .map(|run| format!("verify {} {}", run.kind.as_str(), run.line())),
            "never",
        );
        row(
            out,
            "Confirmed by the cluster",
            archive.confirmed_at.iter().map(Shown::to_second),
            "never",
        );
        row(
            out,
            "Last check for gaps",
            archive.last_proof.iter().map(|proof| {
                format!(
                    "{}: {} at {}",
                    proof.verb,
                    proof.outcome,
                    proof.at.to_second()
                )
            }),
            "never",
        );
    }
    if task.has_flushed.is_some() {
        row(
            out,
            "Second copy",
            task.copy.iter().map(ToString::to_string),
            "none that serve maintains",
        );
    }
    row(
        out,
        "Archive read",
        task.archive_read_at.iter().map(Shown::to_second),
        "not yet",
    );
    if let Some(at) = &task.cluster_read_at {
        row(out, "Cluster as of", [at.to_second()], "");
    }
    draw_jobs(out, &task.job_reports);
    out.markup("</dl>");
}

/// Only the process that runs the jobs reads the states, so the others cannot say that there are none.
fn draw_long_term(out: &mut Html, task: &TaskStatus) {
    let Some(report) = &task.long_term.long_term else {
        return;
    };
    out.markup("<dt>Long-term states<dd><details><summary>")
        .text(&format!(
            "{}; policy: {}",
            report.states.len(),
            report.policy
        ))
        .markup("</summary>");
    for state in report.states.iter().rev() {
        out.text(&long_term::describe(state)).markup("<br>");
    }
    out.markup("</details>");
    if let Some(notice) = &report.contents_notice {
        out.markup("<small>Note: ").text(notice).markup("</small>");
    }
}

fn draw_jobs(out: &mut Html, reports: &JobReports) {
    row(out, "Retention", reports.retention_line(), "unknown");
    out.markup("<dt>Coordinator<dd>")
        .prose(&reports.coordinator_line());
    if reports.jobs.is_empty() {
        return;
    }

    let overdue = reports.jobs.iter().filter(|job| job.overdue).count();
    out.markup("<dt>Jobs<dd><details><summary>")
        .text(&format!("{overdue} of {} overdue", reports.jobs.len()))
        .markup("</summary>");
    for job in &reports.jobs {
        out.prose(&job.to_string()).markup("<br>");
    }
    out.markup("</details>");
}

fn row(
    out: &mut Html,
    title: &'static str,
    items: impl IntoIterator<Item = String>,
    absent: &'static str,
) {
    let items: Vec<_> = items.into_iter().collect();
    out.markup("<dt>").markup(title).markup("<dd>");
    for item in items.iter().take(MAX_ITEMS) {
        out.text(item).markup("<br>");
    }
    if items.is_empty() {
        out.markup(absent);
    } else if items.len() > MAX_ITEMS {
        out.text(&format!("and {} more", items.len() - MAX_ITEMS));
    }
}

fn local_second(utc: &str) -> String {
    let at = Point::parse(utc).and_then(|point| point.resolve(Ts::ZERO, None));
    at.map_or(utc.to_owned(), |at| time::show(at).to_second())
}
