//! Restores entries of the index from the folders of the states and their records.

use std::collections::{BTreeMap, BTreeSet};

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_storage::{SharedStorage, empty_if_oversized, if_exists};

use super::damage::files_of;
use super::merging::merge;
use super::record::{self, Record};
use super::{Index, KeepPolicy, STATE_RECORD, State, StateDamage, folder_of, store};
use crate::snapshot_folders::list_path;

/// Records differ if a change of the policy was interrupted. The largest counts apply then, because only a confirmation may lower one.
fn restore_policy(policy: &mut KeepPolicy, recorded: &KeepPolicy) {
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
        let sizes = store::sizes(storage).await?;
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

/// Adds the states that the index has lost. Returns the index.
pub async fn adopt(storage: &SharedStorage) -> Result<Index, Failure> {
    let found = Unindexed::find(storage, &store::read(storage).await?).await?;
    let index = store::update(storage, |index| {
        found.apply(index);
        Ok(())
    })
    .await?;
    if !found.states.is_empty() {
        tracing::warn!(
            states = found.states.len(),
            policy = %index.policy,
            "long-term states were missing from their index, and were added again: check the policy"
        );
    }

    Ok(index)
}

/// Builds the successor of a damaged index from the previous generation and the records. The caller stores it.
pub async fn rebuild(storage: &SharedStorage) -> Result<Index, Failure> {
    let damaged = store::newest_generation(storage).await?;
    let mut index = Index::default();
    for path in store::INDEX.paths(damaged.saturating_sub(1)) {
        if let Some(bytes) = if_exists(empty_if_oversized(storage.get(&path).await))?
            && let Some(previous) = store::decode::<Index>(&path, &bytes)?
        {
            index = previous;
        }
    }
    index.generation = damaged + 1;

    for state in index.states.clone() {
        if let Some(record) = record::read(storage, &state.folder).await? {
            merge(&mut index, &record.state, Ts::ZERO);
            restore_policy(&mut index.policy, &record.policy);
            index.note_expired(record.expired);
        } else if storage.head(&list_path(&state.folder)).await?.is_none() {
            // The damaged generation has retired it.
            index.retire(&state.folder);
        }
    }
    Unindexed::find(storage, &index).await?.apply(&mut index);
    Ok(index)
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;
    use uuid::Uuid;

    use super::*;
    use crate::fixture;
    use crate::states::{Period, Unit, new_folder};

    fn seven_years() -> KeepPolicy {
        KeepPolicy {
            monthly: 84,
            timezone: "Europe/Berlin".to_owned(),
            ..KeepPolicy::default()
        }
    }

    /// Stores the folders of the first months of 1970, without an index.
    async fn put_months(storage: &SharedStorage, count: usize) -> Vec<State> {
        let first = Period::containing(Unit::Month, Ts::ZERO, &TimeZone::UTC);
        let months = std::iter::successors(first, |month| month.next(&TimeZone::UTC));
        let mut states = Vec::new();
        for month in months.take(count) {
            let state = State {
                at: month.last_second(),
                folder: new_folder(month.last_second(), Uuid::nil()),
                periods: vec![month],
                ..State::default()
            };
            let list = list_path(&state.folder);
            storage.put(&list, "list".into()).await.unwrap();
            let index = Index {
                policy: seven_years(),
                ..Index::default()
            };
            record::write(storage, &state, &index).await.unwrap();
            states.push(state);
        }
        states
    }

    #[tokio::test]
    async fn a_shorter_policy_in_a_new_index_does_not_expire_the_states_of_a_lost_one() {
        let storage = fixture::storage();
        assert_eq!(store::is_unused(&storage).await, Ok(true));
        let states = put_months(&storage, 3).await;
        assert_eq!(store::is_unused(&storage).await, Ok(false));
        let mut new = Index::default();
        (new.generation, new.policy.monthly) = (1, 1);
        assert_eq!(store::write(&storage, &new).await, Ok(true));

        let index = adopt(&storage).await.unwrap();
        assert_eq!((&index.states, index.policy.monthly), (&states, 84));
        assert_eq!(adopt(&storage).await, Ok(index));
    }

    #[tokio::test]
    async fn a_record_that_was_written_without_the_index_does_not_lower_the_policy() {
        let storage = fixture::storage();
        let states = put_months(&storage, 3).await;
        let none = Index::default();
        record::write(&storage, &states[2], &none).await.unwrap();
        assert_eq!(adopt(&storage).await.unwrap().policy, seven_years());
    }

    #[tokio::test]
    async fn the_records_stand_in_for_a_lost_index_until_a_change_stores_it() {
        let storage = fixture::storage();
        assert!(!store::read(&storage).await.unwrap().is_lost());
        let states = put_months(&storage, 2).await;

        let index = store::read(&storage).await.unwrap();
        assert!(index.is_lost());
        assert_eq!((index.states.len(), index.policy), (2, seven_years()));
        assert_eq!(store::newest_generation(&storage).await, Ok(0));

        store::update(&storage, |_| Ok(())).await.unwrap();
        let index = store::read(&storage).await.unwrap();
        assert_eq!((index.generation, index.states), (1, states));
    }

    #[tokio::test]
    async fn a_state_without_an_entry_and_an_intact_record_is_reported_and_left_alone() {
        let storage = fixture::storage();
        let states = put_months(&storage, 3).await;
        let mut folders = [states[0].folder.clone(), states[1].folder.clone()];
        folders.sort();
        let (lost, damaged) = (record::path(&folders[0]), record::path(&folders[1]));
        storage.delete(&lost).await.unwrap();
        storage.put(&damaged, "x".into()).await.unwrap();

        let index = adopt(&storage).await.unwrap();
        assert_eq!(index.states.len(), 1);
        assert!(index.unfinished.is_empty() && index.retired.is_empty());
        let found = Unindexed::find(&storage, &index).await.unwrap();
        assert_eq!(found.unidentified, folders);
    }

    #[tokio::test]
    async fn a_damaged_index_is_rebuilt_from_the_records() {
        let storage = fixture::storage();
        let states = put_months(&storage, 2).await;
        let damaged = adopt(&storage).await.unwrap().generation;
        for path in store::INDEX.paths(damaged) {
            storage.put(&path, "x".into()).await.unwrap();
        }

        let index = rebuild(&storage).await.unwrap();
        assert_eq!((index.generation, index.states), (damaged + 1, states));
        assert_eq!(index.policy, seven_years());
    }
}
