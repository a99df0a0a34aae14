//! Restores entries of the index from the records in the folders of the states, and from the index of another copy.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use pitr_archive::stored::StoredObject;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_storage::{SharedStorage, if_exists};
use serde::{Deserialize, Serialize};

use super::{
    Index, KeepPolicy, Name, STATE_RECORD, STATES_DIR, State, StateDamage, folder_of, open, store,
};
use crate::snapshot_folders::list_path;

/// Returns whether the archive has neither an index nor any object of a state. It takes one request.
pub async fn is_unused(storage: &SharedStorage) -> Result<bool, Failure> {
    let first = if_exists(storage.list_after(STATES_DIR, "", 1).await)?;
    Ok(first.unwrap_or_default().is_empty())
}

/// Reads the index. If it is lost, returns what the records say instead, as generation zero. Writes nothing.
pub async fn read(storage: &SharedStorage) -> Result<Index, Failure> {
    let mut index = store::read(storage).await?;
    if index.generation == 0 {
        let found = Box::pin(Unindexed::find(storage, &index)).await?;
        found.apply(&mut index);
    }
    Ok(index)
}

/// Returns whether a result of [`read`] stands in for a lost index.
pub fn is_lost(index: &Index) -> bool {
    index.generation == 0 && !index.states.is_empty()
}

/// Like [`read`], but stores a lost index again. Otherwise a change would begin a new one, which hides the existing states.
pub async fn read_for_change(storage: &SharedStorage) -> Result<Index, Failure> {
    let index = read(storage).await?;
    if is_lost(&index) {
        return Box::pin(adopt(storage)).await;
    }
    Ok(index)
}

/// Lists the objects of all states and of the index, with their sizes.
pub async fn sizes(storage: &SharedStorage) -> Result<HashMap<String, u64>, Failure> {
    let listed = if_exists(storage.list(STATES_DIR).await)?.unwrap_or_default();
    Ok(listed
        .into_iter()
        .map(|object| (object.path, object.size))
        .collect())
}

/// Returns the files that a state needs, including shared ones; `None` if its list is missing or damaged.
pub async fn files(
    storage: &SharedStorage,
    state: &State,
) -> Result<Option<Vec<StoredObject>>, Failure> {
    let list = match open::list(storage, state).await {
        Err(failure) if failure.code == Code::ArchiveDamaged => return Ok(None),
        list => list?,
    };
    let stored = |file| StoredObject::of_snapshot_file(&state.folder, file);
    Ok(Some(list.meta.files.iter().map(stored).collect()))
}

/// Returns the path of the record in a folder.
pub fn record_path(folder: &str) -> String {
    format!("{folder}{STATE_RECORD}")
}

/// What the folder of a state stores of the index.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    /// The entry of the state.
    #[serde(flatten)]
    pub state: State,
    /// The policy of the archive.
    pub policy: KeepPolicy,
}

/// Encodes the record of a state.
pub fn encode_record(state: &State, policy: &KeepPolicy) -> Bytes {
    store::encode(&Record {
        state: state.clone(),
        policy: policy.clone(),
    })
}

/// Reads the record in a folder; `None` if it is missing or damaged.
pub async fn read_record(storage: &SharedStorage, folder: &str) -> Result<Option<Record>, Failure> {
    let path = record_path(folder);
    let Some(bytes) = if_exists(storage.get(&path).await)? else {
        return Ok(None);
    };
    Ok(store::decode::<Record>(&path, &bytes)?.filter(|record| record.state.folder == folder))
}

/// Writes or replaces the record of a state.
pub async fn write_record(
    storage: &SharedStorage,
    state: &State,
    policy: &KeepPolicy,
) -> Result<(), Failure> {
    let (path, bytes) = (record_path(&state.folder), encode_record(state, policy));
    Ok(storage.put(&path, bytes.into()).await?)
}

/// Replaces the records that have another policy than the index. Not for a copy, in which nothing is overwritten.
pub async fn record_policy(storage: &SharedStorage, index: &Index) -> Result<(), Failure> {
    for state in &index.states {
        let record = read_record(storage, &state.folder).await?;
        if record.is_some_and(|record| record.policy != index.policy) {
            write_record(storage, state, &index.policy).await?;
        }
    }
    Ok(())
}

/// Records differ if a change of the policy was interrupted, or if one was written while the index was lost. The largest counts
/// apply then, because only a confirmation may lower one.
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
    /// The policy in the record of each of them.
    policies: Vec<KeepPolicy>,
    /// The unknown folders that only hold files of states, with their sizes.
    shared: BTreeMap<String, u64>,
    /// The folders of states without a record.
    unrecorded: Vec<String>,
}

impl Unindexed {
    /// Lists all folders. `index` must have been read before, so that a state that is being deleted is not taken for a lost one.
    pub async fn find(storage: &SharedStorage, index: &Index) -> Result<Self, Failure> {
        let sizes = sizes(storage).await?;
        let has_record = |folder: &str| sizes.contains_key(&record_path(folder));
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
                && let Some(record) = read_record(storage, folder).await?
            {
                found.states.push(record.state);
                found.policies.push(record.policy);
            }
        }
        // No sweep has spared the files of a state without an entry. An incomplete one must not replace a log or another state.
        for state in &mut found.states {
            let files = files(storage, state).await?.unwrap_or_default();
            let paths = files.into_iter().map(|file| file.path);
            let mut needed = paths.chain([list_path(&state.folder)]);
            if let Some(object) = needed.find(|path| !sizes.contains_key(path)) {
                let what = "it is missing".to_owned();
                state.damage = Some(StateDamage { object, what });
            }
        }
        for state in &index.states {
            if !has_record(&state.folder) {
                found.unrecorded.push(state.folder.clone());
            }
        }

        // A folder with a list may be a state whose record is lost, so it is never retired.
        unknown.retain(|folder, _| {
            !index.unfinished.contains_key(folder)
                && !has_record(folder)
                && !sizes.contains_key(&list_path(folder))
        });
        if unknown.is_empty() {
            return Ok(found);
        }
        for state in index.states.iter().chain(&found.states) {
            for file in files(storage, state).await?.unwrap_or_default() {
                let entry = folder_of(&file.path).and_then(|folder| unknown.remove_entry(folder));
                found.shared.extend(entry);
            }
        }
        Ok(found)
    }

    /// Adds the entries, and restores the policy that may have been lost with them.
    pub fn apply(&self, index: &mut Index) {
        // Newest first, for the time zone.
        for (state, policy) in self.states.iter().zip(&self.policies).rev() {
            if index.state(&state.folder).is_none() && !index.retired.contains_key(&state.folder) {
                insert(index, state.clone());
                restore_policy(&mut index.policy, policy);
            }
        }
        for (folder, bytes) in &self.shared {
            retire_shared(index, folder, *bytes);
        }
    }
}

/// Adds the entry of a state whose files exist.
pub fn insert(index: &mut Index, state: State) {
    index.unfinished.remove(&state.folder);
    index.retired.remove(&state.folder);
    let position = index.states.partition_point(|other| other.at <= state.at);
    index.states.insert(position, state);
}

/// Enters a folder that only holds files of other states, unless the index knows it.
pub fn retire_shared(index: &mut Index, folder: &str, bytes: u64) {
    if index.state(folder).is_none() && !index.unfinished.contains_key(folder) {
        index.retired.entry(folder.to_owned()).or_insert(bytes);
    }
}

/// Adds the states that the index has lost, and writes the records that are missing. Returns the index.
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

    for folder in &found.unrecorded {
        // A full storage must not prevent a truncation.
        if let Some(state) = index.state(folder)
            && let Err(failure) = write_record(storage, state, &index.policy).await
        {
            let reason = failure.one_line();
            tracing::warn!(reason, "cannot write the record of a long-term state");
        }
    }
    Ok(index)
}

/// Builds the successor of a damaged index from the previous generation and the records. The caller stores it.
pub async fn rebuild(storage: &SharedStorage) -> Result<Index, Failure> {
    let damaged = store::newest_generation(storage).await?;
    let mut index = Index::default();
    for path in store::paths(damaged.saturating_sub(1)) {
        if let Some(bytes) = if_exists(storage.get(&path).await)?
            && let Some(previous) = store::decode::<Index>(&path, &bytes)?
        {
            index = previous;
        }
    }
    index.generation = damaged + 1;

    for state in index.states.clone() {
        if let Some(record) = read_record(storage, &state.folder).await? {
            merge(&mut index, &record.state, Ts::ZERO);
            restore_policy(&mut index.policy, &record.policy);
        } else if storage.head(&list_path(&state.folder)).await?.is_none() {
            // The damaged generation has retired it.
            index.retire(&state.folder);
        }
    }
    Unindexed::find(storage, &index).await?.apply(&mut index);
    Ok(index)
}

/// Adds the periods, the doubt, and the names that are valid at `now`, of another entry for one of the states. Nothing is removed: a
/// state of another time that has one of the names keeps it as `NAME.<tso>`.
pub fn merge(index: &mut Index, other: &State, now: Ts) {
    let Some(own) = index.state_mut(&other.folder) else {
        return;
    };
    for period in &other.periods {
        let name = period.name();
        if own.periods.iter().all(|known| known.name() != name) {
            own.periods.push(period.clone());
        }
    }
    if own.doubt.is_none() {
        own.doubt.clone_from(&other.doubt);
    }

    let is_valid = |name: &&Name| name.expires.is_none_or(|expires| now.get() < expires);
    let names: Vec<_> = other.names.iter().filter(is_valid).collect();
    for name in &names {
        match own.names.iter().position(|known| known.name == name.name) {
            Some(position) => {
                let known = &mut own.names[position];
                known.expires = known.expires.zip(name.expires).map(|(a, b)| a.max(b));
            }
            None => own.names.push(Name::clone(name)),
        }
    }
    for state in index.states.iter_mut().filter(|state| state.at != other.at) {
        for known in &mut state.names {
            if names.iter().any(|name| name.name == known.name) {
                known.name = format!("{}.{}", known.name, state.at);
            }
        }
    }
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
            write_record(storage, &state, &seven_years()).await.unwrap();
            states.push(state);
        }
        states
    }

    #[tokio::test]
    async fn a_shorter_policy_in_a_new_index_does_not_expire_the_states_of_a_lost_one() {
        let storage = fixture::storage();
        assert_eq!(is_unused(&storage).await, Ok(true));
        let states = put_months(&storage, 3).await;
        assert_eq!(is_unused(&storage).await, Ok(false));
        let shorten = |index: &mut Index| {
            index.policy.monthly = 1;
            Ok(())
        };
        store::update(&storage, shorten).await.unwrap();

        let index = adopt(&storage).await.unwrap();
        assert_eq!((&index.states, index.policy.monthly), (&states, 84));
        assert_eq!(adopt(&storage).await, Ok(index));
    }

    #[tokio::test]
    async fn a_record_that_was_written_without_the_index_does_not_lower_the_policy() {
        let storage = fixture::storage();
        let states = put_months(&storage, 3).await;
        let none = KeepPolicy::default();
        write_record(&storage, &states[2], &none).await.unwrap();
        assert_eq!(adopt(&storage).await.unwrap().policy, seven_years());
    }

    #[tokio::test]
    async fn the_records_stand_in_for_a_lost_index_until_a_change_stores_it() {
        let storage = fixture::storage();
        assert_eq!(read_for_change(&storage).await, Ok(Index::default()));
        let states = put_months(&storage, 2).await;

        let index = read(&storage).await.unwrap();
        assert!(is_lost(&index));
        assert_eq!((index.states.len(), index.policy), (2, seven_years()));
        assert_eq!(store::read(&storage).await, Ok(Index::default()));

        assert!(!is_lost(&read_for_change(&storage).await.unwrap()));
        assert_eq!(store::read(&storage).await.unwrap().states, states);
    }

    #[tokio::test]
    async fn a_damaged_index_is_rebuilt_from_the_records() {
        let storage = fixture::storage();
        let states = put_months(&storage, 2).await;
        let damaged = adopt(&storage).await.unwrap().generation;
        for path in store::paths(damaged) {
            storage.put(&path, "x".into()).await.unwrap();
        }

        let index = rebuild(&storage).await.unwrap();
        assert_eq!((index.generation, index.states), (damaged + 1, states));
        assert_eq!(index.policy, seven_years());
    }

    #[test]
    fn a_name_that_has_moved_still_retains_its_former_state() {
        let state = |at: u64, names: &[&str]| State {
            at: Ts::new(at),
            folder: at.to_string(),
            names: names
                .iter()
                .map(|name| Name {
                    name: (*name).to_owned(),
                    expires: None,
                })
                .collect(),
            ..State::default()
        };
        let mut index = Index {
            states: vec![state(1, &["audit"]), state(2, &[])],
            ..Index::default()
        };
        for _ in 0..2 {
            merge(&mut index, &state(2, &["audit"]), Ts::ZERO);
            assert_eq!(index.states, [state(1, &["audit.1"]), state(2, &["audit"])]);
        }
    }
}
