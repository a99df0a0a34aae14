//! Compares each snapshot of the cluster with the previous snapshot plus the log.
//!
//! Chains and seals prove that the archive has what its writer received. Only the cluster can show that the writer received everything,
//! and a snapshot is its independent account. Both states are read from the archive: by a digest, and if that differs, key by key.

mod judgment;

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use futures::future::try_join_all;
use pitr_archive::inventory::Inventory;
use pitr_archive::snapshots::SnapshotState;
use pitr_archive::verdict::{Facts, Origin};
use pitr_catalog::{Timeline, base, catalog, findings};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::evidence::Reading;
use pitr_format::catalog::{Catalog, SnapshotEntry};
use pitr_format::finding::{Finding, FindingKind};
use pitr_notation::time;
use pitr_snapshots::key_parts::{self, KeyPart};

use self::judgment::{Judgment, Unproven, judge};
use super::difference::last_compared;
use super::differing_keys::{Differences, Runs};
pub use super::replayed_state::{AuditPart, AuditedPart};

/// How far back the first audit begins. An older archive may have years of snapshots, and retention waits while they are compared.
const FIRST_AUDIT_REACH_MS: u64 = 8 * 24 * 60 * 60 * 1000;

/// The result for one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The log leads to the same data.
    Confirmed,
    /// It does not, and these findings were recorded.
    Differs(Vec<Finding>),
    /// The snapshot cannot confirm the log, for this reason. What remains unproven was recorded.
    NotCompared(String),
}

/// Returns the newest snapshot of the cluster that was complete by `settled`, unless it was examined.
pub fn newest_pending(catalog: &Catalog, settled: Ts) -> Option<Ts> {
    // A derived snapshot has not read the cluster.
    let is_complete = |entry: &&SnapshotEntry| {
        entry.list_digest.is_some() && !entry.read_until.is_zero() && entry.read_until <= settled
    };
    let newest = catalog.snapshots.iter().rfind(is_complete)?;
    (newest.at > catalog.evidence.examined).then_some(newest.at)
}

/// Plans the audit of the oldest snapshot that is pending; `None` if there is none yet.
///
/// `settled`: the range deletes and ingests up to this time are recorded. A later snapshot waits, because one of them may explain it.
pub async fn plan_next(
    timeline: &Timeline,
    settled: Ts,
    min_part_bytes: u64,
) -> Result<Option<Plan>, Failure> {
    let inventory = timeline.inventory(None).await?;
    let Some(snapshot) = next_snapshot(timeline, &inventory, settled) else {
        // Those that are left cannot be used. One that is damaged may be repaired, and then ends a log that nothing has compared.
        let may_return = |at: &Ts| {
            let mut snapshots = inventory.snapshots.iter().filter(|it| it.at == *at);
            snapshots.any(|it| it.damage().is_some() || it.state == SnapshotState::Vanished)
        };
        if let Some(newest) =
            newest_pending(timeline.archive().catalog(), settled).filter(|at| !may_return(at))
        {
            let skip = |catalog: &mut Catalog| {
                catalog.evidence.examined = catalog.evidence.examined.max(newest)
            };
            catalog::record(timeline.archive(), skip).await?;
        }
        return Ok(None);
    };
    if snapshot.read_until > settled || Some(snapshot.at) > inventory.facts.log_end {
        return Ok(None);
    }

    let mut parts = vec![KeyPart::default()];
    if let Some(found) = inventory.usable().rfind(|found| found.at == snapshot.at) {
        let list = base::read_list(timeline.storage(), found).await?;
        parts = key_parts::of_files(&list.meta.files, min_part_bytes);
    }
    Ok(Some(Plan::new(timeline, &inventory.facts, snapshot, parts)))
}

/// Audits a snapshot of the cluster in this process, for a truncation that waits for the result.
pub async fn audit(
    timeline: &Timeline,
    facts: &Facts,
    snapshot: Origin,
    temp_dir: &Path,
) -> Result<Outcome, Failure> {
    let plan = Plan::new(timeline, facts, snapshot, vec![KeyPart::default()]);
    let results = try_join_all(plan.parts.iter().map(|part| part.run(timeline, temp_dir))).await;
    let judgment = plan.judge(timeline, results).await?;
    let has_findings = judgment.has_differed || !judgment.unproven.is_empty();
    match plan.record(timeline, &judgment, None).await {
        // The truncation that waits for this result is what makes room.
        Err(failure) if failure.code == Code::StorageFull && !has_findings => {}
        recorded => recorded?,
    }
    Ok(judgment.outcome)
}

/// The audit of one snapshot.
pub struct Plan {
    /// The snapshot.
    pub snapshot: Origin,
    /// Its predecessor, if it has one that can be used.
    previous: Option<Origin>,
    /// The time after which it ends the log: that of its predecessor, or of one that is lost.
    after: Option<Ts>,
    /// The work, which any process can do.
    pub parts: Vec<AuditPart>,
}

impl Plan {
    fn new(timeline: &Timeline, facts: &Facts, snapshot: Origin, keys: Vec<KeyPart>) -> Self {
        let catalog = timeline.archive().catalog();
        let previous = predecessor(catalog, facts, snapshot);
        let part = |keys| {
            let origins = [previous?, snapshot];
            let range_deletes = judgment::range_deletes(facts, origins);
            Some(AuditPart {
                previous: origins[0].is_snapshot.then_some(origins[0].at.get()),
                snapshot: snapshot.at.get(),
                keys,
                range_deletes_after: range_deletes
                    .iter()
                    .fold(Ts::MAX, |first, gap| first.min(gap.after))
                    .get(),
                has_gap: !judgment::refusals(facts, origins).is_empty(),
            })
        };
        let finished = catalog
            .snapshots
            .iter()
            .filter(|it| it.list_digest.is_some());
        let lost = finished.map(|it| it.at).rfind(|at| *at < snapshot.at);
        Plan {
            parts: keys.into_iter().filter_map(part).collect(),
            after: previous.map(|origin| origin.based_on).or(lost),
            snapshot,
            previous,
        }
    }

    /// Judges and records the results of all parts. `reading` is when they ran. Returns `None` if the predecessor has turned out to be
    /// damaged, so that the audit has to be planned again.
    pub async fn finish(
        &self,
        timeline: &Timeline,
        results: Result<Vec<AuditedPart>, Failure>,
        reading: Reading,
    ) -> Result<Option<Outcome>, Failure> {
        if results.as_ref().is_err_and(is_loss) {
            let facts = timeline.inventory(None).await?.facts;
            let is_usable = |origin: Origin| facts.origins().any(|it| it.at == origin.at);
            if !self
                .previous
                .into_iter()
                .chain([self.snapshot])
                .all(is_usable)
            {
                return Ok(None);
            }
        }

        let parts = results.iter().flatten();
        let folders: BTreeSet<_> = parts.filter_map(|part| part.folder.clone()).collect();
        let read = folders.first().filter(|_| folders.len() == 1);
        let judgment = self.judge(timeline, results).await?;
        self.record(timeline, &judgment, read.map(|folder| (folder, reading)))
            .await?;
        Ok(Some(judgment.outcome))
    }

    /// Ends an audit that keeps failing, so that it does not hold up the later ones.
    pub async fn give_up(
        &self,
        timeline: &Timeline,
        failure: &Failure,
    ) -> Result<Outcome, Failure> {
        let judgment = Judgment::not_compared(failure.what.clone());
        self.record(timeline, &judgment, None).await?;
        Ok(judgment.outcome)
    }

    async fn judge(
        &self,
        timeline: &Timeline,
        results: Result<Vec<AuditedPart>, Failure>,
    ) -> Result<Judgment, Failure> {
        let (previous, results) = match (self.previous, results) {
            (None, _) => {
                return Ok(Judgment::not_compared(
                    "no usable snapshot precedes it".to_owned(),
                ));
            }
            // The reader has recorded the loss, and no retry would get past it.
            (_, Err(failure)) if is_loss(&failure) => {
                return Ok(Judgment::not_compared(failure.what));
            }
            (Some(previous), results) => (previous, results?),
        };
        let mut differences = Differences::default();
        for part in results {
            match part.differences {
                Some(found) => differences.extend(found),
                None => differences.runs.extend(Runs::of_key(false)),
            }
        }

        // The comparison may have taken hours, in which a change can have been recorded or the log truncated.
        let current = timeline.clone().reopen().await?;
        let facts = current.inventory(Some(self.snapshot.at)).await?.facts;
        let origins = [previous, self.snapshot];
        let mut judgment = judge(&differences, origins, &facts);
        judgment.unproven.extend(judgment::behind_skipped(
            current.archive().catalog(),
            origins,
            &facts,
        ));
        Ok(judgment)
    }

    /// `read` is a folder whose files were all found intact.
    async fn record(
        &self,
        timeline: &Timeline,
        judgment: &Judgment,
        read: Option<(&String, Reading)>,
    ) -> Result<(), Failure> {
        let at = self.snapshot.at;
        let change = |catalog: &mut Catalog| {
            // An earlier attempt may have lacked an object. Later audits do not confirm what it has left unproven.
            let is_earlier = |it: &Finding| it.kind == FindingKind::Uncompared && it.to == at;
            let earlier = catalog.findings().iter().filter(|it| is_earlier(it));
            let unproven_since = earlier.map(|it| it.from).min();
            let has_failed = judgment
                .unproven
                .iter()
                .any(|it| it.keys == Default::default());
            if unproven_since.is_none() || !has_failed {
                catalog.retain_findings(|it| !is_earlier(it));
                findings::put(catalog, &self.unproven(catalog, judgment, unproven_since));
            }
            match &judgment.outcome {
                Outcome::Confirmed => catalog.evidence.confirm(at),
                Outcome::Differs(found) => findings::put(catalog, found),
                Outcome::NotCompared(_) => {}
            }

            let evidence = &mut catalog.evidence;
            if judgment.has_differed {
                evidence.put_difference(at);
            }
            evidence.examined = evidence.examined.max(at);
            if let Some((folder, reading)) = read {
                evidence.snapshots.insert(folder.clone(), reading);
            }
        };
        catalog::record(timeline.archive(), change).await.map(drop)
    }

    /// Nothing can compare the log later, because the cluster has only newer data. So it is unproven from the last comparison of each key.
    fn unproven(&self, catalog: &Catalog, judgment: &Judgment, since: Option<Ts>) -> Vec<Finding> {
        let at = self.snapshot.at;
        let mut found: Vec<Finding> = Vec::new();
        for Unproven {
            keys: (start, end),
            after,
            reason,
        } in &judgment.unproven
        {
            if after.is_some_and(|after| is_lost_history(catalog, after)) {
                continue;
            }
            let mut detail = format!(
                "the log could not be compared with the snapshot of {}",
                time::show(at).to_second()
            );
            // The reason may quote a key, and the catalog is not encrypted.
            if catalog.key_ring.is_none() {
                detail = format!("{detail}: {reason}");
            }
            let [start, end] = [start, end].map(hex::encode);
            for (start, end, _) in catalog.evidence.keys.pieces(&start, &end) {
                let [start, end] =
                    [start, end].map(|key| Bytes::from(hex::decode(key).unwrap_or_default()));
                let keys = (start, end);
                let from = self.after.unwrap_or(at).max(last_compared(catalog, &keys));
                let from = since.unwrap_or(from).max(after.unwrap_or_default());
                match found.last_mut() {
                    _ if from >= at => {}
                    Some(last) if last.from == from && last.end == keys.0 => last.end = keys.1,
                    _ => found.push(
                        Finding::new(FindingKind::Uncompared, (from, at), &detail).of_keys(keys),
                    ),
                }
            }
        }
        found
    }
}

/// Returns whether a gap that begins at this time is one that no object can fill, and that every copy has too.
fn is_lost_history(catalog: &Catalog, after: Ts) -> bool {
    let mut findings = catalog.findings().iter();
    findings.any(|it| it.kind == FindingKind::HistoryLost && (it.from..it.to).contains(&after))
}

fn is_loss(failure: &Failure) -> bool {
    matches!(failure.exit(), Exit::Gap | Exit::Damage)
}

fn predecessor(catalog: &Catalog, facts: &Facts, snapshot: Origin) -> Option<Origin> {
    let mut previous = facts.origins().rfind(|origin| origin.at < snapshot.at)?;
    // If the snapshot behind a derived one has expired, a difference would otherwise reach back to the oldest long-term state.
    let confirmed = catalog.evidence.confirmed();
    previous.based_on = previous.based_on.max(confirmed.min(previous.at));
    Some(previous)
}

/// Returns the times of the origin that the next audit reads, and of its snapshot.
pub fn next_pair(catalog: &Catalog, facts: &Facts) -> Option<(Ts, Ts)> {
    let newest = newest_pending(catalog, Ts::MAX)?;
    let is_pending = |next: &Origin| {
        next.based_on == next.at && catalog.evidence.examined < next.at && next.at <= newest
    };
    let (previous, next) = facts
        .origins()
        .zip(facts.origins().skip(1))
        .find(|(_, next)| is_pending(next))?;
    Some((previous.at, next.at))
}

fn next_snapshot(timeline: &Timeline, inventory: &Inventory, settled: Ts) -> Option<Origin> {
    let archive = timeline.archive();
    let examined = archive.catalog().evidence.examined;
    let pending: Vec<_> = inventory
        .usable()
        .filter(|snapshot| snapshot.derivation.is_none() && snapshot.at > examined)
        .map(|snapshot| snapshot.origin(archive))
        // A derived snapshot that has lost its head would confirm the log that it was made from.
        .filter(|origin| origin.based_on == origin.at)
        .collect();

    choose_next(&pending, examined, settled)
}

fn choose_next(pending: &[Origin], examined: Ts, settled: Ts) -> Option<Origin> {
    let oldest = settled.earlier(FIRST_AUDIT_REACH_MS);
    pending
        .iter()
        .rfind(|origin| examined.is_zero() && origin.read_until <= oldest)
        .or(pending.first())
        .copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_audit_goes_back_eight_days_and_later_ones_skip_no_snapshot() {
        let day = |day: u64| Ts::compose(day * 24 * 60 * 60 * 1000, 0);
        let pending = [10, 20, 22].map(|at| Origin::snapshot(day(at), day(at).next()));
        let next = |examined, settled| {
            choose_next(&pending, day(examined), day(settled)).map(|next| next.at)
        };

        assert_eq!(next(0, 23), Some(day(10)));
        assert_eq!(next(0, 29), Some(day(20)));
        assert_eq!(next(0, 9), Some(day(10)));
        assert_eq!(next(5, 35), Some(day(10)));
    }
}
