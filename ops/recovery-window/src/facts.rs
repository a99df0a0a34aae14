//! The [`Inventory`] of an archive, with what status documents show of it.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use pitr_archive::inventory::Inventory;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{Cause, Facts};
use pitr_catalog::{Timeline, findings};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::evidence::joined_holes;
use pitr_notation::time;
use pitr_reader::DamagedSnapshot;
use pitr_reader::br::BrWindow;
use pitr_reader::tidb::index_builds;

use crate::check_ages::{LateCheck, OldestChecks};
use crate::daily_work::SnapshotInterval;
use crate::last_cost;
use crate::last_runs::{self, Kind, LastRun, Outcome};
use crate::report::{Hole, LastProof, Pin, VerdictReport};
use crate::window::{ArchiveState, RecoverableReport};

/// The state of an archive. Reading it takes no meta, no log file and no SST file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveFacts {
    /// What status documents contain.
    pub state: ArchiveState,
    /// The input of the verdict, and the snapshots.
    pub inventory: Inventory,
    /// Size of the newest snapshot with which a restore can begin; 0 if there is none.
    pub newest_snapshot_bytes: u64,
}

impl ArchiveFacts {
    /// Reads the facts for all keys of the log, with the results of verifications and the cost.
    pub async fn read(timeline: &Timeline) -> Result<Self, Failure> {
        let catalog = timeline.archive().catalog();
        let (inventory, cost) = tokio::join!(
            timeline.inventory(None),
            last_cost::last(timeline.storage())
        );
        let mut facts = ArchiveFacts::of(timeline, inventory?);
        facts.state.cost = cost?;
        facts.state.verifications = last_runs::of(catalog);

        let confirmed = last_runs::last_confirmed(catalog);
        facts.state.confirmed_at = (!confirmed.is_zero()).then(|| time::show(confirmed));
        facts.state.oldest_checks = OldestChecks::of(catalog, &facts.inventory);
        facts.state.keeps_failing_restore = catalog.evidence.failed_restore().is_some_and(|run| {
            let mut snapshots = catalog.snapshots.iter();
            snapshots.any(|it| run.failing_since < Some(it.at.get()) && it.at <= run.moment)
        });
        facts.state.late_check = LateCheck::of(catalog, &facts.inventory);
        let copies = catalog.promises.copies.iter();
        let of_serve = copies.filter(|(_, copy)| copy.by_serve);
        facts.state.promised_copies = of_serve.map(|(uri, _)| uri.clone()).collect();
        facts.state.restore_seconds = restore_seconds(&facts.state, facts.newest_snapshot_bytes);
        facts.state.br = BrWindow::read(timeline, &facts.inventory.facts).await?;
        Ok(facts)
    }

    pub(crate) fn of(timeline: &Timeline, inventory: Inventory) -> Self {
        let facts = &inventory.facts;
        let mut state = ArchiveState {
            last_proof: timeline
                .archive()
                .catalog()
                .evidence
                .listing
                .as_ref()
                .map(LastProof::of),
            snapshots: inventory
                .usable()
                .map(|snapshot| time::show(snapshot.at))
                .collect(),
            damaged_snapshots: inventory
                .snapshots
                .iter()
                .filter_map(DamagedSnapshot::of)
                .collect(),
            bypasses: bypasses(facts),
            needs_index_repair: index_builds::are_only_defect(facts, timeline.archive().catalog()),
            difference: findings::newest_difference(timeline.archive().catalog()),
            pins: timeline
                .archive()
                .catalog()
                .holds
                .iter()
                .map(|pin| Pin {
                    name: pin.name.clone(),
                    at: time::show(pin.at),
                })
                .collect(),
            ..ArchiveState::default()
        };
        if timeline.info().backup_meta.is_some() {
            state.recoverable = recoverable(facts);
            state.verdict = Some(VerdictReport::of(facts, &state.damaged_snapshots));
            state.facts = Some(Arc::new(facts.clone()));
        }
        let newest_snapshot_bytes = inventory
            .usable()
            .next_back()
            .map_or(0, |snapshot| snapshot.bytes);
        let cadence = timeline.archive().catalog().upkeep.cadence;
        state.snapshot_interval = cadence.and_then(SnapshotInterval::of);
        state.workload = cadence.map(|cadence| (cadence, newest_snapshot_bytes));
        ArchiveFacts {
            state,
            inventory,
            newest_snapshot_bytes,
        }
    }

    /// The snapshots with which a restore can begin, ascending.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.inventory.usable()
    }
}

impl Deref for ArchiveFacts {
    type Target = ArchiveState;

    fn deref(&self) -> &ArchiveState {
        &self.state
    }
}

/// How long a restore to the end of the log takes that begins with the newest snapshot.
fn restore_seconds(state: &ArchiveState, newest_bytes: u64) -> Option<u64> {
    let measured = |run: &&LastRun| run.kind == Kind::Restore && run.outcome == Outcome::Passed;
    let last = state.verifications.iter().find(measured)?;
    let window = state.recoverable.as_ref()?;
    let begin = state.snapshots.last().unwrap_or(&window.from).tso;
    // The log of all keys grows faster than that of the verified share.
    let log_lasts =
        time::lag(window.to.ts(), Ts::new(begin)) * 100 / last.share_percent.unwrap_or(100).max(1);
    let took = Duration::from_millis(last.milliseconds);
    let takes = last.read?.extrapolate(took, newest_bytes, log_lasts)?;
    Some(takes.as_secs_f64().ceil() as u64)
}

/// From when to when the log and the snapshots reach.
fn recoverable(facts: &Facts) -> Option<RecoverableReport> {
    let first = facts
        .origins()
        .find(|origin| origin.is_snapshot || facts.log_end.is_some())
        .map(|origin| origin.at);
    let (from, to) = (first.unwrap_or(facts.log_start), facts.log_end.or(first)?);
    Some(RecoverableReport {
        from: time::show(from),
        to: time::show(to.max(from)),
        needs_full_copy: first.is_none(),
    })
}

/// The intervals that restores and other tools have noted. One that begins at 0 stands for an unreadable note.
fn bypasses(facts: &Facts) -> Vec<Hole> {
    let relevant = facts
        .gaps()
        .iter()
        .filter(|gap| gap.up_to > facts.log_start && facts.concerns(&gap.keys));
    let times = relevant.filter_map(|gap| match gap.cause {
        Cause::Imported | Cause::Removed => Some((gap.after.max(facts.log_start), gap.up_to)),
        Cause::Damaged(_) if gap.up_to == Ts::MAX => Some((gap.after, gap.up_to)),
        _ => None,
    });
    joined_holes(times).into_iter().map(Hole::from).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_catalog::ingest_notes;
    use pitr_format::Ts;
    use pitr_format::ingested::Ingested;
    use pitr_format::object_name::MIGRATION_DIR;

    use super::*;
    use crate::fixture;

    #[tokio::test]
    async fn only_restores_of_keys_and_times_of_the_log_bypass_it() {
        let storage = fixture::log(Ts::new(10), true, ("a".into(), "c".into())).await;
        fixture::set_checkpoint(&storage, Ts::new(100)).await;
        let notes = [
            (["b", "d"], 20, Some(30)),
            (["b", "c"], 40, None),
            (["c", "d"], 50, None),
            (["a", "b"], 5, Some(10)),
        ];
        for (at, (keys, begin, end)) in notes.into_iter().enumerate() {
            let note = Ingested {
                begin: Ts::new(begin),
                end: end.map(Ts::new),
                ranges: vec![(keys[0].into(), keys[1].into())],
                restore: format!("restore-{at}"),
            };
            ingest_notes::store(&storage, &note).await.unwrap();
        }
        let times = async || {
            let timeline = fixture::open(&storage).await;
            let found = ArchiveFacts::read(&timeline).await.unwrap().state.bypasses;
            let times = found.iter().map(|hole| (hole.from.tso, hole.to.tso));
            times.collect::<Vec<_>>()
        };
        assert_eq!(times().await, [(20, 30), (40, u64::MAX)]);
        let unreadable = format!("{MIGRATION_DIR}00000001_00000000000000AB.mgrt");
        let written = storage.put(&unreadable, Bytes::from_static(b"\xff").into());
        written.await.unwrap();
        assert_eq!(times().await, [(0, u64::MAX)]);
    }
}
