//! Pauses the log of a task while BR restores into its keys.
//!
//! `br restore point` writes rows with their old commit timestamps. A TiKV before 8.3 aborts if it is tailed then, so its log
//! is paused as soon as BR registers itself. Up to 8.5.6 the change stream delivers such rows without their prewrites, so the
//! log is paused when the first one comes: most restores only ingest files, and do not disturb it. Later versions leave the
//! rows out.
//!
//! In any case the log lacks what BR wrote. [`super::import_gaps`] notes that in the archive.

use std::collections::BTreeSet;
use std::sync::Arc;

use pitr_capture::host::Interruption;
use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::tasks::import_events::{self, Import, ImportEvent};
use pitr_cluster::tasks::{Task, imports};
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_tikv::cluster::pause_key::Pause;
use tokio::sync::watch;

use super::Capture;
use crate::admin::Metrics;
use crate::serve::foreign_imports;

/// The tools of others that are at work now.
pub(in crate::serve) type RunningImports = watch::Receiver<BTreeSet<Import>>;

/// Follows them until the receiver is dropped. Those that run already are known when this returns, so that no store is
/// tailed which a restore would abort.
pub(in crate::serve) async fn follow(
    etcd: Arc<EtcdClient>,
    metrics: Arc<Metrics>,
) -> Result<RunningImports, Failure> {
    let (keys, revision) = imports::running(&etcd).await?;
    let running: BTreeSet<Import> = keys.into_iter().map(Import::new).collect();
    let foreign = running.iter().filter(|import| !import.is_ours());
    let foreign: BTreeSet<Import> = foreign.cloned().collect();
    metrics.show_imports(foreign.len());
    let (sender, receiver) = watch::channel(foreign);
    tokio::spawn(async move {
        let mut events = import_events::follow(etcd, revision, running);
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                () = sender.closed() => return,
            };
            let Some(event) = event else { return };
            sender.send_if_modified(|running| match event {
                ImportEvent::Began { import, .. } if import.is_ours() => false,
                ImportEvent::Began { import, .. } => running.insert(import),
                ImportEvent::Ended(import) => running.remove(&import),
            });
            metrics.show_imports(sender.borrow().len());
        }
    });
    Ok(receiver)
}

/// The restores by BR that concern one task, by its ranges.
pub(super) struct BrRestores {
    running: RunningImports,
    is_affected: bool,
}

impl BrRestores {
    pub fn of(imports: &RunningImports, ranges: &[EncodedRange]) -> Self {
        BrRestores {
            running: imports.clone(),
            is_affected: foreign_imports::is_affected(ranges),
        }
    }

    /// The key of one that is at work.
    pub fn running(&self) -> Option<String> {
        let running = self.running.borrow();
        let found = running.iter().find(|import| import.is_br_restore());
        found
            .filter(|_| self.is_affected)
            .map(|import| import.key().to_owned())
    }

    /// Waits until one is at work. Cancel-safe.
    pub async fn wait_begin(&mut self) -> String {
        loop {
            if let Some(key) = self.running() {
                return key;
            }
            self.wait_change().await;
        }
    }

    async fn wait_end(&mut self) {
        while self.running().is_some() {
            self.wait_change().await;
        }
    }

    async fn wait_change(&mut self) {
        if self.running.changed().await.is_err() {
            // The follower lives as long as the process.
            std::future::pending::<()>().await;
        }
    }
}

/// Ends a session because of the restore with this key in PD.
pub(super) fn suspension(restore: &str) -> Interruption {
    let reason = format!(
        "BR is restoring into the cluster ({restore}): the log resumes automatically afterwards"
    );
    Interruption::Suspended { reason }
}

/// Shows a task as paused until no restore is running.
pub(super) async fn wait(capture: &Capture, task: &Task, reason: &str) {
    tracing::warn!(
        task = task.name,
        reason,
        "the log is paused while BR restores into its keys"
    );
    let pause = Pause::by_us(Some(reason));
    let reports = &capture.reports;
    reports.show_paused(&task.name, task.info.start_ts, Some(pause));
    BrRestores::of(&capture.imports, &task.encoded_ranges())
        .wait_end()
        .await;
    tracing::info!(
        task = task.name,
        "the BR restore has finished; resuming the log"
    );
}
