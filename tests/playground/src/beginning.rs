//! What a cluster of the playground's own PD begins with: the ids that a new PD gives one after the other,
//! and the first regions.
//!
//! As soon as the first store has registered, PD from 8.1 on has the one region cut at the bounds of the
//! default keyspace: no cluster of such a PD has fewer than five regions.
//! Source: tikv/pd `pkg/keyspace/{keyspace,util}.go`. Called by the process assembly.

use bytes::Bytes;
use pitr_format::EncodedKey;

use crate::store::RegionIds;

const STORE_ID: u64 = 1;
const FIRST_REGION: u64 = 2;
const FIRST_PEER: u64 = 3;
/// User keys that bound the raw and the transactional keys of keyspace 0, whose regions have the
/// encoded keys as bounds.
const KEYSPACE_BOUNDS: [&[u8]; 4] = [b"r\0\0\0", b"r\0\0\x01", b"x\0\0\0", b"x\0\0\x01"];

/// 1, 4, 6, 8 …: one store has the ids it always had.
pub(crate) fn store_ids(stores: usize) -> Vec<u64> {
    let more = (2..=stores as u64).map(|n| 2 * n);
    [STORE_ID].into_iter().chain(more).collect()
}

/// Region 2 with the peers 3, 5, 7, 9 ….
pub(crate) fn first_region(stores: usize) -> RegionIds {
    let more = (2..=stores as u64).map(|n| 2 * n + 1);
    RegionIds {
        region: FIRST_REGION,
        peers: [FIRST_PEER].into_iter().chain(more).collect(),
    }
}

/// Where the first region is cut, with the next ids for the parts.
pub(crate) fn keyspace_cuts(stores: usize) -> Vec<(Bytes, RegionIds)> {
    let stores = stores as u64;
    let free = 2 * (stores + 1);
    let cut = |(at, bound): (u64, &&[u8])| {
        let region = free + at * (1 + stores);
        let ids = RegionIds {
            region,
            peers: (region + 1..=region + stores).collect(),
        };
        (EncodedKey::encode(bound).into_bytes(), ids)
    };
    (0..).zip(&KEYSPACE_BOUNDS).map(cut).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_id_is_given_twice_and_the_last_is_below_those_of_later_splits() {
        for stores in [1, 2, 3, 100] {
            let cuts = keyspace_cuts(stores);
            let regions = cuts.into_iter().map(|(_, ids)| ids);
            let regions = regions.chain([first_region(stores)]);
            let of_regions = regions.flat_map(|ids| [vec![ids.region], ids.peers].concat());
            let all: Vec<u64> = store_ids(stores).into_iter().chain(of_regions).collect();
            let distinct: BTreeSet<u64> = all.iter().copied().collect();
            assert_eq!(distinct.len(), all.len(), "{all:?}");
            assert_eq!(distinct.len(), stores + 5 * (1 + stores));
            assert!(distinct.last() < Some(&crate::pd::state::FIRST_FREE_ID));
        }
    }
}
