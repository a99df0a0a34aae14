//! Checks that the archive in `storage.url` has no gaps: all of it twice a day, like `gaps`, and in between the part that the latest
//! state needs. The result is stored in the archive, where `status` and the alerts find it.

use std::time::Duration;

use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_recovery_window::assessment;

use crate::{CHECK_INTERVAL, Host, Job, Load};

/// Half of the age at which the last check raises an alert.
const WHOLE_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// The time between two checks of the latest state, each of which lists the objects since the newest snapshot.
const LATEST_INTERVAL: Duration = Duration::from_secs(30 * 60);

/// The periodic check for gaps.
#[derive(Default)]
pub struct Completeness {
    /// When this process last checked the whole archive.
    whole_checked: Option<Ts>,
}

impl<H: Host> Job<H> for Completeness {
    const FAILURE: &'static str = "the archive was not checked for gaps";

    fn pause(&self) -> Duration {
        self.whole_checked
            .map_or(CHECK_INTERVAL, |_| LATEST_INTERVAL)
    }

    fn pause_after_failures(&self, _: u32) -> Duration {
        CHECK_INTERVAL
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let (storage, name) = (host.open_archive()?, host.task_name().to_owned());
        let now = host.now().await?;
        let is_whole = self
            .whole_checked
            .is_none_or(|last| time::lag(now, last) >= WHOLE_INTERVAL);

        let checking = host.execute(Load::Data, async move |workspace| {
            let timeline = workspace.timeline(storage).await?;
            if let Some(gaps) = find_gaps(timeline, is_whole).await? {
                tracing::warn!(
                    task = name,
                    reason = gaps.one_line(),
                    "the archive has gaps"
                );
            }
            Ok(())
        });
        checking.await?;

        if is_whole {
            self.whole_checked = Some(now);
        }
        Ok(())
    }
}

/// Both checks record what they find.
async fn find_gaps(timeline: Timeline, is_whole: bool) -> Result<Option<Failure>, Failure> {
    if is_whole {
        let found = assessment::find_gaps(&timeline, &When::default()).await?;
        return Ok(found.completeness.require().err());
    }

    match LogSource::whole(timeline).open().await {
        Ok(_) => Ok(None),
        Err(failure) if matches!(failure.exit(), Exit::Gap | Exit::Damage) => Ok(Some(failure)),
        // `status` reports a missing snapshot.
        Err(failure) if failure.code == Code::NotProvenEmpty => Ok(None),
        Err(failure) => Err(failure),
    }
}
