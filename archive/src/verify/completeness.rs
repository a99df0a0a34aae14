//! Finds what is missing from an archive whose remaining objects are intact.

use crate::coverage::ProofScope;
use crate::damage::Damage;
use crate::inventory::{Inventory, Query, gaps};
use crate::open::{Archive, ArchiveError};
use crate::snapshots::Snapshot;
use crate::verdict::{Grade, Origin};

/// Returns what makes a restore to the end of the log fail, and warnings about other times or inexact results.
pub(super) async fn find_gaps(
    archive: &Archive,
) -> Result<(Option<Damage>, Vec<String>), ArchiveError> {
    let inventory = Inventory::load(archive, &Query::all(archive)).await?;
    if inventory.facts.present().origin.is_none() {
        if let Some(damage) = inventory.snapshots.iter().rev().find_map(damage_of) {
            return Ok((Some(damage), Vec::new()));
        }
    }
    let mut facts = inventory.facts.for_keys(Vec::new());
    if let Err(lost) = facts.latest() {
        return Ok((Some(lost.to_damage()), Vec::new()));
    }
    let (Some(end), Some(_)) = (facts.log_end, &archive.info.backup_meta) else {
        return Ok(Default::default());
    };
    facts.supersede_damage();
    gaps::add_proof(
        &mut facts,
        &gaps::prove(archive, &ProofScope::up_to(end), None).await?,
    );
    // The embedder may have the older data elsewhere.
    facts.starts_empty = true;
    let verdict = facts.at(end.max(facts.log_start));
    let refusal = verdict
        .findings
        .first()
        .filter(|(grade, _)| *grade == Grade::Refused);
    let all = facts
        .from_origin(Origin::state(facts.log_start), end)
        .findings;
    let warning = all
        .iter()
        .find(|found| found.0 >= Grade::Inexact && Some(*found) != refusal);
    Ok((
        refusal.map(|(_, gap)| gap.to_damage()),
        warning.iter().map(|(_, gap)| gap.to_string()).collect(),
    ))
}

fn damage_of(snapshot: &Snapshot) -> Option<Damage> {
    Some(Damage::new(&snapshot.folder, snapshot.damage()?))
}
