//! Repairs the snapshots and the long-term states that an archive should have.

use pitr_archive::Archive;
use pitr_archive::snapshots::{Snapshot, expected, folders};
use pitr_catalog::Timeline;
use pitr_catalog::states::State;
use pitr_failure::Failure;

use super::Repair;
use crate::mirror::Mirror;
use crate::transfer::Write;

pub(super) async fn repair(
    repair: &Repair,
    archive: &Archive,
    states: &[State],
) -> Result<(), Failure> {
    let mut mirror = Mirror::new(&repair.transfer).await?;
    mirror.reads_files = true;
    mirror.is_dry_run = repair.write == Write::Never;
    let mut of_log = expected(archive, &folders::objects(archive.storage()).await?);
    of_log.retain(|(at, _)| *at >= archive.info.log_min());
    let of_log = of_log
        .iter()
        .map(|(at, folder)| Snapshot::of_catalog(archive, *at, folder));
    for snapshot in Vec::from_iter(of_log.chain(states.iter().map(Snapshot::of_state))) {
        mirror.heal(&snapshot).await?;
    }
    if !mirror.is_dry_run {
        mirror.record(&Timeline::of(archive.clone()).await?).await?;
    }
    (mirror.repaired.into_iter()).for_each(|found| repair.note_repaired(found));
    (mirror.lost.into_iter()).for_each(|found| repair.note_unrepaired(found));
    Ok(())
}
