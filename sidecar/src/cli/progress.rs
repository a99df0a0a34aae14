//! Bars and spinners for verbs that take long: drawn on stderr if that is a terminal and `NO_COLOR`
//! is not set, else [reported line by line](super::progress_log). A bar that is dropped leaves nothing behind.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use pitr_restore_worker::Progress;
use pitr_restore_worker::restore::Stage;

use super::output;
use super::progress_log::{self, Unit};

/// How often a spinner turns.
const TURN: Duration = Duration::from_millis(200);
const BYTES: &str =
    "{msg:10} [{bar:40}] {bytes}/{total_bytes} {bytes_per_sec} {elapsed}, {eta} left";
const STEPS: &str = "{msg:10} [{bar:40}] {human_pos}/{human_len} {elapsed}, {eta} left";
const COUNTER: &str = "{spinner} {human_pos} {msg} {per_sec} {elapsed}";
const BYTE_COUNTER: &str = "{spinner} {bytes} {msg} {bytes_per_sec} {elapsed}";
const SPINNER: &str = "{spinner} {msg} {elapsed}";

/// Bytes done of bytes to do, with a message.
pub fn bytes() -> ProgressBar {
    logged(styled(BYTES), Unit::Bytes)
}

/// Steps done of steps to do.
pub fn steps(what: &'static str) -> ProgressBar {
    logged(styled(STEPS), Unit::Items).with_message(what)
}

/// Draws a bar while `work` runs; `draw` brings it up to date.
pub async fn drawn<T>(
    work: impl Future<Output = T>,
    bar: ProgressBar,
    draw: impl Fn(&ProgressBar),
) -> T {
    let done = ticked(work, || draw(&bar)).await;
    bar.finish_and_clear();
    done
}

/// Calls `draw` a few times a second while `work` runs.
pub async fn ticked<T>(work: impl Future<Output = T>, draw: impl Fn()) -> T {
    let mut work = std::pin::pin!(work);
    let mut tick = tokio::time::interval(TURN);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = tick.tick() => draw(),
        }
    }
}

/// Shows how far a restore is while it runs.
pub async fn restoring<T>(work: impl Future<Output = T>, progress: &Progress) -> T {
    drawn(work, bytes(), |bar| draw_restore(bar, progress)).await
}

/// Brings a bar of [`bytes`] up to date with a restore.
pub fn draw_restore(bar: &ProgressBar, progress: &Progress) {
    let (done, total) = progress.work();
    // A bar of length zero is drawn as full.
    if total > 0 {
        bar.set_length(total);
        bar.set_position(done);
    }
    bar.set_message(match progress.stage() {
        Stage::Waiting => "waiting",
        Stage::Reading => "reading",
        Stage::Ingesting | Stage::Done => "ingesting",
    });
}

/// Things counted without knowing how many there are.
pub fn counter(what: &'static str) -> ProgressBar {
    turning(logged(styled(COUNTER), Unit::Items), what)
}

/// Bytes counted without knowing how many there are.
pub fn byte_counter() -> ProgressBar {
    logged(endless_byte_counter(), Unit::Bytes)
}

/// Turns a [`byte_counter`] into a bar.
pub fn set_total_bytes(bar: &ProgressBar, total: u64) {
    bar.set_length(total);
    if let Ok(style) = ProgressStyle::with_template(BYTES) {
        bar.set_style(style);
    }
}

/// A [`byte_counter`] for a command that runs until it is stopped, and logs its own reports.
pub fn endless_byte_counter() -> ProgressBar {
    turning(styled(BYTE_COUNTER), "")
}

/// Something that only takes its time.
pub fn spinner(what: &'static str) -> ProgressBar {
    turning(logged(styled(SPINNER), Unit::None), what)
}

fn turning(bar: ProgressBar, what: &'static str) -> ProgressBar {
    if !bar.is_hidden() {
        bar.enable_steady_tick(TURN);
    }
    bar.with_message(what)
}

fn logged(bar: ProgressBar, unit: Unit) -> ProgressBar {
    if !output::lively_stderr() {
        progress_log::start(&bar, unit, progress_log::INTERVAL, output::say);
    }
    bar
}

fn styled(template: &str) -> ProgressBar {
    let bar = ProgressBar::no_length().with_finish(ProgressFinish::AndClear);
    if !output::lively_stderr() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        // A template of ours that cannot be read costs the looks only.
        Err(_) => bar,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_can_be_read() {
        for template in [BYTES, STEPS, COUNTER, BYTE_COUNTER, SPINNER] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }

    #[test]
    fn nothing_is_drawn_where_no_terminal_is() {
        if !output::lively_stderr() {
            for bar in [bytes(), counter("keys"), spinner("waiting")] {
                assert!(bar.is_hidden());
            }
        }
    }

    #[test]
    fn the_bar_of_a_restore_starts_empty() {
        let bar = bytes();
        draw_restore(&bar, &Progress::default());
        bar.update(|state| assert_eq!(state.fraction(), 0.0));
    }
}
