//! The page for people at `/`: first whether one can restore and to when, or what prevents it; then how it was in the last
//! hours, and every store. One document without scripts that asks for nothing else, and reloads itself.

mod charts;
mod html;
mod stores;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};

use self::html::Html;
use self::verdict::{Urgency, Verdict};
use super::history::History;

const HEAD: &str = concat!(
    "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
     <meta http-equiv=refresh content=10><link rel=icon href=\"data:,\"><title>tikv-pitr</title><style>",
    include_str!("style.css"),
    "</style>"
);
const LINKS: &str = "<footer><p><a href=/status.json>status.json</a> <a href=/metrics>metrics</a> \
    <a href=/healthz?verbose>healthz</a> <a href=/readyz>readyz</a> <a href=/config>config</a> \
    <a href=/loglevel>loglevel</a> <a href=/log>log</a></p></footer></html>\n";

/// What is shown.
pub(super) struct Overview<'a> {
    /// This sidecar.
    pub status: &'a SidecarStatus,
    /// The sidecars that answered, this one too, by store.
    pub sidecars: &'a BTreeMap<u64, SidecarStatus>,
    pub history: &'a History,
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// Lag above which the archive is behind.
    pub lag_limit: Duration,
}

/// Renders the page.
pub(super) fn render(overview: &Overview<'_>) -> String {
    let status = overview.status;
    let mut out = Html::default();
    out.markup(HEAD).markup("<h1>tikv-pitr</h1><small>cluster ");
    let cluster = status
        .cluster_id
        .map_or("unknown".to_owned(), |id| id.to_string());
    out.text(&cluster)
        .markup(", version ")
        .text(&status.version);
    out.markup("</small>");
    if !status.tasks.is_empty() {
        draw_problems(&mut out, status);
    }
    if status.tasks.is_empty() {
        draw_verdict(&mut out, &verdict::without_task(status));
    }
    for task in status.tasks.values() {
        draw_task(&mut out, overview, task);
    }
    draw_certificate(&mut out, status);
    if !status.stores.is_empty() {
        let tasks: Vec<_> = status.tasks.values().collect();
        let is_pd_away = !status.waiting_for.is_empty();
        stores::cards(
            &mut out,
            &status.stores,
            &tasks,
            overview.sidecars,
            is_pd_away,
        );
    }
    out.markup(LINKS);
    out.finish()
}

/// What concerns all tasks: PD, and the disk of this process.
fn draw_problems(out: &mut Html, status: &SidecarStatus) {
    let waiting = match &status.waiting_for[..] {
        "" => None,
        what => Some(format!("This process is waiting for {what}.")),
    };
    for trouble in waiting.into_iter().chain(status.temp_disk_problem.clone()) {
        let verdict = Verdict {
            urgency: Urgency::Act,
            window: String::new(),
            trouble,
            next_step: String::new(),
        };
        draw_verdict(out, &verdict);
    }
}

fn draw_task(out: &mut Html, overview: &Overview<'_>, task: &TaskStatus) {
    out.markup("<h2>Task ").text(&task.name);
    out.markup(" <small>")
        .text(&task.storage)
        .markup("</small></h2>");
    for verdict in verdict::of_task(overview.status, task, overview.lag_limit) {
        draw_verdict(out, &verdict);
    }
    for doubt in task.archive.window().doubt_lines() {
        out.markup("<p>").text(&doubt).markup("</p>");
    }
    charts::time_line(out, task, overview.now_ms);
    charts::lag(out, &overview.history.of(&task.name));
    let lag = task.lag_seconds.map_or("unknown".to_owned(), duration);
    out.markup("<p><small>Lag ").text(&lag);
    out.markup("; last flush ");
    out.text(task.last_flush.as_deref().unwrap_or("none yet"));
    out.markup("; last check ");
    let proof = task.archive.last_proof.as_ref();
    let proof = proof.map(|proof| {
        format!(
            "{}: {} at {}",
            proof.verb,
            proof.outcome,
            proof.at.to_second()
        )
    });
    out.text(proof.as_deref().unwrap_or("never"));
    for run in &task.archive.verifications {
        out.markup("; verify ").text(run.kind.as_str());
        out.markup(" ").text(&run.line());
    }
    out.markup("</small></p>");
}

fn draw_verdict(out: &mut Html, verdict: &Verdict) {
    out.markup("<section class=\"verdict ")
        .text(verdict.urgency.class());
    out.markup("\">");
    let mut lines = [&verdict.window, &verdict.trouble];
    if verdict.urgency == Urgency::Act {
        lines.reverse();
    }
    let [headline, detail] = lines;
    if !headline.is_empty() {
        out.markup("<p class=window>").text(headline).markup("</p>");
    }
    if !detail.is_empty() {
        out.markup("<p><b>").text(detail).markup("</b></p>");
    }
    if !verdict.next_step.is_empty() {
        out.markup("<p>").text(&verdict.next_step).markup("</p>");
    }
    out.markup("</section>");
}

fn draw_certificate(out: &mut Html, status: &SidecarStatus) {
    let Some(certificate) = &status.certificate else {
        return;
    };
    out.markup("<p><small>The certificate expires ")
        .text(&certificate.ends_at);
    if !certificate.problem.is_empty() {
        out.markup("; the changed certificate files cannot be used: ")
            .text(&certificate.problem);
    }
    out.markup("</small></p>");
}

/// A span of time in two units at most: `3h 20m`.
fn duration(seconds: f64) -> String {
    if seconds < 10.0 {
        return format!("{seconds:.1} s");
    }
    let text = humantime::format_duration(Duration::from_secs(seconds as u64)).to_string();
    let units: Vec<_> = text.split(' ').take(2).collect();
    units.join(" ")
}

#[cfg(test)]
mod tests;
