//! Predicts the writes and listings of a running log, which providers price alike. No I/O.
//!
//! Only log files and metas leave a trace in the archive. `make bench-recovery-point` compares the rest with counted requests.

/// The claim and the checks whether a job is due, per second.
const ROUTINE_RATE: f64 = 0.75;
const REQUESTS_PER_SEAL: f64 = 5.0;
const REQUESTS_PER_INDEX_PART: f64 = 11.0;
const MIN_METAS_PER_INDEX_PART: f64 = 16.0;
const INDEX_SECONDS: f64 = 30.0;
/// The default interval of a sidecar, which writes its own checkpoint that often.
const SIDECAR_FLUSH_SECONDS: f64 = 180.0;
/// That of TiKV, in effect. An idle TiKV writes no meta, but its checkpoint rises.
const TIKV_FLUSH_SECONDS: f64 = 145.0;
/// TiKV writes its checkpoint at most this often.
const TIKV_TICK_SECONDS: f64 = 5.0;
/// How often the staggered flushes of one interval raise the checkpoint, at most.
const MAX_RISES_PER_INTERVAL: f64 = 10.0;

/// Who maintains the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Writers {
    /// No `serve` has claimed the archive.
    WithoutServe,
    Sidecars,
    /// TiKV, with `serve` as its coordinator.
    Tikv,
}

/// What an archive shows of its writers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Activity {
    pub writers: Writers,
    pub stores: u64,
    /// The time between two requested flushes; 0 if there are none.
    pub flush_seconds: u64,
}

impl Activity {
    /// Returns the requests per second besides the log files and `metas` metas per second.
    pub fn overhead(self, metas: f64) -> f64 {
        let stores = self.stores.max(1) as f64;
        let rises = |min_flushes: f64| match self.flush_seconds {
            0 => (metas / stores).max(min_flushes) * stores.min(MAX_RISES_PER_INTERVAL),
            seconds => 1.0 / seconds as f64,
        };
        let jobs = ROUTINE_RATE
            + REQUESTS_PER_INDEX_PART * (metas / MIN_METAS_PER_INDEX_PART).min(1.0 / INDEX_SECONDS);
        // Two sidecars write each checkpoint.
        let first = stores.min(2.0);
        match self.writers {
            Writers::WithoutServe => metas,
            Writers::Sidecars if self.flush_seconds == 0 => {
                jobs + first * rises(0.0) + metas * (stores - first) / stores
            }
            Writers::Sidecars => {
                jobs + first * rises(0.0) + (stores - first) / SIDECAR_FLUSH_SECONDS
            }
            Writers::Tikv => {
                let rises = rises(1.0 / TIKV_FLUSH_SECONDS);
                jobs + rises * (REQUESTS_PER_SEAL + 1.0)
                    + stores * rises.min(1.0 / TIKV_TICK_SECONDS)
            }
        }
    }
}
