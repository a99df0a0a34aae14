//! What the page draws: from when to when one can restore, and the lag of the last hours. Drawings are 1000 units wide and
//! stretched to the page; their words stand beside them, because stretched text cannot be read.

use maud::{Html, html};
use pitr_format::Ts;
use pitr_notation::time::{self, Shown};
use pitr_tasks::status::sidecar_status::TaskStatus;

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

fn coordinate(value: f64) -> String {
    format!("{value:.1}")
}

/// Time from the begin of the log until now: what can be restored, what cannot yet, snapshots and the last check.
pub(super) fn time_line(task: &TaskStatus, now_ms: u64) -> Html {
    let (Some(to), None) = (&task.checkpoint, &task.archive_problem) else {
        return Html::default();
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
    let bar = |kind: &str, from: u64, to: u64| {
        let from = place(from);
        // Something that one can see, however short it is.
        let width = (place(to) - from).max(3.0);
        let x = from.min(WIDTH - width);
        html! { rect class=(kind) x=(coordinate(x)) y="10" width=(coordinate(width)) height="20" {} }
    };
    let mark = |kind: &str, at: &Shown| {
        let x = place(ms(at)).min(WIDTH - 3.0);
        html! { rect class=(kind) x=(coordinate(x)) y="2" width="3" height="36" {} }
    };
    let archive = &task.archive;
    let window = archive.window();
    let proof = archive.last_proof.as_ref();
    let holes = proof.map_or(&[][..], |proof| &proof.holes);

    html! {
        svg.line viewBox="0 0 1000 40" preserveAspectRatio="none" role="img" aria-label="Recovery window" {
            rect.lost x="0" y="10" width="1000" height="20" {}
            @if window.is_whole() {
                (bar("kept", begin, ms(to)))
            } @else {
                (bar("doubt", begin, ms(to)))
                @for (from, to) in window.stretches() { (bar("kept", from.physical_ms(), to.physical_ms())) }
            }
            @for hole in holes { (bar("hole", ms(&hole.from), ms(&hole.to))) }
            @for at in &archive.snapshots { (mark("snapshot", at)) }
            @for pin in &archive.pins { (mark("pin", &pin.at)) }
            @if let Some(proof) = proof { (mark("proof", &proof.at)) }
            @for x in (0..WIDTH as u32).step_by(PICK_WIDTH) {
                @let second = (begin + (f64::from(x) / WIDTH * length) as u64).div_ceil(1000);
                a tabindex="-1" href={ "?at=" (second) } {
                    title { (clock(second * 1000)) }
                    rect x=(x) width=(PICK_WIDTH) height="40" {}
                }
            }
        }
        p.legend {
            span { (clock(begin)) }
            span {
                i.kept {} "restorable " i.lost {} "not restorable"
                @if !window.is_whole() { " " i.doubt {} "restorable with data loss" }
                @if !holes.is_empty() { " " i.hole {} "changes are missing" }
                @if !archive.snapshots.is_empty() { " " i.snapshot {} "snapshot" }
                @if !archive.pins.is_empty() { " " i.pin {} "pin" }
                @if proof.is_some() { " " i.proof {} "last check" }
            }
            span { "now" }
        }
    }
}

/// The lag of the last hours, and what held it.
pub(super) fn lag(samples: &[Sample]) -> Html {
    let [first, .., last] = samples else {
        return Html::default();
    };
    let length = last.at_ms.saturating_sub(first.at_ms).max(1) as f64;
    let most = samples.iter().map(|sample| sample.lag_seconds);
    let most = most.fold(0.0, f64::max);
    // A usual lag is no mountain.
    let height = most.max(LOW);
    let points = samples.iter().map(|sample| {
        let x = sample.at_ms.saturating_sub(first.at_ms) as f64 / length * WIDTH;
        let y = 80.0 - sample.lag_seconds / height * 76.0;
        format!("{x:.1},{y:.1} ")
    });

    html! {
        svg.lag viewBox="0 0 1000 80" preserveAspectRatio="none" role="img" aria-label="Lag" {
            polygon points={ "0,80 " @for point in points { (point) } "1000,80" } {}
        }
        p.legend {
            span { (clock(first.at_ms)) }
            span { "lag, at most " (super::duration(most)) }
            span { "now" }
        }
        (causes(samples))
    }
}

/// Times of one cause that are told, the latest first.
const CAUSES: usize = 5;

fn causes(samples: &[Sample]) -> Html {
    let stretches: Vec<_> = samples
        .chunk_by(|one, next| one.cause == next.cause)
        .rev()
        .filter_map(|stretch| stretch.first().zip(stretch.last()))
        .filter(|(first, _)| !first.cause.is_empty())
        .take(CAUSES)
        .collect();
    html! {
        @if !stretches.is_empty() {
            ul.causes {
                @for (first, last) in stretches {
                    @let seconds = last.at_ms.saturating_sub(first.at_ms) as f64 / 1000.0;
                    li { (clock(first.at_ms)) ", for " (super::duration(seconds)) ": " (first.cause) }
                }
            }
        }
    }
}
