//! Checks twice a day that the archive in `storage.url` has no gaps, like `gaps`. The result is stored in the archive, where `status` and
//! the alerts find it. A test restore covers only one point in time.

use std::time::Duration;

use pitr_failure::Failure;
use pitr_timeline::{When, assessment};

use crate::{CHECK_INTERVAL, Host, Job, Load};

/// Half of the age at which the last check raises an alert.
const INTERVAL: Duration = Duration::from_secs(12 * 3600);

/// The periodic check for gaps.
pub struct Completeness {
    pause: Duration,
}

impl Default for Completeness {
    fn default() -> Self {
        Completeness {
            pause: CHECK_INTERVAL,
        }
    }
}

impl<H: Host> Job<H> for Completeness {
    const FAILURE: &'static str = "the archive was not checked for gaps";

    fn pause(&self) -> Duration {
        self.pause
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let (storage, name) = (host.open_archive()?, host.task_name().to_owned());
        let checking = host.execute(Load::Data, async move |workspace| {
            let timeline = workspace.timeline(storage).await?;
            let found = assessment::find_gaps(&timeline, &When::default()).await?;
            if let Err(gaps) = found.completeness.require() {
                tracing::warn!(
                    task = name,
                    reason = gaps.one_line(),
                    "the archive has gaps"
                );
            }
            Ok(())
        });
        checking.await?;
        self.pause = INTERVAL;
        Ok(())
    }
}
