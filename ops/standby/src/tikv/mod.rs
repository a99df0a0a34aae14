//! The [traits](crate::cluster) of a standby for real clusters.

pub(crate) mod in_flight;
mod lease;
mod load;
mod source;
mod stores;

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream;
use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use pitr_restore::{checks, registration};
use pitr_tikv::cluster::{Cluster, pages, tidb};

use self::lease::{Holder, PdLease};
use crate::cluster::{Change, Counters, Health, Lease, Pages, Reader, StandbyCluster};
use crate::state;

#[async_trait]
impl Reader for Cluster {
    fn id(&self) -> u64 {
        self.pd.cluster_id()
    }

    async fn now(&self) -> Result<Ts, Failure> {
        Cluster::now(self).await
    }

    fn scan(&self, (start, end): RawRange, at: Ts) -> Pages {
        Box::pin(stream::try_unfold(
            self.kv().scan(start, end, at),
            |mut scan| async move { Ok(scan.next_page().await?.map(|page| (page, scan))) },
        ))
    }

    async fn find_change(
        &self,
        keys: &[RawRange],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, Failure> {
        Ok(self.kv().find_change(keys, after, until).await?)
    }
}

#[async_trait]
impl StandbyCluster for Cluster {
    fn address(&self) -> String {
        self.pd.urls().join(",")
    }

    fn wall_clock(&self) -> Ts {
        time::local_now()
    }

    async fn raise_clock(&self, to: Ts) -> Result<(), String> {
        let request = serde_json::json!({"tso": to.to_string()});
        pages::post_to_pd(self, "/pd/api/v1/admin/reset-ts", &request)
            .await
            .map(drop)
    }

    async fn read_state(&self) -> Result<Option<Bytes>, Failure> {
        Ok(self
            .etcd
            .get(state::KEY.as_bytes())
            .await?
            .map(|found| found.value))
    }

    async fn lease_holder(&self) -> Result<Option<String>, Failure> {
        Ok(Holder::read(self)
            .await?
            .and_then(|(holder, _)| (!holder.is_dead()).then_some(holder.host)))
    }

    async fn take_lease(&self, is_command: bool) -> Result<Option<Box<dyn Lease>>, Failure> {
        PdLease::take(self, is_command).await
    }

    async fn require_unused(&self) -> Result<(), Failure> {
        registration::refuse_imports(self).await?;
        registration::refuse_logs(self, &[EncodedRange::ALL]).await?;
        checks::empty(self, &[EncodedRange::ALL]).await
    }

    async fn counters(&self) -> Result<BTreeMap<u64, Result<Counters, String>>, Failure> {
        stores::counters(self).await
    }

    async fn health(&self) -> Result<Health, Failure> {
        stores::health(self).await
    }

    async fn has_tidb(&self) -> bool {
        tidb::schema(self).await.is_some()
    }
}
