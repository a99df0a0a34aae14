//! Measures durations for metrics, with the clock of the embedder.

use std::time::Duration;

use pitr_env::Clock;
use prometheus::Histogram;

/// Records the time since `began`, a reading of `clock`.
pub(crate) fn observe_since(clock: &dyn Clock, began: Duration, seconds: &Histogram) {
    seconds.observe(clock.now().saturating_sub(began).as_secs_f64());
}
