//! Keeps the record in the folder of each state equal to its entry in the index.

use pitr_archive::Archive;
use pitr_archive::states::State;
use pitr_failure::Failure;

use crate::states::index::Index;
use crate::states::record::{path, read, write};
use crate::states::store;

/// Writes the records that are missing or outdated. A failure is only logged, because the index is authoritative, and a full storage
/// must not prevent a truncation.
pub async fn update_all(archive: &Archive, index: &Index) {
    for state in &index.states {
        if let Err(failure) = update(archive, state, index).await {
            let reason = failure.one_line();
            return tracing::warn!(
                reason,
                "cannot write the record of a long-term state, which is needed only if the index is lost"
            );
        }
    }
}

async fn update(archive: &Archive, state: &State, index: &Index) -> Result<(), Failure> {
    let (storage, path) = (archive.storage(), path(&state.folder));
    // Nothing is overwritten in a copy.
    if archive.catalog().copy.is_some() && storage.head(&path).await?.is_some() {
        return Ok(());
    }
    let labels = |state: &State| {
        (
            state.names.clone(),
            state.periods.clone(),
            state.inherited.clone(),
        )
    };
    if let Some(stored) = read(storage, &state.folder).await?
&& labels(&stored.state) == labels(state)
&& stored.policy == index.policy
// One record is enough, because a rebuilt index has those of all.
&& (stored.expired == index.expired || index.states.last() != Some(state))
    {
        return Ok(());
    }
    write(storage, state, index).await?;
    // A record that is written after a truncation has emptied the folder would be adopted as a state without files.
    let current = store::read(storage).await?;
    if current.generation > 0 && current.state(&state.folder).is_none() {
        storage.delete(&path).await?;
    }
    Ok(())
}
