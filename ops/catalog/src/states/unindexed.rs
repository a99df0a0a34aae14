//! Finds the long-term states that the index lacks.

use std::collections::{BTreeMap, BTreeSet};

use pitr_archive::states::{State, StateDamage};
use pitr_failure::Failure;
use pitr_notation::time;
use pitr_storage::SharedStorage;

use crate::snapshot_folders::list_path;
use crate::states::folders::{self, STATE_RECORD, files_of, folder_of};
use crate::states::index::Index;
use crate::states::policy::KeepPolicy;
use crate::states::record::{self, Record};

/// Records differ if a change of the policy was interrupted. The largest counts apply then, because only a confirmation may lower one.
pub(crate) fn restore_policy(policy: &mut KeepPolicy, recorded: &KeepPolicy) {
    policy.weekly = policy.weekly.max(recorded.weekly);
    policy.monthly = policy.monthly.max(recorded.monthly);
    policy.yearly = policy.yearly.max(recorded.yearly);
    if policy.timezone == KeepPolicy::default().timezone {
        policy.timezone.clone_from(&recorded.timezone);
    }
}

/// The differences between an index and the folders in the storage.
#[derive(Debug, Default)]
pub struct Unindexed {
    /// The states that have a record, but no entry.
    pub states: Vec<State>,
    /// The folders that may be states, but have neither an entry nor an intact record. Only a copy can bring them back.
    pub unidentified: Vec<String>,
    /// The policy in the record of each of [`Unindexed::states`].
    policies: Vec<KeepPolicy>,
    /// The expired states that these records name.
    expired: BTreeSet<String>,
    /// The unknown folders that remain of expired states, with their sizes.
    retired: BTreeMap<String, u64>,
    /// The unknown folders of creations that were interrupted or are still running.
    unfinished: Vec<String>,
}

impl Unindexed {
    /// Lists all folders. `index` must have been read before, so that a state that is being deleted is not taken for a lost one.
    pub async fn find(storage: &SharedStorage, index: &Index) -> Result<Self, Failure> {
        let sizes = folders::sizes(storage).await?;
        let has_record = |folder: &str| sizes.contains_key(&record::path(folder));
        let mut unknown = BTreeMap::<String, u64>::new();
        for (path, size) in &sizes {
            // A record alone was written again after its state was deleted.
            if let Some(folder) = folder_of(path)
                && index.state(folder).is_none()
                && !index.retired.contains_key(folder)
                && !path.ends_with(STATE_RECORD)
            {
                *unknown.entry(folder.to_owned()).or_default() += size;
            }
        }

        let mut found = Unindexed::default();
        for folder in unknown.keys() {
            if has_record(folder)
                && let Some(Record {
                    state,
                    policy,
                    expired,
                }) = record::read(storage, folder).await?
            {
                found.states.push(state);
                found.policies.push(policy);
                found.expired.extend(expired);
            }
        }
        // No sweep has spared the files of a state without an entry. An incomplete one must not replace a log or another state.
        for state in &mut found.states {
            let files = files_of(storage, state).await?.unwrap_or_default();
            let paths = files.into_iter().map(|file| file.path);
            let mut needed = paths.chain([list_path(&state.folder)]);
            if let Some(object) = needed.find(|path| !sizes.contains_key(path)) {
                let what = "it is missing".to_owned();
                state.damage = Some(StateDamage { object, what });
            }
        }

        unknown.retain(|folder, _| {
            !index.unfinished.contains_key(folder)
                && found.states.iter().all(|state| state.folder != *folder)
        });
        for (folder, bytes) in std::mem::take(&mut unknown) {
            let mut states = index.states.iter().chain(&found.states);
            let is_superseded = states.any(|state| state.supersedes(&folder));
            if index.expired.contains(&folder) || found.expired.contains(&folder) {
                found.retired.insert(folder, bytes);
            } else if has_record(&folder)
                || (!is_superseded && sizes.contains_key(&list_path(&folder)))
            {
                // It may be a state whose record is damaged or lost, so it is never deleted.
                found.unidentified.push(folder);
            } else {
                unknown.insert(folder, bytes);
            }
        }
        if unknown.is_empty() {
            return Ok(found);
        }
        for state in index.states.iter().chain(&found.states) {
            for file in files_of(storage, state).await?.unwrap_or_default() {
                let entry = folder_of(&file.path).and_then(|folder| unknown.remove_entry(folder));
                found.retired.extend(entry);
            }
        }
        found.unfinished = unknown.into_keys().collect();
        Ok(found)
    }

    /// Adds the entries, and restores the policy that may have been lost with them.
    pub fn apply(&self, index: &mut Index) {
        // Newest first, for the time zone.
        for (state, policy) in self.states.iter().zip(&self.policies).rev() {
            if index.state(&state.folder).is_none() && !index.retired.contains_key(&state.folder) {
                index.insert(state.clone());
                restore_policy(&mut index.policy, policy);
            }
        }
        index.note_expired(self.expired.iter().cloned());
        for (folder, bytes) in &self.retired {
            index.retire_shared(folder, *bytes);
        }
        for folder in &self.unfinished {
            if index.state(folder).is_none() && !index.retired.contains_key(folder) {
                let entry = index.unfinished.entry(folder.clone());
                entry.or_insert(time::local_now().get());
            }
        }
    }
}
