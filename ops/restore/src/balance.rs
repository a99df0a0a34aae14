//! Gives all stores of a target equal shares of a restore. PD spreads leaders and replicas only roughly, and leaves them where they
//! are while it does not schedule.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_cluster::pd::{PdError, Region, RegionListing};
use pitr_format::EncodedRange;
use pitr_proto::metapb::PeerRole;
use pitr_tikv::cluster::{Cluster, pages};
use serde_json::{Value, json};

/// Moves that are requested at a time.
const REQUESTED_AT_ONCE: usize = 8;

/// A leader or a replica that moves to another store.
#[derive(Debug, PartialEq, Eq)]
struct Move {
    region: u64,
    from: u64,
    to: u64,
}

/// Which store leads a region, and which ones could. A million of these need far less memory than the regions.
struct Leadership {
    region: u64,
    leader: Option<u64>,
    voters: Vec<u64>,
}

impl Leadership {
    fn of(region: &Region) -> Self {
        let peers = region.meta.peers.iter();
        let voters = peers.filter(|peer| peer.role == PeerRole::Voter as i32 && !peer.is_witness);
        Leadership {
            region: region.meta.id,
            leader: region.leader.as_ref().map(|leader| leader.store_id),
            voters: voters.map(|peer| peer.store_id).collect(),
        }
    }
}

/// Lets all stores lead equally many regions of these ranges: a leader proposes what is ingested, and answers whoever reads it.
/// Returns the regions whose leader moves.
pub(super) async fn leaders(
    cluster: &Cluster,
    ranges: &[EncodedRange],
) -> Result<Vec<u64>, PdError> {
    let mut regions = Vec::new();
    let mut listing = RegionListing::new(ranges.to_vec());
    while let Some(page) = listing.next_page(&cluster.pd).await? {
        regions.extend(page.regions.iter().map(Leadership::of));
    }

    let moves = leader_moves(&regions);
    let operator = |it: &Move| json!({ "name": "transfer-leader", "to_store_id": it.to });
    Ok(request(cluster, moves, operator).await)
}

/// Lets all stores hold equally many of the regions that begin at these encoded keys, where each has one replica: its leader cannot
/// move without it. They are still empty, so that moving them costs little. Returns the regions whose replica moves.
pub(super) async fn replicas(
    cluster: &Cluster,
    starts: &[Bytes],
    ranges: &[EncodedRange],
    stores: &[u64],
) -> Result<Vec<u64>, PdError> {
    let starts: BTreeSet<_> = starts.iter().collect();
    let mut regions = Vec::new();
    let mut listing = RegionListing::new(ranges.to_vec());
    while let Some(mut page) = listing.next_page(&cluster.pd).await? {
        page.regions
            .retain(|it| starts.contains(&it.meta.start_key));
        let is_replicated = page.regions.iter().any(|it| it.meta.peers.len() > 1);
        regions.extend(page.regions);
        // Nothing will move, so the rest need not be listed.
        if is_replicated {
            break;
        }
    }

    let operator = |it: &Move| json!({ "name": "transfer-peer", "from_store_id": it.from, "to_store_id": it.to });
    Ok(request(cluster, replica_moves(&regions, stores), operator).await)
}

/// Returns the regions for which PD has accepted the operator.
async fn request(cluster: &Cluster, moves: Vec<Move>, operator: fn(&Move) -> Value) -> Vec<u64> {
    let api = &pages::PdApi::new(cluster);
    let post = |wanted: Move| async move {
        let mut operator = operator(&wanted);
        operator["region_id"] = wanted.region.into();
        match api.post("/pd/api/v1/operators", &operator).await {
            Ok(_) => Some(wanted.region),
            Err(error) => {
                tracing::debug!(%operator, error, "PD does not accept the move");
                None
            }
        }
    };

    let answers = stream::iter(moves).map(post).buffered(REQUESTED_AT_ONCE);
    answers.filter_map(std::future::ready).collect().await
}

/// The moves after which the stores lead equally many regions, as far as their replicas allow it.
fn leader_moves(regions: &[Leadership]) -> Vec<Move> {
    let mut led: BTreeMap<u64, u64> = BTreeMap::new();
    for region in regions {
        for store in &region.voters {
            led.entry(*store).or_default();
        }
        if let Some(leader) = region.leader {
            *led.entry(leader).or_default() += 1;
        }
    }
    let mut moves = Vec::new();
    for region in regions {
        let fewest = region.voters.iter().copied().min_by_key(|store| led[store]);
        let (Some(leader), Some(fewest)) = (region.leader, fewest) else {
            continue;
        };
        if led[&leader] > led[&fewest] + 1 {
            *led.entry(leader).or_default() -= 1;
            *led.entry(fewest).or_default() += 1;
            moves.push(Move {
                region: region.region,
                from: leader,
                to: fewest,
            });
        }
    }
    moves
}

/// The moves after which all stores hold equally many of the regions; none if some have several replicas.
fn replica_moves(regions: &[Region], stores: &[u64]) -> Vec<Move> {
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
    use pitr_proto::metapb::{self, Peer};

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

    fn leader_moves_of(regions: &[Region]) -> Vec<Move> {
        leader_moves(&regions.iter().map(Leadership::of).collect::<Vec<_>>())
    }

    #[test]
    fn stores_lead_equally_many_regions() {
        let mut regions: Vec<_> = (0..60).map(|id| region(id, 1, &[4, 5])).collect();
        regions.extend((60..68).map(|id| region(id, 4, &[1, 5])));
        for moved in leader_moves_of(&regions) {
            let region = &mut regions[moved.region as usize];
            region.leader = Some(peer(moved.to));
        }
        let led = [1, 4, 5].map(|store| {
            let led = regions
                .iter()
                .filter(|region| region.leader_store() == store);
            led.count()
        });
        assert_eq!(led.into_iter().collect::<BTreeSet<_>>(), [22, 23].into());
        assert_eq!(leader_moves_of(&regions), []);
    }

    #[test]
    fn a_leader_only_moves_to_a_replica_that_can_lead() {
        let mut regions: Vec<_> = (0..10).map(|id| region(id, 1, &[4])).collect();
        for region in &mut regions {
            region.meta.peers[1].role = PeerRole::Learner as i32;
        }
        assert_eq!(leader_moves_of(&regions), []);
        assert_eq!(leader_moves_of(&[region(1, 1, &[]), region(2, 1, &[])]), []);
    }

    #[test]
    fn every_store_gets_as_many_regions_as_the_others() {
        let store = |id| if id < 20 { 1 } else { 4 };
        let regions: Vec<_> = (0..26).map(|id| region(id, store(id), &[])).collect();
        let mut held = BTreeMap::from([(1, 20), (4, 6), (5, 0)]);
        for Move { from, to, .. } in replica_moves(&regions, &[1, 4, 5]) {
            *held.entry(from).or_default() -= 1;
            *held.entry(to).or_default() += 1;
        }
        assert_eq!(held.into_values().collect::<BTreeSet<_>>(), [8, 9].into());
    }

    #[test]
    fn replicas_stay_where_leaders_can_move_without_them() {
        let regions: Vec<_> = (0..9).map(|id| region(id, 1, &[4])).collect();
        assert_eq!(replica_moves(&regions, &[1, 4, 5]), []);
        assert_eq!(replica_moves(&[], &[1]), []);
    }
}
