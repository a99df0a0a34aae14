//! Lets all stores hold equally many partitions of a restore where each region has one replica: its leader cannot move without it. PD
//! spreads replicas only roughly. They are still empty, so that moving them costs little.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_cluster::pd::{PdError, Region};
use pitr_format::EncodedRange;
use serde_json::json;

use super::{even_leaders, scheduling};
use crate::cluster::Cluster;
use crate::cluster::pages;

/// Asks PD to move replicas of the regions that begin at these encoded keys. Returns the regions whose replica moves.
pub(super) async fn even_out(
    cluster: &Cluster,
    starts: &[Bytes],
    ranges: &[EncodedRange],
    stores: &[u64],
) -> Result<Vec<u64>, PdError> {
    let starts: BTreeSet<_> = starts.iter().collect();
    let mut regions = Vec::new();
    for range in ranges {
        regions.extend(cluster.pd.regions_in(range).await?.0);
    }
    regions.retain(|region| starts.contains(&region.meta.start_key));
    let (security, address) = (cluster.pd.security(), scheduling::address(cluster));
    let mut moving = Vec::new();
    for Move { region, from, to } in moves(&regions, stores) {
        let operator = json!({
            "name": "transfer-peer", "region_id": region, "from_store_id": from, "to_store_id": to,
        });
        let url = even_leaders::OPERATORS;
        match pages::post(security, &address, url, operator.to_string()).await {
            Ok(_) => moving.push(region),
            Err(error) => tracing::debug!(region, to, error, "its replica stays"),
        }
    }
    Ok(moving)
}

/// A replica that moves to another store.
#[derive(Debug, PartialEq, Eq)]
struct Move {
    region: u64,
    from: u64,
    to: u64,
}

/// The moves after which all stores hold equally many of the regions; none if some have several replicas.
fn moves(regions: &[Region], stores: &[u64]) -> Vec<Move> {
    let mut held: BTreeMap<u64, usize> = stores.iter().map(|store| (*store, 0)).collect();
    for region in regions {
        let [peer] = &region.meta.peers[..] else {
            return Vec::new();
        };
        *held.entry(peer.store_id).or_default() += 1;
    }
    let mut moves = Vec::new();
    for region in regions {
        let from = region.meta.peers[0].store_id;
        let Some((to, fewest)) = held.iter().min_by_key(|(_, count)| **count) else {
            break;
        };
        let (to, fewest) = (*to, *fewest);
        if held[&from] > fewest + 1 {
            held.insert(from, held[&from] - 1);
            held.insert(to, fewest + 1);
            moves.push(Move {
                region: region.meta.id,
                from,
                to,
            });
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;

    use super::*;

    fn region(id: u64, stores: &[u64]) -> Region {
        let peer = |store_id: &u64| metapb::Peer {
            id: *store_id,
            store_id: *store_id,
            ..Default::default()
        };
        let meta = metapb::Region {
            id,
            peers: stores.iter().map(peer).collect(),
            ..Default::default()
        };
        Region::new(meta, Some(peer(&stores[0])))
    }

    #[test]
    fn every_store_gets_as_many_regions_as_the_others() {
        let store = |id| if id < 20 { 1 } else { 4 };
        let regions: Vec<_> = (0..26).map(|id| region(id, &[store(id)])).collect();
        let mut held = BTreeMap::from([(1, 20), (4, 6), (5, 0)]);
        for Move { from, to, .. } in moves(&regions, &[1, 4, 5]) {
            *held.entry(from).or_default() -= 1;
            *held.entry(to).or_default() += 1;
        }
        assert_eq!(held.into_values().collect::<BTreeSet<_>>(), [8, 9].into());
    }

    #[test]
    fn replicas_stay_where_leaders_can_move_without_them() {
        let regions: Vec<_> = (0..9).map(|id| region(id, &[1, 4])).collect();
        assert_eq!(moves(&regions, &[1, 4, 5]), []);
        assert_eq!(moves(&[], &[1]), []);
    }
}
