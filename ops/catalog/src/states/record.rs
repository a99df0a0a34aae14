//! The record in the folder of each state, from which a lost index is rebuilt.

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_archive::states::{self, State};
use pitr_failure::Failure;
use pitr_storage::SharedStorage;
use serde::{Deserialize, Serialize};

use crate::snapshot_folders::read_optional;
use crate::states::folders::STATE_RECORD;
use crate::states::index::Index;
use crate::states::policy::KeepPolicy;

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
    states::encode(&Record {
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
    Ok(states::decode::<Record>(&path, &bytes)?.filter(|record| record.state.folder == folder))
}

/// Writes or replaces the record of a state.
pub async fn write(storage: &SharedStorage, state: &State, index: &Index) -> Result<(), Failure> {
    let (path, bytes) = (path(&state.folder), encode(state, index));
    Ok(storage.put(&path, bytes.into()).await?)
}
