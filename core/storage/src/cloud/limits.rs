//! Timeouts and retries of the requests to a cloud.

use std::time::Duration;

/// How long a request may take, and how often it is repeated.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RequestLimits {
    /// One request, from the first byte sent to the last one received.
    pub request_timeout: Duration,
    /// Only its connection.
    pub connect_timeout: Duration,
    /// How often a request is repeated that failed for throttling, a server error or a broken
    /// connection; the delays between grow from 100 ms to 10 s.
    pub max_retries: usize,
    /// No repetition begins later than this after the first attempt.
    pub retry_timeout: Duration,
}

impl Default for RequestLimits {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(120),
            connect_timeout: Duration::from_secs(10),
            max_retries: 5,
            retry_timeout: Duration::from_secs(60),
        }
    }
}
