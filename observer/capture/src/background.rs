//! Ties a spawned future to its owner.

use tokio::task::JoinHandle;

/// Work in the background that ends when this is dropped.
pub struct BackgroundTask(JoinHandle<()>);

impl BackgroundTask {
    /// Starts `work` on the current runtime.
    pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        BackgroundTask(tokio::spawn(work))
    }
}

impl Drop for BackgroundTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}
