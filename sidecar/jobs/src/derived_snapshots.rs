//! Makes a new snapshot of the archive of each task, without reading the cluster, once the log has grown by a share of the last one. Only in
//! one process.

use std::sync::Arc;
use std::time::Duration;

use pitr_failure::Failure;
use pitr_reader::LogSource;
use pitr_snapshots::derived_snapshot;
use pitr_snapshots::derived_snapshot::growth::Growth;

use crate::host::on_timeline;
use crate::{CHECK_INTERVAL, Host, Job, Load};

/// A check is worth its requests only after some flushes.
const FLUSHES_PER_CHECK: u32 = 4;

/// Creates snapshots from the archive.
pub struct DerivedSnapshots {
    growth_percent: u32,
    min_bytes: u64,
    check_interval: Duration,
}

impl DerivedSnapshots {
    /// A snapshot is due when the log has grown by `growth_percent` of the last one, and by at least `min_bytes`.
    pub fn new(growth_percent: u32, min_bytes: u64, flush_interval: Duration) -> Self {
        DerivedSnapshots {
            growth_percent,
            min_bytes,
            check_interval: CHECK_INTERVAL.min(flush_interval * FLUSHES_PER_CHECK),
        }
    }
}

impl<H: Host> Job<H> for DerivedSnapshots {
    const FAILURE: &'static str = "no snapshot was created from the archive";

    fn pause(&self) -> Duration {
        self.check_interval
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let storage = host.open_archive()?;
        if !Growth::read(&storage)
            .await?
            .exceeds(self.growth_percent, self.min_bytes)
        {
            return Ok(());
        }
        let name = host.task_name().to_owned();
        let making = on_timeline(host, Load::Data, async move |timeline| {
            let temp_dir = timeline.temp_dir.clone().unwrap_or_default();
            let made = derived_snapshot::make(LogSource::whole(timeline), temp_dir, Arc::default())
                .await?;
            tracing::info!(
                task = name,
                at = %made.at,
                bytes = made.stored_bytes,
                referenced_bytes = made.referenced_bytes,
                "a snapshot was created from the archive"
            );
            Ok(())
        });
        making.await
    }
}
