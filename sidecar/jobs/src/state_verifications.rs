//! Reads all long-term states at least every [`states::VERIFY_PERIOD`]. Only in one process. The results are in their index.

use std::time::Duration;

use pitr_catalog::catalog;
use pitr_catalog::states::{losses, store};
use pitr_failure::Failure;
use pitr_notation::time;
use pitr_retention::states;

use crate::{CHECK_INTERVAL, Host, Job, Load};

const INTERVAL: Duration = Duration::from_secs(3600);

/// Verifies the long-term states.
#[derive(Default)]
pub struct StateVerifications {
    has_run: bool,
}

impl StateVerifications {
    /// Checks hourly whether a verification is due.
    pub fn new() -> Self {
        StateVerifications::default()
    }
}

impl<H: Host> Job<H> for StateVerifications {
    const FAILURE: &'static str = "the long-term states were not verified";

    fn pause(&self) -> Duration {
        // The first check is early, so that a process which is restarted often verifies at all.
        if self.has_run {
            INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let is_first_run = !std::mem::replace(&mut self.has_run, true);
        let storage = host.open_archive()?;
        let archive = catalog::open(&storage).await?;
        let index = store::read(&storage).await?;
        // Lost states are in no metric, so the failure of this job raises their alert.
        let result = losses::check(&archive, &index);
        if index.is_lost() || (is_first_run && index.generation > 0) {
            // A lost index makes every reader read the records of all states. Version 0.3.0 has not registered its states.
            let storage = storage.clone();
            host.execute(Load::Metadata, async move |_| {
                losses::register(&storage, &store::update(&storage, |_| Ok(())).await?).await;
                Ok(())
            })
            .await?;
        }
        if !states::is_verification_due(&index, time::local_now()) {
            return result;
        }

        let damage = host
            .execute(Load::Data, async move |workspace| {
                let timeline = workspace.timeline(storage).await?;
                states::verify_due(&timeline, &workspace.temp_dir, time::local_now()).await
            })
            .await?;
        // Damage is a result, not a failure of the job: the index records it until it is repaired.
        if let Some(first) = damage.first() {
            tracing::warn!(
                task = host.task_name(),
                objects = damage.len(),
                object = %first.object,
                reason = %first.what,
                "long-term states are damaged; `tikv-pitr status` lists them"
            );
        }
        result
    }
}
