//! Where a real store would panic. TiKV ends with the first panic of any thread; here the store crashes as it
//! does by command, and stays down until it is started again.
//!
//! The reason comes from inside of the store, often under its write lock, and taking the store down needs
//! that lock: so another task does it. Held by the services of a store, read by the process assembly.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::assembly::Parts;

/// The panic of one store; cheap to clone.
#[derive(Clone)]
pub(crate) struct Panics {
    store_id: u64,
    /// Whether the store goes on instead.
    survives: bool,
    reason: Arc<Mutex<Option<String>>>,
    down: mpsc::UnboundedSender<u64>,
}

impl Panics {
    pub(crate) fn new(store_id: u64, survives: bool, down: mpsc::UnboundedSender<u64>) -> Self {
        Panics {
            store_id,
            survives,
            reason: Arc::default(),
            down,
        }
    }

    /// The store panics, unless it survives that: false.
    pub(crate) fn panic(&self, reason: &str) -> bool {
        let store = self.store_id;
        if self.survives {
            tracing::error!(store, reason, "a real store would have panicked");
            return false;
        }
        let mut first = self.reason.lock();
        if first.is_none() {
            tracing::error!(store, reason, "the store panics");
            *first = Some(reason.to_owned());
            // Nobody takes it down: the process is ending.
            let _ = self.down.send(store);
        }
        true
    }

    /// Why the store ended by itself since it was started.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    /// The store starts again.
    pub(crate) fn forget(&self) {
        *self.reason.lock() = None;
    }
}

impl Parts {
    /// Takes down the stores that panic, for ever.
    pub(crate) async fn bury(self: Arc<Self>, mut down: mpsc::UnboundedReceiver<u64>) {
        while let Some(store_id) = down.recv().await {
            let parts = self.clone();
            // It fails if somebody has taken the store down meanwhile.
            let _ = tokio::task::spawn_blocking(move || parts.crash_store(store_id)).await;
        }
        std::future::pending().await
    }
}
