//! Reads all long-term states at least every [`states::VERIFY_PERIOD`]. The results are in their index, because they outlast the log.

use std::time::Duration;

use pitr_catalog::catalog;
use pitr_catalog::states::{losses, store};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_retention::states;

use super::Context;
use crate::host::on_timeline;
use crate::{Host, Load};

const INTERVAL: Duration = Duration::from_secs(3600);

/// When this process has last found the states in order.
#[derive(Default)]
pub(super) struct Schedule(Ts);

impl Schedule {
    pub async fn run(&mut self, context: &Context<'_, impl Host>) -> Result<bool, Failure> {
        if time::lag(context.now, self.0) < INTERVAL {
            return Ok(false);
        }
        verify(context.host, self.0.is_zero()).await?;
        self.0 = context.now;
        Ok(true)
    }
}

async fn verify(host: &impl Host, is_first_run: bool) -> Result<(), Failure> {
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

    let verifying = on_timeline(host, Load::Data, async |timeline| {
        let temp_dir = timeline.temp_dir.clone().unwrap_or_default();
        states::verify_due(&timeline, &temp_dir, time::local_now()).await
    });
    let damage = verifying.await?;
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
