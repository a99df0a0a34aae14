//! A worker's connection to the command.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pitr_failure::{Code, Failure};
use tokio::sync::{Mutex, mpsc, watch};

use super::protocol::{FromWorker, Step};

pub(super) struct Connection {
    pub sender: mpsc::Sender<FromWorker>,
    pub partitions: Mutex<mpsc::Receiver<Vec<usize>>>,
    pub allowed: watch::Sender<Option<Step>>,
    /// Whether the worker is known to read the same data as the command.
    pub has_joined: AtomicBool,
}

impl Connection {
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

    pub async fn ask(&self, step: Step) {
        self.send(FromWorker::Ask(step)).await;
        let mut allowed = self.allowed.subscribe();
        // The sender is a field of `self`, so this cannot fail.
        let _ = allowed.wait_for(|allowed| *allowed >= Some(step)).await;
    }
}
