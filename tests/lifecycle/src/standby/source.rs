//! The production cluster, as a planned switch sees it.

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use pitr_archive::Archive;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_standby::cluster::{
    Bypass, Change, Pages, Reader, Readings, SourceCluster, StandbyCluster,
};
use tokio::sync::Notify;

use super::cluster::{ModelCluster, pages_of};
use crate::model::Model;
use crate::world::CLUSTER_ID;

pub(super) struct ModelSource {
    pub data: Mutex<Model>,
    pub writes_archive: bool,
    pub flush_requested: Notify,
    /// Has the clock, and decides when a forgotten client writes.
    pub standby: ModelCluster,
}

#[async_trait]
impl Reader for ModelSource {
    fn id(&self) -> u64 {
        CLUSTER_ID
    }

    async fn now(&self) -> Result<Ts, Failure> {
        Ok(self.standby.wall_clock())
    }

    fn scan(&self, keys: RawRange, at: Ts) -> Pages {
        pages_of(self.data.lock().at(at), keys)
    }

    async fn find_change(
        &self,
        _: &[RawRange],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, Failure> {
        let has_change = self.data.lock().has_change(after, until)
            || self.standby.conditions.lock().has_late_source_write;
        Ok(has_change.then(|| Change::Commit(Bytes::new())))
    }
}

#[async_trait]
impl SourceCluster for ModelSource {
    fn writes_to<'a>(&'a self, _: &'a Archive) -> LocalBoxFuture<'a, Result<bool, Failure>> {
        Box::pin(async { Ok(self.writes_archive) })
    }

    async fn flush(&self) -> bool {
        self.flush_requested.notify_one();
        true
    }

    async fn why_log_is_stopped(&self, _: &[RawRange]) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    async fn resolve_dead_locks(&self, _: &[RawRange]) -> Result<(), Failure> {
        Ok(())
    }

    async fn find_bypass(&self, _: &str, _: &mut Readings) -> Result<Bypass, Failure> {
        Ok(Bypass::None)
    }
}
