//! The status page at `/`: for each task the verdict, a timeline with the restore command, and its facts; then all stores. It is one
//! document without scripts or further requests.

mod charts;
mod facts;
mod restore;
mod stores;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use maud::{DOCTYPE, Html, html};
use pitr_tasks::status::sidecar_status::{SidecarStatus, TaskStatus};

use self::verdict::Verdict;
use super::history::History;
use crate::advice::KnownArguments;

/// Relative, because a proxy may serve the page below a path.
const LINKS: [(&str, &str); 7] = [
    ("status.json", "status.json"),
    ("metrics", "metrics"),
    ("healthz", "healthz?verbose"),
    ("readyz", "readyz"),
    ("config", "config"),
    ("loglevel", "loglevel"),
    ("log", "log"),
];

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
    let cluster = status
        .cluster_id
        .map_or("unknown".to_owned(), |id| id.to_string());
    let mut tasks: Vec<_> = status
        .tasks
        .values()
        .map(|task| (task, Verdict::of_task(overview, task)))
        .collect();
    tasks.sort_by_key(|(_, verdict)| std::cmp::Reverse(verdict.urgency));
    // A reload would interrupt typing.
    let is_refreshed = overview.picked.is_none();

    let page = html! {
        (DOCTYPE)
        html lang="en" {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width";
            link rel="icon" href="data:,";
            title { "tikv-pitr" }
            style { (Html::from_already_escaped_const(include_str!("style.css"))) }
            @if is_refreshed {
                meta http-equiv="refresh" content="10";
            } @else {
                p.refusal { "Automatic refresh is paused. " a href="?" { "Resume" } }
            }
            h1 { "tikv-pitr" }
            small { "cluster " (cluster) ", version " (status.version) }
            @for verdict in Verdict::of_process(status) { (verdict.draw(overview.arguments)) }
            @for (task, verdict) in &tasks { (draw_task(overview, task, verdict)) }
            (draw_certificate(status))
            @if !status.stores.is_empty() { (stores::cards(status, overview.sidecars)) }
            footer { p { @for (name, target) in LINKS { a href=(target) { (name) } " " } } }
        }
    };
    page.into_string()
}

fn draw_task(overview: &Overview<'_>, task: &TaskStatus, verdict: &Verdict) -> Html {
    html! {
        h2 { "Task " (task.name) " " small { (task.storage) } }
        (verdict.draw(overview.arguments))
        @for doubt in task.archive.window().doubt_lines() { p { (doubt) } }
        (charts::time_line(task, overview.now_ms))
        (restore::draw(overview, task))
        (facts::draw(task))
        (charts::lag(&overview.history.of(&task.name)))
    }
}

fn draw_certificate(status: &SidecarStatus) -> Html {
    html! {
        @if let Some(certificate) = &status.certificate {
            p { small {
                "The certificate expires " (certificate.ends_at)
                @if !certificate.problem.is_empty() {
                    "; the changed certificate files cannot be used: " (certificate.problem)
                }
            } }
        }
    }
}

/// Renders text in which backticks enclose code.
fn prose(text: &str) -> Html {
    html! {
        @for (number, span) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (span) } } @else { (span) }
        }
    }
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
