//! Keeps the key ring complete, so that each of its keys opens what [TiKV or an older release](sharing) has encrypted for one master key.

use std::time::Duration;

use pitr_cluster::tasks::Task;
use pitr_encryption::{rotation, sharing};
use pitr_format::Ts;
use pitr_operations::Source;
use pitr_operations::failure::Failure;
use pitr_operations::storage::keys_of_task;

use super::runner::Job;
use super::{CHECK_INTERVAL, JobRunner};
use crate::admin::metrics::Upkeep;
use crate::storage;

const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// TiKV's default flush interval.
const INTERVAL: Duration = Duration::from_secs(180);

pub(super) struct KeyRingJob {
    /// The checkpoint before the last successful run. A meta that is uploaded later has a later time in its name.
    checked_until: Option<Ts>,
}

impl KeyRingJob {
    pub fn new(task: &Task) -> Option<Self> {
        task.is_encrypted().then_some(KeyRingJob {
            checked_until: None,
        })
    }
}

impl Job for KeyRingJob {
    const WORK: Option<Upkeep> = Some(Upkeep::KeyRing);
    const FAILURE: &'static str = "the key ring is not up to date, so recent log files may open only with the master key that wrote them";

    fn pause(&self) -> Duration {
        self.checked_until.map_or(FIRST_PAUSE, |_| INTERVAL)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, runner: &JobRunner, task: &Task) -> Result<(), Failure> {
        // Sidecars of this release encrypt for all keys, so one pass is enough.
        if self.checked_until.is_some() && runner.config.source != Source::Builtin {
            return Ok(());
        }
        let archive = (runner.open_storage)(&task.info)?;
        let keys = keys_of_task(&task.info, &storage::keys_of(&runner.config))?;
        let checkpoint = runner.cluster.tasks.global_checkpoint(&task.name).await?;
        let since = self.checked_until;
        let working = runner.memory.run_on_metadata(async move |_| {
            rotation::record_arns(&archive, &keys).await?;
            sharing::share_used_keys(&archive, &keys, since).await?;
            Ok(true)
        });
        if working.await? {
            self.checked_until = Some(checkpoint.unwrap_or_default());
        }
        Ok(())
    }
}
