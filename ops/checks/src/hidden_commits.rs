//! Searches the cluster for commits that sidecars never receive, and records the times that lack them.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_archive::inventory::lost_metas::supervised_since;
use pitr_catalog::{Timeline, findings};
use pitr_cluster::kv::{HiddenCommit, complement};
use pitr_failure::Failure;
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::{Ts, r_keys, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_tikv::cluster::Cluster;

const DETAIL: &str = "the log lacks transactions whose client has set a `txn_source` of 256 or more, which sidecars do not receive";

/// About half a million versions, which a store reads in a second or two.
pub const BYTES_PER_STEP: u64 = 32 << 20;

/// A search that visits all keys in turns.
#[derive(Clone, Debug, Default)]
pub struct Search {
    next_key: Bytes,
}

impl Search {
    /// Returns whether the next step begins with the first key.
    pub fn is_between_turns(&self) -> bool {
        self.next_key.is_empty()
    }

    /// Continues the search for about `max_bytes` of records, or up to the last key. The next turn then begins with the first.
    pub async fn advance(
        &mut self,
        cluster: &Cluster,
        keys: &[RawRange],
        max_bytes: u64,
    ) -> Result<Vec<HiddenCommit>, Failure> {
        // Sidecars poll the first range, and the rows that TiDB rewrites. The other such writes of TiDB are ingests, which the stores count.
        let streamed = complement(vec![(r_keys::START, r_keys::END), tidb_keys::all_tables()]);
        let remaining = ranges::within(&streamed, &(self.next_key.clone(), Bytes::new()));
        let parts: Vec<_> = remaining
            .iter()
            .flat_map(|range| ranges::within(keys, range))
            .collect();

        let kv = cluster.kv();
        let mut commits = Vec::new();
        let mut budget = max_bytes;
        for (start, end) in parts {
            if budget == 0 {
                self.next_key = start;
                return Ok(commits);
            }
            let found = kv.find_hidden_commits(start, end, budget).await?;
            commits.extend(found.commits);
            if let Some(rest) = found.rest {
                self.next_key = rest;
                return Ok(commits);
            }
            budget = budget.saturating_sub(found.bytes);
        }
        self.next_key = Bytes::new();
        Ok(commits)
    }
}

/// Makes the keys of these commits inexact until the next snapshot of the cluster. Returns whether any of them was unknown.
pub async fn record(timeline: &Timeline, mut commits: Vec<HiddenCommit>) -> Result<bool, Failure> {
    let archive = timeline.archive();
    // TiKV's own log has these commits, and may have written the earlier part of the archive.
    let since = supervised_since(archive)
        .unwrap_or_default()
        .max(archive.catalog().seals.until)
        .max(archive.info.log_min());
    commits.retain(|commit| commit.at > since);

    let facts = timeline.inventory(None).await?.facts;
    let snapshots: Vec<_> = facts
        .snapshots
        .iter()
        .map(|snapshot| snapshot.based_on)
        .collect();
    let found = new_findings(&commits, &snapshots, archive.catalog().findings());
    if found.is_empty() {
        return Ok(false);
    }
    findings::record(archive, &found).await?;
    Ok(true)
}

/// Returns at most one finding between two snapshots, which begins with the first unknown commit there. `commits` ascend by key.
fn new_findings(commits: &[HiddenCommit], snapshots: &[Ts], known: &[Finding]) -> Vec<Finding> {
    let period_of = |at: Ts| snapshots.iter().filter(|snapshot| **snapshot < at).count();
    let is_known = |commit: &HiddenCommit| {
        known.iter().any(|finding| {
            let has_key =
                finding.start <= commit.key && (finding.end.is_empty() || commit.key < finding.end);
            finding.kind == FindingKind::Difference
                && has_key
                && finding.to <= commit.at
                && period_of(finding.to) == period_of(commit.at)
        })
    };

    let mut by_period = BTreeMap::new();
    for commit in commits.iter().filter(|commit| !is_known(commit)) {
        let (start, end) = ranges::of_key(&commit.key);
        let (first, keys) = by_period
            .entry(period_of(commit.at))
            .or_insert((commit.at, (start, Bytes::new())));
        *first = commit.at.min(*first);
        keys.1 = end;
    }
    let finding = |(first, keys): (Ts, RawRange)| {
        Finding::new(FindingKind::Difference, (first.prev(), first), DETAIL).of_keys(keys)
    };
    by_period.into_values().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_between_snapshots_gets_one_finding_once() {
        let commits = [("a", 15), ("b", 12), ("b", 25), ("c", 20)].map(|(key, at)| HiddenCommit {
            key: key.into(),
            at: Ts::new(at),
        });
        let snapshots = [10, 20].map(Ts::new);

        let found = new_findings(&commits, &snapshots, &[]);
        let shown: Vec<_> = found
            .iter()
            .map(|finding| (finding.to.get(), &finding.start[..], &finding.end[..]))
            .collect();
        assert_eq!(shown, [(12, &b"a"[..], &b"c\0"[..]), (25, b"b", b"b\0")]);

        assert_eq!(new_findings(&commits, &snapshots, &found), []);
        assert_eq!(new_findings(&commits, &snapshots, &found[..1]), found[1..]);
    }
}
