//! Keeps the [`FlushPace`] of a task up to date. It depends on the merged settings, so the process that runs the jobs chooses it. The
//! coordinator and `status` read it from the record of the jobs.

use std::time::Duration;

use pitr_coordinator::pacing::TIKV_FLUSHES_PER_ROUND;
use pitr_failure::Failure;
use pitr_format::catalog::CURRENT;
use pitr_format::meta_index::position;
use pitr_format::object_name::META_DIR;
use pitr_jobs::{Host, Routine, SourceCluster, read_catalog};
use pitr_notation::time;
use pitr_tasks::log::flush_pace::{
    DEFAULT_FLUSH_SECONDS, Facts, FlushLimit, FlushPace, RetainedLog, Setting, Writers, meta_budget,
};
use pitr_tasks::preflight::own_log_backup;
use pitr_tikv::Source;
use pitr_tikv::cluster::flush;
use pitr_tikv::tikv_version::table::NO_FLUSH_NOW;
use tokio::time::{sleep, timeout};

use super::host::TaskHost;
use super::settings::Settings;
use crate::config::Interval;
use crate::storage;

/// The pause doubles up to its maximum: at first, stores may be starting and no meta shows its size.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
const MAX_PAUSE: Duration = Duration::from_secs(600);
const FIRST_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const SAMPLED_METAS: usize = 500;

/// Runs until the future is dropped, unless the settings alone decide.
pub(super) async fn follow(
    host: &TaskHost,
    merged: &Settings,
    others: &[Settings],
    routine: Routine,
) {
    let config = &host.runner.config;
    let seconds = |other: &Settings| match other.flush_interval {
        Some(Interval::Fixed(interval)) => interval.get().as_secs(),
        _ => DEFAULT_FLUSH_SECONDS,
    };
    // Sidecars differ while their setting is changed one by one.
    let slowest = others
        .iter()
        .map(seconds)
        .fold(config.log_backup.flush_interval().as_secs(), u64::max);
    let setting = match merged.flush_interval.or(config.given_flush_interval) {
        None => Setting::Unset,
        Some(Interval::Auto) => Setting::Auto,
        Some(Interval::Fixed(interval))
            if config.source != Source::Builtin && interval.get().as_secs() == slowest =>
        {
            *host.flush_pace.lock() = Some(FlushPace::unrequested(slowest, FlushLimit::Setting));
            return;
        }
        Some(Interval::Fixed(interval)) => Setting::Fixed(interval.get().as_secs()),
    };

    let mut pause = FIRST_PAUSE;
    let mut logged = None;
    loop {
        match read_facts(host, merged, routine, setting, slowest).await {
            // The interval of TiKV may have been set on purpose.
            Ok(None) => {}
            Ok(Some(facts)) => {
                let pace = FlushPace::choose(&facts);
                *host.flush_pace.lock() = Some(pace);
                if logged.replace(pace) != Some(pace) {
                    tracing::info!(task = host.task.name, "the stores flush {pace}");
                }
            }
            Err(failure) => {
                tracing::info!(
                    task = host.task.name,
                    reason = failure.one_line(),
                    "the flush interval is not updated"
                );
                pause = FIRST_PAUSE;
            }
        }
        sleep(pause).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

/// A new log protects nothing until its first checkpoint, so that does not wait for the default interval.
pub(super) async fn request_first_checkpoint(host: TaskHost) {
    let (config, start) = (&host.runner.config, host.task.info.start_ts);
    if !config.protects(&host.task)
        || matches!(config.given_flush_interval, Some(Interval::Fixed(_)))
    {
        return;
    }
    let requesting = flush::repeat(|| async {
        let is_missing = host
            .checkpoint()
            .await
            .is_ok_and(|at| at.is_none_or(|at| at.get() <= start));
        !is_missing || flush::request(&host.runner.cluster, Some(&host.task.name)).await
    });
    let _ = timeout(FIRST_CHECKPOINT_TIMEOUT, requesting).await;
}

/// Returns `None` if the pace depends on the setting of TiKV, and no store shows it.
async fn read_facts(
    host: &TaskHost,
    merged: &Settings,
    routine: Routine,
    setting: Setting,
    sidecar_seconds: u64,
) -> Result<Option<Facts>, Failure> {
    let (cluster, storage) = (&host.runner.cluster, host.open_archive()?);
    let (stores, now) = (cluster.tikv_stores().await?, cluster.now().await?);
    let catalog = read_catalog(host).await?;

    let mut writers = Writers {
        seconds: sidecar_seconds,
        takes_requests: true,
    };
    if host.runner.config.source == Source::Builtin {
        let longest = own_log_backup::longest_interval(cluster, &stores).await;
        if longest.is_none() && setting == Setting::Unset {
            return Ok(None);
        }
        writers = Writers {
            seconds: longest.map_or(DEFAULT_FLUSH_SECONDS, |(interval, _)| interval.as_secs()),
            takes_requests: !stores
                .iter()
                .any(|store| NO_FLUSH_NOW.affects(&store.version)),
        };
    }

    let age_seconds = catalog.start.as_ref().map_or(0, |start| {
        time::lag(now, start.start_ts.max(catalog.truncated_to)).as_secs()
    });
    let cadence = routine.cadence();
    let snapshot_seconds = cadence
        .max_snapshot_seconds
        .unwrap_or(cadence.snapshot_seconds);
    let retained = |budget: u64, period: Option<u64>| RetainedLog {
        budget,
        seconds: period.map(|period| period.saturating_add(snapshot_seconds)),
    };
    let config = &host.runner.config;
    let lists_from_name = storage::task_lists_from_name(&host.task.info, &config.storage).await;
    let mut logs = vec![retained(
        meta_budget(&storage.uri(), lists_from_name),
        merged.retention_seconds,
    )];
    if let Some(uri) = &merged.copy {
        // Another process may be the only one that has the credentials of the copy.
        let place = config.copy.url.as_ref().and_then(|url| url.location().ok());
        let lists_from_name = storage::lists_from_name(place, &storage::copy_environment()).await;
        logs.push(retained(
            meta_budget(uri, lists_from_name),
            merged.copy_retention_seconds,
        ));
    }

    let (mut meta_bytes, mut may_limit_versions) = (0, false);
    if !matches!(setting, Setting::Fixed(_)) {
        let after = position(now.earlier(MAX_PAUSE.as_millis() as u64));
        let metas = storage.list_after(META_DIR, &after, SAMPLED_METAS).await?;
        meta_bytes =
            metas.iter().map(|meta| meta.object.size).sum::<u64>() / metas.len().max(1) as u64;
        // An idle TiKV writes no meta, but each of its rounds is sealed in the catalog.
        let recent = metas.last().map_or(CURRENT, |meta| &meta.object.path);
        // An error must not leave the log without a pace, and the slower one is safe in any bucket.
        may_limit_versions = storage::may_limit_versions(&host.task.info, &config.storage, recent)
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(task = host.task.name, %error, "cannot check whether the bucket is versioned; assuming that it is");
                true
            });
    }
    let is_confirmed = host.runner.config.source == Source::Builtin && writers.takes_requests;
    let flushes_per_store = if is_confirmed {
        TIKV_FLUSHES_PER_ROUND
    } else {
        1
    };
    Ok(Some(Facts {
        setting,
        writers,
        stores: stores.len() as u64 * flushes_per_store,
        meta_bytes,
        may_limit_versions,
        logs,
        age_seconds,
    }))
}
