//! Pins the log that the full backups of BR need.

use std::time::Duration;

use pitr_failure::Failure;
use pitr_reader::br::{self, Update};
use pitr_storage::SharedStorage;

use crate::{CHECK_INTERVAL, Host, Job, Load};

/// Shorter than the first pause of the retention job, which waits for this one.
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// Lists the full backups, and moves their pin.
pub struct BrBackups {
    url: String,
    open: Box<dyn Fn() -> Result<SharedStorage, Failure> + Send>,
    retention: Option<Duration>,
    interval: Duration,
    pause: Duration,
    has_listed: bool,
}

impl BrBackups {
    /// `open` opens the location `url`.
    pub fn new(
        url: String,
        open: impl Fn() -> Result<SharedStorage, Failure> + Send + 'static,
        retention: Option<Duration>,
        flush_interval: Duration,
    ) -> Self {
        BrBackups {
            url,
            open: Box::new(open),
            retention,
            interval: CHECK_INTERVAL.min(flush_interval * 2),
            pause: FIRST_PAUSE,
            has_listed: false,
        }
    }
}

impl<H: Host> Job<H> for BrBackups {
    const FAILURE: &'static str = "the full backups of BR were not listed";

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        self.interval
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        self.pause = self.interval;
        let (archive, backups) = (host.open_archive()?, (self.open)()?);
        let update = Update {
            backups,
            url: self.url.clone(),
            retention: self.retention,
            now: host.now().await?,
            checkpoint: host.checkpoint().await?,
            is_first: !self.has_listed,
        };
        host.execute(Load::Metadata, async move |workspace| {
            br::update(workspace.timeline(archive).await?.archive(), update).await
        })
        .await?;
        self.has_listed = true;
        Ok(())
    }
}
