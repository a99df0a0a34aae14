//! Runs the jobs of `serve` on the simulated cluster.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use pitr_archive::sorted::SortedReport;
use pitr_archive::states::STATES_DIR;
use pitr_catalog::{ListingCache, Timeline, catalog};
use pitr_encryption::Keys;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::finding::{Finding, FindingKind};
use pitr_jobs::{
    Answer, Check, Host, Job, Load, Part, Routine, Snapshots, SourceCluster, Step, Workspace,
};
use pitr_notation::ranges::{self, RawRange};
use pitr_recovery_window::ArchiveFacts;
use pitr_recovery_window::last_runs::LastRun;
use pitr_restore_worker::sst::Tables;
use pitr_snapshots::backup::SnapshotReport;
use pitr_snapshots::due;
use pitr_snapshots::request::SnapshotDue;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::task::{LocalSet, spawn_local};

use crate::oracle::{Bypass, Interval, Quality};
use crate::process::Process;
use crate::world::{CLUSTER_ID, DAY_MS};
use crate::{Invariant, Violation, World};

/// Some steps of the check job, with a test restore that is always due.
pub(crate) fn check_job(steps: &[Step]) -> Check {
    let routine = Routine {
        by_need: steps.contains(&Step::Keys),
        verify_interval: Duration::from_nanos(1),
        is_verify_default: true,
        audits: true,
        ..Routine::default()
    };
    let check = Check::new(routine, Duration::ZERO).unwrap();
    check.with_steps(|step| steps.contains(&step))
}

/// The cluster and the process at one instant.
pub(crate) struct ModelHost {
    archive: SharedStorage,
    keys: Keys,
    ranges: [RawRange; 1],
    pub now: Ts,
    checkpoint: Option<Ts>,
    process: Arc<Process>,
    temp_dir: PathBuf,
    tables: Tables,
    /// The end of the unlogged change for which PD has a request.
    pub requested_after: Option<Ts>,
    /// The stores take the snapshot when the job has returned.
    pub is_snapshot_requested: AtomicBool,
    /// Only the live audit has one.
    pub cluster: Option<Cluster>,
}

impl ModelHost {
    /// Runs a job once. Dropping the future kills it.
    pub async fn run(&self, mut job: impl Job<Self>) -> Result<(), Failure> {
        self.run_again(&mut job).await
    }

    /// The same for a job that remembers its earlier runs.
    pub async fn run_again(&self, job: &mut impl Job<Self>) -> Result<(), Failure> {
        LocalSet::new().run_until(Box::pin(job.run(self))).await
    }

    /// Repeats a job for as long as it asks for a shorter pause than at its start.
    pub async fn run_until_idle(&self, mut job: impl Job<Self>) -> Result<(), Failure> {
        let idle_pause = job.pause();
        loop {
            self.run_again(&mut job).await?;
            if job.pause() >= idle_pause {
                return Ok(());
            }
        }
    }
}

impl World {
    pub(crate) fn host(&self) -> ModelHost {
        self.host_of(self.storage.clone())
    }

    /// The same with a wrapper around the storage.
    pub(crate) fn host_of(&self, storage: SharedStorage) -> ModelHost {
        ModelHost {
            archive: self.keys.open(storage),
            keys: self.keys.clone(),
            ranges: [ranges::everything()],
            now: Ts::compose(self.now_ms, 0),
            checkpoint: self.model.oracle.log_end,
            process: self.process.clone(),
            temp_dir: self.temp_dir(),
            tables: self.tables.clone(),
            requested_after: None,
            is_snapshot_requested: AtomicBool::new(false),
            cluster: None,
        }
    }

    /// The job must take a daily snapshot, one whenever new commits could not be restored exactly, and no other.
    pub(crate) async fn run_snapshot_job(&mut self) -> Result<(), Violation> {
        let (mut host, oracle) = (self.host(), &self.model.oracle);
        // Every other request is lost. The job must then find the need in the archive, but may limit itself to one snapshot an hour.
        if self.times.len().is_multiple_of(2) && oracle.future() == Quality::Inexact {
            host.requested_after = oracle.bypasses.last().map(|(_, times)| times.up_to);
        }
        let max_age_ms = match (oracle.future(), host.requested_after) {
            (Quality::Refused, _) | (_, Some(_)) => 0,
            (Quality::Inexact, None) => DAY_MS / 24,
            _ => DAY_MS,
        };
        if let Err(failure) = host
            .run(Snapshots::new(Duration::from_millis(DAY_MS), None, true))
            .await
        {
            return self.check_failure(&failure);
        }
        let is_requested = host.is_snapshot_requested.into_inner();
        let is_recent = |at: Ts| self.now_ms - at.physical_ms() < max_age_ms;
        let is_needed = !oracle
            .bases
            .iter()
            .any(|base| base.folder.is_some() && !base.is_derived && is_recent(base.at));
        let is_superfluous = !is_needed
            && oracle
                .clean_snapshot(Ts::MAX)
                .is_some_and(|base| !base.is_expired && is_recent(base.at));
        if !self.was_harmed
            && if is_requested {
                is_superfluous
            } else {
                is_needed
            }
        {
            return Invariant::SnapshotsFollowNeed
                .violated(format!("requested: {is_requested}, needed: {is_needed}"));
        }
        if self.resumable_snapshot().is_some() {
            self.resume_snapshot().await;
        } else if is_requested {
            self.snapshot(false).await;
        }
        Ok(())
    }

    /// In a sequence, every change that bypasses the log is recorded when it occurs. So the audit must find nothing new, but it
    /// may date a lost transaction that a comparison with the cluster has found.
    pub(crate) async fn run_audit_job(&mut self) -> Result<(), Violation> {
        self.now_ms += 10 * 60_000;
        // Two audits that differ in a row make the later log unproven.
        let bypasses = self.model.oracle.bypasses.iter();
        let mut lost = bypasses.filter(|(bypass, _)| matches!(bypass, Bypass::LostTransaction(_)));
        if let Some((_, second)) = lost.nth(1) {
            let later = Interval::new(second.after, Ts::MAX);
            self.model.oracle.unaudited.push(later);
        }

        let findings = async || {
            let archive = catalog::open(&self.shared()).await?;
            Ok::<_, Failure>(archive.catalog().findings().to_vec())
        };
        let auditing = async {
            let known = findings().await?;
            if let Err(failure) = self
                .host()
                .run(check_job(&[Step::Audit, Step::Comparison]))
                .await
                && !self.may_be_unconfirmed(&failure)
            {
                return Err(failure);
            }

            let mut found = findings().await?;
            found.retain(|finding| !known.contains(finding));
            Ok::<_, Failure>(found)
        };

        match auditing.await {
            Ok(found)
                if found
                    .iter()
                    .all(|it| self.has_lost(it) || self.may_be_uncompared(it)) =>
            {
                let (uncompared, differences): (Vec<_>, Vec<_>) = found
                    .into_iter()
                    .partition(|it| it.kind == FindingKind::Uncompared);
                let times = uncompared.iter().map(|it| Interval::new(it.from, it.to));
                self.model.oracle.unaudited.extend(times);
                self.date_lost_transactions(&differences);
                Ok(())
            }
            Ok(found) => Invariant::NoFalseAlarm.violated(format!("the audit finds {found:?}")),
            Err(failure) => self.check_failure(&failure),
        }
    }

    /// Damage prevents a comparison. So does another change that bypassed the log, because it may hide a deletion.
    fn may_be_uncompared(&self, finding: &Finding) -> bool {
        let oracle = &self.model.oracle;
        let snapshot = oracle.bases.iter().find(|base| base.at == finding.to);
        let audited = Interval::new(
            finding.from,
            snapshot.map_or(finding.to, |base| base.read_until),
        );
        finding.kind == FindingKind::Uncompared
            && (self.was_harmed
                || oracle
                    .bypasses
                    .iter()
                    .any(|(_, times)| times.overlaps(audited)))
    }

    /// A truncation audits the log of the long-term states, with the same limits.
    pub(crate) fn allow_failed_audits(&mut self) {
        if !self
            .storage
            .contents()
            .objects
            .keys()
            .any(|path| path.starts_with(STATES_DIR))
        {
            return;
        }
        let bases = self
            .model
            .oracle
            .bases
            .iter()
            .filter(|base| !base.is_derived);
        let times: Vec<_> = bases.map(|base| base.at).collect();
        for pair in times.windows(2) {
            if self.may_be_uncompared(&Finding::new(
                FindingKind::Uncompared,
                (pair[0], pair[1]),
                "",
            )) {
                self.model
                    .oracle
                    .unaudited
                    .push(Interval::new(pair[0], pair[1]));
            }
        }
    }

    fn has_lost(&self, finding: &Finding) -> bool {
        self.model.oracle.bypasses.iter().any(|(bypass, times)| {
            let key = bypass.keys()[0];
            // The findings of an encrypted archive must not show more of a key than its first byte.
            let start = if self.keys.is_empty() { key } else { &key[..1] };
            matches!(bypass, Bypass::LostTransaction(_))
                && finding.start == start
                && finding.from <= times.up_to
                && times.after < finding.to
        })
    }

    /// From its commit on, and not only from the comparison, the times of an audited loss must be inexact.
    fn date_lost_transactions(&mut self, audited: &[Finding]) {
        for position in 0..self.model.oracle.bypasses.len() {
            let (bypass, _) = self.model.oracle.bypasses[position];
            let Bypass::LostTransaction(compared) = bypass else {
                continue;
            };
            let is_lost_key = |key: &[u8]| key == bypass.keys()[0].as_bytes();
            let version = self
                .model
                .versions_at(compared)
                .find(|(key, ..)| is_lost_key(key));
            if let Some((_, commit, _)) = version
                && audited
                    .iter()
                    .any(|found| found.from < commit && commit <= found.to)
            {
                self.model.oracle.bypasses[position].0 = Bypass::LostTransaction(commit);
            }
        }
    }

    /// `status` reads no meta and lists no log file, so it depends on this job to hear of a loss.
    pub(crate) async fn run_latest_check_job(&self) -> Result<(), Violation> {
        // The first run checks the whole archive, at a time when that was intact.
        let intact = self.storage.fork();
        intact.contents().repair();
        let earlier = ModelHost {
            archive: self.keys.open(intact),
            now: Ts::compose(self.now_ms - 3_600_000, 0),
            ..self.host()
        };

        let checking = async {
            let mut job = check_job(&[Step::Listing]);
            earlier.run_again(&mut job).await?;
            self.host().run_again(&mut job).await?;

            let timeline = self.timeline(self.shared()).await?;
            Ok::<_, Failure>(ArchiveFacts::read(&timeline).await?.window())
        };
        let window = match checking.await {
            Ok(window) => window,
            Err(failure) => return self.check_failure(&failure),
        };

        let offered = window.restorable().last().map(|stretch| stretch.to.ts());
        if let Some(at) = offered.filter(|_| offered == window.latest() && !self.has_silent_damage)
            && let Err(failure) = self.probe(at).await?
        {
            return Invariant::RestorableIsRestored
                .violated(format!("{at} is called restorable: {failure}"));
        }
        Ok(())
    }
}

#[async_trait]
impl SourceCluster for ModelHost {
    fn cluster_id(&self) -> u64 {
        CLUSTER_ID
    }

    fn cluster(&self) -> Option<Cluster> {
        self.cluster.clone()
    }

    async fn now(&self) -> Result<Ts, Failure> {
        Ok(self.now)
    }

    async fn checkpoint(&self) -> Result<Option<Ts>, Failure> {
        Ok(self.checkpoint)
    }

    async fn last_uncovered_import(&self, _: &SharedStorage) -> Result<Option<Ts>, Failure> {
        Ok(None)
    }

    async fn requested_snapshot(&self, _: &SharedStorage) -> Result<Option<SnapshotDue>, Failure> {
        Ok(self.requested_after.map(|after| SnapshotDue {
            after: after.get(),
            may_be_ddl: false,
            reason: String::new(),
            is_repeated: false,
        }))
    }

    async fn end_aborted_restores(&self, _: &SharedStorage) -> Result<(), Failure> {
        Ok(())
    }

    async fn ensure_snapshot(&self, max_age: Duration) -> Result<Option<SnapshotReport>, Failure> {
        let timeline = Timeline::open_probing(self.archive.clone(), self.process.env()).await?;
        self.is_snapshot_requested.store(
            due::is_needed(&timeline, self.now, Some(max_age)).await?,
            Relaxed,
        );
        Ok(None)
    }
}

#[async_trait]
impl Host for ModelHost {
    fn task_name(&self) -> &str {
        "model"
    }

    fn ranges(&self) -> &[RawRange] {
        &self.ranges
    }

    fn open_archive(&self) -> Result<SharedStorage, Failure> {
        Ok(self.archive.clone())
    }

    fn keys(&self) -> Result<Keys, Failure> {
        Ok(self.keys.clone())
    }

    async fn execute<T, W>(
        &self,
        _: Load,
        work: impl FnOnce(Workspace) -> W + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Default + Send + 'static,
        W: Future<Output = Result<T, Failure>> + 'static,
    {
        let workspace = Workspace {
            env: self.process.env(),
            temp_dir: self.temp_dir.clone(),
            tables: Some(self.tables.clone()),
        };
        spawn_local(work(workspace)).await.unwrap()
    }

    /// Parts and answers take the form in which they pass through PD.
    async fn complete(&self, _: &'static str, parts: Vec<Part>) -> Result<Vec<Answer>, Failure> {
        let (mut answers, listings) = (Vec::new(), ListingCache::default());
        for part in parts {
            let part: Part = serde_json::from_value(serde_json::to_value(part).unwrap()).unwrap();
            answers.push(part.run(self, Load::Data, listings.clone()).await?);
        }
        Ok(answers)
    }

    fn min_part_bytes(&self) -> u64 {
        1
    }

    fn report_snapshots(&self, _: u64, _: Option<&Failure>) {}

    fn report_verifications(&self, _: Vec<LastRun>) {}

    fn sorted_part_reporter(&self) -> Box<dyn Fn(&SortedReport) + Send> {
        Box::new(|_| ())
    }
}
