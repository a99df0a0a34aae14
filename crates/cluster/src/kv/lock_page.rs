//! Pages of `KvScanLock`. Callers route the requests and decide how long to retry.

use bytes::Bytes;
use pitr_format::Ts;
use pitr_proto::kvrpcpb::{Context, LockInfo, ScanLockRequest};

use super::region_call::end_at;
use crate::pd::Region;

const PAGE_LOCKS: usize = 1024;

/// Requests the first locks from `start` to `end` or the end of the region.
pub(crate) fn request(
    context: Option<Context>,
    region: &Region,
    start: &Bytes,
    end: &Bytes,
    max_version: Ts,
) -> ScanLockRequest {
    ScanLockRequest {
        context,
        max_version: max_version.get(),
        start_key: start.clone(),
        end_key: end_at(region, end),
        limit: PAGE_LOCKS as u32,
    }
}

/// Returns the start of the next page in the same region, if this one is full.
pub(crate) fn next_start(page: &[LockInfo]) -> Option<Bytes> {
    let last = page.get(PAGE_LOCKS - 1..)?.last()?;
    Some([&last.key[..], &[0]].concat().into())
}
