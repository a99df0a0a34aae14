//! Everything that a standby asks of its own cluster and of the source. The model test replaces only these traits.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::BoxStream;
use pitr_archive::Archive;
use pitr_catalog::Timeline;
pub use pitr_cluster::kv::Change;
pub use pitr_coordinator::store_counts::Readings;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::key_version::KeyVersion;
use pitr_notation::ranges::RawRange;
use pitr_reader::CheckedState;
use pitr_restore::store_access::StoreAccess;
use pitr_restore_worker::target::Target;

/// Pages of keys and values in ascending order.
pub type Pages = BoxStream<'static, Result<Vec<(Bytes, Bytes)>, Failure>>;

/// Reads that both clusters answer.
#[async_trait]
pub trait Reader: Send + Sync {
    /// Returns the ID of the cluster.
    fn id(&self) -> u64;

    /// Gets a new timestamp from PD.
    async fn now(&self) -> Result<Ts, Failure>;

    /// Reads a range as of a time.
    fn scan(&self, keys: RawRange, at: Ts) -> Pages;

    /// Returns a change of these keys in `(after, until]`. After `None`, no such change is possible any more.
    async fn find_change(
        &self,
        keys: &[RawRange],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, Failure>;
}

/// The cluster that follows.
#[async_trait]
pub trait StandbyCluster: Reader {
    /// Returns the addresses of PD, for messages.
    fn address(&self) -> String;

    /// Returns the time of this machine.
    fn wall_clock(&self) -> Ts;

    /// Makes PD return timestamps of at least `to`.
    async fn raise_clock(&self, to: Ts) -> Result<(), String>;

    /// Reads the stored state.
    async fn read_state(&self) -> Result<Option<Bytes>, Failure>;

    /// Returns the host of the process that has the lease.
    async fn lease_holder(&self) -> Result<Option<String>, Failure>;

    /// Takes the lease if it is free. A command also takes it from a follower.
    async fn take_lease(&self, is_command: bool) -> Result<Option<Box<dyn Lease>>, Failure>;

    /// Fails if the cluster has any data, log or import.
    async fn require_unused(&self) -> Result<(), Failure>;

    /// Returns the counters of each store, or why they cannot be read.
    async fn counters(&self) -> Result<BTreeMap<u64, Result<Counters, String>>, Failure>;

    /// Finds the stores that cannot take the writes of clients.
    async fn health(&self) -> Result<Health, Failure>;

    /// Returns whether the cluster has the schema of a TiDB.
    async fn has_tidb(&self) -> bool;
}

/// The right to write to a standby.
#[async_trait]
pub trait Lease: Send + Sync {
    /// Renews the lease, and returns once it may be lost.
    async fn renew(&self) -> Failure;

    /// Lets another process take the lease at once.
    async fn release(&self);

    /// Fails unless this process still has the lease.
    async fn confirm(&self) -> Result<(), Failure>;

    /// Stores the state. While `is_reserved`, no log and no restore can start in the cluster.
    async fn store(
        &self,
        state: Vec<u8>,
        is_reserved: bool,
        has_open_step: bool,
    ) -> Result<(), Failure>;

    /// Revokes the registrations under which earlier holders ingest, and accounts for their writes to an open step.
    async fn take_over(&self, has_open_step: bool) -> Result<(), Failure>;

    /// Makes sure that none of these requests takes effect from now on.
    async fn fence(&self, requests: LateRequests) -> Result<(), Failure>;

    /// Restores a time into the empty cluster, or resumes that. Returns `None` if the archive has no data then.
    fn load<'a>(
        &'a self,
        timeline: &'a Timeline,
        to: Ts,
        temp_dir: &'a Path,
        options: &'a LoadOptions,
    ) -> LocalBoxFuture<'a, Result<Option<Loaded>, Failure>>;

    /// Records that no load or ingest is incomplete.
    async fn end_restore(&self) -> Result<(), Failure>;

    /// Writes versions of ascending keys through Raft. Fails with `ClusterRefused` if one is too large for that.
    async fn write(&self, versions: &[KeyVersion]) -> Result<(), Failure>;

    /// Returns the values of ascending keys, whatever locks there are.
    async fn read(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, Failure>;

    /// Registers an ingest of data from `archive`.
    async fn import(&self, archive: String, until: Ts) -> Result<Box<dyn Import>, Failure>;

    /// Ends every transaction that has a lock.
    async fn resolve_locks(&self) -> Result<(), Failure>;

    /// Lets GC remove the versions that no read at `safe_point` or later needs.
    async fn collect_garbage(&self, safe_point: Ts) -> Result<(), Failure>;

    /// Gives JuiceFS volumes object IDs that the source has not used.
    async fn raise_counters(&self, volumes: &BTreeSet<String>) -> Result<(), Failure>;
}

/// The earlier requests that [`Lease::fence`] stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateRequests {
    /// Those that could add a version: they belong to the open step, and have not succeeded. This splits few regions.
    Unfinished,
    /// Also those that repeat a version. This splits every region.
    All,
}

/// A registered ingest.
#[async_trait]
pub trait Import: Target {
    /// Removes the registration.
    async fn finish(self: Box<Self>, is_complete: bool);
}

/// The source of a planned switch.
#[async_trait]
pub trait SourceCluster: Reader {
    /// Returns whether its log continues an archive.
    fn writes_to<'a>(&'a self, archive: &'a Archive) -> LocalBoxFuture<'a, Result<bool, Failure>>;

    /// Asks the stores to flush their logs. Returns false if one does not support that.
    async fn flush(&self) -> bool;

    /// Returns the reason if the log of these keys is paused, or lacks a process that it needs.
    async fn why_log_is_stopped(&self, keys: &[RawRange]) -> Result<Option<String>, Failure>;

    /// Resolves the locks of clients that have ended.
    async fn resolve_dead_locks(&self, keys: &[RawRange]) -> Result<(), Failure>;

    /// Looks for range deletes and imports that the log in `archive` does not know. `earlier` carries the first reading
    /// between calls, because a copy of the archive gets the record of a new one late.
    async fn find_bypass(&self, archive: &str, earlier: &mut Readings) -> Result<Bypass, Failure>;
}

/// The result of [`SourceCluster::find_bypass`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bypass {
    /// There is none.
    None,
    /// The archive has no record of it yet.
    Pending,
    /// It cannot be determined, for this reason.
    Unknown(String),
}

/// The write requests of clients that a store has counted. A follower uses none of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// The start of the store's process.
    pub started: u64,
    /// Transactions.
    pub prewrites: u64,
    /// They leave no version.
    pub range_deletes: u64,
}

/// The result of [`StandbyCluster::health`].
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// Describes each store that is down or almost full.
    pub impaired: Vec<String>,
    /// The regions that have no majority on the other stores.
    pub unwritable_regions: usize,
}

/// How the first restore is done.
#[derive(Clone, Default)]
pub struct LoadOptions {
    /// How the stores reach the archive, if they are to fetch the files of its snapshot themselves.
    pub snapshot_access: Option<StoreAccess>,
    /// Follow although the archive has data of TiDB.
    pub accept_tidb: bool,
    /// Set by the follower if it has not written anything since it found the cluster empty.
    pub is_first_attempt: bool,
}

/// The result of [`Lease::load`].
pub struct Loaded {
    /// What was restored.
    pub state: CheckedState,
    /// The number of keys.
    pub keys: u64,
    /// The JuiceFS volumes.
    pub volumes: Vec<String>,
    /// Why the result may be wrong.
    pub problem: Option<Failure>,
}
