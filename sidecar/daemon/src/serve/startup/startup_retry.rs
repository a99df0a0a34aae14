//! Retries steps of the startup that can succeed later: PD, and the registration of the store there, may come up after the sidecar.

use std::time::Duration;

use pitr_cluster::backoff::Backoff;
use pitr_failure::{Code, Exit, Failure};
use tokio::time::sleep;

use crate::admin::Board;

/// Repeats `attempt` until it succeeds or fails for good. Meanwhile the status page says that the sidecar waits for `what`, and why.
pub(in crate::serve) async fn retry_startup<T, F>(
    what: &str,
    board: &Board,
    attempt: impl Fn() -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let show = |reason: &str| board.update(|page| reason.clone_into(&mut page.waiting_for));
    retry_step(what, show, || async { Ok(attempt().await?) }).await
}

/// Why a step of the startup has failed.
pub(in crate::serve) enum StepError {
    /// The step is repeated.
    Temporary(Failure),
    /// The process ends.
    Fatal(Failure),
}

impl<E: Into<Failure>> From<E> for StepError {
    fn from(error: E) -> Self {
        let failure = error.into();
        if is_temporary(&failure) {
            StepError::Temporary(failure)
        } else {
            StepError::Fatal(failure)
        }
    }
}

/// Like [`retry_startup`], for a step that decides by itself what is temporary. Each new reason is logged and passed to `show`.
pub(in crate::serve) async fn retry_step<T, F>(
    what: &str,
    show: impl Fn(&str),
    attempt: impl Fn() -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, StepError>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5), 17);
    let mut reported = String::new();
    loop {
        let failure = match attempt().await {
            Ok(result) => return Ok(result),
            Err(StepError::Fatal(failure)) => return Err(failure),
            Err(StepError::Temporary(failure)) => failure,
        };
        let mut reason = format!("{what}: {}", failure.what);
        if !failure.place.is_empty() {
            reason.push_str(&format!(" ({})", failure.place));
        }
        if reported != reason {
            tracing::warn!("waiting for {reason}; {}", failure.action);
            show(&reason);
            reported = reason;
        }
        sleep(backoff.next_delay()).await;
    }
}

fn is_temporary(failure: &Failure) -> bool {
    failure.exit() == Exit::TryAgain || failure.code == Code::StoreNotFound
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn what_is_temporary_is_waited_for_and_told_and_the_rest_ends_the_start() {
        let board = Board::new(Duration::from_secs(600));
        let failures = Mutex::new(vec![Code::StoreNotFound]);
        let started = retry_startup("PD", &board, || {
            ready(match failures.lock().pop() {
                Some(code) => Err(Failure::new(code, format!("{code}"))),
                None => Ok(board.snapshot().waiting_for),
            })
        });
        assert_eq!(started.await.unwrap(), "PD: PITR1105");
        for code in [Code::ClusterUnreachable, Code::NoStoresYet, Code::PdFull] {
            assert!(is_temporary(&Failure::new(code, "")), "{code}");
        }
        let wrong = retry_startup("PD", &board, || {
            ready(Err::<(), _>(Failure::new(
                Code::WrongCluster,
                "another one",
            )))
        });
        assert_eq!(wrong.await.unwrap_err().code, Code::WrongCluster);
    }
}
