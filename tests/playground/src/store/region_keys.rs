//! Where the engine stores a region and its data.
//!
//! Regions are in the lock column family, below a prefix that no data key has, so that a split is one atomic write. Leaders are not
//! stored: they are chosen at each start.

use pitr_format::key::{DATA_PREFIX, data_key};
use pitr_proto::metapb::Region;
use prost::Message;

use super::region::RegionMapError;

/// Prefix of the keys that hold regions; data keys begin with `z`.
const META_PREFIX: &[u8] = b"\x01region/";

/// Bounds of the data keys of a region, both with their prefix.
pub fn data_range(region: &Region) -> (Vec<u8>, Vec<u8>) {
    let end = match &region.end_key[..] {
        [] => vec![DATA_PREFIX + 1],
        end => data_key(end),
    };
    (data_key(&region.start_key), end)
}

/// Key under which a region is kept, in the lock column family, outside the data keys.
pub fn meta_key(region_id: u64) -> Vec<u8> {
    let mut key = META_PREFIX.to_vec();
    key.extend_from_slice(&region_id.to_be_bytes());
    key
}

/// Bounds of all keys made by [`meta_key`].
pub fn meta_range() -> (Vec<u8>, Vec<u8>) {
    let mut end = META_PREFIX.to_vec();
    end.push(u8::MAX);
    end.resize(META_PREFIX.len() + 9, u8::MAX);
    (META_PREFIX.to_vec(), end)
}

/// Reads a kept region.
pub fn decode_region(value: &[u8]) -> Result<Region, RegionMapError> {
    Region::decode(value).map_err(|e| RegionMapError(format!("a record does not decode: {e}")))
}
