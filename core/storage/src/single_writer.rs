//! Whether this process may write without a condition to a bucket that has lost its conditional writes.
//!
//! A process that runs a log may, because a changed bucket must not stop it. A command beside it would be a second writer, and could
//! overwrite what the log has just recorded. Jobs and commands share the code that opens storages, so this is a property of the process.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static REQUIRES_CONSENT: AtomicBool = AtomicBool::new(false);

/// From now on, [`Storage::put_new`](crate::Storage::put_new) omits its condition only after `log start --single-writer`.
pub fn require_consent() {
    REQUIRES_CONSENT.store(true, Relaxed);
}

#[cfg(feature = "cloud")]
pub(crate) fn requires_consent() -> bool {
    REQUIRES_CONSENT.load(Relaxed)
}
