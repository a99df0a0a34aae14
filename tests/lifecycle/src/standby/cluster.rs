//! The stores and the PD of a standby, as maps. They record every request that would harm a real cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream;
use parking_lot::{Mutex, MutexGuard};
use pitr_catalog::{Timeline, When};
use pitr_cluster::etcd::op;
use pitr_failure::{Code, Failure};
use pitr_format::key_version::KeyVersion;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_reader::{LogSource, Purpose, Writing};
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::sst::{SstFile, Tables};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_standby::InFlight;
use pitr_standby::cluster::{
    Change, Counters, Health, Import, LateRequests, Lease, LoadOptions, Loaded, Pages, Reader,
    StandbyCluster,
};
use tokio::sync::Notify;

use super::write_records::WriteRecords;
use crate::model::{Model, State};
use crate::steps::Attempt;
use crate::world::{CLUSTER_ID, DAY_MS};

/// Stands for a key that is too long for a raw request.
const LONG_KEY: &[u8] = b"t2";
/// More timestamps than any command needs.
const MAX_TIMESTAMPS: u32 = 2000;

/// Everything that outlasts a process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    pub state: Option<Bytes>,
    pub data: Model,
    /// The versions of the product, by key and start timestamp.
    written: BTreeMap<(Bytes, Ts), KeyVersion>,
    /// A request of a killed process that is still in the network.
    delayed: Vec<KeyVersion>,
    pub write_records: WriteRecords,
    safe_point: Ts,
    pub has_lock: bool,
    pub range_deletes: u64,
    pub had_client: bool,
    pub is_store_down: bool,
    pub is_full: bool,
    pub has_large_steps: bool,
    pub skew_ms: i64,
}

/// The clocks, and the faults of the running command.
#[derive(Default)]
pub(crate) struct Conditions {
    pub wall_ms: u64,
    last_timestamp: Ts,
    pub timestamps: u32,
    /// Counts down before and after each write.
    pub kill: Option<u8>,
    /// A client that writes together with the next step.
    pub client: Option<Attempt>,
    pub has_late_source_write: bool,
    pub harm: Option<String>,
}

/// Clones are the same cluster.
#[derive(Clone)]
pub(crate) struct ModelCluster {
    stores: Arc<Mutex<Stores>>,
    pub conditions: Arc<Mutex<Conditions>>,
    pub killed: Arc<Notify>,
    tables: Tables,
    /// Set in a clone that serves as a lease.
    in_flight: Option<Arc<InFlight>>,
}

impl ModelCluster {
    pub fn new(tables: Tables) -> Self {
        ModelCluster {
            stores: Arc::default(),
            conditions: Arc::default(),
            killed: Arc::default(),
            tables,
            in_flight: None,
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Stores> {
        self.stores.lock()
    }

    fn in_flight(&self) -> &InFlight {
        self.in_flight.as_ref().unwrap()
    }

    pub fn timestamp(&self) -> Ts {
        let (skew, mut conditions) = (self.lock().skew_ms, self.conditions.lock());
        conditions.timestamps += 1;
        conditions.last_timestamp = conditions.last_timestamp.next().max(Ts::compose(
            conditions.wall_ms.saturating_add_signed(skew),
            1,
        ));
        conditions.last_timestamp
    }

    pub fn write_as_client(&self, key: &[u8]) {
        let (now, mut stores) = (self.timestamp(), self.lock());
        stores.data.set(key, now, Some(b"client".to_vec()));
        stores.had_client = true;
    }

    /// Returns what a client reads, after all delayed requests have arrived.
    pub fn read_as_client(&self) -> State {
        let delayed = std::mem::take(&mut self.lock().delayed);
        self.put(&delayed);
        let now = self.timestamp();
        self.lock().data.at(now)
    }

    fn require(&self, holds: bool, harm: impl FnOnce() -> String) {
        if !holds {
            self.conditions.lock().harm.get_or_insert_with(harm);
        }
    }

    fn at(&self, at: Ts) -> State {
        let (now, stores) = (self.timestamp(), self.lock());
        self.require((stores.safe_point..now).contains(&at), || {
            format!("a read at {at} is in the future or below the GC safepoint")
        });
        stores.data.at(at)
    }

    fn put(&self, versions: &[KeyVersion]) {
        let (now, mut stores) = (self.timestamp(), self.lock());
        self.require(versions.is_sorted_by(|a, b| a.key < b.key), || {
            format!("the keys do not ascend: {versions:?}")
        });
        for version in versions {
            self.require(
                version.start_ts < version.commit_ts && version.commit_ts < now,
                || format!("{version:?} is written at {now}"),
            );
            let earlier = stores
                .written
                .insert((version.key.clone(), version.start_ts), version.clone());
            self.require(
                earlier.as_ref().is_none_or(|earlier| earlier == version),
                || format!("{version:?} replaces the value of {earlier:?}"),
            );
            stores.data.set(
                &version.key,
                version.commit_ts,
                version.value.clone().map(Into::into),
            );
        }
    }

    fn is_killed(&self) -> bool {
        let kill = &mut self.conditions.lock().kill;
        let is_due = *kill == Some(0);
        *kill = kill.map(|left| left.saturating_sub(1));
        is_due
    }

    async fn die(&self) {
        self.killed.notify_waiters();
        pending().await
    }

    /// A write, before and after which the process may be killed.
    async fn change(&self, write: impl FnOnce()) -> Result<(), Failure> {
        self.change_with_records(async {
            write();
            Ok(())
        })
        .await
    }

    async fn change_with_records(
        &self,
        write: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        if !self.is_killed() {
            write.await?;
            if !self.is_killed() {
                return Ok(());
            }
        }
        self.die().await;
        Ok(())
    }

    /// Writes two halves, as if they were in two regions.
    async fn write_versions(&self, versions: &[KeyVersion]) -> Result<(), Failure> {
        let client = self.conditions.lock().client.take();
        match client {
            Some(Attempt::WithStandbyClient) => self.write_as_client(b"m1"),
            Some(Attempt::WithSourceClient) => self.conditions.lock().has_late_source_write = true,
            _ => {}
        }
        for half in versions.chunks(versions.len().div_ceil(2).max(1)) {
            let record = self.in_flight().add(&range_of(half)).await?;
            if self.conditions.lock().kill == Some(0) {
                self.lock().delayed = half.to_vec();
            }
            self.change(|| self.put(half)).await?;
            self.in_flight().complete(record);
        }
        Ok(())
    }
}

/// The smallest range that has these versions, whose keys ascend.
fn range_of(versions: &[KeyVersion]) -> EncodedRange {
    let (first, last) = (&versions[0].key, &versions[versions.len() - 1].key);
    let end = [&last[..], &[0]].concat();
    EncodedRange::new(
        EncodedKey::encode(first).into_bytes(),
        EncodedKey::encode(&end).into_bytes(),
    )
}

/// One page for each pair in the range.
pub(super) fn pages_of(state: State, (start, end): RawRange) -> Pages {
    let inside = state
        .into_iter()
        .filter(move |(key, _)| start <= *key && (end.is_empty() || *key < end));
    Box::pin(stream::iter(
        inside.map(|(key, value)| Ok(vec![(key.into(), value.into())])),
    ))
}

#[async_trait]
impl Reader for ModelCluster {
    fn id(&self) -> u64 {
        CLUSTER_ID + 1
    }

    async fn now(&self) -> Result<Ts, Failure> {
        if self.conditions.lock().timestamps > MAX_TIMESTAMPS {
            self.require(false, || "the command takes steps without end".to_owned());
            self.die().await;
        }
        Ok(self.timestamp())
    }

    fn scan(&self, keys: RawRange, at: Ts) -> Pages {
        pages_of(self.at(at), keys)
    }

    async fn find_change(
        &self,
        keys: &[RawRange],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, Failure> {
        assert_eq!(keys, [RawRange::default()]);
        // Other futures of the process run while the stores answer.
        tokio::task::yield_now().await;
        let stores = self.lock();
        let commit = stores
            .data
            .has_change(after, until)
            .then(|| Change::Commit(Bytes::new()));
        Ok(commit.or(stores.has_lock.then(|| Change::Lock("m1".into()))))
    }
}

#[async_trait]
impl StandbyCluster for ModelCluster {
    fn address(&self) -> String {
        "standby".to_owned()
    }

    fn wall_clock(&self) -> Ts {
        Ts::compose(self.conditions.lock().wall_ms, 0)
    }

    async fn raise_clock(&self, to: Ts) -> Result<(), String> {
        if to.physical_ms() > self.timestamp().physical_ms() + DAY_MS {
            return Err("the gap is too large".to_owned());
        }
        self.conditions.lock().last_timestamp = to.max(self.timestamp());
        Ok(())
    }

    async fn read_state(&self) -> Result<Option<Bytes>, Failure> {
        Ok(self.lock().state.clone())
    }

    async fn lease_holder(&self) -> Result<Option<String>, Failure> {
        Ok(Some("follower".to_owned()))
    }

    async fn take_lease(&self, _: bool) -> Result<Option<Box<dyn Lease>>, Failure> {
        let earlier = self.lock().write_records.clone();
        let records = earlier.fork().await;
        let lease = ModelCluster {
            in_flight: Some(records.take_lease().await),
            ..self.clone()
        };
        self.lock().write_records = records;
        Ok(Some(Box::new(lease)))
    }

    async fn require_unused(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn counters(&self) -> Result<BTreeMap<u64, Result<Counters, String>>, Failure> {
        Ok([(
            1,
            Ok(Counters {
                range_deletes: self.lock().range_deletes,
                ..Counters::default()
            }),
        )]
        .into())
    }

    async fn health(&self) -> Result<Health, Failure> {
        let stores = self.lock();
        let impaired = [
            stores.is_store_down.then_some("store 3 is down"),
            stores.is_full.then_some("store 1 is almost full"),
        ];
        Ok(Health {
            impaired: impaired.into_iter().flatten().map(str::to_owned).collect(),
            unwritable_regions: stores.is_full.into(),
        })
    }

    async fn has_tidb(&self) -> bool {
        false
    }
}

#[async_trait]
impl Lease for ModelCluster {
    async fn renew(&self) -> Failure {
        pending().await
    }

    async fn release(&self) {}

    async fn confirm(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn store(&self, state: Vec<u8>, _: bool, has_open_step: bool) -> Result<(), Failure> {
        self.change_with_records(async {
            // The records depend only on the revision of this key.
            let put = op::put(pitr_standby::state::KEY, "");
            self.in_flight()
                .store_state(vec![put], has_open_step)
                .await?;
            self.lock().state = Some(state.into());
            Ok(())
        })
        .await
    }

    async fn take_over(&self, has_open_step: bool) -> Result<(), Failure> {
        if has_open_step {
            self.in_flight().take_over_step().await?;
        }
        Ok(())
    }

    async fn fence(&self, requests: LateRequests) -> Result<(), Failure> {
        let (records, ranges) = self.in_flight().unfinished();
        let is_fenced = |version: &KeyVersion| {
            let key = EncodedKey::encode(&version.key);
            requests == LateRequests::All || ranges.iter().any(|it| it.contains(key.as_bytes()))
        };
        self.change(|| self.lock().delayed.retain(|version| !is_fenced(version)))
            .await?;
        self.in_flight().remove(&records).await
    }

    fn load<'a>(
        &'a self,
        timeline: &'a Timeline,
        to: Ts,
        temp_dir: &'a Path,
        _: &'a LoadOptions,
    ) -> LocalBoxFuture<'a, Result<Option<Loaded>, Failure>> {
        Box::pin(async move {
            let state = LogSource::at(timeline.clone(), When::at(to)).open().await?;
            let options = RestoreOptions::new(
                temp_dir.to_owned(),
                self.tables.writer.clone(),
                state.env.clone(),
            );
            state
                .write_to(self, Writing::default(), options, Arc::default())
                .await?;
            Ok(Some(Loaded {
                problem: state.trust(Purpose::Standby).require_no_known_loss().err(),
                state,
                keys: 0,
                volumes: Vec::new(),
            }))
        })
    }

    async fn end_restore(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn write(&self, versions: &[KeyVersion]) -> Result<(), Failure> {
        if versions.iter().any(|version| version.key == LONG_KEY) && !self.lock().is_store_down {
            return Err(Failure::new(Code::ClusterRefused, "max key size exceeded"));
        }
        self.write_versions(versions).await
    }

    async fn read(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, Failure> {
        Ok(self
            .at(at)
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()))
            .filter(|(key, _)| keys.contains(key))
            .collect())
    }

    async fn import(&self, _: String, _: Ts) -> Result<Box<dyn Import>, Failure> {
        self.require(!self.lock().is_store_down, || {
            "an ingest waits for a store that is down".to_owned()
        });
        Ok(Box::new(self.clone()))
    }

    async fn resolve_locks(&self) -> Result<(), Failure> {
        self.change(|| self.lock().has_lock = false).await
    }

    async fn collect_garbage(&self, safe_point: Ts) -> Result<(), Failure> {
        let mut stores = self.lock();
        stores.safe_point = stores.safe_point.max(safe_point);
        Ok(())
    }

    async fn raise_counters(&self, _: &BTreeSet<String>) -> Result<(), Failure> {
        Ok(())
    }
}

#[async_trait]
impl Target for ModelCluster {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion::whole()])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let versions = super::ingested::newest_versions(self.tables.reader.as_ref(), ssts).unwrap();
        self.write_versions(&versions).await.unwrap();
        Ok(())
    }
}

#[async_trait]
impl Import for ModelCluster {
    async fn finish(self: Box<Self>, _: bool) {}
}
