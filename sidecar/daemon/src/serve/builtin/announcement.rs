//! Tells the cluster about this process: a leased key in PD's etcd, with the state of the log on every store
//! ([`pitr_tikv::cluster::members::coordinators`]). It ends with the process, so that `status` notices within seconds that nobody
//! coordinates TiKV's log.

use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::etcd::{EtcdError, Lease, LeasedKey};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::members::{self, Member, coordinator_key};
use tokio::time::{Instant, sleep};

use crate::serve::reporting::Reports;

/// How long the key outlives the process. PD's etcd grants 5 s at least.
const LEASE_TTL: Duration = Duration::from_secs(10);
/// How often the lease is renewed and the state is published.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the stores are read.
const STORE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long removing the key may take; its lease ends by itself.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Announcement {
    pub cluster: Cluster,
    pub me: Member,
    pub reports: Reports,
}

/// What stands in PD.
#[derive(Default)]
struct Published {
    key: Option<LeasedKey>,
    value: Bytes,
}

impl Announcement {
    /// Keeps the key, and the list of stores on the page, up to date until `stopped` is ready. Removes the key then.
    pub async fn run(self, stopped: impl Future<Output = ()>) {
        let mut published = Published::default();
        tokio::select! {
            () = self.keep(&mut published) => {}
            () = stopped => {}
        }
        if let Some(key) = published.key {
            // The lease ends by itself if this fails.
            key.lease.end(LEAVE_TIMEOUT).await;
        }
    }

    async fn keep(&self, published: &mut Published) {
        let mut listed: Option<Instant> = None;
        loop {
            if let Err(error) = self.publish(published).await {
                tracing::debug!(%error, "cannot publish the state of the log");
            }
            if listed.is_none_or(|at| at.elapsed() >= STORE_POLL_INTERVAL) {
                listed = Some(Instant::now());
                self.list_stores().await;
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    async fn publish(&self, published: &mut Published) -> Result<(), EtcdError> {
        let etcd = &self.cluster.etcd;
        if let Some(key) = &mut published.key
            && !key.lease.renew().await?
        {
            *published = Published::default();
        }
        let me = Member {
            tasks: self.reports.board.snapshot().member_tasks(),
            ..self.me.clone()
        };
        let value = Bytes::from(me.encode());
        let lease = match &published.key {
            Some(_) if published.value == value => return Ok(()),
            Some(key) => key.lease.clone(),
            None => Lease::grant(etcd.clone(), LEASE_TTL).await?,
        };
        let name = coordinator_key(&self.me.daemon);
        published.key = Some(LeasedKey::put(lease, name, value.clone()).await?);
        published.value = value;
        Ok(())
    }

    async fn list_stores(&self) {
        match members::stores(&self.cluster).await {
            Ok(mut stores) => {
                // Whether a TiKV writes the log is known once it was asked.
                stores.retain(|store| {
                    self.me.embedded || store.sidecar.is_some() || !store.tikv_logs.is_empty()
                });
                self.reports.show_stores(stores);
            }
            Err(error) => tracing::debug!(%error, "cannot list the stores"),
        }
    }
}
