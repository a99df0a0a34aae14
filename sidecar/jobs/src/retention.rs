//! Deletes the snapshots and the log that no point in time within `retention` needs. Only in the archive that `storage.url` names.

use std::time::Duration;

use pitr_authority::{AuthorityError, archive_identity};
use pitr_catalog::running::require_deletions;
use pitr_catalog::states::PolicyChange;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_notation::time;
use pitr_reader::br;
use pitr_retention::long_term::store_policy;
use pitr_retention::period::{Expired, Expiry};
use pitr_retention::{Safeguards, require_intact};
use pitr_storage::SharedStorage;

use crate::check::read_snapshot;
use crate::host::{on_timeline, read_catalog};
use crate::promises;
use crate::{Host, Job, Load, Routine, backoff};

pub(crate) const NAME: &str = "retention";
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// How soon the job notices the decision for which it waits.
const DECISION_INTERVAL: Duration = Duration::from_secs(60);
/// Runs per retention period, at least: two for each snapshot that is taken by default.
const RUNS_PER_PERIOD: u32 = 14;
/// A resumed job may have results of any age. Those that are older than this do not prove that a snapshot is intact.
const MAX_READ_AGE: Duration = Duration::from_secs(2 * 24 * 3600);

/// Applies the retention period.
pub struct RetentionJob {
    period: Duration,
    pause: Duration,
    needs_br_pin: bool,
    protects_logs_of_br: bool,
    policy: PolicyChange,
    routine: Routine,
    owner: String,
    /// The last run has failed for want of a command.
    awaits_user: bool,
    /// The period is shorter than the stored one, and applies because the storage was full.
    frees_storage: bool,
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
            protects_logs_of_br: false,
            policy: PolicyChange::default(),
            routine: Routine::default(),
            owner: String::new(),
            awaits_user: false,
            frees_storage: false,
            deleted_before: None,
        }
    }

    /// Makes it cooperate with the audit, and retain two snapshots if they follow the need.
    #[must_use]
    pub fn with_routine(self, routine: Routine) -> Self {
        RetentionJob { routine, ..self }
    }

    /// Names the process whose settings ask for the period. Only that one may shorten it, and only to free a full storage.
    #[must_use]
    pub fn with_owner(self, owner: String) -> Self {
        RetentionJob { owner, ..self }
    }

    async fn store_period(&mut self, host: &impl Host, catalog: &Catalog) -> Result<(), Failure> {
        promises::store_period(
            host,
            catalog,
            self.period,
            &self.owner,
            &mut self.frees_storage,
        )
        .await
    }

    async fn expire(&self, host: &impl Host, expiry: Expiry) -> Result<Expired, Failure> {
        let needs_br_pin = self.needs_br_pin;
        on_timeline(host, Load::Data, async move |timeline| {
            if needs_br_pin {
                br::require_pin(timeline.archive()).await?;
            }
            expiry.run(timeline).await
        })
        .await
    }

    /// If set, nothing is deleted unless [`BrBackups`](crate::BrBackups) has run recently.
    #[must_use]
    pub fn with_br_backups(self, needs_br_pin: bool) -> Self {
        RetentionJob {
            needs_br_pin,
            ..self
        }
    }

    /// If set, nothing is deleted from a log that BR began, unless [its backups are known](Self::with_br_backups).
    #[must_use]
    pub fn protecting_logs_of_br(self, protects_logs_of_br: bool) -> Self {
        RetentionJob {
            protects_logs_of_br,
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

    fn pause_after_failures(&self, failures: u32) -> Duration {
        if self.awaits_user {
            self.pause.min(DECISION_INTERVAL)
        } else {
            backoff(self.pause, failures)
        }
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
        if self.protects_logs_of_br && !self.needs_br_pin {
            refuse_log_of_br(&storage).await?;
        }
        require_deletions(&storage).await?;

        let (catalog, now) = (read_catalog(host).await?, host.now().await?);
        let promised = self.store_period(host, &catalog).await;
        let allowed = promised.and(promises::require_no_lost_pins(&catalog, &storage.uri()));
        self.awaits_user = allowed
            .as_ref()
            .is_err_and(|it| it.code == Code::RetentionAwaitsDecision);
        allowed?;

        let is_by_need = self.routine.by_need;
        let audited = is_by_need.then(|| audited_snapshots(&catalog, now));
        let known_checkpoint = host.checkpoint().await?;
        let is_log_running = known_checkpoint.is_some_and(|at| time::lag(now, at) < MAX_INTERVAL);
        // On a full storage, the snapshot or the audit for which expired data waits needs the space of that data. Stores report this in
        // many ways, so any failure ends the wait too.
        let is_full = self.frees_storage
            || (!is_log_running && promises::is_full(&storage).await == Ok(true));
        let can_wait = !is_full && (is_log_running || !host.do_snapshots_or_checks_fail());
        let mut expiry = Expiry {
            period: self.period,
            known_checkpoint,
            deleted_before: self.deleted_before,
            safeguards: Safeguards {
                two_snapshots: is_by_need && can_wait,
                pending_audit: self.routine.audits && can_wait,
                failed_restore: self.routine.cadence().reads_back && !is_full,
            },
            intact: Some(audited.unwrap_or_default()),
            until: None,
        };
        let mut expired = self.expire(host, expiry.clone()).await?;

        // Waiting for the audit that reads the same snapshot saves a pass. But a log that has stopped may need the space.
        let waits = is_by_need
            && is_log_running
            && expired
                .read_by_audit_of
                .is_some_and(|at| time::lag(now, at) < self.period / 4);
        if let Some((at, folder)) = expired.unread.take().filter(|_| !waits) {
            let (damage, began) = read_snapshot(host, NAME, &folder, |_| None).await?;
            require_intact(damage, &storage.uri())?;
            require_recent(time::lag(now, began), &folder)?;
            expiry.intact = Some(vec![(folder, Duration::ZERO)]);
            expired = self.expire(host, expiry.clone()).await?;
            // A pin has moved past the next snapshot meanwhile, and may do so during every read.
            if expired.unread.is_some() {
                expiry.until = Some(at);
                expired = self.expire(host, expiry).await?;
            }
        }
        if self.frees_storage {
            self.store_period(host, &read_catalog(host).await?).await?;
        }
        self.deleted_before = expired.deleted_before;
        self.pause = MAX_INTERVAL.min(self.period / RUNS_PER_PERIOD);
        Ok(())
    }
}

/// Only our own start probes the ranges of a log.
async fn refuse_log_of_br(storage: &SharedStorage) -> Result<(), Failure> {
    let archive = pitr_catalog::catalog::open(storage).await?;
    if archive.info.start_probe.is_some() {
        return Ok(());
    }
    let what = "BR began this log, and `--retention` could delete what its full backups need";
    Err(Failure::new(Code::RetentionAwaitsDecision, what)
        .at(storage.uri())
        .effect("nothing is deleted, and the log continues")
        .action("restart `serve` with `--br-backups URL`, the location of the full backups, or with `--br-backups none` if you do not restore with BR"))
}

/// The next run reads the snapshot from the start. If that is always interrupted, `status` has to show why the storage grows.
fn require_recent(age: Duration, folder: &str) -> Result<(), Failure> {
    if age < MAX_READ_AGE {
        return Ok(());
    }
    Err(Failure::new(
        Code::NotReady,
        "the check of the snapshot that replaces expired data was resumed after more than two days",
    )
    .at(folder)
    .effect("nothing was deleted, and the check starts again")
    .action("if this repeats, raise `job-cpu-limit`, or restart `serve` less often"))
}

/// Returns the folders of the snapshots that an audit has found intact, and how long ago that ended.
fn audited_snapshots(catalog: &Catalog, now: Ts) -> Vec<(String, Duration)> {
    let readings = catalog.evidence.snapshots.iter();
    readings
        .filter(|(_, read)| read.audited <= now && time::lag(now, read.began) < MAX_READ_AGE)
        .map(|(folder, read)| (folder.clone(), time::lag(now, read.audited)))
        .collect()
}

#[cfg(test)]
mod tests {
    use pitr_format::catalog::evidence::Reading;

    use super::*;

    #[test]
    fn a_read_that_is_too_old_fails_the_job() {
        assert!(require_recent(MAX_READ_AGE / 2, "bases/7/").is_ok());
        assert_eq!(
            require_recent(MAX_READ_AGE, "bases/7/").unwrap_err().place,
            "bases/7/"
        );
    }

    #[test]
    fn an_audit_that_was_resumed_after_days_is_no_proof() {
        let hour = |number: u64| Ts::compose(number * 3_600_000, 0);
        let mut catalog = Catalog::default();
        for (folder, began, audited) in
            [("recent", 53, 99), ("resumed", 52, 99), ("future", 99, 101)]
        {
            let (began, audited) = (hour(began), hour(audited));
            let readings = &mut catalog.evidence.snapshots;
            readings.insert(folder.to_owned(), Reading { began, audited });
        }

        let proven = audited_snapshots(&catalog, hour(100));

        assert_eq!(proven, [("recent".to_owned(), Duration::from_secs(3600))]);
    }
}
