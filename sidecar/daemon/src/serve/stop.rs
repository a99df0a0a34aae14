//! The signal with which the parts of `serve` are stopped.

use tokio::sync::watch;

/// Waits until `stop` turns true.
pub(super) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone means nobody can ask for anything else.
    let _ = stop.wait_for(|stop| *stop).await;
}
