//! Notices range deletes and ingested files, which no log contains, by the counters of the stores. They name no keys, so only the time
//! goes into the catalog, and a snapshot of the cluster follows. The same holds for a change of the schema of TiDB that may bypass the log,
//! and for an interval for which [no store can vouch](super::blind_stores).
//!
//! The counters are read at an interval, and before a checkpoint passes the last reading. A reading that the process has just made for a
//! seal or for another task replaces a new one, if it is late enough.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pitr_authority::archive_identity;
use pitr_buckets::storage::uri_of_task;
use pitr_capture::OpenStorage;
use pitr_catalog::{catalog, doubts, findings};
use pitr_cluster::tasks::{Task, imports};
use pitr_coordinator::leadership::Beside;
use pitr_coordinator::store_counts::{Counts, Readings, applied_delete, changes};
use pitr_failure::Failure;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::{ranges, time};
use pitr_reader::tidb::are_all_logged;
use pitr_snapshots::request::{self, REPEATED_SNAPSHOT_INTERVAL, SnapshotDue};
use pitr_storage::SharedStorage;
use pitr_tasks::preflight::raw_writes;
use pitr_tikv::cluster::store_readings::{self, Reuse, StoreReader, Survey};
use pitr_tikv::cluster::{Cluster, tidb};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::blind_stores::{self, SCHEMA};
use super::pending_checkpoints::{PendingCheckpoint, PendingCheckpoints};
use super::registered_imports::{COUNTER_DELAY, RegisteredImports};
use super::replicas::Replicas;
use crate::config::Config;
use crate::serve::own_thread::on_own_thread;
use crate::storage;

/// Each running TiDB has a key below this.
const TIDB_SERVERS: &[u8] = b"/tidb/server/info/";
/// The readings are stored at most once in this time per store, which bounds the bytes that PD retains. If all stores restart while no
/// coordinator runs, the unproven interval begins with the stored reading.
const STORE_INTERVAL_PER_STORE: Duration = Duration::from_millis(100);
/// An import explains what was counted only if the reading before is at most that much older than usual.
const MAX_EXPLAINED: Duration = Duration::from_secs(600);
/// For this long after a store has gone or come, the next one is expected to restart.
const RESTART_PERIOD: Duration = Duration::from_secs(60);
/// The interval meanwhile, so that each restarted store is read before the last of the others goes down.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// A larger cluster is too costly to read that often, and does not restart that fast.
const MAX_QUICKLY_READ_STORES: usize = 16;
/// The pause before the second reading that precedes an unproven checkpoint.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The least time between two searches for the keys of a RawKV client.
const RAW_SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// `others`, and the check for changes that bypass the log. When `leaving` turns true, each check runs once more and drops its receiver.
pub(super) fn with_unlogged_changes(
    cluster: &Cluster,
    config: &Config,
    leaving: watch::Sender<bool>,
    pending: PendingCheckpoints,
    others: Beside,
) -> Beside {
    let interval = config.unlogged_check_interval.get();
    let (cluster, open_storage) = (cluster.clone(), storage::opener(config));
    Arc::new(move |coordinated| {
        let leaving = leaving.subscribe();
        let watcher = Watcher {
            cluster: cluster.clone(),
            open_storage: open_storage.clone(),
            task: coordinated.task.clone(),
            uri: uri_of_task(&coordinated.task.info),
            hold: coordinated.hold.subscribe(),
            checkpoints: pending.subscribe(&coordinated.task.name),
            interval,
            pause: interval,
            reader: StoreReader::default(),
            replicas: Replicas::default(),
            known: None,
            checked_until: Ts::ZERO,
            stored_at: None,
            imports: None,
            hidden_since: BTreeMap::new(),
            unread: BTreeSet::new(),
            disturbed_at: None,
            is_blindness_recorded: None,
            raw_searched_at: None,
        };
        let others = others(coordinated);
        Box::pin(async move {
            tokio::join!(watcher.run(leaving), others);
        })
    })
}

struct Watcher {
    cluster: Cluster,
    open_storage: OpenStorage,
    task: Task,
    uri: String,
    /// Not empty while the archive may be that of another cluster.
    hold: watch::Receiver<String>,
    checkpoints: mpsc::Receiver<PendingCheckpoint>,
    interval: Duration,
    /// The time until the next check.
    pause: Duration,
    reader: StoreReader,
    replicas: Replicas,
    known: Option<Readings>,
    /// A checkpoint up to this time needs no further check.
    checked_until: Ts,
    stored_at: Option<Instant>,
    imports: Option<RegisteredImports>,
    /// The stores that run and cannot be read.
    hidden_since: BTreeMap<u64, Instant>,
    unread: BTreeSet<u64>,
    /// When a store last went, came or restarted.
    disturbed_at: Option<Instant>,
    /// Whether the archive has an open finding; `None` until this process has looked.
    is_blindness_recorded: Option<bool>,
    raw_searched_at: Option<Instant>,
}

/// What is known of the time since the last check.
enum Coverage {
    /// Every change was counted.
    Complete,
    /// Changes may have been missed, for good.
    Lost,
    /// It depends on this store, which cannot be read.
    Pending(u64),
}

impl Watcher {
    async fn run(mut self, mut leaving: watch::Receiver<bool>) {
        if self.interval.is_zero() {
            self.checkpoints.close();
        }

        let mut is_failing = false;
        let mut waiting: Option<PendingCheckpoint> = None;
        loop {
            tokio::select! {
                biased;
                is_released = async { self.hold.wait_for(String::is_empty).await.is_ok() } => if !is_released { return },
                () = until_set(&mut leaving) => return,
            }
            if self.interval.is_zero() {
                // The user does without the check, so nothing would ever end an open finding.
                if let Err(failure) = self.end_blindness(false).await {
                    tracing::info!(reason = failure.one_line(), "the catalog cannot be updated");
                }
                return;
            }

            // The last check must begin after the last flush.
            let is_last = *leaving.borrow();
            let checkpoint = waiting.as_ref().map(|checkpoint| checkpoint.at);
            let checked = self.check(checkpoint, !is_last).await;
            drop(waiting);
            if let (Err(failure), false) = (&checked, is_failing) {
                let (task, reason) = (&self.task.name, failure.one_line());
                tracing::warn!(
                    task,
                    reason,
                    "the check for range deletes and ingested files is retried"
                );
            }
            is_failing = checked.is_err();
            if is_last {
                return;
            }
            waiting = self.wait_until_due(&mut leaving).await;
        }
    }

    /// Waits for the next check, and releases the checkpoints that need none. Returns the one that does.
    async fn wait_until_due(
        &mut self,
        leaving: &mut watch::Receiver<bool>,
    ) -> Option<PendingCheckpoint> {
        let mut due = pin!(sleep(std::mem::replace(&mut self.pause, self.interval)));
        loop {
            let checkpoint = tokio::select! {
                biased;
                () = until_set(leaving) => return None,
                Some(checkpoint) = self.checkpoints.recv() => checkpoint,
                () = &mut due => return None,
            };
            if checkpoint.at > self.checked_until {
                return Some(checkpoint);
            }
        }
    }

    /// Accounts for the time since the last check, before `checkpoint` is published. After a failure, the next check finds the same.
    async fn check(&mut self, checkpoint: Option<Ts>, may_reuse: bool) -> Result<(), Failure> {
        // An import explains only readings that are as new as the knowledge of it.
        let may_reuse = may_reuse
            && self
                .imports
                .as_ref()
                .is_some_and(RegisteredImports::are_idle);
        let mut known = match self.known.clone() {
            Some(known) => known,
            None => self.load().await?,
        };
        let since = blind_stores::watched_until(&known, Ts::new(self.task.info.start_ts));
        let reuse = may_reuse.then(|| Reuse {
            after: checkpoint.unwrap_or_default().max(since),
            max_age: self.interval / 3 * 2,
        });

        let mut survey = self.reader.read(&self.cluster, reuse).await?;
        let is_about_to_pass = checkpoint > Some(since) && self.is_blindness_recorded != Some(true);
        if is_about_to_pass && !self.reads_every_region(&survey).await? {
            sleep(RETRY_DELAY).await;
            survey = self.reader.read(&self.cluster, None).await?;
        }
        let schema = self.read_schema(survey.at).await;
        let now = self.cluster.now().await?;

        let is_new = |store| !known.contains_key(store);
        let has_tidb = survey.counts.keys().any(is_new) && self.has_tidb().await?;
        let vouching = blind_stores::vouching(&known, &survey.counts, since, has_tidb);
        self.note_disturbances(&survey, &vouching, known.is_empty());

        let at = survey.at.get();
        let of_stores = survey
            .counts
            .iter()
            .map(|(store, counts)| (*store, (at, *counts)));
        let current: Readings = of_stores.chain(schema).collect();
        let has_changes = self
            .record_changes((&known, &current), (since, now))
            .await?;
        self.report_raw_writes(&known, &survey, now).await?;

        let coverage = self.coverage(&survey, &vouching).await?;
        let is_first = known.keys().all(|store| *store == SCHEMA);
        match coverage {
            Coverage::Complete => self.end_blindness(true).await?,
            Coverage::Lost => self.record_unwatched((since, now), is_first).await?,
            Coverage::Pending(store) => self.begin_blindness(store, since, checkpoint).await?,
        }
        if matches!(coverage, Coverage::Pending(_)) {
            blind_stores::hold(&mut known, &survey.counts, since, &vouching);
        } else {
            blind_stores::advance(&mut known, &survey.counts, survey.at.max(since));
        }
        if !matches!(coverage, Coverage::Pending(_)) || self.is_blindness_recorded == Some(true) {
            self.checked_until = survey.at;
        }

        known.extend(schema);
        known.retain(|store, _| *store == SCHEMA || survey.stores.contains(store));
        self.pause = self.pause_after(&survey);
        self.store(known, has_changes || vouching != survey.stores)
            .await
    }

    /// What the last coordinator has read. Follows the imports from then on.
    async fn load(&mut self) -> Result<Readings, Failure> {
        let (readings, since) = match store_readings::load(&self.cluster, &self.uri).await? {
            Some(stored) => stored,
            None => (
                Readings::new(),
                imports::running(&self.cluster.etcd).await?.1,
            ),
        };
        self.imports = Some(RegisteredImports::follow(&self.cluster, since));
        Ok(self.known.insert(readings).clone())
    }

    async fn store(&mut self, readings: Readings, is_news: bool) -> Result<(), Failure> {
        let interval = STORE_INTERVAL_PER_STORE * readings.len() as u32;
        let is_unchanged = self.known.as_ref() == Some(&readings) && self.stored_at.is_some();
        let is_due = is_news || self.stored_at.is_none_or(|at| at.elapsed() >= interval);
        let readings = self.known.insert(readings);
        if is_due && !is_unchanged {
            self.stored_at = None;
            store_readings::store(&self.cluster, &self.uri, readings).await?;
            self.stored_at = Some(Instant::now());
        }
        Ok(())
    }

    async fn read_schema(&self, at: Ts) -> Option<(u64, (u64, Counts))> {
        let version = ranges::of_key(&tidb_keys::schema_version());
        if !ranges::overlap(&self.task.ranges, &version) {
            return None;
        }
        let changed_at = tidb::schema(&self.cluster).await?.changed_at?;
        Some((SCHEMA, (at.get(), Counts::of_schema(changed_at))))
    }

    async fn has_tidb(&self) -> Result<bool, Failure> {
        Ok(!self.cluster.etcd.keys(TIDB_SERVERS).await?.is_empty())
    }

    fn note_disturbances(&mut self, survey: &Survey, vouching: &BTreeSet<u64>, is_first: bool) {
        let is_unread = |store: &u64| !survey.counts.contains_key(store);
        let unread = survey.stores.iter().copied().filter(is_unread).collect();
        let has_restarted = !is_first && vouching.len() < survey.counts.len();
        if unread != self.unread || has_restarted {
            self.disturbed_at = Some(Instant::now());
        }
        self.unread = unread;
        if *vouching == survey.stores {
            self.replicas.forget();
        }

        self.hidden_since
            .retain(|store, _| self.unread.contains(store));
        for store in &survey.hidden {
            self.hidden_since.entry(*store).or_insert_with(Instant::now);
        }
    }

    fn is_disturbed(&self) -> bool {
        self.disturbed_at
            .is_some_and(|at| at.elapsed() < RESTART_PERIOD)
    }

    fn pause_after(&self, survey: &Survey) -> Duration {
        if self.is_disturbed() && survey.stores.len() <= MAX_QUICKLY_READ_STORES {
            return self.interval.min(RESTART_INTERVAL);
        }
        self.interval.saturating_sub(survey.reused_age)
    }

    /// A store that runs without metrics for a whole interval is not merely starting.
    fn long_hidden(&self, survey: &Survey) -> Option<u64> {
        let is_long = |store: &u64| {
            let since = self.hidden_since.get(store);
            since.is_some_and(|since| since.elapsed() >= self.interval)
        };
        survey.hidden.iter().copied().find(is_long)
    }

    async fn reads_every_region(&mut self, survey: &Survey) -> Result<bool, Failure> {
        let read = survey.counts.keys().copied().collect();
        let stores = (&read, &survey.stores);
        self.replicas
            .are_on(&self.cluster, &self.task, stores)
            .await
    }

    async fn coverage(
        &mut self,
        survey: &Survey,
        vouching: &BTreeSet<u64>,
    ) -> Result<Coverage, Failure> {
        // Nobody else counts an `UnsafeDestroyRange` that is sent only to this store.
        if let Some(store) = self.long_hidden(survey) {
            return Ok(Coverage::Pending(store));
        }
        if let Some(store) = self.unread.first().copied()
            && !self.reads_every_region(survey).await?
        {
            return Ok(Coverage::Pending(store));
        }
        let stores = (vouching, &survey.stores);
        let is_complete = self
            .replicas
            .are_on(&self.cluster, &self.task, stores)
            .await?;
        Ok(if is_complete {
            Coverage::Complete
        } else {
            Coverage::Lost
        })
    }

    /// Records the changes that no import explains. Returns whether a counter has risen.
    async fn record_changes(
        &mut self,
        (known, current): (&Readings, &Readings),
        (since, now): (Ts, Ts),
    ) -> Result<bool, Failure> {
        let mut explained = self
            .imports
            .as_mut()
            .map(RegisteredImports::explained)
            .unwrap_or_default();
        if time::lag(now, since) >= self.interval + MAX_EXPLAINED {
            explained.clear();
        }
        let needs_replicas = self.is_disturbed() || !self.unread.is_empty();
        let applied = applied_delete(known, current, now).filter(|_| needs_replicas);
        if applied.is_none() && changes(known, current, now, false).is_empty() {
            return Ok(false);
        }

        let mut found = changes(known, current, now, self.has_tidb().await?);
        if found
            .iter()
            .all(|change| change.kind != UnloggedKind::RangeDelete)
        {
            found.extend(applied);
        }
        found.retain(|change| !explained.contains(&change.kind));
        let is_of_schema = |change: &UnloggedChange| change.kind == UnloggedKind::SchemaChange;
        if let Some(index) = found.iter().position(is_of_schema)
            && are_all_logged(&self.cluster, found[index].from).await
        {
            found.remove(index);
        }
        if !found.is_empty() {
            let storage = (self.open_storage)(&self.task.info)?;
            let (cluster, uri) = (self.cluster.clone(), self.uri.clone());
            on_own_thread(async move || record(&cluster, &storage, &uri, &found).await).await?;
        }
        Ok(true)
    }

    async fn report_raw_writes(
        &mut self,
        known: &Readings,
        survey: &Survey,
        now: Ts,
    ) -> Result<(), Failure> {
        let has_raw_writes = survey.counts.iter().any(|(store, counts)| {
            let before = known.get(store);
            before.is_some_and(|(_, before)| counts.has_raw_writes_since(before))
        });
        let is_due = self
            .raw_searched_at
            .is_none_or(|at| at.elapsed() >= RAW_SEARCH_INTERVAL);
        if has_raw_writes && is_due {
            raw_writes::record(&self.cluster, &self.task, now).await?;
            self.raw_searched_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Makes all times after `since` unproven, as soon as the log reaches them or a running store keeps failing to answer.
    async fn begin_blindness(
        &mut self,
        store: u64,
        since: Ts,
        checkpoint: Option<Ts>,
    ) -> Result<(), Failure> {
        if self.is_blindness_recorded == Some(true) {
            return Ok(());
        }
        let is_lasting = self
            .hidden_since
            .values()
            .any(|since| since.elapsed() >= self.interval);
        // Another advancer may have raised the checkpoint.
        let published = self
            .cluster
            .tasks
            .global_checkpoint(&self.task.name)
            .await?;
        if !is_lasting && checkpoint.max(published) <= Some(since) {
            return Ok(());
        }

        let detail = format!(
            "range deletes and ingested files are not detected, because the metrics of store {store} cannot be read"
        );
        tracing::warn!(
            task = self.task.name,
            "{detail}; start it, or make its `server.advertise-status-addr` reachable from here"
        );
        let finding = Finding::new(FindingKind::Unmonitored, (since, Ts::MAX), detail);
        let storage = (self.open_storage)(&self.task.info)?;
        on_own_thread(async move || {
            archive_identity::check_presence(&storage).await?;
            findings::record(&catalog::open(&storage).await?, &[finding]).await
        })
        .await?;
        self.is_blindness_recorded = Some(true);
        Ok(())
    }

    /// Ends an open finding. It is withdrawn if the counters have turned out to be `complete`.
    async fn end_blindness(&mut self, is_complete: bool) -> Result<(), Failure> {
        if self.is_blindness_recorded == Some(false) {
            return Ok(());
        }
        let storage = (self.open_storage)(&self.task.info)?;
        let now = self.cluster.now().await?;
        let (cluster, uri) = (self.cluster.clone(), self.uri.clone());
        on_own_thread(async move || {
            let archive = catalog::open(&storage).await?;
            if findings::unmonitored(archive.catalog()).next().is_none() {
                return Ok(());
            }
            if !is_complete {
                require_snapshot(&cluster, &uri, now).await?;
            }
            findings::end_unmonitored(&archive, (!is_complete).then_some(now)).await
        })
        .await?;
        self.is_blindness_recorded = Some(false);
        Ok(())
    }

    /// Makes an interval unproven. After the first reading of an adopted log, the verdict decides whether the archive gets a snapshot,
    /// because the full backups may be elsewhere.
    async fn record_unwatched(
        &mut self,
        (since, now): (Ts, Ts),
        is_first: bool,
    ) -> Result<(), Failure> {
        let detail = if is_first {
            "nobody watched for range deletes and ingested files"
        } else {
            "range deletes and ingested files cannot be ruled out, because all replicas of a region restarted"
        };
        tracing::warn!(
            task = self.task.name,
            since = time::show(since).local,
            "{detail}"
        );
        let finding = Finding::new(FindingKind::Unmonitored, (since, now), detail);
        let storage = (self.open_storage)(&self.task.info)?;
        let (cluster, uri) = (self.cluster.clone(), self.uri.clone());
        on_own_thread(async move || {
            archive_identity::check_presence(&storage).await?;
            findings::record_unwatched(&catalog::open(&storage).await?, &finding).await?;
            if is_first {
                return Ok(());
            }
            require_snapshot(&cluster, &uri, now).await
        })
        .await?;
        self.is_blindness_recorded = Some(false);
        Ok(())
    }
}

async fn require_snapshot(cluster: &Cluster, uri: &str, after: Ts) -> Result<(), Failure> {
    let reason = "range deletes and ingested files could not be detected for a while";
    request::require_snapshot(cluster, uri, after, reason.to_owned()).await
}

async fn until_set(flag: &mut watch::Receiver<bool>) {
    // Without its sender, the coordinator is ending anyway.
    let _ = flag.wait_for(|is_set| *is_set).await;
}

/// Records changes that no log contains, and requires a snapshot after them. One that may precede the archive only leaves it unproven.
async fn record(
    cluster: &Cluster,
    storage: &SharedStorage,
    uri: &str,
    changes: &[UnloggedChange],
) -> Result<(), Failure> {
    archive_identity::check_presence(storage).await?;
    let archive = catalog::open(storage).await?;
    let start = archive.info.backup_meta.as_ref().map(|head| head.start_ts);
    let (mut changes, undated): (Vec<_>, Vec<_>) = changes
        .iter()
        .copied()
        .partition(|change| Some(change.from) >= start);
    if let Some((start, change)) = start.zip(undated.first()) {
        let detail =
            "the stores have counted a range delete or an ingest, which may be older than the log";
        let finding = Finding::new(FindingKind::Unmonitored, (start, change.to), detail);
        findings::record(&archive, &[finding]).await?;
    }
    for change in changes
        .iter_mut()
        .filter(|change| change.kind == UnloggedKind::RangeDelete)
    {
        change.from = change
            .from
            .earlier(COUNTER_DELAY.as_millis() as u64)
            .max(start.unwrap_or_default());
    }
    let Some(last) = changes.last() else {
        return Ok(());
    };
    catalog::record(&archive, |catalog| {
        changes
            .iter()
            .for_each(|change| catalog.put_unlogged(*change))
    })
    .await?;
    let newest = catalog::newest(storage).await?;
    let has_led_to_snapshot = |earlier: &UnloggedChange| {
        Some(earlier.to) <= newest
            && time::lag(last.to, earlier.to) < 2 * REPEATED_SNAPSHOT_INTERVAL
    };
    // The request replaces a pending one, which may have another cause.
    let pending = request::snapshot_due(cluster, storage, uri).await?;
    let due = SnapshotDue {
        after: last.to.get(),
        may_be_ddl: pending.is_none_or(|due| due.may_be_ddl)
            && changes
                .iter()
                .all(|change| change.kind != UnloggedKind::RangeDelete),
        reason: doubts::describe_unlogged(last),
        is_repeated: archive.catalog().unlogged.iter().any(has_led_to_snapshot),
    };
    tracing::warn!(
        uri,
        reason = due.reason,
        "the archive needs a snapshot of the cluster"
    );
    request::require(cluster, uri, &due).await
}
