//! Finds what is missing from an archive whose remaining objects are intact.

use super::report::VerifyReport;
use crate::coverage::ProofScope;
use crate::damage::Damage;
use crate::inventory::{Inventory, Query, gaps};
use crate::open::{Archive, ArchiveError};
use crate::snapshots::Snapshot;
use crate::verdict::{Grade, Origin};

/// Adds to `report` what makes a restore to the end of the log fail, and warnings about other times or inexact results.
pub(super) async fn find_gaps(
    archive: &Archive,
    report: &mut VerifyReport,
) -> Result<(), ArchiveError> {
    let inventory = Inventory::load(archive, &Query::all(archive)).await?;
    if inventory.facts.judge_present().origin().is_none() {
        if let Some(damage) = inventory.snapshots.iter().rev().find_map(damage_of) {
            report.problems.push(damage);
            return Ok(());
        }
    }
    let mut facts = inventory.facts.for_keys(Vec::new());
    if let Err(lost) = facts.latest() {
        report.add_refusal(lost);
        return Ok(());
    }
    let (Some(end), Some(_)) = (facts.log_end, &archive.info.backup_meta) else {
        return Ok(());
    };
    facts.supersede_damage();
    gaps::add_proof(
        &mut facts,
        &gaps::prove(archive, &ProofScope::up_to(end), None).await?,
    );
    // The embedder may have the older data elsewhere.
    facts.starts_empty = true;
    let verdict = facts.judge(end.max(facts.log_start));
    let refusal = verdict
        .findings()
        .first()
        .filter(|(grade, _)| *grade == Grade::Refused);
    let whole_log = facts.judge_from(Origin::state(facts.log_start), end);
    let warning = whole_log
        .findings()
        .iter()
        .find(|found| found.0 >= Grade::Inexact && Some(*found) != refusal);
    report
        .warnings
        .extend(warning.map(|(_, gap)| gap.to_string()));
    if let Some((_, gap)) = refusal {
        report.add_refusal(gap.clone());
    }
    Ok(())
}

fn damage_of(snapshot: &Snapshot) -> Option<Damage> {
    Some(Damage::new(&snapshot.folder, snapshot.damage()?))
}
