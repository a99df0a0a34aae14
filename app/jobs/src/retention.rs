//! Deletes the snapshots and the log that no point in time within `retention` needs. Only in the archive that `storage.url` names.

use std::time::Duration;

use pitr_authority::{AuthorityError, archive_identity};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_operations::retention::long_term::store_policy;
use pitr_operations::retention::period::delete_expired;
use pitr_timeline::br;
use pitr_timeline::running::require_deletions;
use pitr_timeline::states::PolicyChange;

use crate::{Host, Job, Load};

const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// Runs per retention period, at least: two for each snapshot that is taken by default.
const RUNS_PER_PERIOD: u32 = 14;

/// Applies the retention period.
pub struct RetentionJob {
    period: Duration,
    pause: Duration,
    needs_br_pin: bool,
    policy: PolicyChange,
    /// Everything before this snapshot is deleted, so there is nothing to plan until the next one is old enough.
    deleted_before: Option<Ts>,
}

impl RetentionJob {
    /// Retains every point in time within `period`.
    pub fn new(period: Duration, flush_interval: Duration) -> Self {
        RetentionJob {
            period,
            // Soon, so that a process which is restarted often deletes at all; not at once, so that a mistyped period can be corrected.
            pause: flush_interval,
            needs_br_pin: false,
            policy: PolicyChange::default(),
            deleted_before: None,
        }
    }

    /// If set, nothing is deleted unless [`BrBackups`](crate::BrBackups) has run recently.
    #[must_use]
    pub fn with_br_backups(self, needs_br_pin: bool) -> Self {
        RetentionJob {
            needs_br_pin,
            ..self
        }
    }

    /// Stores these settings for long-term states before each run. Without them, the stored policy applies.
    #[must_use]
    pub fn with_policy(self, policy: PolicyChange) -> Self {
        RetentionJob { policy, ..self }
    }
}

impl<H: Host> Job<H> for RetentionJob {
    const FAILURE: &'static str = "data outside the retention period was not deleted";

    fn pause(&self) -> Duration {
        self.pause
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let storage = host.open_archive()?;
        // Unlike the claim, this is there from the start of the log.
        let (found, own) = (
            archive_identity::cluster_of(&storage).await?,
            host.cluster_id(),
        );
        if found != own {
            let uri = storage.uri();
            return Err(AuthorityError::OtherCluster { uri, found, own }.into());
        }
        if self.policy != PolicyChange::default() {
            let (storage, policy) = (storage.clone(), self.policy.clone());
            host.execute(Load::Metadata, async move |_| {
                store_policy(&storage, &policy).await.map(drop)
            })
            .await?;
        }
        // Reported from the first run on, not only once something has expired.
        require_deletions(&storage).await?;

        let RetentionJob {
            period,
            deleted_before,
            needs_br_pin,
            ..
        } = *self;
        let checkpoint = host.checkpoint().await?;
        self.deleted_before = host
            .execute(Load::Data, async move |workspace| {
                let timeline = workspace.timeline(storage).await?;
                if needs_br_pin {
                    br::require_pin(timeline.archive()).await?;
                }
                delete_expired(timeline, period, checkpoint, deleted_before).await
            })
            .await?;
        self.pause = MAX_INTERVAL.min(period / RUNS_PER_PERIOD);
        Ok(())
    }
}
