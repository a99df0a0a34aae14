//! The timestamps that a client must not take from the future: TiKV compares each with PD's clock before it
//! raises `max_ts` to it, and panics if it is ahead. A minute ahead is let pass, except where locks are
//! looked at by another client than TiDB.
//! Source: tikv/tikv `components/concurrency_manager/src/lib.rs` (`update_max_ts`) and its callers;
//! `storage.max-ts` of the configuration.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pitr_format::Ts;
use pitr_proto::kvrpcpb::*;
use tonic::Status;

use crate::cdc::host::Host;

/// TiKV: `storage.max-ts.max-drift`.
const DRIFT: Duration = Duration::from_secs(60);

/// What a command raises `max_ts` to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Raised {
    ts: Ts,
    exact: bool,
}

impl Raised {
    fn to(ts: u64) -> Option<Self> {
        Some(Raised {
            ts: Ts::new(ts),
            exact: false,
        })
    }

    /// By a command that looks at locks. The largest number stands for "the newest" and is no time.
    fn by_lock(context: Option<&Context>, ts: impl IntoIterator<Item = u64>) -> Option<Self> {
        let ts = ts.into_iter().filter(|ts| *ts != u64::MAX).max();
        Some(Raised {
            ts: Ts::new(ts?),
            exact: context.is_none_or(|c| c.request_origin() != RequestOrigin::TiDb),
        })
    }

    /// Whether the ts is ahead of a clock.
    pub(super) fn is_ahead_of(self, now: Ts) -> bool {
        let drift = match self.exact {
            true => 0,
            false => DRIFT.as_millis() as u64,
        };
        let limit = Ts::compose(now.physical_ms().saturating_add(drift), now.logical());
        self.ts != Ts::MAX && self.ts > limit
    }
}

/// Compares the timestamps of clients with PD's clock.
#[derive(Clone)]
pub struct TimeGuard {
    host: Arc<dyn Host>,
    /// The last one that PD gave: most requests are behind it.
    known: Arc<AtomicU64>,
}

impl TimeGuard {
    /// Asks `host` when a timestamp is newer than all that it gave before.
    pub fn new(host: Arc<dyn Host>) -> Self {
        TimeGuard {
            host,
            known: Arc::default(),
        }
    }

    /// Ends the store if a request comes from the future. Blocks.
    pub(super) fn check(&self, kind: &str, raised: Option<Raised>) -> Result<(), Status> {
        let known = Ts::new(self.known.load(Ordering::Acquire));
        let Some(raised) = raised.filter(|raised| raised.is_ahead_of(known)) else {
            return Ok(());
        };
        // Without PD nobody can say that it is wrong.
        let Ok(now) = self.host.timestamp() else {
            return Ok(());
        };
        self.known.fetch_max(now.get(), Ordering::AcqRel);
        if !raised.is_ahead_of(now) {
            return Ok(());
        }
        let reason = format!(
            "invalid max_ts update: {} exceeds the limit {now}, source={kind}",
            raised.ts
        );
        match self.host.panic(&reason) {
            true => Err(Status::unavailable(reason)),
            false => Ok(()),
        }
    }
}

/// A request of a client.
pub(super) trait Timed {
    /// What its command raises `max_ts` to.
    fn raised(&self) -> Option<Raised> {
        None
    }
}

macro_rules! timed {
    ($($request:ty => |$it:ident| $raised:expr),* $(,)?) => {$(
        impl Timed for $request {
            fn raised(&self) -> Option<Raised> {
                let $it = self;
                $raised
            }
        }
    )*};
}

timed! {
    GetRequest => |it| Raised::to(it.version),
    BatchGetRequest => |it| Raised::to(it.version),
    ScanRequest => |it| Raised::to(it.version),
    // Only those that have to know that a key does not exist read.
    PrewriteRequest => |it| {
        let reads = |op| matches!(op, Op::Insert | Op::CheckNotExists);
        match it.mutations.iter().any(|mutation| reads(mutation.op())) {
            true => Raised::to(it.start_version),
            false => None,
        }
    },
    PessimisticLockRequest => |it| Raised::to(it.for_update_ts),
    ScanLockRequest => |it| Raised::by_lock(it.context.as_ref(), [it.max_version]),
    CheckTxnStatusRequest => |it| {
        let asked = [it.lock_ts, it.current_ts, it.caller_start_ts];
        Raised::by_lock(it.context.as_ref(), asked)
    },
    CheckSecondaryLocksRequest => |it| Raised::by_lock(it.context.as_ref(), [it.start_version]),
    CleanupRequest => |it| Raised::by_lock(it.context.as_ref(), [it.start_version]),
}

macro_rules! timeless {
    ($($request:ty),* $(,)?) => {$( impl Timed for $request {} )*};
}

timeless!(
    PessimisticRollbackRequest,
    TxnHeartBeatRequest,
    CommitRequest,
    BatchRollbackRequest,
    ResolveLockRequest,
    DeleteRangeRequest,
    SplitRegionRequest,
    MvccGetByKeyRequest,
    RawGetRequest,
    RawPutRequest,
    RawBatchPutRequest,
    RawDeleteRequest,
    RawScanRequest,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_be_a_minute_ahead_and_a_look_at_locks_not_at_all() {
        let now = Ts::compose(1_000_000, 7);
        let at = |ms, logical| Ts::compose(ms, logical).get();
        let get = |version| GetRequest {
            version,
            ..Default::default()
        };
        let ahead = |request: &dyn Timed| request.raised().unwrap().is_ahead_of(now);
        for (version, expected) in [
            (at(1_000_000, 8), false),
            (at(1_060_000, 7), false),
            (at(1_060_000, 8), true),
            (u64::MAX, false),
        ] {
            assert_eq!(ahead(&get(version)), expected, "{version}");
        }
        let status = |current_ts, caller_start_ts| CheckTxnStatusRequest {
            current_ts,
            caller_start_ts,
            ..Default::default()
        };
        assert!(!ahead(&status(at(1_000_000, 7), u64::MAX)));
        assert!(!ahead(&status(u64::MAX, u64::MAX)));
        assert!(ahead(&status(at(1_000_000, 8), 0)));
        assert!(ahead(&status(0, at(1_000_000, 8))));
        let of_tidb = CheckTxnStatusRequest {
            context: Some(Context {
                request_origin: RequestOrigin::TiDb.into(),
                ..Default::default()
            }),
            ..status(at(1_060_000, 7), 0)
        };
        assert!(!ahead(&of_tidb));
    }
}
