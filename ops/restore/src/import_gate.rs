//! Applies the rules for restores to single `ImportSST` requests, which have no beginning and no end.
//!
//! The first write registers an import in PD, and the registration ends when the writes pause. Logs are looked for after the registration,
//! so a write and `log start` cannot miss each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_buckets::json;
use pitr_cluster::etcd::op;
use pitr_cluster::tasks::imports::{self, RestoreKey};
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::tikv_version::has_unsafe_ingest;
use pitr_tikv::tikv_version::table::UNSAFE_INGEST;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::checks;
use super::last::{LastRestore, RESTORED_KEYS};
use super::registration::{refuse_imports_but, refuse_logs};

/// The pause after which logs and other restores may start.
const IDLE: Duration = Duration::from_secs(10);
/// A cluster that cannot be searched for writes of clients in this time counts as in use.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Decides whether a worker may ingest files.
pub struct ImportGate {
    cluster: Cluster,
    allow_unsafe_version: bool,
    /// The registration, and when it was last used.
    session: Mutex<Option<(Arc<RestoreKey>, Instant)>>,
}

impl ImportGate {
    /// Nothing is registered until the first write.
    pub fn new(cluster: Cluster, allow_unsafe_version: bool) -> Self {
        ImportGate {
            cluster,
            allow_unsafe_version,
            session: Mutex::default(),
        }
    }

    /// Permits an ingest of records up to the time `newest` into these ranges. The import stays registered at least until the result is
    /// dropped.
    pub async fn admit(
        &self,
        ranges: &[EncodedRange],
        newest: Ts,
    ) -> Result<Arc<RestoreKey>, Failure> {
        // The registration could expire during a wait.
        checks::ahead_of(&self.cluster, newest, Duration::ZERO).await?;

        let mut session = self.session.lock().await;
        if let Some((key, _)) = &*session
            && !self
                .cluster
                .etcd
                .txn(key.alone().to_vec(), Vec::new())
                .await?
                .succeeded
        {
            end(session.take()).await;
        }
        let key = match &*session {
            Some((key, _)) => Arc::clone(key),
            None => Arc::new(self.register(ranges).await?),
        };
        session.get_or_insert_with(|| (Arc::clone(&key), Instant::now()));
        drop(session);
        refuse_logs(&self.cluster, ranges).await?;
        // A caller that repeats a refused request must not block logs.
        if let Some((_, used)) = &mut *self.session.lock().await {
            *used = Instant::now();
        }
        Ok(key)
    }

    /// Ends the registration whenever the writes pause. Never returns.
    pub async fn release_when_idle(&self) {
        loop {
            sleep(IDLE / 10).await;
            let mut session = self.session.lock().await;
            end(session
                .take_if(|(key, used)| Arc::strong_count(key) == 1 && used.elapsed() >= IDLE))
            .await;
        }
    }

    /// Ends the registration now. If a write is in progress, it ends with its lease.
    pub async fn release(&self) {
        end(self.session.lock().await.take()).await;
    }

    async fn register(&self, ranges: &[EncodedRange]) -> Result<RestoreKey, Failure> {
        let cluster = &self.cluster;
        // The workers of all stores count as one import.
        let shared = format!("{}ImportSST:", imports::OWN_NAME);
        // A refused request must leave no trace in PD.
        refuse_logs(cluster, ranges).await?;
        refuse_imports_but(cluster, |key| imports::is_helper(key, &shared)).await?;
        self.refuse_unsafe_ingest().await?;
        let name = format!("{shared}{}", Uuid::new_v4());
        let key = RestoreKey::write(cluster.etcd.clone(), &shared, &name)
            .await?
            .map_err(|other| {
                Failure::new(Code::ImportRunning, "another import has just started").at(other)
            })?;
        let began = cluster.now().await?;
        // An older archive lacks the imported data, so `log start` must not continue it.
        let record = LastRestore {
            archive: "the data of ImportSST requests".to_owned(),
            restored_ts: began.get(),
            began_ts: began.get(),
            ended: true,
            volume: None,
        };
        let put = op::put(format!("{RESTORED_KEYS}imports"), json::encode(&record));
        cluster.etcd.txn(Vec::new(), vec![put]).await?;
        Ok(key)
    }

    /// Refuses a cluster that has clients, if an ingest can damage their transactions.
    async fn refuse_unsafe_ingest(&self) -> Result<(), Failure> {
        if self.allow_unsafe_version {
            return Ok(());
        }
        let Some(store) = self
            .cluster
            .tikv_stores()
            .await?
            .into_iter()
            .find(has_unsafe_ingest)
        else {
            return Ok(());
        };
        let evidence = match timeout(SEARCH_TIMEOUT, self.has_clients()).await {
            Ok(Ok(false)) => return Ok(()),
            Ok(Ok(true)) => "clients have written to this cluster",
            Ok(Err(failure)) => return Err(failure),
            Err(_) => "the search for writes of clients timed out",
        };
        let what = format!(
            "on TiKV {}, {}, and {evidence}",
            store.version, UNSAFE_INGEST.what
        );
        Err(Failure::new(Code::UnsafeTikvVersion, what)
            .at(store.address)
            .action("restore into an empty cluster, or stop all clients and restart the worker with `--allow-unsafe-version`"))
    }

    /// Whether anything was committed after the last restore began, or at all if there was none.
    async fn has_clients(&self) -> Result<bool, Failure> {
        let last_restore = || async {
            let restores = LastRestore::read_all(&self.cluster).await?;
            Ok::<_, Failure>(
                restores
                    .iter()
                    .map(|restore| Ts::new(restore.began_ts))
                    .max()
                    .unwrap_or(Ts::ZERO),
            )
        };
        loop {
            let since = last_restore().await?;
            let found = self
                .cluster
                .kv()
                .written_since(Bytes::new(), Bytes::new(), since, &[])
                .await?;
            // Otherwise it may be the data of another worker, which has started meanwhile.
            if found.is_none() || last_restore().await? == since {
                return Ok(found.is_some());
            }
        }
    }
}

async fn end(session: Option<(Arc<RestoreKey>, Instant)>) {
    if let Some(key) = session.and_then(|(key, _)| Arc::into_inner(key)) {
        key.remove().await;
    }
}
