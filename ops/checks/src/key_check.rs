//! Test-restores one part of the keys at the end of the log, and compares it with the cluster.
//!
//! The cluster is read first and by itself, so that GC is held only for that scan. The digest is computed here, from every key and value.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_catalog::{Timeline, When};
use pitr_env::time_at_rate;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::evidence::KeyCheck;
use pitr_format::digest::QuickDigest;
use pitr_notation::ranges::RawRange;
use pitr_reader::tidb::index_builds;
use pitr_reader::{KeySelection, LogSource, Purpose};
use pitr_recovery_window::check_ages::SCAN_RATE;
use pitr_snapshots::key_parts::KeyPart;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::scratch_restore::ScratchRestore;
use super::{Live, refuse_future, refuse_other_cluster, while_gc_is_held};

/// The result for one or more parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckedKeys {
    /// The times.
    pub check: KeyCheck,
    /// The newest snapshot of the cluster on which a restore was based.
    pub based_on: u64,
    /// The number of keys.
    pub keys: u64,
    /// The duration of the restores.
    pub took: Duration,
    /// Whether `verify restore` would accept these keys at that time. It does not after an index build, for example.
    pub is_verified: bool,
    /// How the cluster differs. The archive has a finding for that, unless a recorded change explains it.
    pub difference: Option<String>,
}

impl CheckedKeys {
    /// Returns the result for the keys of both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        CheckedKeys {
            check: self.check.join(other.check),
            based_on: self.based_on.max(other.based_on),
            keys: self.keys + other.keys,
            took: self.took + other.took,
            is_verified: self.is_verified && other.is_verified,
            difference: self.difference.or(other.difference),
        }
    }
}

/// Checks a part, without a comparison if there is no `cluster`. Returns `None` if the log has none of its keys.
pub async fn run(
    mut timeline: Timeline,
    part: &KeyPart,
    cluster: Option<&Cluster>,
    temp_dir: &Path,
) -> Result<Option<CheckedKeys>, Failure> {
    let keys = part.within(timeline.ranges())?;
    if keys.is_empty() {
        return Ok(None);
    }
    // BR and restores to other times need the log files.
    timeline.ignore_sorted_parts();
    let source = LogSource {
        keys: KeySelection::Ranges(keys.clone()),
        ..LogSource::whole(timeline)
    };
    let state = source.open_by_keys().await?;
    let at = state.restored;

    let mut seen = None;
    if let Some(cluster) = cluster {
        refuse_other_cluster(source.timeline.archive(), cluster.pd.cluster_id())?;
        refuse_future(cluster, at).await?;
        seen = Some(while_gc_is_held(cluster, at, scan(cluster, keys, at)).await??);
    }

    let began = Instant::now();
    let (differing, progress) = (&Mutex::default(), &Arc::default());
    let restore = ScratchRestore {
        state: &state,
        temp_dir,
        live: None,
        differing,
        progress,
        reads_once: true,
    };
    let restored = Box::pin(restore.run()).await?.expected_scan;
    let mut checked = CheckedKeys {
        check: KeyCheck {
            restored: at,
            snapshot: state.base.as_ref().map_or(Ts::ZERO, |base| base.ts),
            compared: Ts::ZERO,
        },
        based_on: state
            .trust(Purpose::Keys)
            .origin()
            .map_or(0, |origin| origin.based_on.get()),
        keys: restored.count(),
        took: began.elapsed(),
        is_verified: state.trust(Purpose::Keys).require_no_known_loss().is_ok(),
        difference: None,
    };
    drop(state);

    if let Some(cluster) = cluster {
        if seen != restored.quick() {
            checked.difference = Box::pin(locate_difference(source, cluster, at, temp_dir)).await?;
        }
        if checked.difference.is_none() {
            checked.check.compared = at;
        } else {
            checked.is_verified = false;
        }
    }
    Ok(Some(checked))
}

async fn scan(cluster: &Cluster, keys: Vec<RawRange>, at: Ts) -> Result<QuickDigest, Failure> {
    let mut digest = QuickDigest::default();
    for (start, end) in keys {
        let mut scan = cluster.kv().scan(start, end, at);
        let mut requested = Instant::now();
        while let Some(page) = scan.next_page().await? {
            let mut bytes = 0;
            for (key, value) in &page {
                digest.add(key, value);
                bytes += key.len() + value.len();
            }
            sleep_until(requested + time_at_rate(bytes as u64, SCAN_RATE)).await;
            requested = Instant::now();
        }
    }
    Ok(digest)
}

/// Compares key by key, and records what TiDB's schema does not account for.
async fn locate_difference(
    source: LogSource,
    cluster: &Cluster,
    at: Ts,
    temp_dir: &Path,
) -> Result<Option<String>, Failure> {
    let timeline = source.timeline.reopen().await?;
    let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
    let live = if index_builds::are_only_defect(&facts, timeline.archive().catalog()) {
        Live::AfterIndexBuilds(cluster)
    } else {
        Live::Audited(cluster)
    };
    // A later write may hide the difference, so the newest time is only the second choice.
    let is_readable = cluster.pd.gc_safe_point().await? <= at;
    let when = if is_readable {
        When::at(at)
    } else {
        When::default()
    };
    let source = LogSource {
        timeline,
        when,
        ..source
    };
    match super::run(source, temp_dir.to_owned(), Some(live), Arc::default()).await {
        Err(failure) if failure.code == Code::ClusterDiffers => Ok(Some(failure.what)),
        compared => compared.map(|_| None),
    }
}
