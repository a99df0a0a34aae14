//! Compares each snapshot of the cluster with the previous snapshot plus the log.
//!
//! Chains and seals prove that the archive has what its writer received. Only the cluster can show that the writer received everything,
//! and a snapshot is its independent account. Both states are read from the archive: by a digest, and if that differs, key by key.

use std::path::Path;

use pitr_archive::inventory::Inventory;
use pitr_archive::verdict::{Cause, Facts, Gap, Origin};
use pitr_failure::{Exit, Failure};
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, SnapshotEntry, UnloggedKind};
use pitr_format::finding::{Finding, FindingKind};
use pitr_foundation::plural::counted;
use pitr_foundation::time;
use pitr_timeline::{Timeline, catalog, doubts};

use super::difference::is_explained;
use super::differing_keys::DifferingKeys;
use super::replayed_state::{compare_keys, digest};

/// The result for one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The log leads to the same data.
    Confirmed,
    /// It does not, and these findings were recorded.
    Differs(Vec<Finding>),
    /// The snapshot can say nothing about the log, for this reason.
    NotCompared(String),
}

/// Returns the newest snapshot of the cluster that was complete by `settled`, unless [`run`] has examined it.
pub fn newest_pending(catalog: &Catalog, settled: Ts) -> Option<Ts> {
    // A derived snapshot has not read the cluster.
    let is_complete = |entry: &&SnapshotEntry| {
        entry.list_digest.is_some() && !entry.read_until.is_zero() && entry.read_until <= settled
    };
    let newest = catalog.snapshots.iter().rfind(is_complete)?;
    (newest.at > catalog.audit.examined).then_some(newest.at)
}

/// Audits the oldest snapshot that is pending, and records the result. Returns its time and the result; `None` if there is none yet.
///
/// `settled`: the range deletes and ingests up to this time are recorded. A later snapshot waits, because one of them may explain it.
pub async fn run(
    timeline: &Timeline,
    settled: Ts,
    temp_dir: &Path,
) -> Result<Option<(Ts, Outcome)>, Failure> {
    let inventory = timeline.inventory(None).await?;
    let Some(snapshot) = next_snapshot(timeline, &inventory) else {
        // Those that are left cannot be used.
        if let Some(newest) = newest_pending(timeline.archive().catalog(), settled) {
            record(timeline, newest, None).await?;
        }
        return Ok(None);
    };
    if snapshot.read_until > settled || Some(snapshot.at) > inventory.facts.log_end {
        return Ok(None);
    }

    let outcome = match compare(timeline, &inventory.facts, snapshot, temp_dir).await {
        // The reader has recorded the loss, and no retry would get past it.
        Err(failure) if matches!(failure.exit(), Exit::Gap | Exit::Damage) => {
            Outcome::NotCompared(failure.one_line())
        }
        compared => compared?,
    };
    record(timeline, snapshot.at, Some(&outcome)).await?;
    Ok(Some((snapshot.at, outcome)))
}

fn next_snapshot(timeline: &Timeline, inventory: &Inventory) -> Option<Origin> {
    let archive = timeline.archive();
    let examined = archive.catalog().audit.examined;
    let mut pending = inventory
        .usable()
        .filter(|snapshot| snapshot.derivation.is_none() && snapshot.at > examined);

    // The first audit of an older archive does not read all of its snapshots.
    let next = if examined.is_zero() {
        pending.next_back()
    } else {
        pending.next()
    };
    next.map(|snapshot| snapshot.origin(archive))
}

async fn record(timeline: &Timeline, at: Ts, outcome: Option<&Outcome>) -> Result<(), Failure> {
    let change = |catalog: &mut Catalog| {
        catalog.audit.examined = catalog.audit.examined.max(at);
        match outcome {
            Some(Outcome::Confirmed) => catalog.audit.confirmed = catalog.audit.confirmed.max(at),
            Some(Outcome::Differs(findings)) => {
                findings.iter().for_each(|found| catalog.put_finding(found))
            }
            Some(Outcome::NotCompared(_)) | None => {}
        }
    };
    catalog::record(timeline.archive(), change).await.map(drop)
}

async fn compare(
    timeline: &Timeline,
    facts: &Facts,
    snapshot: Origin,
    temp_dir: &Path,
) -> Result<Outcome, Failure> {
    let Some(previous) = facts.origins().rfind(|origin| origin.at < snapshot.at) else {
        return Ok(Outcome::NotCompared("no snapshot precedes it".to_owned()));
    };
    let verdict = facts.from_origin(previous, snapshot.read_until);
    let is_range_delete = |cause: &Cause| matches!(cause, Cause::Unlogged(change) if change.kind == UnloggedKind::RangeDelete);
    if let Some(gap) = verdict.gaps().find(|gap| is_range_delete(&gap.cause)) {
        return Ok(Outcome::NotCompared(doubts::describe(gap)));
    }

    let origins = [previous, snapshot];
    let replayed = digest(timeline, previous, snapshot.at, temp_dir).await?;
    if replayed == digest(timeline, snapshot, snapshot.at, temp_dir).await? {
        return Ok(Outcome::Confirmed);
    }

    let differing = Box::pin(compare_keys(timeline, origins, temp_dir)).await?;
    if differing.ranges().is_empty() {
        return Ok(Outcome::Confirmed);
    }

    // The comparison may have taken hours, in which a change can have been recorded or the log truncated.
    let current =
        Timeline::open(timeline.storage().clone(), timeline.archive().env().clone()).await?;
    let facts = current.inventory(Some(snapshot.at)).await?.facts;
    let mut findings = findings_of(&differing, origins, &facts);
    findings.retain(|finding| {
        let mut facts = facts.clone();
        facts.gaps.retain(|gap| may_explain(gap, finding, snapshot));
        !is_explained(
            &facts,
            previous,
            finding,
            (snapshot.at, snapshot.read_until),
        )
    });
    Ok(if findings.is_empty() {
        Outcome::NotCompared("it differs by changes that are already recorded".to_owned())
    } else {
        Outcome::Differs(findings)
    })
}

fn may_explain(gap: &Gap, finding: &Finding, snapshot: Origin) -> bool {
    match gap.cause {
        // Its effects that no log has were already ignored.
        Cause::Unlogged(change) if change.kind == UnloggedKind::SchemaChange => false,
        // The log lacked a commit before this change was made.
        Cause::Unlogged(_) => gap.after < finding.to || finding.to >= snapshot.at,
        _ => true,
    }
}

/// Restores are certainly wrong from the first commit that the log lacks, and may be wrong before.
fn findings_of(
    differing: &DifferingKeys,
    [previous, snapshot]: [Origin; 2],
    facts: &Facts,
) -> Vec<Finding> {
    let from = previous.based_on;
    let detail = format!(
        "the snapshot of {} differs from the log in {}",
        time::show(snapshot.at).to_second(),
        counted(differing.count(), "key")
    );

    let verdict = facts.from_origin(snapshot, snapshot.read_until);
    let was_blind = verdict
        .gaps()
        .any(|gap| matches!(gap.cause, Cause::Unmonitored(_)));

    let mut findings = Vec::new();
    for range in differing.ranges() {
        let is_dated = from < range.first_commit && range.first_commit < snapshot.at;
        // A finding that ends before the start of the log is dropped, although a derived snapshot has inherited the loss.
        let to = if is_dated {
            range
                .first_commit
                .max(facts.log_start.next())
                .min(snapshot.at)
        } else if was_blind && range.is_only_in_archive {
            // A range delete may have removed the keys from the snapshot instead, so this one ends nothing.
            snapshot.read_until
        } else {
            snapshot.at
        };
        findings.push(
            Finding::new(FindingKind::Difference, (from, to), &detail).of_keys(range.bounds()),
        );
    }
    findings
}
