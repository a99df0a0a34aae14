//! Repairs the index and the records of the long-term states, and brings back the states that it has lost.

use bytes::Bytes;
use pitr_archive::inventory::gaps;
use pitr_archive::{Archive, Damage};
use pitr_catalog::states::merging::rename_conflicts;
use pitr_catalog::states::store::{self, INDEX_DIR};
use pitr_catalog::states::unindexed::Unindexed;
use pitr_catalog::states::{Index, Period, STATES_DIR, State, losses, record, recovery};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;

use super::{Repair, with_state_in_copy};
use crate::report::DamageReport;
use crate::states::{copy_one, missing, pass_on_findings};
use crate::transfer::{Write, tolerate};

/// Returns the states. `fork` is the time after which the copy has another history.
pub(super) async fn repair(
    repair: &Repair,
    archive: &Archive,
    fork: Option<Ts>,
) -> Result<Vec<State>, Failure> {
    let storage = archive.storage();
    let of_copy = match store::read(&repair.transfer.from).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            Box::pin(recovery::rebuild(&repair.transfer.from)).await?
        }
        read => read?,
    };
    if of_copy == Index::default() && store::is_unused(storage).await? {
        return Ok(Vec::new());
    }
    let mut index = repair_index(repair, &of_copy).await?;

    // A state that the policy or a name retains was lost, unless retention has deleted it.
    let mut offered = of_copy.states;
    offered.retain(|state| !index.expired.contains(&state.folder));
    for state in &mut offered {
        rename_conflicts(state, &index);
    }
    pass_on_findings(&repair.copy, archive, &mut offered);
    // A copy that is truncated first creates its own states, which the archive has not lost.
    let registered: Vec<_> = losses::times(archive, &index).collect();
    let mut candidates = offered.clone();
    candidates.retain_mut(|state| {
        gaps::pass_on(archive, state);
        let intact = index.states.iter().filter(|own| own.damage.is_none());
        let has = |period: &Period| intact.clone().any(|own| own.periods.contains(period));
        let is_replaced = state.at >= archive.info.log_min() || state.periods.iter().all(has);
        registered.contains(&state.at) || !state.names.is_empty() || !is_replaced
    });
    let lost = missing(&index, &candidates, time::local_now(), |state| {
        state.is_discarded(archive)
            || state.is_discarded(&repair.copy)
            || fork.is_some_and(|fork| state.at > fork)
    });
    for state in &lost {
        let found = Damage::new(&state.folder, "this long-term state is missing");
        if repair.write != Write::Never
            && let Err(in_copy) = tolerate(copy_one(&repair.transfer, state).await)?
        {
            repair.note_unrepaired(with_state_in_copy(found, &in_copy));
        } else {
            repair.note_repaired(found);
        }
    }
    if repair.write != Write::Never {
        // A rebuilt entry may be older than a finding.
        let inherit = |index: &mut Index| {
            for other in &offered {
                if let Some(own) = index.state_mut(&other.folder) {
                    own.inherit(other.inherited.clone());
                }
            }
            Ok(())
        };
        index = store::update(storage, inherit).await?;
    }
    for state in &index.states {
        if record::read(storage, &state.folder).await?.is_none() {
            let found = Damage::new(record::path(&state.folder), "it is missing or damaged");
            rewrite(repair, found, record::encode(state, &index)).await?;
        }
    }
    Ok(index.states)
}

/// Brings the states that the copy has created itself, in place of those that have turned out to be beyond repair.
pub(super) async fn replace_damaged(
    repair: &Repair,
    archive: &Archive,
    fork: Option<Ts>,
) -> Result<(), Failure> {
    let unrepaired = repair.report.lock().unrepaired.clone();
    let is_of_state = |it: &DamageReport| it.object.starts_with(STATES_DIR);
    if !unrepaired.iter().any(is_of_state) {
        return Ok(());
    }
    let states = self::repair(repair, archive, fork).await?;
    let (damaged, intact): (Vec<_>, Vec<_>) = states.iter().partition(|it| it.damage.is_some());
    let is_replaced = |state: &&State| intact.iter().any(|it| it.at == state.at);
    if unrepaired.iter().all(is_of_state) && !damaged.is_empty() && damaged.iter().all(is_replaced)
    {
        let remedy = "the damaged long-term states have intact replacements, so let the next truncation delete them";
        repair.report.lock().remedy = Some(remedy.into());
    }
    Ok(())
}

/// Returns the repaired index.
async fn repair_index(repair: &Repair, of_copy: &Index) -> Result<Index, Failure> {
    let (storage, is_dry_run) = (&repair.transfer.to, repair.write == Write::Never);
    let (counts, timezone) = (of_copy.policy.counts(), &of_copy.policy.timezone);
    let mut index = match store::read(storage).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => {
            let mut index = recovery::rebuild(storage).await?;
            index.policy.raise(counts, timezone);
            // Otherwise another repair was faster.
            if is_dry_run || store::write(storage, &index).await? {
                repair.note_repaired(Damage::new(INDEX_DIR, failure.what));
            }
            return Ok(index);
        }
        read => read?,
    };

    let was_lost = index.generation == 0;
    if !was_lost {
        let bytes = store::encode(&index);
        for path in store::INDEX.paths(index.generation) {
            let found = match tolerate(repair.transfer.get(storage, &path).await)? {
                Ok(own) if store::decode::<Index>(&path, &own)?.is_some() => continue,
                Ok(_) => Damage::new(&path, "its SHA-256 does not match its content"),
                Err(found) => found,
            };
            if store::newest_generation(storage).await? == index.generation {
                rewrite(repair, found, bytes.clone()).await?;
            }
        }
    }

    let unindexed = Unindexed::find(storage, &index).await?;
    let mut lost_entries = unindexed.states.clone();
    if was_lost {
        lost_entries.extend_from_slice(&index.states);
    }
    let has_lost_entries = was_lost || !lost_entries.is_empty();
    let restore = |index: &mut Index| {
        if has_lost_entries {
            index.policy.raise(counts, timezone);
        }
        unindexed.apply(index);
        Ok::<_, Failure>(())
    };
    if is_dry_run {
        restore(&mut index)?;
    } else {
        index = store::update(storage, restore).await?;
    }
    for state in &lost_entries {
        let what = "the index of the long-term states lacks this state";
        repair.note_repaired(Damage::new(&state.folder, what));
    }
    Ok(index)
}

async fn rewrite(repair: &Repair, found: Damage, bytes: Bytes) -> Result<(), Failure> {
    let transfer = &repair.transfer;
    transfer
        .put(&found.object, bytes.into(), repair.write)
        .await?;
    repair.note_repaired(found);
    Ok(())
}
