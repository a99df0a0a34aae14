//! Lets the stock TiKV stores switch to a registration with new credentials, without losing a change.
//!
//! A store loads the task whenever its registration is written, even during a pause. If the task is loaded already, that discards the
//! unflushed changes without a new scan, and so does a resume. So the steps are:
//!
//! 1. One transaction writes the registration and a pause. That also ends the permit of the old task coordinator, so the checkpoint stands.
//! 2. The new task coordinator waits until the stores have loaded the registration, and writes the pause again.
//! 3. It waits until they have unloaded the task, and resumes it. The stores scan from the checkpoint.
//!
//! The pause has no lease, because it must not end before the second step. After a crash, the next coordinator repeats the last two.
//! A store that misses a step is found and repaired like after any [missed event](crate::task_loads).

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::tasks::TaskError;
use tokio::time::{Instant, sleep};

use crate::leadership::Leadership;
use crate::load_repair;
use crate::task_loads::{EVENT_TIMEOUT, TaskLoads};

/// The message of the pause in the first step.
pub const PAUSE_MESSAGE: &str =
    "the stores are switching to new credentials; `serve` ends this pause";
const READING_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the stores unload a paused task that they have loaded because its registration was written.
pub(crate) async fn unload(
    shared: &Arc<Leadership>,
    task: &str,
    registered: i64,
) -> Result<(), TaskError> {
    wait_for_stores(
        shared,
        task,
        registered,
        TaskLoads::have_loaded_registration,
    )
    .await;

    shared.loads.lock().expect_reload();
    shared.tasks.repeat_pause(task).await?;
    let have_unloaded = |loads: &TaskLoads, stores: &[u64]| loads.faults(stores, true).is_empty();
    wait_for_stores(shared, task, registered, have_unloaded).await;
    Ok(())
}

/// Waits until the stores that show their metrics meet a condition, or have missed the event.
async fn wait_for_stores(
    shared: &Arc<Leadership>,
    task: &str,
    registered: i64,
    condition: impl Fn(&TaskLoads, &[u64]) -> bool,
) {
    let deadline = Instant::now() + EVENT_TIMEOUT;
    while Instant::now() < deadline {
        sleep(READING_INTERVAL).await;
        let stores = load_repair::read_stores(shared.clone(), task.to_owned(), registered).await;
        if condition(&shared.loads.lock(), &stores) {
            return;
        }
    }
}
