//! Verbs that read an archive, which may be truncated meanwhile.

use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use pitr_buckets::StorageUrl;
use pitr_catalog::meanwhile::Watch;
use pitr_failure::Code;
use pitr_restore::StopSignal;
use tokio::time::timeout;

use super::Outcome;

/// How long a verb is delayed by a storage that does not answer. The verb itself waits longer, and reports the reason.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a verb that reads the archive at `url`. If objects are missing because it was truncated meanwhile, the failure says so.
pub(super) async fn reading(url: StorageUrl, verb: impl Future<Output = Outcome>) -> Outcome {
    reading_until(pending().boxed().shared(), url, verb).await
}

/// [`reading`] for a verb that ends by itself at a signal.
pub(super) async fn reading_until(
    stop: StopSignal,
    url: StorageUrl,
    verb: impl Future<Output = Outcome>,
) -> Outcome {
    let watching = async {
        // An archive that cannot be read has its own failure, from the verb.
        let storage = url.open_existing().ok()?;
        let watch = timeout(WATCH_TIMEOUT, Watch::begin(&storage)).await;
        watch.ok()?.ok()
    };
    let watch = tokio::select! {
        watch = watching => watch,
        () = stop => None,
    };
    match (verb.await, watch) {
        // That the target holds a part of the data matters more than the cause.
        (Err(failure), Some(watch)) if failure.code != Code::RestoredInPart => {
            Err(watch.explain(failure).await)
        }
        (outcome, _) => outcome,
    }
}
