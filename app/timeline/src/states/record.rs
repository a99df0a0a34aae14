//! The record in the folder of each state, from which a lost index is rebuilt.

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_failure::Failure;
use pitr_storage::{SharedStorage, if_exists};
use serde::{Deserialize, Serialize};

use super::{Index, KeepPolicy, STATE_RECORD, State, store};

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

/// Reads the record in a folder; `None` if it is missing or damaged.
pub async fn read(storage: &SharedStorage, folder: &str) -> Result<Option<Record>, Failure> {
    let path = path(folder);
    let Some(bytes) = if_exists(storage.get(&path).await)? else {
        return Ok(None);
    };
    Ok(store::decode::<Record>(&path, &bytes)?.filter(|record| record.state.folder == folder))
}

/// Writes or replaces the record of a state.
pub async fn write(storage: &SharedStorage, state: &State, index: &Index) -> Result<(), Failure> {
    let (path, bytes) = (path(&state.folder), encode(state, index));
    Ok(storage.put(&path, bytes.into()).await?)
}

/// Replaces the records that have another policy than the index. Not for a copy, in which nothing is overwritten.
pub async fn store_policy(storage: &SharedStorage, index: &Index) -> Result<(), Failure> {
    for state in &index.states {
        let record = read(storage, &state.folder).await?;
        if record.is_some_and(|record| record.policy != index.policy) {
            write(storage, state, index).await?;
        }
    }
    Ok(())
}

/// Stores [`Index::expired`] in the record of the newest state. One is enough, because a rebuilt index has those of all records. Not
/// for a copy.
pub async fn store_expired(storage: &SharedStorage, index: &Index) -> Result<(), Failure> {
    let Some(state) = index.states.last() else {
        return Ok(());
    };
    let record = read(storage, &state.folder).await?;
    if record.is_none_or(|record| record.expired != index.expired) {
        write(storage, state, index).await?;
    }
    Ok(())
}
