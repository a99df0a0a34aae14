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
    // The store counts each holder of a shared lock against the limit, but returns them as one entry.
    let holders = page.iter().map(|lock| lock.shared_lock_infos.len().max(1));
    if holders.sum::<usize>() < PAGE_LOCKS {
        return None;
    }

    Some([&page.last()?.key[..], &[0]].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(holders: usize, plain_locks: usize) -> Vec<LockInfo> {
        let lock = |key: &'static str| LockInfo {
            key: key.into(),
            ..LockInfo::default()
        };
        let shared = LockInfo {
            shared_lock_infos: vec![lock("a"); holders],
            ..lock("a")
        };
        [vec![shared], vec![lock("b"); plain_locks]].concat()
    }

    #[test]
    fn each_holder_of_a_shared_lock_counts_towards_a_full_page() {
        assert_eq!(next_start(&[]), None);
        assert_eq!(next_start(&page(2, PAGE_LOCKS - 3)), None);
        assert_eq!(next_start(&page(2, PAGE_LOCKS - 2)), Some("b\0".into()));
        assert_eq!(next_start(&page(0, PAGE_LOCKS - 1)), Some("b\0".into()));
    }
}
