//! The requests of a poll. All go to one store, for one epoch of one region; nothing is rerouted.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::kvrpcpb::{Context, KeyRange, KvPair, RawGetRequest, RawScanRequest, ScanRequest};
use pitr_proto::rawkv::tikv_client::TikvClient as RawClient;
use pitr_proto::tikvpb::tikv_client::TikvClient;
use pitr_proto::{cdcpb, errorpb, metapb};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::lock_record::start_of_change;
use crate::backoff::Backoff;
use crate::cdc::{EndKind, EndReason};
use crate::kv::{RegionAnswer, end_at, incremental_backup, region_error_text, with_ranges};
use crate::net::describe;
use crate::pd::Region;
use crate::stores::{CALL_TIMEOUT, MAX_MESSAGE, StoreChannels};

/// Records in one response.
pub(super) const PAGE_RECORDS: usize = 1024;
/// Keys of long values in one response. The store reads their values too.
const PAGE_VALUES: usize = 256;
/// Attempts to read while a prewrite has its lock in memory only.
const LOCK_ATTEMPTS: u32 = 6;
/// A snapshot can occupy the store's backup threads for hours. After this time, scanning is the faster way.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// A failed poll.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// The region has to be looked up again.
    #[error(transparent)]
    Unavailable(EndReason),
    /// The same request may succeed later.
    #[error("{0}")]
    Failed(String),
}

impl ReadError {
    pub fn failed(error: impl ToString) -> Self {
        ReadError::Failed(error.to_string())
    }

    fn of_region(error: &errorpb::Error) -> Self {
        if error.server_is_busy.is_some() {
            return ReadError::Failed(region_error_text(error));
        }
        let reason = EndReason::from(cdcpb::Error {
            not_leader: error.not_leader,
            epoch_not_match: error.epoch_not_match.clone(),
            // The change stream also reports all other errors this way.
            region_not_found: Some(Default::default()),
            ..Default::default()
        });
        ReadError::Unavailable(EndReason {
            text: region_error_text(error),
            ..reason
        })
    }
}

/// Reads one region from one store.
pub(super) struct RegionReader {
    pub stores: Arc<StoreChannels>,
    pub region: Region,
    store_id: u64,
}

impl RegionReader {
    pub fn new(stores: Arc<StoreChannels>, store_id: u64, region: &metapb::Region) -> Self {
        let peer = region.peers.iter().find(|peer| peer.store_id == store_id);
        RegionReader {
            stores,
            region: Region::new(region.clone(), peer.copied()),
            store_id,
        }
    }

    /// Returns the start of the oldest transaction that can still change a key of `range` at or before `now`.
    ///
    /// `KvScanLock` does both steps at once, but for a new timestamp, TiKV 8.5.7 logs a warning and blocks a thread to ask PD.
    pub async fn oldest_lock(
        &self,
        range: &EncodedRange,
        now: Ts,
    ) -> Result<Option<Ts>, ReadError> {
        let Some((start, end)) = range.user_keys() else {
            return Ok(None);
        };
        self.read_barrier(&start, &end, now).await?;

        let (mut rest, mut oldest) = (range.clone(), None);
        while !rest.is_empty() {
            let request = self.scan_request("lock", &rest, PAGE_RECORDS);
            let page = self.scan(request).await?;
            for lock in &page {
                let started = start_of_change(&lock.value).map_err(ReadError::Failed)?;
                oldest = started.into_iter().chain(oldest).min();
            }

            let Some(last) = page.get(PAGE_RECORDS - 1) else {
                break;
            };
            rest.start = successor(&last.key);
        }
        Ok(oldest.filter(|started| *started <= now))
    }

    /// Afterwards, every transaction that commits one of these keys at or before `now` has stored its lock or its write record.
    ///
    /// Before any read, even one of zero rows, the store raises its `max_ts` and checks the range for locks that are only in memory.
    async fn read_barrier(&self, start: &Bytes, end: &Bytes, now: Ts) -> Result<(), ReadError> {
        let mut backoff = Backoff::for_regions(now.get());
        let mut client =
            TikvClient::new(self.channel().await?).max_decoding_message_size(MAX_MESSAGE);
        loop {
            let request = ScanRequest {
                context: self.context(),
                start_key: start.clone(),
                end_key: end_at(&self.region, end),
                version: now.get(),
                limit: 0,
                ..Default::default()
            };
            let response = self.checked(client.kv_scan(request)).await?;
            match response.error {
                None => return Ok(()),
                Some(error) if error.locked.is_none() => {
                    return Err(ReadError::Failed(format!("KvScan failed: {error:?}")));
                }
                Some(_) if backoff.attempts() >= LOCK_ATTEMPTS => {
                    return Err(ReadError::failed("a prewrite is still in progress"));
                }
                Some(_) => sleep(backoff.next_delay()).await,
            }
        }
    }

    /// Counts the records of a column family, up to `limit`.
    pub async fn count(
        &self,
        cf: &str,
        range: &EncodedRange,
        limit: usize,
    ) -> Result<usize, ReadError> {
        let request = RawScanRequest {
            key_only: true,
            ..self.scan_request(cf, range, limit)
        };
        Ok(self.scan(request).await?.len())
    }

    /// Returns whether the ranges contain a RawKV key.
    pub async fn has_raw_keys(&self, ranges: &[EncodedRange]) -> Result<bool, ReadError> {
        for mut rest in ranges.iter().cloned() {
            while !rest.is_empty() {
                let request = RawScanRequest {
                    key_only: true,
                    ..self.scan_request("default", &rest, PAGE_VALUES)
                };
                let page = self.scan(request).await?;
                if page.iter().any(|record| user_key(&record.key).is_none()) {
                    return Ok(true);
                }
                let Some(last) = page.get(PAGE_VALUES - 1) else {
                    break;
                };
                rest.start = successor(&last.key);
            }
        }
        Ok(false)
    }

    /// Returns the first [`PAGE_RECORDS`] write records of a range.
    pub async fn write_records(&self, range: &EncodedRange) -> Result<Vec<KvPair>, ReadError> {
        self.scan(self.scan_request("write", range, PAGE_RECORDS))
            .await
    }

    fn scan_request(&self, cf: &str, range: &EncodedRange, limit: usize) -> RawScanRequest {
        RawScanRequest {
            context: self.context(),
            start_key: range.start.clone(),
            end_key: range.end.clone(),
            limit: limit as u32,
            cf: cf.to_owned(),
            ..Default::default()
        }
    }

    async fn scan(&self, request: RawScanRequest) -> Result<Vec<KvPair>, ReadError> {
        let response = self
            .checked(self.raw_client().await?.raw_scan(request))
            .await?;
        match response.kvs.iter().find_map(|pair| pair.error.as_ref()) {
            Some(error) => Err(ReadError::Failed(format!("RawScan failed: {error:?}"))),
            None => Ok(response.kvs),
        }
    }

    /// Returns a value that is too long for its write record.
    pub async fn long_value(&self, key: &[u8], start_ts: Ts) -> Result<Bytes, ReadError> {
        let request = RawGetRequest {
            context: self.context(),
            key: EncodedKey::encode(key).at(start_ts).into_bytes(),
            cf: "default".to_owned(),
        };
        let response = self
            .checked(self.raw_client().await?.raw_get(request))
            .await?;
        if !response.error.is_empty() {
            return Err(ReadError::Failed(format!(
                "RawGet failed: {}",
                response.error
            )));
        }
        if response.not_found {
            return Err(ReadError::Failed(format!(
                "a value of transaction {start_ts} is missing in the store"
            )));
        }
        Ok(response.value)
    }

    /// Returns those of `ranges` for which the store confirms that nothing was committed in `(after, until]`, or `None` if the
    /// request fails.
    ///
    /// An incremental backup skips the SST files without such commits, and the `noop` storage discards its output.
    pub async fn unchanged(
        &self,
        ranges: &[EncodedRange],
        after: Ts,
        until: Ts,
    ) -> Option<HashSet<EncodedRange>> {
        // TiKV aborts if it has to decode a bound that is a RawKV key.
        let decode = |key: &Bytes| {
            EncodedKey::from_encoded(key.clone())
                .decode()
                .ok()
                .map(Bytes::from)
        };
        let key_range = |range: &EncodedRange| {
            Some(KeyRange {
                start_key: decode(&range.start)?,
                end_key: decode(&range.end)?,
            })
        };
        let sub_ranges: Vec<_> = ranges.iter().filter_map(key_range).collect();
        let hull = EncodedRange::new(ranges.first()?.start.clone(), ranges.last()?.end.clone());
        // A backup from zero is a full one, which omits deletions.
        if after.is_zero() || sub_ranges.is_empty() || key_range(&hull).is_none() {
            return Some(HashSet::new());
        }
        let template = incremental_backup(self.stores.pd().cluster_id(), after, until);
        let request = with_ranges(template, sub_ranges)?;
        let mut client = BackupClient::new(self.channel().await.ok()?);
        let collecting = async {
            let mut responses = client.backup(request).await?.into_inner();
            let mut unchanged = HashSet::new();
            while let Some(response) = responses.message().await? {
                if response.error.is_none() && response.files.is_empty() {
                    unchanged.extend(EncodedRange::of_user_keys(&[(
                        response.start_key,
                        response.end_key,
                    )]));
                }
            }
            Ok::<_, Status>(unchanged)
        };
        timeout(BACKUP_TIMEOUT, collecting).await.ok()?.ok()
    }

    fn context(&self) -> Option<Context> {
        Some(Context {
            region_id: self.region.meta.id,
            region_epoch: self.region.meta.region_epoch,
            peer: self.region.leader,
            not_fill_cache: true,
            ..Default::default()
        })
    }

    async fn channel(&self) -> Result<Channel, ReadError> {
        self.stores
            .of(self.store_id)
            .await
            .map_err(ReadError::failed)
    }

    async fn raw_client(&self) -> Result<RawClient<Channel>, ReadError> {
        Ok(RawClient::new(self.channel().await?).max_decoding_message_size(MAX_MESSAGE))
    }

    async fn checked<T: RegionAnswer>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, ReadError> {
        let cause = match timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(response)) => {
                return match response.get_ref().region_error() {
                    Some(error) => Err(ReadError::of_region(error)),
                    None => Ok(response.into_inner()),
                };
            }
            Ok(Err(status)) => describe(&status),
            Err(_) => "the request timed out".to_owned(),
        };
        let text = format!("{}: {cause}", self.stores.describe(self.store_id));
        self.stores.forget(self.store_id);
        Err(ReadError::Unavailable(EndReason::new(
            EndKind::Stream,
            text,
        )))
    }
}

/// Returns the smallest key after `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Decodes the key of a record; `None` for a RawKV key.
pub(super) fn user_key(versioned: &Bytes) -> Option<Vec<u8>> {
    let (encoded, _) = split_versioned(versioned).ok()?;
    EncodedKey::from_encoded(versioned.slice_ref(encoded))
        .decode()
        .ok()
}
