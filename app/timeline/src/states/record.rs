//! The record in the folder of each state, from which a lost index is rebuilt.

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_archive::Archive;
use pitr_failure::Failure;
use pitr_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use super::{Index, KeepPolicy, STATE_RECORD, State, store};
use crate::catalog::read_optional;

/// What the folder of a state stores of the index.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    /// The entry of the state.
    #[serde(flatten)]
    pub state: State,
    /// The policy of the archive.
    pub policy: KeepPolicy,
    /// [`Index::expired`] when the record was written.
    #[serde(default)]
    pub expired: BTreeSet<String>,
}

/// Returns the path of the record in a folder.
pub fn path(folder: &str) -> String {
    format!("{folder}{STATE_RECORD}")
}

/// Encodes the record of a state.
pub fn encode(state: &State, index: &Index) -> Bytes {
    store::encode(&Record {
        state: state.clone(),
        policy: index.policy.clone(),
        expired: index.expired.clone(),
    })
}

/// Reads the record in a folder; `None` if it is missing, damaged or in an archive tier.
pub async fn read(storage: &SharedStorage, folder: &str) -> Result<Option<Record>, Failure> {
    let path = path(folder);
    let Some(bytes) = read_optional(storage, &path).await? else {
        return Ok(None);
    };
    Ok(store::decode::<Record>(&path, &bytes)?.filter(|record| record.state.folder == folder))
}

/// Writes or replaces the record of a state.
pub async fn write(storage: &SharedStorage, state: &State, index: &Index) -> Result<(), Failure> {
    let (path, bytes) = (path(&state.folder), encode(state, index));
    Ok(storage.put(&path, bytes.into()).await?)
}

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
