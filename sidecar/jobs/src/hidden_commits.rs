//! Searches for commits that sidecars never receive. The job of the snapshots reacts to the findings.

use std::time::Duration;

use pitr_checks::hidden_commits::{self, BYTES_PER_STEP, Search};
use pitr_failure::Failure;

use crate::host::on_timeline;
use crate::{Host, Job, Load};

const PAUSE: Duration = Duration::from_secs(120);

/// The search for commits that the change stream omits.
#[derive(Default)]
pub struct HiddenCommits {
    search: Search,
}

impl<H: Host> Job<H> for HiddenCommits {
    const FAILURE: &'static str =
        "the cluster was not searched for commits that the change stream omits";
    /// Most runs find nothing, and then need no request to the archive.
    const CHECKS_OWNER: bool = true;

    fn pause(&self) -> Duration {
        PAUSE
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let Some(cluster) = host.cluster() else {
            return Ok(());
        };
        // If the findings cannot be recorded, the next run reads the same keys.
        let mut search = self.search.clone();
        let commits = search
            .advance(&cluster, host.ranges(), BYTES_PER_STEP)
            .await?;

        if !commits.is_empty() {
            host.require_owner().await?;
            let recording = on_timeline(host, Load::Metadata, async move |timeline| {
                hidden_commits::record(&timeline, commits).await
            });
            if recording.await? {
                tracing::error!(
                    task = host.task_name(),
                    "the log lacks transactions with a `txn_source` of 256 or more; change the client, or let TiKV write the log"
                );
            }
        }
        self.search = search;
        Ok(())
    }
}
