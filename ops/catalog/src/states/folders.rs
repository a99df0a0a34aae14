//! The folders of long-term states.

use std::collections::HashMap;

use pitr_archive::snapshots::{ListError, Snapshot};
use pitr_archive::states::{STATES_DIR, State};
use pitr_archive::stored::StoredObject;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_storage::{SharedStorage, if_exists};
use uuid::Uuid;

/// The copy of a state's entry, in its folder.
pub const STATE_RECORD: &str = "tikv-pitr/state.json";

/// Returns the folder for one attempt to create a state. No two attempts write the same object.
pub fn new_folder(at: Ts, run: Uuid) -> String {
    format!("{STATES_DIR}{at}-{}/", run.simple())
}

/// Returns the folder of the state to which an object belongs.
pub fn folder_of(path: &str) -> Option<&str> {
    let (name, _) = path.strip_prefix(STATES_DIR)?.split_once('/')?;
    name.split_once('-')?.0.parse::<u64>().ok()?;
    path.get(..=STATES_DIR.len() + name.len())
}

/// Returns the files that a state needs, including shared ones; `None` if its list is missing, damaged or in an archive tier.
pub async fn files_of(
    storage: &SharedStorage,
    state: &State,
) -> Result<Option<Vec<StoredObject>>, Failure> {
    match Snapshot::of_state(state).read_list(storage).await {
        Err(ListError::Storage(error)) if !error.is_archived() => Err(error.into()),
        list => Ok(list.ok().map(|list| list.objects(&state.folder))),
    }
}

/// Lists the objects of all states and of the index, with their sizes.
pub async fn sizes(storage: &SharedStorage) -> Result<HashMap<String, u64>, Failure> {
    let listed = if_exists(storage.list(STATES_DIR).await)?.unwrap_or_default();
    Ok(listed
        .into_iter()
        .map(|object| (object.path, object.size))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_objects_of_states_have_a_folder() {
        let folder = new_folder(Ts::new(9), Uuid::nil());
        let path = format!("{folder}{STATE_RECORD}");
        assert_eq!(folder_of(&path), Some(folder.as_str()));
        assert_eq!(folder_of("tikv-pitr/states/index/1"), None);
        assert_eq!(folder_of("bases/9/backupmeta"), None);
    }
}
