//! Lets all stores lead equally many regions of a target: a leader proposes what is ingested, and answers whoever reads it. PD spreads
//! leaders only roughly, and leaves them where they are while it does not schedule.

use std::collections::BTreeMap;

use pitr_cluster::pd::{PdError, Region};
use pitr_format::EncodedRange;
use pitr_proto::metapb::{Peer, PeerRole};
use serde_json::json;

use super::scheduling;
use crate::cluster::Cluster;
use crate::cluster::pages;

pub(super) const OPERATORS: &str = "/pd/api/v1/operators";

/// Asks PD to move leaders within these ranges. Returns the regions whose leader moves.
pub(super) async fn even_out(
    cluster: &Cluster,
    ranges: &[EncodedRange],
) -> Result<Vec<u64>, PdError> {
    let mut regions = Vec::new();
    for range in ranges {
        regions.extend(cluster.pd.regions_in(range).await?.0);
    }
    let (security, address) = (cluster.pd.security(), scheduling::address(cluster));
    let mut moving = Vec::new();
    for Move { region, store } in moves(&regions) {
        let operator =
            json!({ "name": "transfer-leader", "region_id": region, "to_store_id": store });
        match pages::post(security, &address, OPERATORS, operator.to_string()).await {
            Ok(_) => moving.push(region),
            Err(error) => tracing::debug!(region, store, error, "its leader stays"),
        }
    }
    Ok(moving)
}

/// A leader that moves to another store.
#[derive(Debug, PartialEq, Eq)]
struct Move {
    region: u64,
    store: u64,
}

/// The moves after which the stores lead equally many regions, as far as their replicas allow it.
fn moves(regions: &[Region]) -> Vec<Move> {
    let mut led: BTreeMap<u64, u64> = BTreeMap::new();
    for region in regions {
        for peer in voters(region) {
            led.entry(peer.store_id).or_default();
        }
        if let Some(leader) = &region.leader {
            *led.entry(leader.store_id).or_default() += 1;
        }
    }
    let mut moves = Vec::new();
    for region in regions {
        let Some(leader) = &region.leader else {
            continue;
        };
        let fewest = voters(region).min_by_key(|peer| led[&peer.store_id]);
        let Some(fewest) = fewest.map(|peer| peer.store_id) else {
            continue;
        };
        if led[&leader.store_id] > led[&fewest] + 1 {
            *led.entry(leader.store_id).or_default() -= 1;
            *led.entry(fewest).or_default() += 1;
            moves.push(Move {
                region: region.meta.id,
                store: fewest,
            });
        }
    }
    moves
}

/// The replicas that can lead a region.
fn voters(region: &Region) -> impl Iterator<Item = &Peer> {
    let peers = region.meta.peers.iter();
    peers.filter(|peer| peer.role == PeerRole::Voter as i32 && !peer.is_witness)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pitr_proto::metapb;

    use super::*;

    fn peer(store_id: u64) -> Peer {
        Peer {
            id: store_id,
            store_id,
            ..Peer::default()
        }
    }

    fn region(id: u64, leader: u64, followers: &[u64]) -> Region {
        let stores = [leader].into_iter().chain(followers.iter().copied());
        let meta = metapb::Region {
            id,
            peers: stores.map(peer).collect(),
            ..Default::default()
        };
        Region::new(meta, Some(peer(leader)))
    }

    #[test]
    fn stores_lead_equally_many_regions() {
        let mut regions: Vec<_> = (0..60).map(|id| region(id, 1, &[4, 5])).collect();
        regions.extend((60..68).map(|id| region(id, 4, &[1, 5])));
        for moved in moves(&regions) {
            let region = &mut regions[moved.region as usize];
            region.leader = Some(peer(moved.store));
        }
        let led = [1, 4, 5].map(|store| {
            let led = regions
                .iter()
                .filter(|region| region.leader_store() == store);
            led.count()
        });
        assert_eq!(led.into_iter().collect::<BTreeSet<_>>(), [22, 23].into());
        assert_eq!(moves(&regions), []);
    }

    #[test]
    fn a_leader_only_moves_to_a_replica_that_can_lead() {
        let mut regions: Vec<_> = (0..10).map(|id| region(id, 1, &[4])).collect();
        for region in &mut regions {
            region.meta.peers[1].role = PeerRole::Learner as i32;
        }
        assert_eq!(moves(&regions), []);
        assert_eq!(moves(&[region(1, 1, &[]), region(2, 1, &[])]), []);
    }
}
