//! Writes versions with their own timestamps through Raft, as BR writes schemas, and reads them back.
//!
//! No transaction and no change stream knows of these writes, so they are only for a cluster without clients.
//! Source: tikv/tikv `src/storage/mod.rs` (`raw_batch_put_atomic`), `components/resolved_ts/src/cmd.rs`.

use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_format::key_version::KeyVersion;
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb;
use pitr_proto::rawbatch::tikv_client::TikvClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::error::{KvError, refused};
use super::region_call::{RegionAnswer, Stub};
use super::scan::KvClient;
use crate::pd::{Region, contiguous_prefix};
use crate::stores::MAX_MESSAGE;

/// The neighboring regions that are looked up together. Their keys are one batch.
const BATCH_REGIONS: usize = 64;
/// The regions of a batch that are called at the same time.
const CONCURRENCY: usize = 16;

/// Items with ascending keys, and their region if PD knows it.
type Part<'a, T> = (Option<Region>, &'a [T]);

/// Versions in a few neighboring regions. See [`KvClient::next_batch`].
pub struct VersionBatch<'a> {
    /// Contains all of its keys.
    pub range: EncodedRange,
    /// The versions that are left for later batches.
    pub rest: &'a [KeyVersion],
    parts: Vec<Part<'a, KeyVersion>>,
}

/// The smallest range that contains both user keys.
fn range_between(first: &[u8], last: &[u8]) -> EncodedRange {
    let behind = [last, &[0]].concat();
    EncodedRange::new(
        EncodedKey::encode(first).into_bytes(),
        EncodedKey::encode(&behind).into_bytes(),
    )
}

fn key_of_version(version: &KeyVersion) -> &Bytes {
    &version.key
}

fn key_itself(key: &Bytes) -> &Bytes {
    key
}

/// The first items, as far as their ascending user keys are in the region.
fn inside<'a, T>(region: &Region, items: &'a [T], key: impl Fn(&T) -> &Bytes) -> &'a [T] {
    let range = region.range();
    &items[..items.partition_point(|item| range.contains(EncodedKey::encode(key(item)).as_bytes()))]
}

impl KvClient {
    /// Writes versions of strictly ascending keys, which must fit into one Raft entry. Two versions of a key in one entry abort TiKV.
    ///
    /// `may_write` is asked before each request, after its region was looked up. So [`KvClient::fence`] rejects any request that was allowed
    /// before it.
    pub async fn put_versions(
        &self,
        versions: &[KeyVersion],
        may_write: impl Fn() -> bool,
    ) -> Result<(), KvError> {
        let mut rest = versions;
        while let Some(batch) = self.next_batch(rest).await? {
            self.put_batch(&batch, &may_write).await?;
            rest = batch.rest;
        }
        Ok(())
    }

    /// Returns the first versions as a batch, or `None` if there are none. It is for callers of [`KvClient::put_versions`] that have to
    /// know which regions may have a request in flight.
    pub async fn next_batch<'a>(
        &self,
        versions: &'a [KeyVersion],
    ) -> Result<Option<VersionBatch<'a>>, KvError> {
        let (parts, rest) = self.next_parts(versions, key_of_version).await?;
        let batch = &versions[..versions.len() - rest.len()];
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else {
            return Ok(None);
        };

        Ok(Some(VersionBatch {
            range: range_between(&first.key, &last.key),
            rest,
            parts,
        }))
    }

    /// [`KvClient::put_versions`] for one batch.
    pub async fn put_batch(
        &self,
        batch: &VersionBatch<'_>,
        may_write: &impl Fn() -> bool,
    ) -> Result<(), KvError> {
        let mut writes = Vec::new();
        for (region, versions) in &batch.parts {
            writes.push(self.put_part(region.clone(), versions, may_write));
        }

        let mut results = stream::iter(writes).buffer_unordered(CONCURRENCY);
        while let Some(result) = results.next().await {
            result?;
        }
        Ok(())
    }

    async fn put_part(
        &self,
        mut cached: Option<Region>,
        versions: &[KeyVersion],
        may_write: &impl Fn() -> bool,
    ) -> Result<(), KvError> {
        // A write record must never refer to a value that is not there.
        for cf in [Cf::Default, Cf::Write] {
            let records: Vec<_> = versions
                .iter()
                .filter_map(|version| Some((&version.key, version.record(cf)?)))
                .collect();
            let mut rest = &records[..];
            while let Some((first, _)) = rest.first() {
                let put = |channel, context, region: &Region| {
                    let pairs = inside(region, rest, |(key, _)| key).iter().cloned();
                    let request = kvrpcpb::RawBatchPutRequest {
                        context: Some(context),
                        pairs: pairs
                            .map(|(_, (key, value))| kvrpcpb::KvPair {
                                key,
                                value,
                                ..Default::default()
                            })
                            .collect(),
                        cf: cf.as_str().to_owned(),
                        // This takes latches, so a repeated request does not share a Raft entry with the first one.
                        for_cas: true,
                        ..Default::default()
                    };
                    let is_allowed = may_write();
                    async move {
                        if !is_allowed {
                            return Err(Status::unavailable(
                                "the lease of this process is not confirmed",
                            ));
                        }
                        TikvClient::new(channel).raw_batch_put(request).await
                    }
                };
                let (answer, region) = self
                    .call_cached("RawBatchPut", cached.take(), first, put)
                    .await?;
                if !answer.error.is_empty() {
                    return Err(KvError::Refused {
                        call: "RawBatchPut",
                        text: answer.error,
                    });
                }
                rest = &rest[inside(&region, rest, |(key, _)| key).len()..];
                cached = Some(region);
            }
        }
        Ok(())
    }

    /// The values that ascending keys have at a time, whatever locks there are.
    pub async fn committed_values(
        &self,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<HashMap<Bytes, Bytes>, KvError> {
        let mut values = HashMap::new();
        while !keys.is_empty() {
            let (parts, rest) = self.next_parts(keys, key_itself).await?;
            let mut reads = Vec::new();
            for (region, part) in parts {
                reads.push(self.read_part(region, part, at));
            }

            let mut results = stream::iter(reads).buffer_unordered(CONCURRENCY);
            while let Some(result) = results.next().await {
                values.extend(result?);
            }
            keys = rest;
        }
        Ok(values)
    }

    async fn read_part(
        &self,
        mut cached: Option<Region>,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<HashMap<Bytes, Bytes>, KvError> {
        let mut values = HashMap::new();
        while let Some(first) = keys.first() {
            let get = |channel: Channel, context: kvrpcpb::Context, region: &Region| {
                let mut stub = Stub::new(channel).max_decoding_message_size(MAX_MESSAGE);
                let context = kvrpcpb::Context {
                    isolation_level: kvrpcpb::IsolationLevel::Rc.into(),
                    not_fill_cache: true,
                    ..context
                };
                let request = kvrpcpb::BatchGetRequest {
                    context: Some(context),
                    keys: inside(region, keys, |key| key).to_vec(),
                    version: at.get(),
                    ..Default::default()
                };
                async move { stub.kv_batch_get(request).await }
            };
            let (answer, region) = self
                .call_cached("KvBatchGet", cached.take(), first, get)
                .await?;
            if let Some(error) = answer
                .error
                .iter()
                .chain(answer.pairs.iter().filter_map(|pair| pair.error.as_ref()))
                .next()
            {
                return Err(refused("KvBatchGet", error));
            }
            values.extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value)));
            keys = &keys[inside(&region, keys, |key| key).len()..];
        }
        Ok(values)
    }

    /// Divides the first items by region, with one request to PD. Also returns the other items.
    async fn next_parts<'a, T>(
        &self,
        items: &'a [T],
        key: fn(&T) -> &Bytes,
    ) -> Result<(Vec<Part<'a, T>>, &'a [T]), KvError> {
        let (Some(first), Some(last)) = (items.first(), items.last()) else {
            return Ok((Vec::new(), items));
        };
        let range = range_between(key(first), key(last));
        let regions = self
            .pd()
            .scan_regions(&range.start, &range.end, BATCH_REGIONS)
            .await?;

        let mut parts = Vec::new();
        let mut rest = items;
        for region in contiguous_prefix(regions, &range.start) {
            let part = inside(&region, rest, key);
            rest = &rest[part.len()..];
            if !part.is_empty() {
                parts.push((Some(region), part));
            }
        }

        // PD has no region for the first key while a split is being reported.
        if parts.is_empty() {
            return Ok((vec![(None, &items[..1])], &items[1..]));
        }
        Ok((parts, rest))
    }

    /// [`KvClient::call_over`] that first tries a region which was looked up before.
    async fn call_cached<T, F, Fut>(
        &self,
        call: &'static str,
        cached: Option<Region>,
        key: &[u8],
        run: F,
    ) -> Result<(T, Region), KvError>
    where
        T: RegionAnswer,
        F: Fn(Channel, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let encoded = EncodedKey::encode(key);
        let cached = cached.filter(|region| region.range().contains(encoded.as_bytes()));
        if let Some(region) = cached {
            if let Ok(response) = self.attempt(call, &region, &run).await? {
                return Ok((response, region));
            }
        }
        self.call_over(call, key, run).await
    }
}
