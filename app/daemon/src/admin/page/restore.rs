//! The restore command for the time that the user has picked.

use pitr_archive::verdict::Grade;
use pitr_format::Ts;
use pitr_foundation::storage::quoted;
use pitr_foundation::time::{self, Point};
use pitr_operations::status::sidecar_status::TaskStatus;
use pitr_timeline::states::StateReport;

use super::Overview;
use super::html::Html;

pub(super) fn draw(out: &mut Html, overview: &Overview<'_>, task: &TaskStatus) {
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
        return;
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
    match overview.picked {
        None => out.markup("<p>This restores the state of ").text(&time::show(default).to_second()).markup(". For another time, click on the timeline or <a href=\"?at=latest\">enter it</a>.</p>"),
        Some(text) => out
            .markup("<form><label>Restore to <input name=at size=26 value=\"")
            .text(&picked.as_ref().map_or(text.to_owned(), |at| exact_text(*at)))
            .markup("\"></label> <button>Show the command</button></form>"),
    };
    let states = task.long_term.states();
    let is_picked = |state: &&StateReport| match (&picked, overview.picked) {
        (Ok(at), _) => {
            let printed = Ts::compose(state.at.ts().physical_ms(), 0);
            [state.at.ts(), printed].contains(at) && !is_restorable(at)
        }
        (Err(_), name) => state.kept_by.iter().any(|kept| Some(kept.as_str()) == name),
    };
    if let Some(state) = states
        .iter()
        .filter(is_picked)
        .min_by_key(|state| state.problem.is_some())
    {
        if let Some(problem) = &state.problem {
            draw_warning(
                out,
                &format!("This long-term state has a problem: {problem}."),
            );
        }
        return draw_command(out, task, state.at.ts(), false);
    }

    match picked {
        Ok(at) if is_restorable(&at) => {
            if let Some(doubt) = doubt_at(at) {
                draw_warning(out, &format!("This time is unproven: {}.", doubt.cause));
            }
            let recoverable = task.archive.recoverable.as_ref();
            let needs_snapshot = recoverable.is_some_and(|window| window.needs_full_copy);
            draw_command(out, task, at, needs_snapshot);
        }
        Ok(_) => draw_warning(
            out,
            "This time cannot be restored exactly. Pick one in a green part of the timeline.",
        ),
        Err(error) => draw_warning(out, &error.to_string()),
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

fn draw_command(out: &mut Html, task: &TaskStatus, at: Ts, needs_snapshot: bool) {
    let at = quoted(&exact_text(at));
    out.markup("<pre>tikv-pitr restore point -u NEW_PD:2379 -s ")
        .text(&quoted(&task.storage))
        .markup(" --at ")
        .text(&at);
    if needs_snapshot {
        out.markup(" --snapshot SNAPSHOT_URL");
    }
    out.markup("</pre><small>The cluster must be empty. Add <code>--master-key</code> if the archive is encrypted.</small>");
}

fn draw_warning(out: &mut Html, text: &str) {
    out.markup("<p class=refusal>").text(text).markup("</p>");
}
