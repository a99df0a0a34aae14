//! The traits of `pitr-capture`.

use async_trait::async_trait;
use futures::future::BoxFuture;
use pitr_capture::Feed;
use pitr_capture::host::{Interruption, Source};
use pitr_capture::pitr_observer::Flusher;
use pitr_format::Ts;
use pitr_storage::{ObjectInfo, SharedStorage};

/// Forwards all methods.
pub struct CompleteSource(pub Box<dyn Source>);

#[async_trait]
impl Source for CompleteSource {
    async fn check_archive(
        &mut self,
        archive: &SharedStorage,
        checkpoint: Option<Ts>,
    ) -> Result<(), Interruption> {
        self.0.check_archive(archive, checkpoint).await
    }

    async fn check_start(&mut self, now: Ts) -> Result<(), Interruption> {
        self.0.check_start(now).await
    }

    async fn check_previous_log(
        &mut self,
        archive: &SharedStorage,
        flusher: &Flusher,
    ) -> Result<(), Interruption> {
        self.0.check_previous_log(archive, flusher).await
    }

    fn start(&mut self, feed: Feed) -> BoxFuture<'static, Interruption> {
        self.0.start(feed)
    }

    fn flushed(&mut self, meta: ObjectInfo) {
        self.0.flushed(meta);
    }

    fn tick(&mut self, feed: &Feed, now: Ts, failure: Option<&str>) {
        self.0.tick(feed, now, failure);
    }
}
