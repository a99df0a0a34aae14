//! Long work in the background, on a thread of its own.

use pitr_failure::{Code, Failure};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// Keeps hours of work away from the threads of the log. It ends when the result is dropped.
pub(super) async fn on_own_thread<T, W>(
    work: impl FnOnce() -> W + Send + 'static,
) -> Result<T, Failure>
where
    T: Default + Send + 'static,
    W: Future<Output = Result<T, Failure>>,
{
    let (_wanted, dropped) = oneshot::channel::<()>();
    let runtime = Handle::current();
    let running = spawn_blocking(move || {
        runtime.block_on(async {
            tokio::select! {
                done = work() => done,
                _ = dropped => Ok(T::default()),
            }
        })
    });
    let ended = running.await;
    ended.unwrap_or_else(|error| Err(Failure::from_error(Code::Internal, &error)))
}
