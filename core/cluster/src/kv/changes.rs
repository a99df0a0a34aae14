//! Asks the stores whether any transaction has committed in a time window.
//!
//! An incremental backup to the `noop` storage skips the SST files without such commits, but it wakes and reads every region. It raises
//! the store's `max_ts` and fails on locks, so after an empty result nothing can commit in the window any more.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use pitr_format::RawRange;
use pitr_format::key::first_user_key;
use pitr_format::{EncodedRange, Ts};

use super::backup_plan::RequestSize;
use super::backup_visit::{BackupReply, BackupVisit, incremental_backup};
use super::error::KvError;
use super::scan::KvClient;
use super::visit::{RegionVisit, Visited};
use crate::pd::Region;

/// The time that a store may take for its next region.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Evidence of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A transaction has committed in the region that begins with this key.
    Commit(Bytes),
    /// This key is locked by a transaction that may commit.
    Lock(Bytes),
}

/// Returns the parts of the key space that none of the ranges covers, in ascending order.
pub fn complement(mut ranges: Vec<RawRange>) -> Vec<RawRange> {
    ranges.sort();
    let (mut holes, mut covered) = (Vec::new(), Bytes::new());
    for (start, end) in ranges {
        if covered < start {
            holes.push((covered.clone(), start));
        }
        if end.is_empty() {
            return holes;
        }
        covered = covered.max(end);
    }
    holes.push((covered, Bytes::new()));
    holes
}

impl KvClient {
    /// Returns a change of these keys in `(after, until]`, or `None` once every region has confirmed that it has none. `until` must come
    /// from PD.
    ///
    /// Regions with a RawKV key as a bound are scanned instead, and any newer record or any lock counts there.
    pub async fn find_change(
        &self,
        keys: &[RawRange],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, KvError> {
        self.search(EncodedRange::of_user_keys(keys), after, until)
            .await
    }

    /// Boxed, so that the work for each region is compiled in this crate. Its callers are optimized less.
    fn search(
        &self,
        ranges: Vec<EncodedRange>,
        after: Ts,
        until: Ts,
    ) -> BoxFuture<'_, Result<Option<Change>, KvError>> {
        let after = after.max(Ts::new(1));
        let template = incremental_backup(self.pd().cluster_id(), after, until);
        let regions = RegionVisit::new(ranges);
        let mut visit = BackupVisit::new(self.stores.clone(), regions, RESPONSE_TIMEOUT);

        Box::pin(async move {
            while let Some(plan) = visit.next_pass(RequestSize::WholeStore).await? {
                if let Some(change) = self.scan_for_change(plan.skipped.clone(), after).await? {
                    return Ok(Some(change));
                }
                for range in plan.skipped {
                    visit.complete(range);
                }

                while let Some(reply) = visit.next_reply(&template).await {
                    match reply {
                        BackupReply::Done(range, files) if !files.is_empty() => {
                            return Ok(Some(Change::Commit(first_user_key(&range.start).into())));
                        }
                        BackupReply::Locked(key) => return Ok(Some(Change::Lock(key))),
                        BackupReply::Done(..) | BackupReply::Failed(_) => {}
                    }
                }
            }
            Ok(None)
        })
    }

    async fn scan_for_change(
        &self,
        ranges: Vec<EncodedRange>,
        after: Ts,
    ) -> Result<Option<Change>, KvError> {
        let mut found = None;
        let scan = move |region: Region, part: EncodedRange| self.scan_part(region, part, after);
        let collect = |change: Option<Change>| {
            if change.is_none() {
                return ControlFlow::Continue(());
            }
            found = change;
            ControlFlow::Break(())
        };

        let mut regions = RegionVisit::new(ranges);
        regions.run(self.pd(), "RawScan", scan, collect).await?;
        Ok(found)
    }

    async fn scan_part(
        &self,
        region: Region,
        part: EncodedRange,
        after: Ts,
    ) -> Result<Visited<Option<Change>>, KvError> {
        let Some((start, end)) = part.user_keys() else {
            return Ok(Visited::Done(None));
        };
        let client = self.for_region(region);
        let found = client.written_since(start.clone(), end, after, &[]).await?;
        Ok(Visited::Done(found.map(|write| match write.commit_ts {
            Some(_) => Change::Commit(start),
            None => Change::Lock(write.key),
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(text: &'static str) -> Vec<RawRange> {
        text.split_whitespace()
            .filter_map(|range| range.split_once('-'))
            .map(|(start, end)| (start.into(), end.into()))
            .collect()
    }

    #[test]
    fn the_complement_has_every_hole_and_the_unbounded_end() {
        for (covered, holes) in [
            ("", "-"),
            ("-", ""),
            ("c- -a", "a-c"),
            ("a-e b-c e-f", "-a f-"),
        ] {
            assert_eq!(complement(ranges(covered)), ranges(holes), "{covered}");
        }
    }
}
