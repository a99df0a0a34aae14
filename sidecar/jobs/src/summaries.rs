//! Summarizes each new snapshot, so that a restore does not have to read it.

use std::time::Duration;

use pitr_failure::Failure;
use pitr_snapshots::summarizer::{self, Summarizer};

use crate::host::{on_timeline, read_catalog};
use crate::parts::{self, Part};
use crate::{Host, Job, Load};

/// With nothing to do, a check reads the catalog and the size of one summary.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// Lets other jobs that read data have their turn.
const PAUSE_BETWEEN_STEPS: Duration = Duration::from_millis(100);
/// Files that are read before the summary is stored. A restart repeats at most this much.
const STEP_BYTES: u64 = 2 << 30;

/// Parts whose results wait in PD before they are stored. Each has at most 128 KiB.
const PARTS_PER_BATCH: usize = 256;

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
    /// Most runs have nothing to write.
    const CHECKS_OWNER: bool = true;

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
        let catalog = read_catalog(host).await?;
        let Some(pending) = self.summarizer.next(&storage, &catalog).await? else {
            return Ok(());
        };
        host.require_owner().await?;
        let _turn = host.summary_turn().await;
        if !self.summarizer.has_begun(&pending) {
            summarize_in_parts(host, &pending.folder).await?;
        }

        // This reads a small snapshot, and whatever the parts have left out.
        let (mut summarizer, step_bytes) = (self.summarizer.clone(), self.step_bytes);
        let step = on_timeline(host, Load::Data, async move |timeline| {
            let temp_dir = timeline.temp_dir.clone().unwrap_or_default();
            summarizer
                .step(&timeline, pending, step_bytes, &temp_dir)
                .await?;
            Ok(summarizer)
        });
        self.summarizer = step.await?;
        self.is_busy = true;
        Ok(())
    }
}

async fn summarize_in_parts(host: &impl Host, folder: &str) -> Result<(), Failure> {
    let (own, min_bytes) = (folder.to_owned(), host.min_part_bytes());
    let missing = on_timeline(host, Load::Metadata, async move |timeline| {
        summarizer::missing_parts(&timeline, &own, min_bytes).await
    })
    .await?;
    if missing.len() < 2 {
        return Ok(());
    }
    for batch in missing.chunks(PARTS_PER_BATCH) {
        let folder = folder.to_owned();
        let work = batch
            .iter()
            .map(|keys| Part::Summarize(folder.clone(), keys.clone()))
            .collect();
        let (found, _) = parts::complete(host, "summaries", work).await?;
        let found: Vec<_> = batch.iter().cloned().zip(found).collect();
        on_timeline(host, Load::Metadata, async move |timeline| {
            summarizer::add_parts(&timeline, &folder, &found).await
        })
        .await?;
    }
    Ok(())
}
