//! The restore command for the time that the user has picked.

use maud::{Html, html};
use pitr_archive::verdict::Grade;
use pitr_buckets::storage::quoted;
use pitr_catalog::states::StateReport;
use pitr_failure::command;
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_tasks::status::sidecar_status::TaskStatus;

use super::Overview;

pub(super) fn draw(overview: &Overview<'_>, task: &TaskStatus) -> Html {
    let window = task.archive.window();
    let stretches = window.stretches();
    let doubt_at = |at: Ts| {
        window
            .doubts()
            .iter()
            .find(|doubt| (doubt.from.ts()..=doubt.to.ts()).contains(&at))
    };
    let is_restorable = |at: &Ts| stretches.iter().any(|(from, to)| (from..=to).contains(&at));
    let Some(&(_, latest)) = stretches.last().filter(|_| task.archive_problem.is_none()) else {
        return Html::default();
    };
    let resolve = |text| Point::parse(text)?.resolve(Ts::compose(overview.now_ms, 0), Some(latest));
    let ends = stretches
        .iter()
        .map(|(_, to)| *to)
        .chain(window.doubts().iter().map(|doubt| doubt.from.ts().prev()));
    // A log that merely lacks a proof is better than an old state. Before a gap, the doubtful times may already be wrong.
    let last_exact = ends
        .filter(|at| is_restorable(at) && doubt_at(*at).is_none())
        .max();
    let default = last_exact
        .filter(|_| {
            window
                .defect()
                .is_some_and(|defect| defect.grade > Grade::Unproven)
        })
        .unwrap_or(latest);
    let picked = overview.picked.map_or(Ok(default), resolve);
    let states = task.long_term.states();
    let is_picked = |state: &&StateReport| match (&picked, overview.picked) {
        (Ok(at), _) => {
            let printed = Ts::compose(state.at.ts().physical_ms(), 0);
            [state.at.ts(), printed].contains(at) && !is_restorable(at)
        }
        (Err(_), name) => state.kept_by.iter().any(|kept| Some(kept.as_str()) == name),
    };
    let state = states
        .iter()
        .filter(is_picked)
        .min_by_key(|state| state.problem.is_some());
    let recoverable = task.archive.recoverable.as_ref();
    let needs_snapshot = recoverable.is_some_and(|window| window.needs_full_copy);

    html! {
        @if let Some(text) = overview.picked {
            @let value = picked.as_ref().map_or(text.to_owned(), |at| exact_text(*at));
            form {
                label { "Restore to " input name="at" size="26" value=(value); }
                " " button { "Show the command" }
            }
        } @else {
            p {
                "This restores the state of " (time::show(default).to_second())
                ". For another time, click on the timeline or " a href="?at=latest" { "enter it" } "."
            }
        }
        @match (state, &picked) {
            (Some(state), _) => {
                @if let Some(problem) = &state.problem {
                    p.refusal { "This long-term state has a problem: " (problem) "." }
                }
                (draw_command(overview, task, state.at.ts(), false))
            }
            (None, Ok(at)) if is_restorable(at) => {
                @if let Some(doubt) = doubt_at(*at) {
                    p.refusal { "This time is unproven: " (doubt.cause) "." }
                }
                (draw_command(overview, task, *at, needs_snapshot))
            }
            (None, Ok(_)) => {
                p.refusal { "This time cannot be restored exactly. Pick one in a green part of the timeline." }
            }
            (None, Err(error)) => { p.refusal { (error) } }
        }
    }
}

/// The end of a period is rarely a whole second, and rounding could leave the period.
fn exact_text(at: Ts) -> String {
    if at == Ts::compose(at.physical_ms() / 1000 * 1000, 0) {
        time::show(at).to_second()
    } else {
        at.to_string()
    }
}

fn draw_command(overview: &Overview<'_>, task: &TaskStatus, at: Ts, needs_snapshot: bool) -> Html {
    let url = quoted(&task.storage);
    let at = quoted(&exact_text(at));
    let snapshot = if needs_snapshot {
        " --snapshot SNAPSHOT_URL"
    } else {
        ""
    };
    let restore = command![
        "restore point",
        "-u NEW_PD:2379",
        "-s {url}",
        "--at {at}{snapshot}"
    ];
    let line = overview.arguments.render(&restore.into());
    let has_key = line.contains("--master-key") || line.contains("--log.crypter");
    html! {
        pre { (line.trim_matches('`')) }
        small {
            "The cluster must be empty."
            @if !has_key { " Add " code { "--master-key" } " if the archive is encrypted." }
        }
    }
}
