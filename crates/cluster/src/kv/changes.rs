//! Asks the stores whether any transaction has committed in a time window.
//!
//! An incremental backup to the `noop` storage skips the SST files without such commits, so its cost follows the recent changes. It raises
//! the store's `max_ts` and fails on locks, so after an empty result nothing can commit in the window any more.

use std::collections::BTreeSet;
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
use super::region_call::start_behind;
use super::scan::KvClient;
use crate::backoff::Backoff;
use crate::net::describe;

/// Client keys; an empty end is unbounded.
type Range = (Bytes, Bytes);

/// The time that a store may take for its next region.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than an election.
const RETRY_LIMIT: Duration = Duration::from_secs(45);
const CONCURRENT_STORES: usize = 16;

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
        let (after, pd) = (after.max(Ts::new(1)), self.pd());
        let mut unchanged = complement(keys.to_vec());
        let (mut backoff, deadline) = (
            Backoff::for_regions(until.get()),
            Instant::now() + RETRY_LIMIT,
        );
        loop {
            let (mut leaders, mut skipped) = (BTreeSet::new(), Vec::new());
            for (start, end) in complement(unchanged.clone()) {
                let asked = EncodedRange::of_user_keys(&[(start.clone(), end.clone())]);
                let mut next = Some(start);
                for region in pd.regions_in(&asked[0]).await?.0 {
                    let Some(start) = std::mem::replace(&mut next, start_behind(&region, &end))
                    else {
                        break;
                    };
                    let part_end = next.clone().unwrap_or(end.clone());
                    if is_decodable(&region.meta.start_key) && is_decodable(&region.meta.end_key) {
                        leaders.extend(region.leader.map(|leader| leader.store_id));
                    } else if next.as_ref() != Some(&start) {
                        if let Some(write) = self
                            .written_since(start.clone(), part_end.clone(), after, &[])
                            .await?
                        {
                            return Ok(Some(
                                write
                                    .commit_ts
                                    .map_or(Change::Lock(write.key), |_| Change::Commit(start)),
                            ));
                        }
                        unchanged.push((start, part_end));
                    }
                }
                // PD does not know these regions, so their bounds may be unsafe.
                skipped.extend(next.map(|start| (start, end)));
            }
            let pending = complement([&unchanged[..], &skipped].concat());
            let ranges = pending
                .into_iter()
                .map(|(start_key, end_key)| KeyRange { start_key, end_key });
            let mut last = "no leader has answered for its region".to_owned();
            if let Some(request) =
                incremental_backup(pd.cluster_id(), ranges.collect(), after, until)
            {
                let asking: Vec<_> = leaders
                    .into_iter()
                    .map(|store| self.ask_store(store, request.clone()))
                    .collect();
                let mut answers = stream::iter(asking).buffer_unordered(CONCURRENT_STORES);
                while let Some(answer) = answers.next().await {
                    if answer.change.is_some() {
                        return Ok(answer.change);
                    }
                    unchanged.extend(answer.unchanged);
                    last = answer.error.unwrap_or(last);
                }
            }
            let Some((key, _)) = complement(unchanged.clone()).into_iter().next() else {
                return Ok(None);
            };
            if Instant::now() >= deadline {
                return Err(KvError::Exhausted {
                    call: "Backup",
                    key: hex(&key),
                    attempts: backoff.attempts() + 1,
                    last,
                });
            }
            sleep(backoff.next_delay()).await;
        }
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
    use super::*;

    #[test]
    fn the_complement_has_every_hole_and_the_unbounded_end() {
        let ranges = |text: &'static str| -> Vec<Range> {
            text.split_whitespace()
                .filter_map(|range| range.split_once('-'))
                .map(|(start, end)| (start.into(), end.into()))
                .collect()
        };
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
