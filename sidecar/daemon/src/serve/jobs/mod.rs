//! Background work on the archive of a task. One [`JobRunner`] per process schedules all of it, reports its failures, and keeps it within
//! `memory-budget`.
//!
//! | Job | Runs in |
//! |---|---|
//! | those of [`pitr_jobs`], [`copy`], [`hazards`] | the candidate with the most settings for the archive |
//! | the parts of those that read much data | [every process](sharing) |
//! | [`LogSorting`] | the sidecar of each store, and that candidate for what they left |

mod copy;
mod default_sorting;
mod flush_pace;
mod hazards;
mod host;
mod memory;
mod missing_work;
mod record;
mod results;
mod runner;
mod settings;
mod sharing;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pitr_archive::sorted::StoreMetas;
use pitr_archive::sorted::pace::Limits;
use pitr_authority::process::host_name;
use pitr_budget::MemoryBudget;
use pitr_capture::OpenStorage;
use pitr_cluster::tasks::Task;
use pitr_jobs::{
    BrBackups, Check, DerivedSnapshots, Flushes, HiddenCommits, Index, KeyRingJob, LogSorting,
    RetentionJob, Snapshots, Summaries, VolumeSorting,
};
use pitr_snapshots::derived_snapshot::growth::MIN_CHANGES;
use pitr_storage::cloud::ConnectionPool;
use pitr_tasks::log::compact;
use pitr_tasks::log::job_reports::{DisabledChecks, JobSettings};
use pitr_tikv::Source;
use pitr_tikv::cluster::Cluster;

pub(super) use self::settings::Settings;
use super::reporting::Reports;
use crate::config::Config;
use crate::storage;
use copy::CopyJob;
use default_sorting::DefaultSorting;
use hazards::{PlaintextCheck, VersionCheck};
use host::{SnapshotReporting, TaskHost};
use memory::JobMemory;
use missing_work::MissingWork;
use upkeep::Upkeep;

/// What the jobs of all tasks share. Clones share the memory.
#[derive(Clone)]
pub(super) struct JobRunner {
    cluster: Cluster,
    config: Arc<Config>,
    open_storage: OpenStorage,
    connections: ConnectionPool,
    reports: Reports,
    memory: JobMemory,
}

impl JobRunner {
    /// `budget` is that of the whole process.
    pub fn new(
        config: &Config,
        cluster: &Cluster,
        reports: &Reports,
        budget: Arc<MemoryBudget>,
    ) -> Self {
        let temp_dir = config.temp_path.clone().unwrap_or_else(std::env::temp_dir);
        let connections = ConnectionPool::default();
        JobRunner {
            cluster: cluster.clone(),
            config: Arc::new(config.clone()),
            open_storage: storage::caching_opener(config, connections.clone()),
            connections,
            reports: reports.clone(),
            memory: JobMemory::new(budget, temp_dir),
        }
    }

    /// Runs the jobs of an archive that is assigned to this process, until the future is dropped. `others` are the settings of
    /// other processes.
    pub async fn run_for_archive(self, task: Task, others: Vec<Settings>) {
        let mut previous = record::previous(&self.cluster, &task, None).await;
        previous.jobs.retain(|job| !missing_work::has_reported(job));
        // Without it, the stores would not be asked to flush until it has been chosen again.
        let previous_pace = previous.settings.flush_pace;
        let own = Settings::of(&self.config, &task, host_name());
        let (merged, mut settings) = match &own {
            Some(own) => own.merge(&others),
            None => (Settings::default(), Settings::inherit(previous.settings)),
        };
        if settings.configured.is_empty() {
            settings.host = host_name();
        }
        settings.snapshot_rate_limit = merged.snapshot_rate_limit.or(self.config.snapshot_rate());

        let mut host = TaskHost::new(self, task, None, previous.jobs);
        host.snapshot_rate_limit = settings.snapshot_rate_limit;
        *host.flush_pace.lock() = previous_pace;
        let TaskHost { runner, task, .. } = &host;
        let config = &runner
            .config
            .with_snapshot_interval(merged.snapshot_interval);
        let is_protected = config.protects(task);
        let flush_interval = config.log_backup.flush_interval();
        let verify_interval = config.verify_restore_interval.get();

        let snapshots = Snapshots::new(
            config.snapshot_interval_of(task),
            config
                .snapshot_schedule
                .clone()
                .or_else(|| merged.snapshot_schedule.as_ref()?.parse().ok()),
            is_protected,
        );
        let derived = config
            .snapshot_from_archive_after
            .map(|growth| DerivedSnapshots::new(growth.get(), MIN_CHANGES, flush_interval));
        let routine = config.routine_of(task, merged.retention_seconds.map(Duration::from_secs));
        for conflict in &settings.conflicts {
            tracing::warn!(task = task.name, "{conflict}");
        }
        let mut missing = merged.missing(&settings);
        // These also run without `-s`.
        missing.retain(|(job, _)| match job {
            Upkeep::Snapshots => derived.is_none(),
            Upkeep::Verification => verify_interval.is_zero(),
            _ => true,
        });
        let is_missing = |job| missing.iter().any(|(other, _)| *other == job);
        let retention = merged.retention_seconds.map(|seconds| {
            RetentionJob::new(Duration::from_secs(seconds), flush_interval)
                .with_br_backups(
                    settings::br_backups_url(config).is_some() || is_missing(Upkeep::BrBackups),
                )
                .protecting_logs_of_br(!merged.ignores_br)
                .with_policy(merged.policy())
                .with_routine(routine)
                .with_owner(merged.retention_owner(&own.unwrap_or_default(), &others))
        });
        let copy_retention = merged.copy_retention_seconds.map(Duration::from_secs);
        let copy = CopyJob::new(config, task, copy_retention).filter(|_| !is_missing(Upkeep::Copy));
        let pause = flush_interval;
        let missing = join_all(
            missing
                .into_iter()
                .map(|(job, work)| host.repeat(job, Some(MissingWork { work, pause }))),
        );
        let br_backups = runner
            .br_backups(&merged)
            .filter(|_| is_protected || config.storage.url.is_none());
        let check = Check::new(routine, config.unlogged_check_interval.get());
        settings.disabled_checks = match (verify_interval.is_zero(), routine.audits) {
            (false, _) => None,
            (true, true) => Some(DisabledChecks::AllButAudit),
            (true, false) => Some(DisabledChecks::All),
        };
        let misses_commits =
            config.source == Source::Cdc && !config.unlogged_check_interval.get().is_zero();
        let key_ring = task.is_encrypted().then(|| KeyRingJob::new(config.source));
        let sorting = runner.sorting(Flushes::of_coordinator(config.source));
        let volume_sorting = (is_protected && config.log_sorting.volumes && sorting.is_none())
            .then(|| {
                VolumeSorting::new(
                    runner.sorting_limits(),
                    compact::LEAST_BYTES,
                    flush_interval,
                )
            });
        let paced_sorting =
            (is_protected && !config.is_sorting_given).then(|| runner.sorting_limits());
        let _reporting = SnapshotReporting::start(&host);
        tokio::join!(
            host.repeat(
                Upkeep::ClusterSnapshots,
                Some(snapshots.with_routine(routine))
            ),
            host.repeat(Upkeep::Snapshots, derived),
            host.repeat(Upkeep::Summaries, Some(Summaries::default())),
            host.repeat(Upkeep::BrBackups, br_backups),
            host.repeat(Upkeep::Retention, retention),
            missing,
            host.repeat(Upkeep::Check, check),
            host.repeat(
                Upkeep::HiddenCommits,
                misses_commits.then(HiddenCommits::default)
            ),
            host.repeat(Upkeep::Index, Some(Index::new(flush_interval))),
            host.repeat(Upkeep::KeyRing, key_ring),
            host.repeat(Upkeep::Sorting, sorting),
            host.repeat(
                Upkeep::Sorting,
                DefaultSorting::new(volume_sorting, paced_sorting)
            ),
            host.repeat(Upkeep::Versions, Some(VersionCheck::new(runner, task))),
            host.repeat(Upkeep::Plaintext, Some(PlaintextCheck::new(runner, task))),
            host.repeat(Upkeep::Copy, copy),
            flush_pace::follow(&host, &merged, &others, routine),
            record::publish(&host, settings),
        );
    }

    /// Runs the jobs for the log of one store, until the future is dropped.
    pub async fn run_for_store(self, task: Task, metas: Arc<StoreMetas>) {
        let store_id = metas.store_id();
        let Some(sorting) = self.sorting(Flushes::of_store(metas)) else {
            return;
        };
        let previous = record::previous(&self.cluster, &task, Some(store_id)).await;
        let host = TaskHost::new(self, task, Some(store_id), previous.jobs);
        tokio::join!(
            host.repeat(Upkeep::Sorting, Some(sorting)),
            record::publish(&host, JobSettings::default()),
        );
    }

    fn br_backups(&self, merged: &Settings) -> Option<BrBackups> {
        let (config, url) = (
            &self.config,
            settings::br_backups_url(&self.config)?.clone(),
        );
        let (shown, settings) = (url.clone().into(), config.storage.clone());
        let connections = self.connections.clone();
        let open =
            move || Ok(storage::pooled_environment(&settings, &connections).open(url.location()?)?);
        Some(BrBackups::new(
            shown,
            open,
            merged.retention_seconds.map(Duration::from_secs),
            config.log_backup.flush_interval(),
        ))
    }

    pub fn sorts_log(&self) -> bool {
        self.config.log_sorting.enable
    }

    fn sorting(&self, flushes: Flushes) -> Option<LogSorting> {
        self.sorts_log()
            .then(|| LogSorting::new(flushes, self.sorting_limits(), compact::LEAST_BYTES))
    }

    fn sorting_limits(&self) -> Limits {
        let config = &self.config.log_sorting;
        Limits {
            cpu_percent: config.cpu_limit.get(),
            bytes_per_second: config.rate_limit.get(),
            requests_per_second: config.max_requests,
        }
    }
}
