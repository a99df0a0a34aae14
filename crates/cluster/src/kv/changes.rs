//! Asks the stores whether any transaction has committed in a time window.
//!
//! An incremental backup to the `noop` storage skips the SST files without such commits, but it wakes and reads every region. It raises
//! the store's `max_ts` and fails on locks, so after an empty result nothing can commit in the window any more.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::backup::error::Detail;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{BackupRequest, CipherInfo, Noop, StorageBackend};
use pitr_proto::encryptionpb::EncryptionMethod;
use pitr_proto::kvrpcpb::KeyRange;
use tokio::time::{Instant, sleep, timeout};

use super::error::{KvError, hex};
use super::scan::KvClient;
use crate::backoff::Backoff;
use crate::net::describe;
use crate::pd::{Region, RegionListing};

/// Client keys; an empty end is unbounded.
type Range = (Bytes, Bytes);

/// The time that a store may take for its next region.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a search continues without progress. Longer than an election.
const RETRY_LIMIT: Duration = Duration::from_secs(45);
/// Each store limits its own load, by its number of backup threads.
const CONCURRENT_STORES: usize = 256;
const CONCURRENT_SCANS: usize = 16;

/// Evidence of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A transaction has committed in the region that begins with this key.
    Commit(Bytes),
    /// This key is locked by a transaction that may commit.
    Lock(Bytes),
}

/// Returns the parts of the key space that none of the ranges covers, in ascending order.
pub fn complement(mut ranges: Vec<Range>) -> Vec<Range> {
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

/// Requests the changes of ascending ranges in `(after, until]`, and discards them. `after` must not be zero, which omits deletions.
pub(crate) fn incremental_backup(
    cluster_id: u64,
    sub_ranges: Vec<KeyRange>,
    after: Ts,
    until: Ts,
) -> Option<BackupRequest> {
    Some(BackupRequest {
        cluster_id,
        start_key: sub_ranges.first()?.start_key.clone(),
        end_key: sub_ranges.last()?.end_key.clone(),
        sub_ranges,
        start_version: after.get(),
        end_version: until.get(),
        storage_backend: Some(StorageBackend {
            backend: Some(Backend::Noop(Noop {})),
        }),
        cipher_info: Some(CipherInfo {
            cipher_type: EncryptionMethod::Plaintext.into(),
            ..Default::default()
        }),
        ..Default::default()
    })
}

/// TiKV aborts if a backup has to decode a region bound that is a RawKV key.
fn is_decodable(bound: &Bytes) -> bool {
    bound.is_empty() || EncodedKey::from_encoded(bound.clone()).decode().is_ok()
}

/// The keys that no store has confirmed as unchanged yet.
struct Pending {
    /// Ascending and disjoint.
    ranges: Vec<Range>,
    deadline: Instant,
}

impl Pending {
    fn new(keys: &[Range], now: Instant) -> Self {
        Pending {
            ranges: complement(complement(keys.to_vec())),
            deadline: now + RETRY_LIMIT,
        }
    }

    /// Progress renews the deadline, so that a region which has moved is tried again even after a long pass.
    fn remove(&mut self, mut unchanged: Vec<Range>, now: Instant) {
        unchanged.extend(complement(self.ranges.clone()));
        let left = complement(unchanged);
        if left != self.ranges {
            self.ranges = left;
            self.deadline = now + RETRY_LIMIT;
        }
    }
}

/// The requests of one pass over the pending keys.
#[derive(Default)]
struct Plan {
    /// By store. It skips the regions of other leaders, so it gets one range for each run of adjacent regions in which it leads any.
    backups: BTreeMap<u64, Vec<KeyRange>>,
    /// The keys of regions with a RawKV bound.
    scans: Vec<Range>,
    /// The current run. It ends where PD knows no region, because the bounds there may be unsafe.
    run: Option<Range>,
}

impl Plan {
    /// Adds the pending part of the next region.
    fn add(&mut self, region: &Region, part: &EncodedRange) {
        let run = self.run.take();
        let Some((start, end)) = part.user_keys() else {
            return;
        };
        if !is_decodable(&region.meta.start_key) || !is_decodable(&region.meta.end_key) {
            self.scans.push((start, end));
            return;
        }

        let run_start = match run {
            Some((run_start, run_end)) if run_end == start => run_start,
            _ => start.clone(),
        };
        if let Some(leader) = &region.leader {
            let ranges = self.backups.entry(leader.store_id).or_default();
            match ranges.last_mut() {
                Some(last) if last.start_key >= run_start => last.end_key = end.clone(),
                _ => ranges.push(KeyRange {
                    start_key: start,
                    end_key: end.clone(),
                }),
            }
        }
        self.run = Some((run_start, end));
    }
}

impl KvClient {
    /// Returns a change of these keys in `(after, until]`, or `None` once every region has confirmed that it has none. `until` must come
    /// from PD.
    ///
    /// Regions with a RawKV key as a bound are scanned instead, and any newer record or any lock counts there.
    pub async fn find_change(
        &self,
        keys: &[Range],
        after: Ts,
        until: Ts,
    ) -> Result<Option<Change>, KvError> {
        let after = after.max(Ts::new(1));
        let mut pending = Pending::new(keys, Instant::now());
        let mut backoff = Backoff::for_regions(until.get());
        loop {
            let plan = self.plan_pass(&pending.ranges).await?;
            if let Some(change) = self.scan_for_change(&plan.scans, after).await? {
                return Ok(Some(change));
            }
            let answer = self.ask_stores(plan.backups, after, until).await;
            if answer.change.is_some() {
                return Ok(answer.change);
            }

            let mut unchanged = answer.unchanged;
            unchanged.extend(plan.scans);
            pending.remove(unchanged, Instant::now());
            let Some((key, _)) = pending.ranges.first() else {
                return Ok(None);
            };

            if Instant::now() >= pending.deadline {
                let silence = || "no leader has answered for its region".to_owned();
                return Err(KvError::Exhausted {
                    call: "Backup",
                    key: hex(key),
                    attempts: backoff.attempts() + 1,
                    last: answer.error.unwrap_or_else(silence),
                });
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn plan_pass(&self, pending: &[Range]) -> Result<Plan, KvError> {
        let mut listing = RegionListing::new(EncodedRange::of_user_keys(pending));
        let mut plan = Plan::default();
        while let Some(page) = listing.next_page(self.pd()).await? {
            for (region, part) in page.parts() {
                plan.add(region, &part);
            }
        }
        Ok(plan)
    }

    async fn scan_for_change(
        &self,
        ranges: &[Range],
        after: Ts,
    ) -> Result<Option<Change>, KvError> {
        let scan = |(start, end): Range| async move {
            let found = self.written_since(start.clone(), end, after, &[]).await?;
            Ok::<_, KvError>(found.map(|write| match write.commit_ts {
                Some(_) => Change::Commit(start),
                None => Change::Lock(write.key),
            }))
        };
        let ranges = ranges.to_vec();

        let mut results = stream::iter(ranges)
            .map(scan)
            .buffer_unordered(CONCURRENT_SCANS);
        while let Some(result) = results.next().await {
            if let Some(change) = result? {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }

    /// Combines the answers of the stores, up to the first change.
    async fn ask_stores(
        &self,
        backups: BTreeMap<u64, Vec<KeyRange>>,
        after: Ts,
        until: Ts,
    ) -> StoreAnswer {
        let mut asking = Vec::new();
        for (store, ranges) in backups {
            if let Some(request) = incremental_backup(self.pd().cluster_id(), ranges, after, until)
            {
                asking.push(self.ask_store(store, request));
            }
        }

        let mut all = StoreAnswer::default();
        let mut answers = stream::iter(asking).buffer_unordered(CONCURRENT_STORES);
        while let Some(answer) = answers.next().await {
            if answer.change.is_some() {
                return answer;
            }
            all.unchanged.extend(answer.unchanged);
            all.error = answer.error.or(all.error);
        }
        all
    }

    async fn ask_store(&self, store: u64, request: BackupRequest) -> StoreAnswer {
        let (stores, mut answer) = (&self.stores, StoreAnswer::default());
        let reading = async {
            let mut client =
                BackupClient::new(stores.of(store).await.map_err(|error| error.to_string())?);
            let mut responses = in_time(client.backup(request)).await?.into_inner();
            while answer.change.is_none() {
                let Some(response) = in_time(responses.message()).await? else {
                    break;
                };
                match response.error {
                    None if response.files.is_empty() => answer
                        .unchanged
                        .push((response.start_key, response.end_key)),
                    None => answer.change = Some(Change::Commit(response.start_key)),
                    Some(error) => {
                        answer.error = Some(format!("store {store}: {error:?}"));
                        if let Some(Detail::KvError(error)) = error.detail {
                            answer.change = error.locked.map(|lock| Change::Lock(lock.key));
                        }
                    }
                }
            }
            Ok::<_, String>(())
        };
        if let Err(cause) = reading.await {
            answer.error = Some(format!("{}: {cause}", stores.describe(store)));
            stores.forget(store);
        }
        answer
    }
}

/// A store answers only for the regions that it leads.
#[derive(Default)]
struct StoreAnswer {
    unchanged: Vec<Range>,
    change: Option<Change>,
    error: Option<String>,
}

async fn in_time<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, String> {
    match timeout(RESPONSE_TIMEOUT, call).await {
        Ok(result) => result.map_err(|status| describe(&status)),
        Err(_) => {
            Err("no response in time; a running snapshot may occupy its backup threads".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;

    use super::*;

    fn ranges(text: &'static str) -> Vec<Range> {
        text.split_whitespace()
            .filter_map(|range| range.split_once('-'))
            .map(|(start, end)| (start.into(), end.into()))
            .collect()
    }

    fn encoded(keys: &'static str) -> EncodedRange {
        EncodedRange::of_user_keys(&ranges(keys)).remove(0)
    }

    /// Plans whole regions, each with the store of its leader.
    fn plan_of(regions: Vec<(EncodedRange, u64)>) -> Plan {
        let mut plan = Plan::default();
        for (range, store_id) in regions {
            let meta = metapb::Region {
                start_key: range.start.clone(),
                end_key: range.end.clone(),
                ..Default::default()
            };
            let leader = metapb::Peer {
                id: 1,
                store_id,
                ..Default::default()
            };
            plan.add(&Region::new(meta, Some(leader)), &range);
        }
        plan
    }

    fn backup_of(plan: &Plan, store: u64) -> Vec<Range> {
        plan.backups[&store]
            .iter()
            .map(|range| (range.start_key.clone(), range.end_key.clone()))
            .collect()
    }

    #[test]
    fn a_store_gets_one_range_for_each_run_in_which_it_leads_a_region() {
        let regions = [
            ("-a", 1),
            ("a-b", 2),
            ("b-c", 1),
            ("e-f", 2),
            ("g-h", 3),
            ("h-", 1),
        ];
        let plan = plan_of(regions.map(|(keys, store)| (encoded(keys), store)).to_vec());

        assert_eq!(backup_of(&plan, 1), ranges("-c h-"));
        assert_eq!(backup_of(&plan, 2), ranges("a-b e-f"));
        assert_eq!(backup_of(&plan, 3), ranges("g-h"));
    }

    #[test]
    fn no_backup_spans_a_raw_bound() {
        let plan = plan_of(vec![
            (encoded("-a"), 1),
            (EncodedRange::new(encoded("-a").end, "b"), 1),
            (EncodedRange::new("b", encoded("c-").start), 1),
            (encoded("c-"), 1),
        ]);

        assert_eq!(backup_of(&plan, 1), ranges("-a c-"));
        assert_eq!(plan.scans, ranges("a-b b-c"));
    }

    #[test]
    fn only_progress_renews_the_deadline() {
        let began = Instant::now();
        let mut pending = Pending::new(&ranges("-"), began);

        let first_pass_ended = began + 2 * RETRY_LIMIT;
        pending.remove(ranges("-a b-"), first_pass_ended);
        pending.remove(ranges("-a"), first_pass_ended + RETRY_LIMIT / 2);

        assert_eq!(pending.ranges, ranges("a-b"));
        assert_eq!(pending.deadline, first_pass_ended + RETRY_LIMIT);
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
