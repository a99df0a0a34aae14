//! Reads what a truncation is going to rely on. The metadata does not show a changed bit, nor a change that bypassed the log unnoticed.

use std::path::Path;

use pitr_catalog::{Timeline, When};
use pitr_checks::read_back::{Found, SnapshotPart};
use pitr_checks::replayed_state;
use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::digest::ScanDigest;
use pitr_notation::time;
use pitr_reader::{Begin, KeySelection, LogSource, Policy};

use super::choice::Choice;

/// Fails unless every file of the snapshot in `folder` is intact: it is about to be the only copy of what is older.
pub(super) async fn check_first_snapshot(
    timeline: &Timeline,
    folder: &str,
    temp_dir: &Path,
) -> Result<(), Failure> {
    let found = SnapshotPart::whole(folder).run(timeline, temp_dir).await?;
    require_intact(found, &timeline.info().uri)
}

/// Fails if a check has found damage in the snapshot with which the archive at `uri` would begin.
pub fn require_intact(found: Found, uri: &str) -> Result<(), Failure> {
    let Some((object, defect)) = found else {
        return Ok(());
    };
    let what = format!("the snapshot with which the archive would begin is damaged: {defect}");
    Err(Failure::new(Code::ArchiveDamaged, what)
        .at(format!("{object} in {uri}"))
        .effect("nothing was removed")
        .action(advice![
            "run the command again: it retains the data that can replace this snapshot. ",
            command!["snapshot create", "--from-archive", Archive],
            " creates a new snapshot from that data"
        ]))
}

/// Keeps the snapshots between two that stay, unless the earlier of these and the log give the same data as the last one between them.
pub(super) async fn keep_irreplaceable(
    timeline: &Timeline,
    usable: &[Ts],
    mut choice: Choice,
    temp_dir: &Path,
) -> Result<Choice, Failure> {
    let later: Vec<_> = usable
        .iter()
        .copied()
        .filter(|at| Some(*at) >= choice.log_begins)
        .collect();
    let planned = choice.kept.clone();
    for group in later.chunk_by(|a, b| planned.contains(a) == planned.contains(b)) {
        let Some(last) = group.last().filter(|last| !planned.contains(last)) else {
            continue;
        };
        let earlier = planned.iter().rfind(|at| *at < last);
        let replacement = earlier.map_or(Begin::LogOnly, |at| Begin::Preferred(*at));
        let compared = async {
            let replaced = read(timeline, *last, replacement, temp_dir).await?;
            let own = read(timeline, *last, Begin::Preferred(*last), temp_dir).await?;
            Ok::<_, Failure>(
                replaced.1 == own.1 && replaced.0 == earlier.copied() && own.0 == Some(*last),
            )
        };
        let reason = match compared.await {
            Ok(true) => continue,
            Ok(false) => "replaying the log does not produce the same data".to_owned(),
            Err(failure) if failure.exit() == Exit::TryAgain => {
                return Err(failure.effect("nothing was removed"));
            }
            Err(failure) => failure.what,
        };
        choice.kept.extend(group);
        choice.note = Some(format!(
            "the snapshot of {} is retained, because no replacement is verified: {reason}",
            time::line(*last)
        ));
    }
    choice.kept.sort();
    Ok(choice)
}

/// Restores into nothing. Returns the snapshot with which that began, and what a reader would see.
async fn read(
    timeline: &Timeline,
    at: Ts,
    begin: Begin,
    temp_dir: &Path,
) -> Result<(Option<Ts>, ScanDigest), Failure> {
    let policy = Policy {
        begin,
        ..Policy::default()
    };
    let source = LogSource::new(timeline, &When::at(at), &KeySelection::Logged, &policy);
    let state = source.open().await?;
    let digest = replayed_state::digest(&state, temp_dir).await?;
    Ok((state.base.as_ref().map(|base| base.ts), digest))
}
