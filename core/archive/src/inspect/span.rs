//! A span of timestamps, both ends included.

use pitr_format::Ts;

/// Timestamps from `from` to `to`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Smallest.
    pub from: Ts,
    /// Largest.
    pub to: Ts,
}

impl Span {
    /// Whether something that spans these timestamps may hold one of the span.
    pub fn meets(self, earliest: Ts, latest: Ts) -> bool {
        earliest <= self.to && latest >= self.from
    }

    /// Whether the span holds this timestamp.
    pub fn holds(self, ts: Ts) -> bool {
        self.meets(ts, ts)
    }
}
