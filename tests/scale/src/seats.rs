//! Imitates the sidecars that do not fit on the machine, so that the seats and the elections have their real size.
//!
//! Each has a copy of the keys of the last real sidecar, which it rewrites whenever that one does. It only has to stay behind the
//! coordinator in the queue.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use pitr_proto::etcdserverpb as etcd;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::store::Store;
use crate::{Result, wire};

const SEATS: &str = "/tikv-pitr/v1/store/";
const COORDINATORS: &str = "/tikv-pitr/v1/coordinator/";
/// Their keys end with a lease, and their values name the process.
const QUEUES: [&str; 3] = [
    "/tikv-pitr/v1/precedence/",
    COORDINATORS,
    "/tidb/br-stream/owner/",
];
/// Longer than any run.
const LEASE_SECONDS: i64 = 86_400;
/// How often the queues are listed while the copied seat does not change. Each listing has a key for every store.
const QUEUE_INTERVAL: Duration = Duration::from_secs(3);

pub async fn imitate(cluster: Arc<Cluster>) {
    let mut imitation = Imitation::default();
    loop {
        if let Err(error) = imitation.update(&cluster).await {
            eprintln!("cannot imitate the sidecars: {error}");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

pub async fn coordinator(cluster: &Cluster) -> Result<Value> {
    let candidates = cluster.pd.list(COORDINATORS).await?;
    let Some(leader) = candidates.iter().min_by_key(|key| key.create_revision) else {
        return Ok(Value::Null);
    };
    let name = std::str::from_utf8(&leader.value)?;

    let mut store: u64 = 0;
    for seat in cluster.pd.list(SEATS).await? {
        let member: Value = serde_json::from_slice(&seat.value)?;
        if member["daemon"].as_str() == Some(name) {
            store = std::str::from_utf8(&seat.key[SEATS.len()..])?.parse()?;
        }
    }
    Ok(json!([leader.create_revision, store]))
}

#[derive(Default)]
struct Imitation {
    /// Holds the seats.
    seat_lease: Option<i64>,
    /// Holds the places in the queues.
    queue_lease: Option<i64>,
    copied_seat: Bytes,
    queues_listed: Option<Instant>,
}

fn daemon(store: &Store) -> String {
    format!("00000000-0000-4000-8000-{:012}", store.id)
}

async fn grant(cluster: &Cluster) -> Result<i64> {
    let request = etcd::LeaseGrantRequest {
        ttl: LEASE_SECONDS,
        id: 0,
    };
    let lease: etcd::LeaseGrantResponse = cluster
        .pd
        .call("etcdserverpb.Lease/LeaseGrant", &request)
        .await?;
    Ok(lease.id)
}

async fn revoke(cluster: &Cluster, lease: &mut Option<i64>) -> Result<()> {
    match lease.take() {
        Some(id) => {
            cluster
                .pd
                .call(
                    "etcdserverpb.Lease/LeaseRevoke",
                    &etcd::LeaseRevokeRequest { id },
                )
                .await
        }
        None => Ok(()),
    }
}

impl Imitation {
    async fn update(&mut self, cluster: &Cluster) -> Result<()> {
        let real = cluster.real_sidecars.load(Relaxed) as usize;
        if real == 0 {
            self.copied_seat.clear();
            revoke(cluster, &mut self.queue_lease).await?;
            return revoke(cluster, &mut self.seat_lease).await;
        }
        let Some(seat) = cluster.pd.get(&format!("{SEATS}{real}")).await? else {
            return Ok(());
        };
        let member: Value = serde_json::from_slice(&seat)?;
        let imitated = cluster.stores.get(real..).unwrap_or_default();

        if seat != self.copied_seat {
            self.copy_seat(cluster, imitated, &member).await?;
            self.copied_seat = seat;
        } else if self
            .queues_listed
            .is_some_and(|at| at.elapsed() < QUEUE_INTERVAL)
        {
            return Ok(());
        }

        self.queues_listed = Some(Instant::now());
        self.stand(
            cluster,
            imitated,
            member["daemon"]
                .as_str()
                .ok_or("the seat names no process")?,
        )
        .await
    }

    async fn copy_seat(
        &mut self,
        cluster: &Cluster,
        imitated: &[Arc<Store>],
        member: &Value,
    ) -> Result<()> {
        let lease = match self.seat_lease {
            Some(lease) => lease,
            None => *self.seat_lease.insert(grant(cluster).await?),
        };
        let puts = imitated.iter().map(|store| {
            let mut copy = member.clone();
            copy["daemon"] = json!(daemon(store));
            copy["address"] = json!(wire::address(store.port));
            copy["log_backup_address"] = json!(wire::address(store.port));
            copy["process"] = Value::Null;
            copy["started_at"] = json!("2000-01-01T00:00:00Z");
            for task in copy["tasks"].as_array_mut().into_iter().flatten() {
                task["stores"] = json!([store.id]);
            }
            cluster.pd.put(
                format!("{SEATS}{}", store.id),
                copy.to_string().into(),
                lease,
            )
        });
        try_join_all(puts).await.map(drop)
    }

    /// Joins the queues that the real sidecar is in, and again if no real one is ahead.
    async fn stand(
        &mut self,
        cluster: &Cluster,
        imitated: &[Arc<Store>],
        real_daemon: &str,
    ) -> Result<()> {
        let candidates = cluster.pd.list(COORDINATORS).await?;
        let leader = candidates.iter().min_by_key(|key| key.create_revision);
        if leader.map(|key| key.lease) == self.queue_lease {
            return revoke(cluster, &mut self.queue_lease).await;
        }

        for queue in QUEUES {
            let places = cluster.pd.list(queue).await?;
            if places.iter().any(|key| Some(key.lease) == self.queue_lease) {
                continue;
            }
            let mut values = places.iter().map(|key| String::from_utf8_lossy(&key.value));
            let Some(value) = values.find(|value| value.contains(real_daemon)) else {
                continue;
            };

            let lease = match self.queue_lease {
                Some(lease) => lease,
                None => *self.queue_lease.insert(grant(cluster).await?),
            };
            let puts = imitated.iter().map(|store| {
                let copy = value.replace(real_daemon, &daemon(store));
                cluster
                    .pd
                    .put(format!("{queue}{:016x}", store.id), copy.into(), lease)
            });
            try_join_all(puts).await?;
        }
        Ok(())
    }
}
