//! The restore command for the time that the user has picked.

use pitr_format::Ts;
use pitr_operations::status::sidecar_status::TaskStatus;
use pitr_operations::storage::quoted;
use pitr_operations::time::{self, Point};

use super::Overview;
use super::html::Html;

pub(super) fn draw(out: &mut Html, overview: &Overview<'_>, task: &TaskStatus) {
    let stretches = task.archive.window().stretches();
    let Some(&(_, latest)) = stretches.last().filter(|_| task.archive_problem.is_none()) else {
        return;
    };
    let resolve = |text| Point::parse(text)?.resolve(Ts::compose(overview.now_ms, 0), Some(latest));
    let picked = overview.picked.map_or(Ok(latest), resolve);
    match overview.picked {
        None => out.markup("<p>Restore the latest state into an empty cluster, click on the timeline, or <a href=\"?at=latest\">enter a time</a>:</p>"),
        Some(text) => out
            .markup("<form><label>Restore to <input name=at size=26 value=\"")
            .text(&picked.as_ref().map_or(text.to_owned(), |at| time::show(*at).to_second()))
            .markup("\"></label> <button>Show the command</button></form>"),
    };
    match picked {
        Ok(at)
            if stretches
                .iter()
                .any(|(from, to)| (*from..=*to).contains(&at)) =>
        {
            draw_command(out, task, at)
        }
        Ok(_) => draw_refusal(
            out,
            "This time cannot be restored exactly. Pick one in a green part of the timeline.",
        ),
        Err(error) => draw_refusal(out, &error.to_string()),
    }
}

fn draw_command(out: &mut Html, task: &TaskStatus, at: Ts) {
    // The end of a period is rarely a whole second, and rounding could leave the period.
    let is_whole_second = at == Ts::compose(at.physical_ms() / 1000 * 1000, 0);
    let at = if is_whole_second {
        quoted(&time::show(at).to_second())
    } else {
        at.to_string()
    };
    out.markup("<pre>tikv-pitr restore point -u NEW_PD:2379 -s ")
        .text(&quoted(&task.storage))
        .markup(" --at ")
        .text(&at);
    if task
        .archive
        .recoverable
        .as_ref()
        .is_some_and(|window| window.needs_full_copy)
    {
        out.markup(" --base SNAPSHOT_URL");
    }
    out.markup("</pre>");
}

fn draw_refusal(out: &mut Html, text: &str) {
    out.markup("<p class=refusal>").text(text).markup("</p>");
}
