//! The traits of `pitr-capture`.

use async_trait::async_trait;
use futures::future::BoxFuture;
use pitr_capture::host::{Host, Interruption, Source};
use pitr_capture::members::{Member, StoreStatus};
use pitr_capture::pitr_cluster::tasks::{Task, TaskEvent};
use pitr_capture::pitr_observer::Flusher;
use pitr_capture::reporter::{Event, Reporter};
use pitr_capture::time::Shown;
use pitr_capture::{CaptureError, Feed};
use pitr_format::Ts;
use pitr_storage::{SharedStorage, StorageError};

/// Forwards the required methods.
pub struct MinimalHost(pub Box<dyn Host>);

#[async_trait]
impl Host for MinimalHost {
    fn open_storage(&self, task: &Task) -> Result<SharedStorage, StorageError> {
        self.0.open_storage(task)
    }

    async fn new_source(&self, task: &Task) -> Result<Box<dyn Source>, Interruption> {
        self.0.new_source(task).await
    }
}

/// Forwards all methods.
pub struct CompleteHost(pub Box<dyn Host>);

#[async_trait]
impl Host for CompleteHost {
    fn open_storage(&self, task: &Task) -> Result<SharedStorage, StorageError> {
        self.0.open_storage(task)
    }

    async fn new_source(&self, task: &Task) -> Result<Box<dyn Source>, Interruption> {
        self.0.new_source(task).await
    }

    async fn wait_while_suspended(&self, task: &Task, reason: &str) {
        self.0.wait_while_suspended(task, reason).await;
    }
}

/// Forwards the required methods.
pub struct MinimalSource(pub Box<dyn Source>);

#[async_trait]
impl Source for MinimalSource {
    fn start(&mut self, feed: Feed) -> BoxFuture<'static, Interruption> {
        self.0.start(feed)
    }
}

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

    fn tick(&mut self, feed: &Feed, now: Ts, failure: Option<&str>) {
        self.0.tick(feed, now, failure);
    }
}

/// Forwards the required methods.
pub struct MinimalReporter(pub Box<dyn Reporter>);

#[async_trait]
impl Reporter for MinimalReporter {
    async fn registry_changed(&self, event: &TaskEvent) {
        self.0.registry_changed(event).await;
    }

    fn report(&self, task: &Task, event: Event<'_>) {
        self.0.report(task, event);
    }

    fn complete(&self, member: Member) -> Member {
        self.0.complete(member)
    }
}

/// Forwards all methods.
pub struct CompleteReporter(pub Box<dyn Reporter>);

#[async_trait]
impl Reporter for CompleteReporter {
    async fn registry_changed(&self, event: &TaskEvent) {
        self.0.registry_changed(event).await;
    }

    fn report(&self, task: &Task, event: Event<'_>) {
        self.0.report(task, event);
    }

    fn complete(&self, member: Member) -> Member {
        self.0.complete(member)
    }

    fn waiting_for(&self, what: &str) {
        self.0.waiting_for(what);
    }

    fn stores_listed(&self, stores: &[StoreStatus]) {
        self.0.stores_listed(stores);
    }

    fn describe(&self, error: CaptureError) -> String {
        self.0.describe(error)
    }

    fn show_time(&self, ts: Ts) -> Shown {
        self.0.show_time(ts)
    }
}
