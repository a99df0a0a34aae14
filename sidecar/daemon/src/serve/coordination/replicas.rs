//! Decides whether some stores together have a replica of every region of a task.

use std::collections::{BTreeMap, BTreeSet};

use pitr_cluster::pd::{Region, RegionListing};
use pitr_cluster::tasks::Task;
use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;

const MAX_ANSWERS: usize = 16;

/// Remembers its answers, so that a store that stays down costs one listing of the regions. PD places no replica on such a store.
#[derive(Default)]
pub(super) struct Replicas {
    answers: BTreeMap<BTreeSet<u64>, bool>,
}

impl Replicas {
    /// Returns whether every region has a replica on `some` of `all` stores.
    pub async fn are_on(
        &mut self,
        cluster: &Cluster,
        task: &Task,
        (some, all): (&BTreeSet<u64>, &BTreeSet<u64>),
    ) -> Result<bool, Failure> {
        if some.is_empty() {
            return Ok(false);
        }
        if some.is_superset(all) {
            return Ok(true);
        }
        if let Some(answer) = self.answers.get(some) {
            return Ok(*answer);
        }

        // A Raft witness has no data, and so applies no command.
        let has_replica = |region: &Region| {
            let mut peers = region.meta.peers.iter();
            peers.any(|peer| !peer.is_witness && some.contains(&peer.store_id))
        };
        let mut listing = RegionListing::new(task.encoded_ranges());
        let mut answer = true;
        while answer && let Some(page) = listing.next_page(&cluster.pd).await? {
            answer = page.regions.iter().all(has_replica);
        }

        if self.answers.len() >= MAX_ANSWERS {
            self.forget();
        }
        self.answers.insert(some.clone(), answer);
        Ok(answer)
    }

    /// Drops the answers, because regions move.
    pub fn forget(&mut self) {
        self.answers.clear();
    }
}
