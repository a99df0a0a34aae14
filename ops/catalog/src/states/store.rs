//! Reads and changes the [`Index`] of long-term states. Nothing is overwritten, so a second copy stores its index in the same way.

use std::time::Duration;

use futures::future::BoxFuture;
use pitr_archive::ArchiveError;
use pitr_archive::catalog::Generations;
use pitr_archive::states::ATTEMPTS;
use pitr_archive::states::STATES_DIR;
pub use pitr_archive::states::{INDEX, decode, encode};
use pitr_failure::{Advice, Code, Failure, NextCommand, advice};
use pitr_storage::{SharedStorage, if_exists};
use tokio::time::sleep;

use super::losses;
use crate::states::index::Index;
use crate::states::unindexed::Unindexed;
use crate::{catalog, upgrade};

/// The folder of the generations.
pub const INDEX_DIR: &str = INDEX.dir;
const PAUSE: Duration = Duration::from_millis(50);

/// Returns whether the archive has neither an index nor any object of a state. It takes one request.
pub async fn is_unused(storage: &SharedStorage) -> Result<bool, Failure> {
    let first = if_exists(storage.list_after(STATES_DIR, "", 1).await)?;
    Ok(first.unwrap_or_default().is_empty())
}

/// Reads the index in three requests, or in one if the archive has nothing of long-term states. If it is [lost](Index::is_lost), returns
/// what the records of the states say instead. Fails if it is damaged. Writes nothing.
pub async fn read(storage: &SharedStorage) -> Result<Index, Failure> {
    if is_unused(storage).await? {
        return Ok(Index::default());
    }
    let mut index: Index = match pitr_archive::states::read(storage.as_ref()).await {
        Err(ArchiveError::Damage(damage)) if !damage.is_newer() => {
            return Err(Failure::new(Code::ArchiveDamaged, damage.what)
                .at(format!("{} in {}", damage.object, storage.uri()))
                .of_object(&damage.object)
                .action(rebuild_advice()));
        }
        read => read?,
    };
    if index.generation == 0 {
        let found = find_unindexed(storage).await?;
        found.apply(&mut index);
    }
    Ok(index)
}

/// A trait object, so that this rare case does not deepen the future of every reader.
fn find_unindexed(storage: &SharedStorage) -> BoxFuture<'_, Result<Unindexed, Failure>> {
    Box::pin(async move { Unindexed::find(storage, &Index::default()).await })
}

/// Returns what to do about a damaged index.
pub fn rebuild_advice() -> Advice {
    advice![
        "rebuild it with ",
        NextCommand::archive_repair(),
        ". Without a copy, move the folder `{INDEX_DIR}` out of the archive: the next truncation rebuilds it from the \
         records of the states. Then check the policy"
    ]
}

/// Applies `change` to the newest index, and stores the result unless it is the same. `change` may be called several times, also on its
/// own result. If it fails, that call changes nothing. A lost index is stored again in any case.
pub async fn update(
    storage: &SharedStorage,
    change: impl Fn(&mut Index) -> Result<(), Failure>,
) -> Result<Index, Failure> {
    for attempt in 0..ATTEMPTS {
        let stored = read(storage).await?;
        let mut next = stored.clone();
        Box::pin(losses::recover_policy(storage, &mut next)).await?;
        change(&mut next)?;
        if next == stored && !stored.is_lost() {
            return Ok(next);
        }
        next.generation = stored.generation + 1;
        if write(storage, &next).await? {
            if stored.is_lost() {
                tracing::warn!(
                    states = next.states.len(),
                    policy = %next.policy,
                    "the index of the long-term states was missing, and was rebuilt from their records: check the policy"
                );
            }
            Box::pin(losses::register(storage, &next)).await;
            return Ok(next);
        }
        sleep(PAUSE * attempt).await;
    }
    let what = "other processes keep changing the index of the long-term states";
    Err(Failure::new(Code::TruncationRunning, what)
        .at(storage.uri())
        .action("run the command again"))
}

/// Returns whether retention has not deleted a state meanwhile.
pub async fn contains(
    storage: &SharedStorage,
    state: &pitr_archive::states::State,
) -> Result<bool, Failure> {
    Ok(read(storage).await?.state(&state.folder).is_some())
}

/// Returns the number of the newest generation, even if that is damaged; zero if there is none.
pub async fn newest_generation(storage: &SharedStorage) -> Result<u64, Failure> {
    let newest = Generations::of(storage.as_ref(), INDEX).newest().await?;
    Ok(newest.unwrap_or(0))
}

/// Stores a generation. Returns false if another writer has stored the same or a later one.
pub async fn write(storage: &SharedStorage, index: &Index) -> Result<bool, Failure> {
    if index.states.iter().any(|state| !state.inherited.is_empty()) {
        // An older `serve` would take these states for sound ones.
        let requiring = async { upgrade::require(&catalog::open(storage).await?).await };
        Box::pin(requiring).await?;
    }

    let generations = Generations::of(storage.as_ref(), INDEX);
    let committing = generations.commit(index.generation, encode(index), None);
    Ok(committing.await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    async fn set_monthly(storage: &SharedStorage, count: u32) -> Index {
        let change = |index: &mut Index| {
            index.policy.monthly = count;
            Ok(())
        };
        update(storage, change).await.unwrap()
    }

    #[tokio::test]
    async fn the_twin_replaces_a_damaged_index_and_an_older_generation_does_not() {
        let storage = fixture::storage();
        assert_eq!(read(&storage).await, Ok(Index::default()));
        set_monthly(&storage, 1).await;
        let index = set_monthly(&storage, 2).await;

        let [path, twin] = INDEX.paths(index.generation);
        storage.put(&path, "damaged".into()).await.unwrap();
        assert_eq!(read(&storage).await, Ok(index));

        storage.delete(&twin).await.unwrap();
        assert_eq!(read(&storage).await.unwrap_err().code, Code::ArchiveDamaged);
    }

    #[tokio::test]
    async fn a_slow_writer_does_not_commit_a_deleted_generation() {
        let storage = fixture::storage();
        let first = set_monthly(&storage, 1).await;
        for count in 2..5 {
            set_monthly(&storage, count).await;
        }
        assert_eq!(write(&storage, &first).await, Ok(false));
        assert_eq!(read(&storage).await.unwrap().policy.monthly, 4);
    }
}
