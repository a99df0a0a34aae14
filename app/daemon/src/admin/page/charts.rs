//! What the page draws: from when to when one can restore, and the lag of the last hours. Drawings are 1000 units wide and
//! stretched to the page; their words stand beside them, because stretched text cannot be read.

use pitr_format::Ts;
use pitr_foundation::time::{self, Shown};
use pitr_operations::status::sidecar_status::TaskStatus;

use super::html::Html;
use crate::admin::history::Sample;

const WIDTH: f64 = 1000.0;
/// The width of a part of the timeline that can be clicked.
const PICK_WIDTH: usize = 10;
/// Seconds of lag that the chart has room for at least.
const LOW: f64 = 300.0;

/// Milliseconds since 1970 of a ts.
fn ms(shown: &Shown) -> u64 {
    Ts::new(shown.tso).physical_ms()
}

fn clock(ms: u64) -> String {
    time::show(Ts::compose(ms, 0)).to_second()
}

/// Time from the begin of the log until now: what can be restored, what cannot yet, snapshots and the last check.
pub(super) fn time_line(out: &mut Html, task: &TaskStatus, now_ms: u64) {
    let (Some(to), None) = (&task.checkpoint, &task.archive_problem) else {
        return;
    };
    let begin = task
        .archive
        .recoverable
        .as_ref()
        .map_or(Ts::new(task.start_ts).physical_ms(), |window| {
            ms(&window.from)
        });
    let length = now_ms.saturating_sub(begin).max(1) as f64;
    let place = |at: u64| at.saturating_sub(begin).min(length as u64) as f64 / length * WIDTH;
    out.markup(
        "<svg class=line viewBox=\"0 0 1000 40\" preserveAspectRatio=none role=img aria-label=\"Recovery window\">\
         <rect class=lost x=0 y=10 height=20 width=1000 />",
    );
    let mut bar = |kind: &str, from: u64, to: u64| {
        let (from, to) = (place(from), place(to));
        // Something that one can see, however short it is.
        let width = (to - from).max(3.0);
        out.markup("<rect y=10 height=20 class=").text(kind);
        out.markup(" x=").number(from.min(WIDTH - width));
        out.markup(" width=").number(width).markup(" />");
    };
    let decided = task.archive.window();
    let is_whole = decided.is_whole();
    bar(if is_whole { "kept" } else { "doubt" }, begin, ms(to));
    if !is_whole {
        for (from, to) in decided.stretches() {
            bar("kept", from.physical_ms(), to.physical_ms());
        }
    }
    let proof = task.archive.last_proof.as_ref();
    for hole in proof.iter().flat_map(|proof| &proof.holes) {
        bar("hole", ms(&hole.from), ms(&hole.to));
    }
    let marks = task.archive.snapshots.iter().map(|at| ("snapshot", at));
    let marks = marks.chain(task.archive.pins.iter().map(|pin| ("pin", &pin.at)));
    let marks = marks.chain(proof.map(|proof| ("proof", &proof.at)));
    for (kind, at) in marks {
        let x = place(ms(at));
        out.markup("<rect y=2 height=36 width=3 class=").text(kind);
        out.markup(" x=").number(x.min(WIDTH - 3.0)).markup(" />");
    }
    for x in (0..WIDTH as u32).step_by(PICK_WIDTH).map(f64::from) {
        let second = (begin + (x / WIDTH * length) as u64).div_ceil(1000);
        out.markup("<a tabindex=-1 href=\"?at=")
            .text(&second.to_string())
            .markup("\"><title>")
            .text(&clock(second * 1000));
        out.markup("</title><rect height=40 width=")
            .number(PICK_WIDTH as f64)
            .markup(" x=")
            .number(x)
            .markup(" /></a>");
    }
    out.markup("</svg><p class=legend><span>");
    out.text(&clock(begin));
    out.markup("</span><span><i class=kept></i>restorable <i class=lost></i>not restorable");
    if !is_whole {
        out.markup(" <i class=doubt></i>restorable with data loss");
    }
    if proof.is_some_and(|proof| !proof.holes.is_empty()) {
        out.markup(" <i class=hole></i>changes are missing");
    }
    if !task.archive.snapshots.is_empty() {
        out.markup(" <i class=snapshot></i>snapshot");
    }
    if !task.archive.pins.is_empty() {
        out.markup(" <i class=pin></i>pin");
    }
    if proof.is_some() {
        out.markup(" <i class=proof></i>last check");
    }
    out.markup("</span><span>now</span></p>");
}

/// The lag of the last hours, and what held it.
pub(super) fn lag(out: &mut Html, samples: &[Sample]) {
    let [first, .., last] = samples else {
        return;
    };
    let length = last.at_ms.saturating_sub(first.at_ms).max(1) as f64;
    let most = samples.iter().map(|sample| sample.lag_seconds);
    let most = most.fold(0.0, f64::max);
    // A usual lag is no mountain.
    let height = most.max(LOW);
    out.markup(
        "<svg class=lag viewBox=\"0 0 1000 80\" preserveAspectRatio=none role=img aria-label=\"Lag\"><polygon points=\"0,80 ",
    );
    for sample in samples {
        let x = sample.at_ms.saturating_sub(first.at_ms) as f64 / length * WIDTH;
        out.number(x).markup(",");
        out.number(80.0 - sample.lag_seconds / height * 76.0)
            .markup(" ");
    }
    out.markup("1000,80\" /></svg><p class=legend><span>");
    out.text(&clock(first.at_ms));
    out.markup("</span><span>lag, at most ");
    out.text(&super::duration(most));
    out.markup("</span><span>now</span></p>");
    causes(out, samples);
}

/// Times of one cause that are told, the latest first.
const CAUSES: usize = 5;

fn causes(out: &mut Html, samples: &[Sample]) {
    let stretches = samples.chunk_by(|one, next| one.cause == next.cause);
    let mut held = stretches
        .rev()
        .filter(|stretch| stretch.first().is_some_and(|one| !one.cause.is_empty()))
        .take(CAUSES)
        .peekable();
    if held.peek().is_none() {
        return;
    }
    out.markup("<ul class=causes>");
    for stretch in held {
        let (Some(first), Some(last)) = (stretch.first(), stretch.last()) else {
            continue;
        };
        out.markup("<li>");
        out.text(&clock(first.at_ms));
        let seconds = last.at_ms.saturating_sub(first.at_ms) as f64 / 1000.0;
        out.markup(", for ").text(&super::duration(seconds));
        out.markup(": ").text(&first.cause);
    }
    out.markup("</ul>");
}
