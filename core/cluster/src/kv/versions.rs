//! Writes versions with their own timestamps through Raft, as BR writes schemas, and reads them back.
//!
//! No transaction and no change stream knows of these writes, so they are only for a cluster without clients.
//! Source: tikv/tikv `src/storage/mod.rs` (`raw_batch_put_atomic`), `components/resolved_ts/src/cmd.rs`.

use std::collections::HashMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use pitr_format::key_version::KeyVersion;
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb;
use pitr_proto::rawbatch::tikv_client::TikvClient;
use tonic::Status;
use tonic::transport::Channel;

use super::error::{KvError, refused};
use super::region_call::Stub;
use super::scan::KvClient;
use super::visit::{RegionVisit, Visited};
use crate::pd::{Region, contiguous_prefix};
use crate::stores::MAX_MESSAGE;

/// The neighboring regions whose keys are one batch.
const BATCH_REGIONS: usize = 64;
/// The regions of a batch that are called at the same time.
const CONCURRENCY: usize = 16;

/// Versions in a few neighboring regions. See [`KvClient::next_batch`].
pub struct VersionBatch<'a> {
    /// Contains all of its keys.
    pub range: EncodedRange,
    /// The versions that are left for later batches.
    pub rest: &'a [KeyVersion],
    versions: &'a [KeyVersion],
}

/// The smallest range that contains both user keys.
fn range_between(first: &[u8], last: &[u8]) -> EncodedRange {
    let behind = [last, &[0]].concat();
    EncodedRange::new(
        EncodedKey::encode(first).into_bytes(),
        EncodedKey::encode(&behind).into_bytes(),
    )
}

fn visit_of(range: EncodedRange) -> RegionVisit {
    RegionVisit::new([range]).with_limits(CONCURRENCY, CONCURRENCY)
}

fn key_of_version(version: &KeyVersion) -> &Bytes {
    &version.key
}

fn key_itself(key: &Bytes) -> &Bytes {
    key
}

/// The first items, as far as their ascending user keys are in the region.
pub(super) fn inside<'a, T>(
    region: &Region,
    items: &'a [T],
    key: impl Fn(&T) -> &Bytes,
) -> &'a [T] {
    let range = region.range();
    &items[..items.partition_point(|item| range.contains(EncodedKey::encode(key(item)).as_bytes()))]
}

/// The items whose ascending user keys are in the range.
fn within<'a, T>(range: &EncodedRange, items: &'a [T], key: fn(&T) -> &Bytes) -> &'a [T] {
    let encoded = |item: &T| EncodedKey::encode(key(item));
    let rest = &items[items.partition_point(|item| !range.begins_by(encoded(item).as_bytes()))..];
    &rest[..rest.partition_point(|item| range.contains(encoded(item).as_bytes()))]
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
        let Some((range, count)) = self.first_regions(versions, key_of_version).await? else {
            return Ok(None);
        };
        let (versions, rest) = versions.split_at(count);
        Ok(Some(VersionBatch {
            range,
            rest,
            versions,
        }))
    }

    /// [`KvClient::put_versions`] for one batch.
    pub async fn put_batch(
        &self,
        batch: &VersionBatch<'_>,
        may_write: &impl Fn() -> bool,
    ) -> Result<(), KvError> {
        let versions = batch.versions;
        let put = move |region: Region, part: EncodedRange| {
            self.put_part(region, within(&part, versions, key_of_version), may_write)
        };

        let mut regions = visit_of(batch.range.clone());
        regions
            .run(
                self.pd(),
                "RawBatchPut",
                put,
                |()| ControlFlow::Continue(()),
            )
            .await
    }

    async fn put_part(
        &self,
        region: Region,
        versions: &[KeyVersion],
        may_write: &impl Fn() -> bool,
    ) -> Result<Visited<()>, KvError> {
        let client = self.for_region(region);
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
                let (answer, region) = client.call_over("RawBatchPut", first, put).await?;
                if !answer.error.is_empty() {
                    return Err(KvError::Refused {
                        call: "RawBatchPut",
                        text: answer.error,
                    });
                }
                rest = &rest[inside(&region, rest, |(key, _)| key).len()..];
            }
        }
        Ok(Visited::Done(()))
    }

    /// The values that ascending keys have at a time, whatever locks there are.
    pub async fn committed_values(
        &self,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<HashMap<Bytes, Bytes>, KvError> {
        let mut values = HashMap::new();
        while let Some((range, count)) = self.first_regions(keys, key_itself).await? {
            let (batch, rest) = keys.split_at(count);
            let read = move |region: Region, part: EncodedRange| {
                self.read_part(region, within(&part, batch, key_itself), at)
            };
            let collect = |found: HashMap<Bytes, Bytes>| {
                values.extend(found);
                ControlFlow::Continue(())
            };

            let mut regions = visit_of(range);
            regions.run(self.pd(), "KvBatchGet", read, collect).await?;
            keys = rest;
        }
        Ok(values)
    }

    async fn read_part(
        &self,
        region: Region,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<Visited<HashMap<Bytes, Bytes>>, KvError> {
        let client = self.for_region(region);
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
            let (answer, region) = client.call_over("KvBatchGet", first, get).await?;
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
        Ok(Visited::Done(values))
    }

    /// Returns the range and the number of the items in the first regions, or `None` if there are no items.
    async fn first_regions<T>(
        &self,
        items: &[T],
        key: fn(&T) -> &Bytes,
    ) -> Result<Option<(EncodedRange, usize)>, KvError> {
        let (Some(first), Some(last)) = (items.first(), items.last()) else {
            return Ok(None);
        };
        let all = range_between(key(first), key(last));
        let regions = self
            .pd()
            .scan_regions(&all.start, &all.end, BATCH_REGIONS)
            .await?;

        // PD has no region for the first key while a split is being reported.
        let count = contiguous_prefix(regions, &all.start)
            .pop()
            .map(|region| EncodedRange::new(all.start, region.meta.end_key))
            .map_or(0, |known| within(&known, items, key).len())
            .max(1);
        let range = range_between(key(first), key(&items[count - 1]));
        Ok(Some((range, count)))
    }
}
