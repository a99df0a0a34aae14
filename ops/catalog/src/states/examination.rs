//! Checks that the objects of long-term states exist, and explains the damage that a reader finds.

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::Damage;
use pitr_archive::snapshots::{Snapshot, examine_state};
use pitr_archive::states::State;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_notation::time;
use tokio::time::timeout;

use crate::states::damage::record;
use crate::states::{folders, store};
use crate::timeline::Timeline;

/// How long a reader delays its failure to record it. That reads the list of every state.
const READER_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks that all objects of some states exist, and records the damage if the archive can be written.
pub async fn examine(timeline: &Timeline, states: &[State]) -> Result<Vec<Snapshot>, Failure> {
    let (archive, storage) = (timeline.archive(), timeline.storage());
    if states.is_empty() {
        return Ok(Vec::new());
    }
    let listed = folders::sizes(storage).await?;
    let sizes = listed
        .iter()
        .map(|(path, size)| (path.as_str(), *size))
        .collect();
    let (mut examined, mut found, mut repaired) = (Vec::new(), Vec::new(), Vec::new());
    for stored in states.iter().filter(|state| !state.is_discarded(archive)) {
        // This check names the folder, and can withdraw only its own results.
        let mut state = stored.clone();
        let earlier = state.damage.take_if(|it| it.object == stored.folder);
        let snapshot = examine_state(archive, &state, &sizes).await?;
        match snapshot.damage() {
            Some(what) if stored.damage.is_none() => found.push(Damage::new(&state.folder, what)),
            None if earlier.is_some() => repaired.push(Arc::new(stored.clone())),
            _ => {}
        }
        examined.push(snapshot);
    }
    record_if_writable(timeline, &repaired, &found).await;
    if !found.is_empty() {
        // The missing files of a state that has expired meanwhile are not damage.
        let current = store::read(storage).await?;
        examined.retain(|snapshot| current.state(&snapshot.folder).is_some());
    }
    Ok(examined)
}

async fn record_if_writable(
    timeline: &Timeline,
    repaired: &[Arc<State>],
    found: &[Damage],
) -> usize {
    // A write of the index may migrate the archive, which no reader does.
    if timeline.is_read_only || timeline.archive().catalog().is_outdated() {
        return 0;
    }
    let recording = record(timeline.storage(), repaired, found, Ts::ZERO);
    match timeout(READER_TIMEOUT, Box::pin(recording)).await {
        Ok(Ok(count)) => return count,
        other => tracing::info!("cannot record the damage in the index: {other:?}"),
    }
    0
}

/// Records the damage that the reader of a state has found, if it can write to the archive, and completes its failure.
pub async fn explain(
    timeline: &Timeline,
    state: &State,
    damage: &Damage,
    mut failure: Failure,
) -> Failure {
    let storage = timeline.storage();
    if let Ok(Ok(index)) = timeout(READER_TIMEOUT, store::read(storage)).await
        && index.state(&state.folder).is_none()
    {
        failure.code = Code::OutsideWindow;
        failure.what = format!(
            "the long-term state of {} expired, and was deleted while it was read",
            time::line(state.at)
        );
        return failure.action("choose another point in time");
    }

    let count = record_if_writable(timeline, &[], std::slice::from_ref(damage)).await;
    if count > 1 {
        failure.what = format!("{} ({count} long-term states are damaged)", failure.what);
    }
    failure.action(advice![
        "recover the object with ",
        NextCommand::archive_repair(),
        " or from an older version of the bucket, and run the command again"
    ])
}
