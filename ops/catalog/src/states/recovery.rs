//! Restores entries of the index from the folders of the states and their records.

use pitr_archive::states;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_storage::{SharedStorage, empty_if_oversized, if_exists};

use super::merging::merge;
use super::{record, store};
use crate::snapshot_folders::list_path;
use crate::states::index::Index;
use crate::states::unindexed::{Unindexed, restore_policy};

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
    for path in states::INDEX.paths(damaged.saturating_sub(1)) {
        if let Some(bytes) = if_exists(empty_if_oversized(storage.get(&path).await))?
            && let Some(previous) = states::decode::<Index>(&path, &bytes)?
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
    use pitr_archive::states::{Period, State, Unit};
    use uuid::Uuid;

    use super::*;
    use crate::fixture;
    use crate::states::KeepPolicy;
    use crate::states::folders::new_folder;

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
        for path in states::INDEX.paths(damaged) {
            storage.put(&path, "x".into()).await.unwrap();
        }

        let index = rebuild(&storage).await.unwrap();
        assert_eq!((index.generation, index.states), (damaged + 1, states));
        assert_eq!(index.policy, seven_years());
    }
}
