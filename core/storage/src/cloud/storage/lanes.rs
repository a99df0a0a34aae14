//! How many large objects are sent at a time.
//!
//! On a line that is too slow for all of them, all time out together, and what they had sent is lost, every time anew.
//! So after a time-out one goes after the other; when they are fast again, more go at a time. Parts that are up stay up:
//! one that failed is sent again as long as others get through.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{HttpError, HttpErrorKind};
use object_store::retry::{RetryContext, RetryFailure, RetryPolicy};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::find_cause;

/// More than anybody has under way.
const ALL: usize = 64;
/// How often a part is sent, as long as others get through.
const ATTEMPTS: usize = 5;

/// The lanes to one storage.
#[derive(Debug)]
pub(super) struct Lanes {
    /// How long an answer is usually waited for.
    patience: Duration,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug)]
struct State {
    open: usize,
    busy: usize,
    /// When something large got through last.
    through: Option<Instant>,
}

impl Lanes {
    pub(super) fn new(patience: Duration) -> Self {
        let state = State {
            open: ALL,
            busy: 0,
            through: None,
        };
        Self {
            patience,
            state: Mutex::new(state),
            freed: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until another object may be sent; it may for as long as the lane is kept.
    pub(super) async fn enter(&self) -> Lane<'_> {
        loop {
            let freed = self.freed.notified();
            tokio::pin!(freed);
            // What is freed between the look and the wait counts too.
            freed.as_mut().enable();
            {
                let mut state = self.state();
                if state.busy < state.open {
                    state.busy += 1;
                    return Lane(self);
                }
            }
            freed.await;
        }
    }

    /// Whether one object goes after the other: then its parts do too.
    pub(super) fn is_narrow(&self) -> bool {
        self.state().open == 1
    }

    /// Learns from a request with many bytes.
    pub(super) async fn watch<T>(
        &self,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> object_store::Result<T> {
        let began = Instant::now();
        let answer = request.await;
        match &answer {
            Ok(_) => self.got_through(began.elapsed()),
            Err(error) if is_time_out(error) => self.timed_out(),
            Err(_) => {}
        }
        answer
    }

    fn got_through(&self, took: Duration) {
        let mut state = self.state();
        state.through = Some(Instant::now());
        // With one more at a time there would still be time to spare.
        if took < self.patience / 4 && state.open < ALL {
            state.open += 1;
            drop(state);
            self.freed.notify_waiters();
        }
    }

    fn timed_out(&self) {
        self.state().open = 1;
    }
}

fn is_time_out(error: &object_store::Error) -> bool {
    find_cause::<HttpError>(error).is_some_and(|http| http.kind() == HttpErrorKind::Timeout)
}

/// Asked about each part that failed.
#[async_trait]
impl RetryPolicy for Lanes {
    async fn retry(&self, context: RetryContext) -> bool {
        let may_pass = match context.failure {
            RetryFailure::Status(status) => status.is_server_error(),
            RetryFailure::Transport(kind) => {
                if kind == HttpErrorKind::Timeout {
                    self.timed_out();
                }
                true
            }
            _ => false,
        };
        let through = self.state().through;
        let meanwhile = through.is_some_and(|at| at.elapsed() < context.elapsed);
        may_pass && meanwhile && context.attempt < ATTEMPTS
    }
}

/// The right to send one large object.
pub(super) struct Lane<'a>(&'a Lanes);

impl Drop for Lane<'_> {
    fn drop(&mut self) {
        self.0.state().busy -= 1;
        self.0.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn after_a_time_out_one_goes_after_the_other_until_they_are_fast_again() {
        let patience = Duration::from_secs(120);
        let lanes = Lanes::new(patience);
        let first = lanes.enter().await;
        lanes.timed_out();
        assert!(lanes.is_narrow() && lanes.enter().now_or_never().is_none());
        drop(first);
        let _second = lanes.enter().now_or_never().unwrap();
        lanes.got_through(patience / 2);
        assert!(lanes.enter().now_or_never().is_none(), "no time to spare");
        lanes.got_through(patience / 10);
        assert!(lanes.enter().now_or_never().is_some());
    }
}
