//! Records damage in the index. States share files, so one object can damage many of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use pitr_archive::Damage;
use pitr_archive::states::{State, StateDamage};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_storage::SharedStorage;

use super::store;
use crate::snapshot_folders::list_path;
use crate::states::folders::files_of;
use crate::states::index::Index;

/// Marks every state that needs one of the `found` objects, and returns their number. The `checked` states are otherwise
/// intact. `now` is when all their files were read, or zero.
pub async fn record(
    storage: &SharedStorage,
    checked: &[Arc<State>],
    found: &[Damage],
    now: Ts,
) -> Result<usize, Failure> {
    let by_object: BTreeMap<_, _> = found.iter().map(|it| (&it.object, it)).collect();
    let mut by_folder = BTreeMap::new();
    if !found.is_empty() {
        for state in store::read(storage).await?.states {
            let files = files_of(storage, &state).await?.unwrap_or_default();
            let own = [list_path(&state.folder), state.folder.clone()];
            let mut paths = files.iter().map(|file| &file.path).chain(&own);
            if let Some(&damage) = paths.find_map(|path| by_object.get(path)) {
                let Damage { object, what, .. } = damage.clone();
                by_folder.insert(state.folder, StateDamage { object, what });
            }
        }
    }
    let mark = |index: &mut Index| {
        for state in &mut index.states {
            if let Some(read) = checked.iter().find(|read| read.folder == state.folder) {
                if !now.is_zero() {
                    state.verified = now;
                }
                // Damage that another reader has recorded meanwhile may be newer than this result.
                state.damage.take_if(|it| read.damage.as_ref() == Some(it));
            }
            state.damage = by_folder
                .get(&state.folder)
                .cloned()
                .or(state.damage.take());
        }
        Ok(())
    };
    if !checked.is_empty() || !by_folder.is_empty() {
        store::update(storage, mark).await?;
    }
    Ok(by_folder.len())
}
