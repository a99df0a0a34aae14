//! Keeps the key ring complete, so that each of its keys opens what [TiKV or an older release](sharing) has encrypted for one master key.

use std::time::Duration;

use pitr_encryption::{rotation, sharing};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_tikv::Source;

use crate::{CHECK_INTERVAL, Host, Job, Load};

const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// TiKV's default flush interval.
const INTERVAL: Duration = Duration::from_secs(180);

/// Maintains the key ring of an encrypted archive.
pub struct KeyRingJob {
    source: Source,
    /// The checkpoint before the last successful run. A meta that is uploaded later has a later time in its name.
    checked_until: Option<Ts>,
}

impl KeyRingJob {
    /// `source` is the writer of the log.
    pub fn new(source: Source) -> Self {
        KeyRingJob {
            source,
            checked_until: None,
        }
    }
}

impl<H: Host> Job<H> for KeyRingJob {
    const FAILURE: &'static str = "the key ring is not up to date, so recent log files may open only with the master key that wrote them";

    fn pause(&self) -> Duration {
        self.checked_until.map_or(FIRST_PAUSE, |_| INTERVAL)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        // Sidecars of this release encrypt for all keys, so one pass is enough.
        if self.checked_until.is_some() && self.source != Source::Builtin {
            return Ok(());
        }
        let archive = host.open_archive()?;
        let keys = host.keys()?;
        let checkpoint = host.checkpoint().await?;
        let since = self.checked_until;
        let working = host.execute(Load::Metadata, async move |_| {
            // A key that does not answer must not keep the others from being shared.
            let recorded = rotation::record_arns(&archive, &keys).await;
            sharing::share_used_keys(&archive, &keys, since).await?;
            recorded?;
            Ok(true)
        });
        if working.await? {
            self.checked_until = Some(checkpoint.unwrap_or_default());
        }
        Ok(())
    }
}
