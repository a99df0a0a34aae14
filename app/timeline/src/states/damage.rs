//! Records damage in the index. States share files, so one object can damage many of them.

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_archive::Damage;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_format::object_name::snapshot_file;
use pitr_foundation::time;
use pitr_storage::SharedStorage;
use tokio::time::timeout;

use super::index::{Index, State, StateDamage};
use super::{open, store};
use crate::Timeline;

/// How long a reader delays its failure to record it. That reads the list of every state.
const READER_TIMEOUT: Duration = Duration::from_secs(30);

/// Marks every state that needs one of the objects, or whose list is damaged, so that it may need one. Returns their times.
pub async fn record(storage: &SharedStorage, found: &[Damage]) -> Result<Vec<Ts>, Failure> {
    if found.is_empty() {
        return Ok(Vec::new());
    }

    let mut by_object = BTreeMap::new();
    for damage in found {
        by_object.insert(damage.object.as_str(), damage);
    }
    let mut by_folder = BTreeMap::new();
    for state in store::read(storage).await?.states {
        let damage = match open::examine_list(storage, &state).await? {
            Ok(list) => list.meta.files.iter().find_map(|file| {
                let path = snapshot_file(&state.folder, &file.name);
                by_object.get(path.as_str()).copied().cloned()
            }),
            Err(damage) => Some(damage),
        };
        if let Some(Damage { object, what }) = damage {
            by_folder.insert(state.folder, StateDamage { object, what });
        }
    }

    let mark = |index: &mut Index| {
        for state in &mut index.states {
            if let Some(damage) = by_folder.get(&state.folder) {
                state.damage = Some(damage.clone());
            }
        }
        Ok(())
    };
    let mut marked = store::update(storage, mark).await?.states;
    marked.retain(|state| by_folder.contains_key(&state.folder));
    Ok(marked.iter().map(|state| state.at).collect())
}

/// Records the damage that the reader of a state has found, if it can write to the archive, and completes its failure.
pub(crate) async fn explain(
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

    if !timeline.is_read_only {
        let recording = record(storage, std::slice::from_ref(damage));
        match timeout(READER_TIMEOUT, recording).await {
            Ok(Ok(times)) if times.len() > 1 => {
                let count = times.len();
                failure.what = format!("{} ({count} long-term states are damaged)", failure.what);
            }
            Ok(Ok(_)) => {}
            other => tracing::info!("cannot record the damage in the index: {other:?}"),
        }
    }
    failure.action(advice![
        "recover the object with ",
        NextCommand::archive_repair(),
        " or from an older version of the bucket, and run the command again"
    ])
}
