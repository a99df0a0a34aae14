//! Summarizes each new snapshot, so that a restore does not have to read it. Only in one process.

use std::time::Duration;

use pitr_env::SystemClock;
use pitr_failure::Failure;
use pitr_operations::snapshot::summarizer::Summarizer;

use crate::{Host, Job, Load};

/// With nothing to do, a check reads the catalog and the size of one summary.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// Lets other jobs that read data have their turn.
const PAUSE_BETWEEN_STEPS: Duration = Duration::from_millis(100);
/// Files that are read before the summary is stored. A restart repeats at most this much.
const STEP_BYTES: u64 = 2 << 30;

/// Completes the summaries of all snapshots.
pub struct Summaries {
    summarizer: Summarizer,
    step_bytes: u64,
    is_busy: bool,
}

impl Summaries {
    /// Each run reads about `step_bytes` of files.
    pub fn new(step_bytes: u64) -> Self {
        Summaries {
            summarizer: Summarizer::default(),
            step_bytes,
            is_busy: false,
        }
    }
}

impl Default for Summaries {
    fn default() -> Self {
        Summaries::new(STEP_BYTES)
    }
}

impl<H: Host> Job<H> for Summaries {
    const FAILURE: &'static str =
        "a snapshot was not summarized, so a restore from it takes longer";

    fn pause(&self) -> Duration {
        if self.is_busy {
            PAUSE_BETWEEN_STEPS
        } else {
            IDLE_PAUSE
        }
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        self.is_busy = false;
        let storage = host.open_archive()?;
        let catalog = pitr_archive::catalog::read(storage.as_ref(), &SystemClock::new())
            .await?
            .catalog;
        let Some(pending) = self.summarizer.next(&storage, &catalog).await? else {
            return Ok(());
        };
        let (mut summarizer, step_bytes) = (self.summarizer.clone(), self.step_bytes);
        let step = host.execute(Load::Data, async move |workspace| {
            let timeline = workspace.timeline(storage).await?;
            summarizer
                .step(&timeline, pending, step_bytes, &workspace.temp_dir)
                .await?;
            Ok(summarizer)
        });
        self.summarizer = step.await?;
        self.is_busy = true;
        Ok(())
    }
}
