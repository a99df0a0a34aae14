//! Asks every TiKV whether it flushes its log, and finds out why not.
//!
//! TiKV's metrics say that a flush failed, but not why. This process therefore tries the storage itself, with the credentials of
//! the task: what the storage answers is mostly what TiKV was answered too.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use pitr_capture::OpenStorage;
use pitr_cluster::net::status_address;
use pitr_cluster::tasks::Task;
use pitr_coordinator::own_log::{FlushCounts, OwnLog, read_metrics};
use pitr_coordinator::task_loads::TaskLoad;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_proto::metapb::Store;
use pitr_storage::cloud::has_credentials;
use pitr_tasks::preflight::{own_log_backup, storage_contract};
use pitr_tikv::cluster::store_credentials::{self, MAX_FAILED_SEARCHES};
use pitr_tikv::cluster::{Cluster, store_metrics};
use tokio::time::{Instant, timeout};

use super::store_flushes::{FlushTrouble, StoreFlushes};

/// How often the stores are judged at most, by the readings of other loops.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often they are judged at least. By default, the check for unlogged changes reads them sooner.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// Another loop that has started no successful request for so long has read all stores.
const READINGS_COMPLETE: Duration = Duration::from_secs(1);
/// Flush interval of a TiKV whose configuration cannot be read: its default.
const DEFAULT_FLUSH_INTERVAL: Duration = Duration::from_secs(180);
/// How often the configuration of a store is read again.
const CONFIG_INTERVAL: Duration = Duration::from_secs(300);
/// How long a TiKV may take to load a task.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the storage is tried while flushes fail.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the stores report about one task.
#[derive(Debug, Default)]
pub(super) struct FlushReport {
    /// Stores that do not write the log, and why.
    pub failures: BTreeMap<u64, Failure>,
    /// Stores that do.
    pub flushing: Vec<u64>,
    /// Flushes that succeeded since the last report.
    pub succeeded: u64,
    /// When the last one did (RFC 3339, UTC), if that was seen.
    pub last_flush: Option<String>,
    /// The longest flush interval in the configurations of the stores.
    pub interval: Option<Duration>,
}

/// Watches the flushes of one task.
pub(super) struct FlushMonitor {
    cluster: Cluster,
    open_storage: OpenStorage,
    task: Task,
    polled: Option<Instant>,
    /// When the last readings had arrived. An older one could have lower counts, which would look like a restart.
    read_at: Option<Instant>,
    stores: BTreeMap<u64, WatchedStore>,
    probe: Option<(Instant, Result<(), Failure>)>,
}

struct WatchedStore {
    flushes: StoreFlushes,
    /// As its configuration says.
    interval: Duration,
    interval_read_at: Instant,
    /// Since when its metrics have not shown the task as loaded.
    absent_since: Option<Instant>,
    /// How often it has loaded a task.
    loads: u64,
    /// Its failed searches for credentials up to its last flush.
    failed_searches: u64,
}

impl FlushMonitor {
    pub fn new(cluster: Cluster, open_storage: OpenStorage, task: Task) -> Self {
        FlushMonitor {
            cluster,
            open_storage,
            task,
            polled: None,
            read_at: None,
            stores: BTreeMap::new(),
            probe: None,
        }
    }

    /// Forgets what was seen. A paused task is not flushed.
    pub fn reset(&mut self) {
        (self.polled, self.read_at, self.probe) = (None, None, None);
        self.stores.clear();
    }

    /// Asks the stores, if that is due. A store that does not answer is left out: if it is down, others write its regions.
    pub async fn poll(&mut self) -> Result<Option<FlushReport>, Failure> {
        if !self.is_due() {
            return Ok(None);
        }
        self.polled = Some(Instant::now());
        let stores = self.cluster.tikv_stores().await?;
        self.stores
            .retain(|id, _| stores.iter().any(|store| store.id == *id));
        let (metrics, after) = (
            &self.cluster.metrics,
            self.read_at.unwrap_or_else(Instant::now),
        );
        let read = |store: Store| async move {
            let address = status_address(&store).await;
            let page = metrics.log_backup_after(&address, after).await;
            (store, address, page)
        };
        let readings: Vec<_> = stream::iter(stores)
            .map(read)
            .buffer_unordered(store_metrics::CONCURRENCY)
            .collect()
            .await;
        self.read_at = Some(Instant::now());
        let mut report = FlushReport::default();
        for (store, address, page) in readings {
            let Ok(page) = page else {
                continue;
            };
            let trouble = self.judge(&store, &address, &page, &mut report).await;
            match trouble {
                Some(failure) => drop(report.failures.insert(store.id, failure)),
                None => report.flushing.push(store.id),
            }
        }
        report.interval = self.stores.values().map(|store| store.interval).max();
        Ok(Some(report))
    }

    fn is_due(&self) -> bool {
        let Some(elapsed) = self.polled.map(|at| at.elapsed()) else {
            return true;
        };

        let requested = self.cluster.metrics.last_requested();
        let has_new_readings = requested > self.read_at
            && requested.is_some_and(|at| at.elapsed() >= READINGS_COMPLETE);
        elapsed >= MAX_POLL_INTERVAL || (elapsed >= MIN_POLL_INTERVAL && has_new_readings)
    }

    /// Returns why a store does not write the log.
    async fn judge(
        &mut self,
        store: &Store,
        address: &str,
        metrics: &[u8],
        report: &mut FlushReport,
    ) -> Option<Failure> {
        let counts = FlushCounts::read(metrics);
        let start_ts = Ts::new(self.task.info.start_ts);
        let is_absent = read_metrics(metrics, &self.task.name, start_ts) == OwnLog::Absent;
        let load = TaskLoad::read(metrics, &self.task.name);
        let is_unloaded = load.as_ref().is_some_and(|load| !load.is_loaded);
        let loads = load.map_or(0, |load| load.loads);
        let failed_searches = store_credentials::failed_searches(metrics);
        if !self.stores.contains_key(&store.id) {
            let watched = WatchedStore {
                flushes: StoreFlushes::new(counts.clone()),
                interval: self.flush_interval(address).await,
                interval_read_at: Instant::now(),
                absent_since: None,
                loads,
                failed_searches,
            };
            self.stores.insert(store.id, watched);
        }
        let watched = self.stores.get_mut(&store.id)?;
        let succeeded = watched.flushes.observe(counts);
        if std::mem::replace(&mut watched.loads, loads) != loads {
            watched.flushes.restart();
        }
        if succeeded > 0 || failed_searches < watched.failed_searches {
            watched.failed_searches = failed_searches;
        }
        let lacks_credentials = failed_searches > watched.failed_searches + MAX_FAILED_SEARCHES;
        if lacks_credentials && !self.task.info.storage.as_ref().is_some_and(has_credentials) {
            return Some(store_credentials::missing(&store.address));
        }
        report.succeeded += succeeded;
        // Only just after a flush: at any other time, an interval that was shortened would make the next one look late.
        if succeeded > 0 && watched.interval_read_at.elapsed() >= CONFIG_INTERVAL {
            let interval = self.flush_interval(address).await;
            let watched = self.stores.get_mut(&store.id)?;
            watched.interval = interval;
            watched.interval_read_at = Instant::now();
        }

        let watched = self.stores.get_mut(&store.id)?;
        let last = watched.flushes.last_flush().map(str::to_owned);
        report.last_flush = report.last_flush.take().max(last);
        if is_absent || is_unloaded {
            let since = *watched.absent_since.get_or_insert_with(Instant::now);
            return (since.elapsed() > LOAD_TIMEOUT)
                .then(|| not_logged(is_unloaded).at(&store.address));
        }
        watched.absent_since = None;
        let mut interval = watched.interval;
        let mut trouble = watched.flushes.trouble(interval)?;
        if matches!(trouble, FlushTrouble::Missing(_)) {
            // It may have been changed since.
            interval = self.flush_interval(address).await;
            let watched = self.stores.get_mut(&store.id)?;
            watched.interval = interval;
            trouble = watched.flushes.trouble(interval)?;
        }
        let refused = self.try_storage().await.err();
        if refused.is_none() && trouble.may_be_large_flush(interval) {
            return None;
        }
        Some(refused.unwrap_or_else(|| of_trouble(&trouble).at(&store.address)))
    }

    async fn flush_interval(&self, address: &str) -> Duration {
        let read = own_log_backup::read(self.cluster.pd.security(), address).await;
        let interval = read.ok().and_then(|own| own.max_flush_interval);
        interval.unwrap_or(DEFAULT_FLUSH_INTERVAL)
    }

    /// Writes to the storage as the stores do. The answer is used for a while.
    async fn try_storage(&mut self) -> Result<(), Failure> {
        if let Some((at, answer)) = &self.probe
            && at.elapsed() < PROBE_INTERVAL
        {
            return answer.clone();
        }
        let probe = async {
            let storage = (self.open_storage)(&self.task.info)?;
            storage_contract::require_writable(&storage).await
        };
        let answer = timeout(PROBE_TIMEOUT, probe).await.unwrap_or_else(|_| {
            let what = format!(
                "the storage did not answer within {} s",
                PROBE_TIMEOUT.as_secs()
            );
            Err(Failure::new(Code::StorageUnreachable, what))
        });
        self.probe = Some((Instant::now(), answer.clone()));
        answer
    }
}

/// Why a store does not log a task that is running.
fn not_logged(has_own_log: bool) -> Failure {
    if has_own_log {
        let what = "TiKV has not loaded this task: it has missed its start or the end of a pause";
        return does_not_flush(what);
    }
    let what =
        "TiKV does not log this task: its own log backup is off, or it could not load the task";
    Failure::new(Code::NoOwnLogBackup, what)
}

/// What is known if this process itself can write to the storage.
fn of_trouble(trouble: &FlushTrouble) -> Failure {
    let what = match trouble {
        FlushTrouble::Failing {
            attempts,
            error_code,
        } => format!(
            "TiKV cannot flush its log ({error_code}, {attempts} attempts), although the storage accepts writes from here"
        ),
        FlushTrouble::Missing(since) => {
            format!("TiKV has not flushed its log for {} s", since.as_secs())
        }
    };
    does_not_flush(&what)
}

/// The advice of the code covers all of its causes, and would fill half a screen of `status`.
fn does_not_flush(what: &str) -> Failure {
    Failure::new(Code::TikvDoesNotFlush, what).action("search the log of that TiKV for `log backup`, and check that it reaches the storage. If it has not loaded the log, `serve` makes it do so")
}
