//! Notices range deletes and ingested files, which no log contains, by the counters of the stores. They name no keys, so only the time
//! goes into the catalog, and a snapshot of the cluster follows. The same holds for a change of the schema of TiDB that may bypass the log.
//!
//! PD has the counters that were read last ([`COUNTERS`]`<storage>`), so that the next coordinator notices what happened in between.
//!
//! They are also read before a checkpoint passes the last reading. The next checkpoint that passes that reading needs a new flush of every
//! store, so this adds at most one reading for each round of flushes, and no write unless a counter has risen.
//!
//! A reading that the process has just made for a seal or for another task replaces a new one, if it is late enough.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use pitr_authority::archive_identity;
use pitr_capture::OpenStorage;
use pitr_cluster::net::status_address;
use pitr_cluster::tasks::import_events::{self, ImportEvent};
use pitr_cluster::tasks::{Task, imports};
use pitr_coordinator::leadership::Beside;
use pitr_coordinator::store_counts::{COUNTERS, Counts, Readings, changes};
use pitr_failure::Failure;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use pitr_format::{Ts, tidb_keys};
use pitr_foundation::cluster::{Cluster, reachability, store_metrics, tidb};
use pitr_foundation::storage::uri_of_task;
use pitr_foundation::{ranges, time};
use pitr_operations::snapshot::request::{self, REPEATED_SNAPSHOT_INTERVAL, SnapshotDue};
use pitr_proto::metapb::Store;
use pitr_storage::SharedStorage;
use pitr_timeline::tidb::are_all_logged;
use pitr_timeline::{base, catalog, doubts, findings};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::blind_stores::{BlindStores, Blindness};
use super::pending_checkpoints::{PendingCheckpoint, PendingCheckpoints};
use crate::config::Config;
use crate::serve::own_thread::on_own_thread;
use crate::storage;

/// Each running TiDB has a key below this.
const TIDB_SERVERS: &[u8] = b"/tidb/server/info/";
/// How often counters that have not changed are stored. The next coordinator knows no more exactly when a change was made.
const STORE_INTERVAL: Duration = Duration::from_secs(300);
/// A store may show a request some seconds after it has answered it.
const COUNTER_DELAY: Duration = Duration::from_secs(10);
/// An import explains what was counted only if the reading before is at most that much older than usual.
const MAX_EXPLAINED: Duration = Duration::from_secs(600);
/// The schema of TiDB is read like the counts of a store with this id, which none has.
const SCHEMA: u64 = 0;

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
            hold: coordinated.hold.subscribe(),
            checkpoints: pending.subscribe(&coordinated.task.name),
            interval,
            known: None,
            read_at: Ts::ZERO,
            reused_age: Duration::ZERO,
            stored_at: None,
            imports: None,
            blind: BlindStores::default(),
        };
        let others = others(coordinated);
        Box::pin(async move {
            tokio::join!(watcher.run(leaving), others);
        })
    })
}

/// The restores and imports that are registered in PD. Their keys are known, and noted elsewhere.
struct Imports {
    events: mpsc::Receiver<ImportEvent>,
    running: BTreeSet<import_events::Import>,
    ended_at: Option<Instant>,
}

impl Imports {
    /// Whether none was running or had just ended when [`Self::were_running`] was called last.
    fn are_idle(&self) -> bool {
        self.running.is_empty() && self.ended_at.is_none()
    }

    /// Whether one has run since shortly before this was asked last.
    fn were_running(&mut self) -> bool {
        let mut were_running = self.ended_at.is_some();
        self.ended_at = self.ended_at.filter(|at| at.elapsed() < COUNTER_DELAY);
        while let Ok(event) = self.events.try_recv() {
            were_running = true;
            match event {
                ImportEvent::Began { import, .. } => drop(self.running.insert(import)),
                ImportEvent::Ended(import) => {
                    self.running.remove(&import);
                    self.ended_at = Some(Instant::now());
                }
            }
        }
        were_running || !self.running.is_empty()
    }
}

struct Watcher {
    cluster: Cluster,
    open_storage: OpenStorage,
    task: Task,
    /// Not empty while the archive may be that of another cluster.
    hold: watch::Receiver<String>,
    checkpoints: mpsc::Receiver<PendingCheckpoint>,
    interval: Duration,
    known: Option<Readings>,
    /// The last readings of all stores began after this time.
    read_at: Ts,
    /// The age of the oldest reading that was reused then. The next check is due that much earlier.
    reused_age: Duration,
    stored_at: Option<Instant>,
    imports: Option<Imports>,
    blind: BlindStores,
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
                if let Err(failure) = self.record_blindness(Blindness::Ended).await {
                    tracing::info!(reason = failure.one_line(), "the catalog cannot be updated");
                }
                return;
            }

            // The last check must begin after the last flush.
            let is_last = *leaving.borrow();
            let may_reuse = !is_last && waiting.is_none() && self.known.is_some();
            let checked = self.check(may_reuse.then_some(Ts::ZERO)).await;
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
        let mut due = pin!(sleep(self.interval.saturating_sub(self.reused_age)));
        loop {
            let checkpoint = tokio::select! {
                biased;
                () = until_set(leaving) => return None,
                () = &mut due => return None,
                Some(checkpoint) = self.checkpoints.recv() => checkpoint,
            };
            if checkpoint.at > self.read_at && self.may_have_changes(checkpoint.at).await {
                return Some(checkpoint);
            }
        }
    }

    /// Only compares the counters. Whole checks in quick succession would take a store that is starting for one that cannot be read.
    async fn may_have_changes(&mut self, checkpoint: Ts) -> bool {
        let Ok((current, _)) = self.read_stores(Some(checkpoint)).await else {
            return true;
        };

        // The check decides whether TiDB explains a destroyed range.
        self.known
            .as_ref()
            .is_none_or(|known| !changes(known, &current, self.read_at, false).is_empty())
    }

    /// After a failure, the next check finds the same changes.
    async fn check(&mut self, reuse_after: Option<Ts>) -> Result<(), Failure> {
        let key = format!("{COUNTERS}{}", uri_of_task(&self.task.info));
        let known = match self.known.clone() {
            Some(known) => known,
            None => self.load(&key).await?,
        };
        let (current, stores) = self.read_stores(reuse_after).await?;
        let now = self.cluster.now().await?;
        let is_changed = current
            .iter()
            .any(|(store, (_, counts))| known.get(store).map(|(_, known)| known) != Some(counts));
        let last_read = known
            .values()
            .map(|(at, _)| Ts::new(*at))
            .max()
            .unwrap_or(now);
        let is_explained = self.imports.as_mut().is_some_and(Imports::were_running)
            && time::lag(now, last_read) < self.interval + MAX_EXPLAINED;
        if is_changed && !is_explained {
            let has_tidb = !self.cluster.etcd.keys(TIDB_SERVERS).await?.is_empty();
            let mut changes = changes(&known, &current, now, has_tidb);
            let is_of_schema = |change: &UnloggedChange| change.kind == UnloggedKind::SchemaChange;
            if let Some(index) = changes.iter().position(is_of_schema)
                && are_all_logged(&self.cluster, changes[index].from).await
            {
                changes.remove(index);
            }
            let (cluster, task) = (self.cluster.clone(), self.task.info.clone());
            if !changes.is_empty() {
                let storage = (self.open_storage)(&task)?;
                let uri = uri_of_task(&task);
                on_own_thread(async move || record(&cluster, &storage, &uri, &changes).await)
                    .await?;
            }
        }
        if is_changed && is_explained {
            self.blind.discard_readings();
        }
        self.check_blindness((&known, &current), &stores, now)
            .await?;

        let mut next = known;
        next.extend(current);
        next.retain(|id, _| *id == SCHEMA || stores.iter().any(|store| store.id == *id));
        let value = serde_json::to_vec(&next).map_err(Failure::internal)?;
        self.known = Some(next);
        if is_changed
            || self
                .stored_at
                .is_none_or(|at| at.elapsed() >= STORE_INTERVAL)
        {
            self.stored_at = None;
            self.cluster.etcd.put(key, value).await?;
            self.stored_at = Some(Instant::now());
        }
        Ok(())
    }

    async fn check_blindness(
        &mut self,
        (known, current): (&Readings, &Readings),
        stores: &[Store],
        now: Ts,
    ) -> Result<(), Failure> {
        let is_unread = |store: &&Store| !current.contains_key(&store.id);
        let unread: Vec<_> = stores.iter().filter(is_unread).cloned().collect();
        let down = reachability::find_unreachable(&unread).await;
        let unread: BTreeSet<_> = unread.iter().map(|store| store.id).collect();
        let running = unread
            .iter()
            .copied()
            .filter(|store| !down.contains_key(store))
            .collect();

        // The state advances only once the archive has the change.
        let mut blind = self.blind.clone();
        if let Some(change) = blind.update((known, current), (&unread, &running), now) {
            self.record_blindness(change).await?;
        }
        self.blind = blind;
        Ok(())
    }

    async fn record_blindness(&self, change: Blindness) -> Result<(), Failure> {
        let storage = (self.open_storage)(&self.task.info)?;
        let (task, now) = (self.task.name.clone(), self.cluster.now().await?);
        let (cluster, uri) = (self.cluster.clone(), uri_of_task(&self.task.info));
        on_own_thread(async move || {
            let archive = catalog::open(&storage).await?;
            let is_open = findings::unmonitored(archive.catalog()).next().is_some();
            match change {
                Blindness::Began(finding) => {
                    tracing::warn!(
                        task,
                        "{}; make its status address reachable from here",
                        finding.detail
                    );
                    archive_identity::check_presence(&storage).await?;
                    // An earlier coordinator may have recorded it.
                    let new = (!is_open).then_some(finding);
                    findings::record(&archive, new.as_slice()).await
                }
                _ if !is_open => Ok(()),
                Blindness::Ended => {
                    let reason =
                        "range deletes and ingested files could not be detected for a while";
                    request::require_snapshot(&cluster, &uri, now, reason.to_owned()).await?;
                    findings::end_unmonitored(&archive, Some(now)).await
                }
                Blindness::Withdrawn => findings::end_unmonitored(&archive, None).await,
            }
        })
        .await
    }

    /// What the last coordinator has read. Follows the imports from then on.
    async fn load(&mut self, key: &str) -> Result<Readings, Failure> {
        let etcd = &self.cluster.etcd;
        let stored = etcd.get(key.as_bytes()).await?;
        let since = match &stored {
            Some(stored) => stored.mod_revision,
            None => imports::running(etcd).await?.1,
        };
        self.imports.get_or_insert_with(|| Imports {
            events: import_events::follow(etcd.clone(), since, BTreeSet::new()),
            running: BTreeSet::new(),
            ended_at: None,
        });
        // A later version may have written it.
        let readings = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        Ok(self.known.insert(readings.unwrap_or_default()).clone())
    }

    /// The counts of the stores that answer, and all stores. Recent readings that began after `reuse_after` are reused.
    async fn read_stores(
        &mut self,
        reuse_after: Option<Ts>,
    ) -> Result<(Readings, Vec<Store>), Failure> {
        self.reused_age = Duration::ZERO;
        let (stores, at) = (self.cluster.tikv_stores().await?, self.cluster.now().await?);
        self.read_at = at;

        // An import explains only readings that are as new as the knowledge of it.
        let reuse_after =
            reuse_after.filter(|_| self.imports.as_ref().is_none_or(Imports::are_idle));
        let (started, max_age) = (Instant::now(), self.interval / 3 * 2);
        let metrics = &self.cluster.metrics;
        let read = |store: Store| async move {
            let address = status_address(&store).await;
            let reusable = metrics.recent(&address).filter(|reading| {
                reuse_after.is_some_and(|time| reading.after > time)
                    && reading.requested.elapsed() < max_age
            });
            let reading = match reusable {
                Some(reading) => reading,
                None => metrics.read(&address, at).await.ok()?,
            };
            let counts = Counts::read(&reading.lines);
            Some((store.id, reading.after, reading.requested, counts))
        };
        let reads = futures::stream::iter(stores.clone())
            .map(read)
            .buffer_unordered(store_metrics::CONCURRENCY);
        let results: Vec<_> = reads.collect().await;

        let mut readings = Vec::new();
        for (store, after, requested, counts) in results.into_iter().flatten() {
            self.read_at = self.read_at.min(after);
            self.reused_age = self
                .reused_age
                .max(started.saturating_duration_since(requested));
            readings.push(Some((store, (after.get(), counts))));
        }
        if readings.len() < stores.len() {
            // A store that is starting needs the whole interval, or it would be taken for one that cannot be read.
            self.reused_age = Duration::ZERO;
        }

        if ranges::overlap(
            &self.task.ranges,
            &ranges::of_key(&tidb_keys::schema_version()),
        ) {
            let changed_at = tidb::schema(&self.cluster)
                .await
                .and_then(|schema| schema.changed_at);
            let counts = changed_at.map(Counts::of_schema);
            readings.push(counts.map(|counts| (SCHEMA, (at.get(), counts))));
        }
        Ok((readings.into_iter().flatten().collect(), stores))
    }
}

async fn until_set(flag: &mut watch::Receiver<bool>) {
    // Without its sender, the coordinator is ending anyway.
    let _ = flag.wait_for(|is_set| *is_set).await;
}

/// Records changes that no log contains, and requires a snapshot after them. Those from before the archive do not concern it.
async fn record(
    cluster: &Cluster,
    storage: &SharedStorage,
    uri: &str,
    changes: &[UnloggedChange],
) -> Result<(), Failure> {
    archive_identity::check_presence(storage).await?;
    let archive = catalog::open(storage).await?;
    let start = archive.info.backup_meta.as_ref().map(|head| head.start_ts);
    let mut changes: Vec<_> = changes
        .iter()
        .copied()
        .filter(|change| Some(change.from) >= start)
        .collect();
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
    let newest = base::newest(storage).await?;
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
