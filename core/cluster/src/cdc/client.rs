//! Handle of the change stream to one store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pitr_format::Class;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::driver::{Command, Driver, Gauges};
use super::options::{Address, CdcOptions};
use super::queue::EventQueue;
use super::{CdcEvent, SubId, Subscription};

/// Commands that may wait for the driver, which never waits for anything else for long.
const COMMANDS: usize = 4096;

/// Failure of a command; failures of the stream come as events.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CdcError {
    /// Too many commands wait for the stream; try again.
    #[error("the change stream is busy connecting; try again")]
    Busy,
    /// The stream's task is gone: the events were dropped.
    #[error("the change stream was closed")]
    Closed,
}

impl CdcError {
    /// What the caller can do.
    pub fn class(&self) -> Class {
        match self {
            CdcError::Busy => Class::Retry,
            CdcError::Closed => Class::Permanent,
        }
    }
}

/// Gauges of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CdcStats {
    /// Bytes of events waiting for the user, in memory.
    pub queued_bytes: usize,
    /// Bytes of events waiting for the user, on disk.
    pub queued_disk_bytes: usize,
    /// Bytes of rows of unfinished transactions, in memory or on disk.
    pub unfinished_bytes: usize,
    /// Memory that they take.
    pub prewrite_bytes: usize,
    /// Subscriptions alive.
    pub subscriptions: usize,
}

/// Commands to one stream. Dropping it ends the stream.
pub struct CdcClient {
    commands: mpsc::Sender<Command>,
    queue: Arc<EventQueue>,
    gauges: Arc<Gauges>,
    driver: JoinHandle<()>,
}

/// Events of one stream, for one reader.
pub struct CdcEvents {
    queue: Arc<EventQueue>,
}

impl CdcClient {
    /// Starts the stream's task on the current runtime. It dials at the first `subscribe`.
    /// `address` is the store's client address as PD reports it.
    pub fn start(
        cluster_id: u64,
        address: impl Into<Address>,
        options: CdcOptions,
    ) -> (CdcClient, CdcEvents) {
        let (budget, spill) = (options.budget.clone(), options.spill.clone());
        let queue = Arc::new(EventQueue::new(options.queue_limit, budget, spill));
        let gauges = Arc::new(Gauges::default());
        let (commands, receiver) = mpsc::channel(COMMANDS);
        let driver = Driver::new(
            cluster_id,
            address.into(),
            options,
            receiver,
            queue.clone(),
            gauges.clone(),
        );
        let client = CdcClient {
            commands,
            queue: queue.clone(),
            gauges,
            driver: tokio::spawn(driver.run()),
        };
        (client, CdcEvents { queue })
    }

    /// Subscribes a region. The answer comes as events.
    pub fn subscribe(&self, subscription: Subscription) -> Result<(), CdcError> {
        self.send(Command::Subscribe(Box::new(subscription)))
    }

    /// Gives a subscription back. Events of it may still be queued; no `Ended` follows.
    pub fn unsubscribe(&self, sub: SubId) -> Result<(), CdcError> {
        self.send(Command::Unsubscribe(sub))
    }

    /// Gauges for metrics.
    pub fn stats(&self) -> CdcStats {
        let load = self.queue.load();
        CdcStats {
            queued_bytes: load.memory,
            queued_disk_bytes: load.disk,
            unfinished_bytes: self.gauges.unfinished_bytes.load(Ordering::Relaxed),
            prewrite_bytes: self.gauges.prewrite_bytes.load(Ordering::Relaxed),
            subscriptions: self.gauges.subscriptions.load(Ordering::Relaxed),
        }
    }

    fn send(&self, command: Command) -> Result<(), CdcError> {
        self.commands
            .try_send(command)
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => CdcError::Busy,
                mpsc::error::TrySendError::Closed(_) => CdcError::Closed,
            })
    }
}

impl Drop for CdcClient {
    fn drop(&mut self) {
        self.driver.abort();
        self.queue.close();
    }
}

impl CdcEvents {
    /// The next event; `None` after the client was dropped. Cancel-safe.
    pub async fn next(&mut self) -> Option<CdcEvent> {
        self.queue.pop().await
    }
}
