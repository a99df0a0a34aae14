//! A worker's connection to the command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pitr_failure::{Code, Failure};
use tokio::sync::{OnceCell, mpsc, watch};

use super::protocol::FromWorker;

pub(crate) struct Connection {
    sender: mpsc::Sender<FromWorker>,
    may_write: watch::Sender<bool>,
    asked: OnceCell<()>,
    /// Whether the worker is known to read the same data as the command.
    has_joined: AtomicBool,
    has_taken: AtomicBool,
}

impl Connection {
    pub fn new(sender: mpsc::Sender<FromWorker>) -> Self {
        Connection {
            sender,
            may_write: watch::Sender::new(false),
            asked: OnceCell::new(),
            has_joined: AtomicBool::new(false),
            has_taken: AtomicBool::new(false),
        }
    }

    pub fn note_joined(&self) {
        self.has_joined.store(true, Relaxed);
    }

    pub async fn send(&self, message: FromWorker) {
        // If the connection is closed, the listener ends the session.
        let _ = self.sender.send(message).await;
    }

    pub async fn fail(&self, failure: &Failure) {
        // Only the command knows the effect on the target.
        let mut reason = format!("{}: {}", failure.code, failure.what);
        if !failure.place.is_empty() {
            reason = format!("{reason} ({})", failure.place);
        }
        if !self.has_joined.load(Relaxed) {
            reason = format!("{reason}. On the worker: {}", failure.action);
        }
        tracing::warn!(reason, "the worker cannot take part in the restore");
        let is_about_data = matches!(
            failure.code,
            Code::VolumeReplaced | Code::ArchiveDamaged | Code::TargetDiffers
        ) && self.has_joined.load(Relaxed);
        self.send(FromWorker::Failed {
            reason,
            is_about_data,
        })
        .await;
    }

    /// Waits until the command allows the first write.
    pub async fn wait_for_permission(&self) {
        let ask = || self.send(FromWorker::Ready);
        self.asked.get_or_init(ask).await;
        // The sender is a field of `self`, so this cannot fail.
        let _ = self.may_write.subscribe().wait_for(|may| *may).await;
    }

    /// Waits until the worker may take partitions. The command allows the first write when all that are taken have been read, so a
    /// worker that has read its first ones must not add unread ones before then.
    pub async fn wait_to_take(&self) {
        if self.has_taken.swap(true, Relaxed) {
            self.wait_for_permission().await;
        }
    }

    pub fn allow_writing(&self) {
        self.may_write.send_replace(true);
    }
}
