//! Converts each kind of record and proof in an archive to [`Gap`]s.

use std::path::Path;

use pitr_format::catalog::evidence::Listing;
use pitr_format::catalog::{DamagedObject, UnloggedChange, UnloggedKind};
use pitr_format::ingested::Ingested;
use pitr_format::object_name::{BACKUP_LOCK, MetaName, oldest_record};
use pitr_format::{EncodedRange, Ts, ts};

use crate::coverage::{self, PastLog, Proof, ProofScope, Stretch};
use crate::open::{Archive, ArchiveError};
use crate::snapshots::Snapshot;
use crate::snapshots::head::RawRange;
use crate::states::State;
use crate::verdict::{Cause, Facts, Gap, Inherited, Origin};

/// Returns the facts that opening the archive has already read: the bounds of the log, the unlogged changes and the findings.
pub fn of_catalog(archive: &Archive, keys: Vec<EncodedRange>) -> Facts {
    recorded_after(archive, keys, archive.catalog().truncated_to)
}

/// Returns the facts of a long-term state, without a request: what is stored with it, and what the catalog says of its time.
#[doc(hidden)]
pub fn of_state(archive: &Archive, state: &State) -> Facts {
    let mut facts = Facts::of_log(state.at, Some(state.at), false);
    facts
        .snapshots
        .push(Snapshot::of_state(state).origin(archive));
    facts.inherited = inherited(archive, state)
        .iter()
        .map(Inherited::finding)
        .collect();
    facts
}

/// Stores in the entry of a state what the catalog says of its time, because that expires with the log.
#[doc(hidden)]
pub fn pass_on(archive: &Archive, state: &mut State) {
    let found = inherited(archive, state);
    state.inherit(found.into_iter().filter(Inherited::is_final));
}

fn inherited(archive: &Archive, state: &State) -> Vec<Inherited> {
    // With the expired entries, because other tools truncate the log without passing them on.
    let mut log = recorded_after(archive, Vec::new(), Ts::ZERO);
    let catalog = archive.catalog();
    log.gaps.extend(catalog.gaps.iter().flat_map(of_import));
    // A restore might now begin elsewhere, and so avoid an import that the state lacks, or cross one that it contains.
    let began_with = Snapshot::of_state(state).began_with().unwrap_or_default();
    let entry = catalog
        .snapshots
        .iter()
        .find(|entry| entry.at == began_with);
    let mut origin = entry.map_or(Origin::state(began_with), |entry| {
        Snapshot::of_catalog(archive, entry.at, &entry.folder).origin(archive)
    });
    // The snapshot of the cluster behind it may have expired.
    origin.based_on = origin.based_on.max(catalog.truncated_to.min(began_with));
    let mut all = state.inherited.clone();
    log.pass_on(origin, state.at, &mut all);
    all
}

fn recorded_after(archive: &Archive, keys: Vec<EncodedRange>, after: Ts) -> Facts {
    let info = &archive.info;
    let mut facts = Facts::of_log(info.log_min(), info.log_max, info.proven_empty()).for_keys(keys);
    let catalog = archive.catalog();

    let changes = catalog.unlogged.iter().copied().map(Gap::of_change);
    let recorded: Vec<_> = changes
        .chain(catalog.findings().iter().map(Gap::of_finding))
        .collect();
    let unconfirmed = (catalog.evidence.unconfirmed_since())
        .map(|since| Gap::new((since, Ts::MAX), Cause::Unconfirmed));
    let all = recorded.iter().cloned();
    facts
        .gaps
        .extend(all.chain(unconfirmed).filter(|gap| gap.up_to > after));
    facts.logged_ddl = catalog.logged_ddl.iter().copied().map(interval).collect();
    let missing = facts.gaps.iter().filter(|gap| gap.cause == Cause::Missing);
    facts.lost_history = missing.cloned().collect();

    let changes: Vec<_> = recorded
        .iter()
        .filter_map(|gap| gap.cause.change())
        .collect();
    for gap in &mut facts.gaps {
        if let Cause::Diverged(change) = &mut gap.cause {
            *change = reconsidered(*change, &changes);
            gap.up_to = change.to;
        }
    }
    facts
}

/// A range delete or an ingest also changes what the cluster shows of earlier times. If one is noticed between a compared time and
/// its comparison, the archive may be right at that time, and is known to be wrong only from the comparison on.
fn reconsidered(change: UnloggedChange, all: &[UnloggedChange]) -> UnloggedChange {
    let is_difference = |change: &UnloggedChange| change.kind == UnloggedKind::Difference;
    if !is_difference(&change) {
        return change;
    }
    let until_comparison = all
        .iter()
        .filter(|next| is_difference(next) && next.to > change.to)
        .find(|next| next.from.physical_ms() == change.to.physical_ms());
    let is_explained = |next: &&UnloggedChange| {
        all.iter()
            .any(|other| !is_difference(other) && other.from < next.to && next.from < other.to)
    };
    until_comparison
        .filter(is_explained)
        .map_or(change, |next| UnloggedChange {
            to: next.to,
            ..change
        })
}

/// Like [`of_catalog`], with the notes of restores and other tools: everything that is known to have bypassed the log.
pub async fn of_records(archive: &Archive, keys: &[RawRange]) -> Result<Facts, ArchiveError> {
    let mut facts = of_catalog(archive, EncodedRange::of_user_keys(keys));
    let notes = PastLog::of(archive).await?;
    facts.has_no_notes = notes == PastLog::default();
    facts.gaps.extend(of_notes(&notes));
    Ok(facts)
}

fn of_import(note: &Ingested) -> impl Iterator<Item = Gap> + use<> {
    let times = (note.begin, note.end.unwrap_or(Ts::MAX));
    let ranges = EncodedRange::of_user_keys(&note.ranges).into_iter();
    ranges.map(move |keys| Gap {
        keys,
        ..Gap::new(times, Cause::Imported)
    })
}

fn of_notes(notes: &PastLog) -> Vec<Gap> {
    let imported = notes.ingested.iter().flat_map(of_import);
    let removed = notes
        .moved
        .iter()
        .map(|(_, times)| Gap::new((times.from, times.to), Cause::Removed));
    // An unreadable note may concern any key and time.
    let unreadable = notes
        .damage
        .iter()
        .map(|damage| Gap::always(Cause::Damaged(damage.clone())));
    imported
        .chain(removed)
        .chain(unreadable)
        .filter(|gap| gap.after < gap.up_to)
        .collect()
}

/// Adds the missing intervals that a check has recorded, as far as the notes in `facts` do not explain them.
pub fn add_recorded(facts: &mut Facts, missing: Vec<(Ts, Ts)>) {
    let noted = facts.gaps.iter().filter(|gap| {
        matches!(gap.cause, Cause::Imported | Cause::Removed) && facts.concerns(&gap.keys)
    });
    let noted = ts::joined(noted.map(|gap| (gap.after, gap.up_to)));
    let lost = missing
        .into_iter()
        .flat_map(|times| ts::without(times, &noted));
    facts
        .gaps
        .extend(lost.map(|times| Gap::new(times, Cause::Missing)));
}

/// Replaces what earlier checks have recorded about the metadata by the result of a new proof, as far as that reaches.
pub fn add_proof(facts: &mut Facts, proof: &Proof) {
    let found = &proof.objects;
    facts.supersede_proofs(found.until);
    let damage = found.damage.iter().zip(&found.damage_times);
    facts
        .gaps
        .extend(damage.map(|(damage, times)| Gap::new(*times, Cause::Damaged(damage.clone()))));
    for (stretches, cause) in [
        (&found.holes, Cause::Missing),
        (&found.unproven, Cause::Unsealed),
        (&proof.uncaptured, Cause::Uncaptured),
    ] {
        facts.gaps.extend(
            stretches
                .iter()
                .map(|stretch| of_stretch(stretch, cause.clone())),
        );
    }
}

/// Proves a log. An embedder need not record its ranges; then keys that none of its metas mentions do not count as missing.
pub(crate) async fn prove(
    archive: &Archive,
    scope: &ProofScope,
    cache: Option<&Path>,
) -> Result<Proof, ArchiveError> {
    let mut proof = coverage::examine(archive, scope, cache).await?;
    let found = &mut proof.objects;
    let is_of_embedder = archive.info.start_probe.is_none()
        && archive.claim().is_none()
        && archive.catalog().start.is_none();
    if is_of_embedder
        && !found.holes.is_empty()
        && found.metas > 0
        && found.missing.is_empty()
        && found.ingested.is_empty()
        && archive.storage().head(BACKUP_LOCK).await?.is_none()
    {
        found
            .holes
            .retain(|hole| Some(hole.from) > found.start || hole.to < found.until);
    }
    Ok(proof)
}

/// Returns the gap with the keys and times of a stretch.
pub fn of_stretch(stretch: &Stretch, cause: Cause) -> Gap {
    Gap {
        keys: stretch.range.clone(),
        ..Gap::new((stretch.from, stretch.to), cause)
    }
}

/// Returns what the seals and the last check leave unproven, and the losses that were sealed since that check.
pub(super) fn of_seals(archive: &Archive, check: &Listing) -> Vec<Gap> {
    let seals = &archive.catalog().seals;
    let mut unproven: Vec<_> = check.unproven.iter().copied().map(interval).collect();
    unproven.extend(seals.uncounted.iter().map(|times| (times.from, times.to)));
    if archive.claim().is_some_and(|claim| claim.by_stores) {
        let mut checked = check.checked_until();
        if !seals.is_empty() {
            checked = checked.min(seals.until);
        }
        let unchecked = (
            checked.max(archive.info.log_min()),
            archive.info.log_max.unwrap_or_default(),
        );
        unproven.extend(ts::without(unchecked, &[(seals.from, seals.until)]));
    }
    // Only a proof shows whether an earlier one was repaired.
    let losses = seals
        .losses
        .iter()
        .filter(|loss| loss.from >= check.checked_until());
    let losses = losses.map(|loss| Gap::new((loss.from, loss.to), Cause::Missing));
    ts::joined(unproven)
        .into_iter()
        .map(|times| Gap::new(times, Cause::Unsealed))
        .chain(losses)
        .collect()
}

/// Returns the gaps of the damaged objects of the log.
pub(super) fn of_damage(damage: &[DamagedObject]) -> Vec<Gap> {
    ts::joined(damage.iter().filter_map(DamagedObject::log_times))
        .into_iter()
        .map(|times| Gap::new(times, Cause::Corrupt))
        .collect()
}

/// Returns the last commit that may need a log file or a meta, by the names of all metas; `None` if these do not show it.
pub fn last_dependent_commit(object: &str, metas: &[MetaName]) -> Option<Ts> {
    let first = oldest_record(object);
    if MetaName::parse(object).is_ok_and(|name| name.has_no_records()) {
        return (!first.is_zero()).then_some(first);
    }
    let metas = metas.iter().filter(|name| !name.has_no_records());
    if metas.clone().any(|name| name.max_ts.is_zero()) {
        return None;
    }
    let flushes = metas
        .clone()
        .filter(|name| (name.min_ts..=name.max_ts).contains(&first));
    let newest_record = flushes.map(|name| name.max_ts).max()?;
    // A transaction that commits later may have its values there.
    let dependent = metas.filter(|name| name.min_begin_ts <= newest_record);
    Some(
        dependent
            .map(|name| name.max_ts)
            .fold(newest_record, Ts::max),
    )
}

fn interval((after, up_to): (u64, u64)) -> (Ts, Ts) {
    (Ts::new(after), Ts::new(up_to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_delete_that_is_noticed_later_can_explain_a_difference() {
        let at = |ms| Ts::compose(ms, 0);
        let [first, second] = [(10, 20), (20, 30)].map(|(from, to)| UnloggedChange {
            kind: UnloggedKind::Difference,
            from: at(from),
            to: at(to),
        });
        for (from, to, wrong_from) in [(25, 35, 30), (30, 35, 20), (1, 5, 20)] {
            let delete = UnloggedChange {
                kind: UnloggedKind::RangeDelete,
                from: at(from),
                to: at(to),
            };
            assert_eq!(
                reconsidered(first, &[first, second, delete]).to,
                at(wrong_from)
            );
        }
    }
}
