//! Shows a restore while it runs: lines on stderr, and a bar if that is a terminal.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use pitr_failure::{Exit, Failure};
use pitr_notation::time;
use pitr_restore::workers::{WorkerProgress, WorkerReport};
use pitr_restore::{Event, Job, Restored};
use pitr_restore_worker::Progress;

use super::{Outcome, output, progress};

/// The time between two reports of the workers that have made progress.
const WORKER_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Which lines are printed besides the bar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lines {
    /// What is restored, and how fast that was.
    Steps,
    /// None.
    None,
}

/// What is under way.
enum Step {
    Preparing,
    Writing(Arc<Progress>, Arc<WorkerProgress>),
    Done,
}

struct Display {
    lines: Lines,
    step: RefCell<Step>,
    bar: RefCell<ProgressBar>,
    reported: RefCell<Vec<WorkerReport>>,
    reported_at: Cell<Instant>,
}

/// Runs a restore, and shows its progress.
pub(super) async fn run(job: Job, lines: Lines) -> Result<Restored, Failure> {
    let display = Display {
        lines,
        step: RefCell::new(Step::Preparing),
        bar: RefCell::new(ProgressBar::hidden()),
        reported: RefCell::default(),
        reported_at: Cell::new(Instant::now()),
    };
    let show = |event: Event<'_>| display.show(event);
    let restored = progress::ticked(pitr_restore::run(job, &show), || display.draw()).await;
    display.bar.borrow().finish_and_clear();
    restored
}

/// Ends the verb. Warnings come last, where they are seen.
pub(super) fn end(restored: Restored) -> Outcome {
    for warning in &restored.warnings {
        output::say(&format!("\nWARNING: {}", output::advice(warning)));
    }
    match restored.problem {
        None => Ok(Exit::Ok),
        Some(problem) => Err(problem),
    }
}

impl Display {
    fn show(&self, event: Event<'_>) {
        match event {
            Event::Resuming(restored) => {
                output::say(&format!("resuming the restore to {}", time::line(restored)));
            }
            Event::RawKeysMissing(raw_keys) => {
                if let Some(note) = raw_keys.note() {
                    output::say(&format!("note: when the log began, {note}"));
                }
            }
            Event::Warning(warning) => output::say(&format!("WARNING: {warning}")),
            Event::Writing {
                plan,
                progress,
                workers,
            } => {
                let uri = &plan.slices.uri;
                self.say(&format!("restoring {uri} to {}", time::line(plan.restored)));
                self.next(
                    Step::Writing(progress.clone(), workers.clone()),
                    progress::bytes(),
                );
            }
            Event::Written(written) => {
                self.next(Step::Done, ProgressBar::hidden());
                self.report_workers(written.workers.clone());
                let (report, elapsed) = (&written.report, written.elapsed);
                self.say(&format!(
                    "restored {} records in {:.1} s ({:.1} MB/s)",
                    report.written,
                    elapsed.as_secs_f64(),
                    time::mb_per_second(report.written_bytes, elapsed),
                ));
            }
        }
    }

    fn say(&self, line: &str) {
        if self.lines == Lines::Steps {
            self.bar.borrow().suspend(|| output::say(line));
        }
    }

    fn report_workers(&self, workers: Vec<WorkerReport>) {
        let before = self.reported.replace(workers.clone());
        for worker in workers.iter().filter(|worker| !before.contains(worker)) {
            self.say(&worker.to_string());
        }
        self.reported_at.set(Instant::now());
    }

    fn next(&self, step: Step, bar: ProgressBar) {
        self.bar.replace(bar).finish_and_clear();
        self.step.replace(step);
    }

    fn draw(&self) {
        if let Step::Writing(progress, workers) = &*self.step.borrow() {
            progress::draw_restore(&self.bar.borrow(), progress);
            if self.reported_at.get().elapsed() >= WORKER_REPORT_INTERVAL {
                self.report_workers(workers.reports());
            }
        }
    }
}
