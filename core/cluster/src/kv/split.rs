//! Divides regions at given keys, before a large amount of data goes there.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::{kvrpcpb, metapb};
use tonic::Response;

use super::error::{KvError, refused};
use super::region_call::Stub;
use super::scan::KvClient;
use crate::pd::{Region, RegionListing};

pub(super) const SPLIT_CALL: &str = "SplitRegion";
/// Keys of one request. All of them become one entry of the region's log.
const KEYS_AT_ONCE: usize = 256;

impl KvClient {
    /// Makes regions begin at these raw keys, which ascend. Returns those that were made, as they are in the end.
    pub async fn split(&self, keys: &[Bytes]) -> Result<Vec<metapb::Region>, KvError> {
        let missing = self.missing_bounds(keys).await?;
        let (mut left, mut made) = (&missing[..], BTreeMap::new());
        while let Some(first) = left.first() {
            let encoded = EncodedKey::encode(first);
            let region = self.pd().region_of(encoded.as_bytes()).await?;
            if region.meta.start_key == *encoded.as_bytes() {
                left = &left[1..];
                continue;
            }
            let run = |mut stub: Stub, context, region: &Region| {
                let request = kvrpcpb::SplitRegionRequest {
                    context: Some(context),
                    split_keys: inside(region, left).to_vec(),
                    ..Default::default()
                };
                async move {
                    // Somebody else has split it here since the last attempt.
                    if request.split_keys.is_empty() {
                        return Ok(Response::new(kvrpcpb::SplitRegionResponse::default()));
                    }
                    stub.split_region(request).await
                }
            };
            let (answer, region) = self.call(SPLIT_CALL, first, run).await?;
            if let Some(error) = answer.errors.first() {
                return Err(refused(SPLIT_CALL, error));
            }
            // The region itself is one of them.
            made.extend(answer.regions.into_iter().map(|region| (region.id, region)));
            left = &left[inside(&region, left).len().max(1)..];
        }
        Ok(made.into_values().collect())
    }

    /// Returns the keys at which no region begins yet. They are listed in pages, because a resumed restore repeats all of its keys.
    async fn missing_bounds(&self, keys: &[Bytes]) -> Result<Vec<Bytes>, KvError> {
        let mut ranges = Vec::new();
        for key in keys {
            let start = EncodedKey::encode(key).into_bytes();
            let end = EncodedKey::encode(&[&key[..], &[0]].concat()).into_bytes();
            ranges.push(EncodedRange::new(start, end));
        }

        let mut listing = RegionListing::new(ranges);
        let mut bounds = BTreeSet::<Bytes>::new();
        while let Some(page) = listing.next_page(self.pd()).await? {
            bounds.extend(page.regions.into_iter().map(|region| region.meta.start_key));
        }

        let mut missing = keys.to_vec();
        missing.retain(|key| !bounds.contains(EncodedKey::encode(key).as_bytes()));
        Ok(missing)
    }
}

/// Those of the first keys at which a region can be divided in one request.
fn inside<'a>(region: &Region, keys: &'a [Bytes]) -> &'a [Bytes] {
    let range = region.range();
    let is_inside = |key: &&Bytes| {
        let encoded = EncodedKey::encode(key);
        range.contains(encoded.as_bytes()) && range.start != *encoded.as_bytes()
    };
    let count = keys.iter().take(KEYS_AT_ONCE).take_while(is_inside).count();
    &keys[..count]
}
