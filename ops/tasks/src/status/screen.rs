//! The default text of `status`: the verdict, its action, and as many facts as fit on one screen.

use std::collections::BTreeMap;

use pitr_failure::Advice;
use pitr_tikv::cluster::task_state::{self, StateOnStore, TaskOnStore, TaskState};

use super::Report;
use super::protection::Protection;
use crate::log::reason::{Reason, clip};
use crate::log::status::TaskReport;
use crate::volumes::logged::LoggedVolume;

const MAX_LINES: usize = 15;
const MAX_CHARS: usize = 1200;
/// A longer first line is cut, as is any other but an action: a command must be complete.
const MAX_LINE_CHARS: usize = 400;
/// What remains of the first line beside a very long action.
const MIN_VERDICT_CHARS: usize = 120;
/// Findings after the first one.
const MAX_FURTHER_FINDINGS: usize = 2;
const OMISSION: &str = "`--verbose` shows more.";

/// Completes the commands in some advice.
pub type Render<'a> = &'a dyn Fn(&Advice) -> String;

/// Returns the whole text, without a final line break.
pub fn text(report: &Report, render: Render<'_>) -> String {
    let mut lines = verdict(&report.protection, render);
    let further: Vec<_> = report.protection.further_findings().collect();
    let mut is_complete = further.len() <= MAX_FURTHER_FINDINGS;

    let mut wanted = Vec::new();
    for finding in further.into_iter().take(MAX_FURTHER_FINDINGS) {
        let mut entry = field("also", &finding.text);
        let action = render(&finding.action);
        let is_known = lines.iter().chain(&wanted).any(|it| it.contains(&action));
        if !is_known {
            entry = format!("{entry}\n{}", action_line(&action));
        }
        wanted.push(entry);
    }
    // What can be restored matters more than a second finding.
    if let [task] = &report.tasks[..] {
        wanted.splice(..0, window(task));
    }
    wanted.extend(facts(report, render));

    // An entry is omitted as a whole, and a shorter one may still follow.
    for entry in wanted {
        lines.push(entry);
        if !fits(&lines) {
            lines.pop();
            is_complete = false;
        }
    }
    if !is_complete {
        lines.push(OMISSION.to_owned());
    }
    lines.join("\n")
}

/// Returns the first line and its action.
pub fn verdict(protection: &Protection, render: Render<'_>) -> Vec<String> {
    let first = protection.first_finding();
    let action = first.map(|finding| action_line(&render(&finding.action)));
    let used = action.as_deref().map_or(0, size) + size(OMISSION) + 1;
    let room = MAX_CHARS
        .saturating_sub(used)
        .clamp(MIN_VERDICT_CHARS, MAX_LINE_CHARS);
    let mut lines = vec![protection.headline(room)];
    lines.extend(action);
    lines
}

/// Leaves room for [`OMISSION`].
fn fits(entries: &[String]) -> bool {
    let lines: usize = entries.iter().map(|entry| entry.lines().count()).sum();
    let characters: usize = entries.iter().map(|entry| size(entry)).sum();
    lines < MAX_LINES && characters + size(OMISSION) <= MAX_CHARS
}

/// Counts the line break too.
fn size(line: &str) -> usize {
    line.chars().count() + 1
}

fn action_line(action: &str) -> String {
    format!("action:    {action}")
}

fn field(name: &str, value: &str) -> String {
    clip(
        &format!("{:<10} {value}", format!("{name}:")),
        MAX_LINE_CHARS,
    )
}

/// An archive that cannot be read is a finding, and has no window.
fn window(task: &TaskReport) -> Option<String> {
    task.archive_problem
        .is_none()
        .then(|| task.window_sentence())
}

/// Returns the remaining entries, the most important first.
fn facts(report: &Report, render: Render<'_>) -> Vec<String> {
    let stored = |text: &str| render(&Advice::parse(text));
    let mut entries = Vec::new();
    for task in &report.tasks {
        if report.tasks.len() > 1 {
            let head = format!("task {}:", task.name);
            let lines = window(task).into_iter().chain(of_archive(task));
            entries.push(lines.fold(head, |all, line| format!("{all}\n  {line}")));
        } else {
            entries.extend(of_archive(task));
        }
    }
    let volumes = report.volumes.iter().filter_map(of_volume);
    entries.extend(volumes.map(|line| stored(&line)));
    for copy in &report.copies {
        let mut copy = copy.clone();
        copy.problem = copy.problem.map(|why| Reason::of_line(&why).0.to_string());
        entries.push(field("copy", &copy.to_string()));
    }
    entries.extend(notes(report).map(|note| format!("note: {}", stored(note))));
    if let [task] = &report.tasks[..] {
        entries.extend(of_only_task(task, &report.protection));
    }
    entries
}

fn of_archive(task: &TaskReport) -> [String; 2] {
    let pace = match task.job_reports.flush_pace() {
        Some(pace) if pace.requested => format!("; the stores are asked to flush {pace}"),
        Some(pace) => format!("; the stores flush {pace}"),
        None => String::new(),
    };
    [
        field("archive", &task.storage),
        field("lag", &format!("{:.1} s{pace}", task.lag_seconds)),
    ]
}

fn of_only_task(task: &TaskReport, protection: &Protection) -> Vec<String> {
    let window = task.window();
    let defect = window.defect().map(|defect| &defect.cause);
    let is_new = |line: &String| defect.is_none_or(|cause| !line.contains(cause));
    let mut lines: Vec<_> = window.doubt_lines().filter(is_new).collect();
    if let Some(held) = task_state::first_blocker(&task.stores)
        && protection.action().is_none()
    {
        lines.push(field("held by", &held.to_string()));
    }
    if task.stores.len() > 1 {
        lines.push(field("stores", &count_states(&task.stores)));
    }
    let retention = task.job_reports.retention_line();
    lines.extend(retention.map(|period| field("retention", &period)));
    if let Some(newest) = task.archive.snapshots.last() {
        let count = task.archive.snapshots.len();
        let summary = format!("{count}, the newest of {}", newest.to_second());
        lines.push(field("snapshots", &summary));
    }
    if let Some(report) = &task.long_term.long_term {
        let summary = format!("{}; policy: {}", report.states.len(), report.policy);
        lines.push(field("long-term", &summary));
    }
    let disabled = task.job_reports.disabled_checks();
    lines.extend(disabled.map(|checks| format!("note: {checks}")));
    let no_keys = task.note_of_no_keys.iter();
    lines.extend(no_keys.map(|note| format!("note: {note}")));
    lines.extend(
        task.archive
            .br
            .iter()
            .flat_map(|br| br.lines(&task.storage)),
    );
    lines
}

/// The finding about a volume already says how long its contents are retained.
fn of_volume(volume: &LoggedVolume) -> Option<String> {
    let path = &volume.path;
    if volume.warning.is_none() {
        let mut volume = volume.clone();
        let problem = volume.contents.problem.take();
        volume.contents.problem = problem.map(|why| Reason::of_storage(&why).to_string());
        return Some(format!("JuiceFS volume {path:?}: {volume}"));
    }
    let from = volume.files_restorable_from.as_ref()?.to_second();
    Some(format!(
        "JuiceFS volume {path:?}: files can be restored from {from} on"
    ))
}

/// Omits the hazards, which are findings, and the name of the only task.
fn notes(report: &Report) -> impl Iterator<Item = &str> {
    let hazards: Vec<_> = report
        .tasks
        .iter()
        .flat_map(TaskReport::hazard_notes)
        .collect();
    let prefix = match &report.tasks[..] {
        [task] => format!("task {}: ", task.name),
        _ => String::new(),
    };
    let notes = report.restore.iter().chain(&report.notes);
    notes
        .filter(move |note| !hazards.contains(note))
        .map(move |note| note.strip_prefix(&prefix).unwrap_or(note))
}

/// Counts the stores by the state of the log on them.
pub fn count_states(stores: &[TaskOnStore]) -> String {
    let has_sidecars = stores.iter().any(|store| store.sidecar.is_some());
    let mut counts = BTreeMap::<_, usize>::new();
    for store in stores {
        let state = match &store.state {
            _ if store.tikv_problem.is_some() => "unreachable",
            StateOnStore::NoSidecar if has_sidecars => "without a sidecar",
            StateOnStore::NoSidecar => "not logged",
            StateOnStore::LoggedByTikv | StateOnStore::NotCoordinated => "logged by TiKV itself",
            StateOnStore::NotLoaded => TaskState::Loading.name(),
            StateOnStore::Known(state) => state.name(),
        };
        *counts.entry(state).or_default() += 1;
    }
    let counts: Vec<_> = counts
        .iter()
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    counts.join(", ")
}

#[cfg(test)]
mod tests;
