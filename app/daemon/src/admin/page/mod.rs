//! The status page at `/`: for each task the verdict, a timeline with the restore command, and its facts; then all stores. It is one
//! document without scripts or further requests.

mod charts;
mod facts;
mod html;
mod restore;
mod stores;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_operations::status::sidecar_status::{SidecarStatus, TaskStatus};

use self::html::Html;
use self::verdict::Verdict;
use super::history::History;
use crate::advice::KnownArguments;

const HEAD: &str = concat!(
    "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content=\"width=device-width\">\
     <link rel=icon href=\"data:,\"><title>tikv-pitr</title><style>",
    include_str!("style.css"),
    "</style>"
);
/// Relative, because a proxy may serve the page below a path.
const LINKS: &str = "<footer><p><a href=status.json>status.json</a> <a href=metrics>metrics</a> \
    <a href=\"healthz?verbose\">healthz</a> <a href=readyz>readyz</a> <a href=config>config</a> \
    <a href=loglevel>loglevel</a> <a href=log>log</a></p></footer></html>\n";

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
    /// The point in time for the restore command, as the user has entered it.
    pub picked: Option<&'a str>,
    pub arguments: &'a KnownArguments,
}

/// Renders the page.
pub(super) fn render(overview: &Overview<'_>) -> String {
    let status = overview.status;
    let mut out = Html::default();
    out.markup(HEAD);
    // A reload would interrupt typing.
    out.markup(match overview.picked {
        None => "<meta http-equiv=refresh content=10>",
        Some(_) => "<p class=refusal>Automatic refresh is paused. <a href=\"?\">Resume</a></p>",
    });
    out.markup("<h1>tikv-pitr</h1><small>cluster ");
    let cluster = status
        .cluster_id
        .map_or("unknown".to_owned(), |id| id.to_string());
    out.text(&cluster)
        .markup(", version ")
        .text(&status.version);
    out.markup("</small>");
    for verdict in Verdict::of_process(status) {
        verdict.draw(&mut out, overview.arguments);
    }
    let mut tasks: Vec<_> = status
        .tasks
        .values()
        .map(|task| (task, Verdict::of_task(overview, task)))
        .collect();
    tasks.sort_by_key(|(_, verdict)| std::cmp::Reverse(verdict.urgency));
    for (task, verdict) in tasks {
        draw_task(&mut out, overview, task, &verdict);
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

fn draw_task(out: &mut Html, overview: &Overview<'_>, task: &TaskStatus, verdict: &Verdict) {
    out.markup("<h2>Task ").text(&task.name);
    out.markup(" <small>")
        .text(&task.storage)
        .markup("</small></h2>");
    verdict.draw(out, overview.arguments);
    for doubt in task.archive.window().doubt_lines() {
        out.markup("<p>").text(&doubt).markup("</p>");
    }
    charts::time_line(out, task, overview.now_ms);
    restore::draw(out, overview, task);
    facts::draw(out, task);
    charts::lag(out, &overview.history.of(&task.name));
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
