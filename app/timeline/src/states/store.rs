//! Reads and changes the [`Index`] of long-term states.
//!
//! It is not part of the catalog, whose unknown members released versions drop. A change is committed by the conditional write of the
//! next generation. Nothing is overwritten, so a second copy stores its index in the same way.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use pitr_failure::{Advice, Code, Failure, NextCommand, advice};
use pitr_format::catalog::digest;
use pitr_foundation::json;
use pitr_storage::{SharedStorage, StorageErrorKind, if_exists};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::STATES_DIR;
use super::index::Index;
use super::recovery::Unindexed;

/// The folder of the generations.
pub const INDEX_DIR: &str = "tikv-pitr/states/index/";
const TWIN: &str = ".twin";
const HEAD: &str = "tikv-pitr states 1";
/// Attempts of a read or a change that other writers interfere with.
const ATTEMPTS: u32 = 16;
const PAUSE: Duration = Duration::from_millis(50);

/// Returns the paths of both objects of a generation.
pub fn paths(generation: u64) -> [String; 2] {
    ["", TWIN].map(|suffix| format!("{INDEX_DIR}{generation:020}{suffix}"))
}

/// Encodes an index or the record of a state: a line with the SHA-256, a line with the version, and JSON.
pub fn encode(value: &impl Serialize) -> Bytes {
    let content = [HEAD.as_bytes(), b"\n", &json::encode(value)].concat();
    let sum = digest(&content);
    [sum.as_bytes(), b"\n", &content].concat().into()
}

/// Decodes the result of [`encode`]. Returns `None` if it is damaged, and fails if a newer version has written it.
pub fn decode<T: DeserializeOwned>(path: &str, bytes: &[u8]) -> Result<Option<T>, Failure> {
    let lines = std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.split_once('\n'));
    let Some((_, content)) = lines.filter(|(sum, content)| *sum == digest(content.as_bytes()))
    else {
        return Ok(None);
    };

    let known = content.split_once('\n').filter(|(head, _)| *head == HEAD);
    match known.and_then(|(_, text)| serde_json::from_str(text).ok()) {
        Some(value) => Ok(Some(value)),
        None => Err(Failure::new(
            Code::UnsupportedArchive,
            "a newer version has written the long-term states",
        )
        .at(path)
        .action("use a newer version")),
    }
}

/// Returns whether the archive has neither an index nor any object of a state. It takes one request.
pub async fn is_unused(storage: &SharedStorage) -> Result<bool, Failure> {
    let first = if_exists(storage.list_after(STATES_DIR, "", 1).await)?;
    Ok(first.unwrap_or_default().is_empty())
}

/// Lists the objects of all states and of the index, with their sizes.
pub async fn sizes(storage: &SharedStorage) -> Result<HashMap<String, u64>, Failure> {
    let listed = if_exists(storage.list(STATES_DIR).await)?.unwrap_or_default();
    Ok(listed
        .into_iter()
        .map(|object| (object.path, object.size))
        .collect())
}

/// Reads the index in three requests, or in one if the archive has nothing of long-term states. If it is [lost](Index::is_lost), returns
/// what the records of the states say instead. Fails if it is damaged. Writes nothing.
pub async fn read(storage: &SharedStorage) -> Result<Index, Failure> {
    if is_unused(storage).await? {
        return Ok(Index::default());
    }
    let mut index = read_stored(storage).await?;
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

async fn read_stored(storage: &SharedStorage) -> Result<Index, Failure> {
    for attempt in 0..ATTEMPTS {
        let Some(generation) = newest(&list(storage).await?) else {
            return Ok(Index::default());
        };

        let mut damaged = None;
        for path in paths(generation) {
            let Some(bytes) = if_exists(storage.get(&path).await)? else {
                continue;
            };
            match decode::<Index>(&path, &bytes)? {
                Some(index) if index.generation == generation => return Ok(index),
                _ => damaged = Some(path),
            }
        }
        if let Some(path) = damaged {
            let what = "the index of the long-term states is damaged, and has no intact copy";
            return Err(Failure::new(Code::ArchiveDamaged, what)
                .at(format!("{path} in {}", storage.uri()))
                .action(rebuild_advice()));
        }
        sleep(PAUSE * attempt).await;
    }
    Err(contended(storage))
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
            return Ok(next);
        }
        sleep(PAUSE * attempt).await;
    }
    Err(contended(storage))
}

/// Returns the number of the newest generation, even if that is damaged; zero if there is none.
pub async fn newest_generation(storage: &SharedStorage) -> Result<u64, Failure> {
    Ok(newest(&list(storage).await?).unwrap_or(0))
}

/// Stores a generation. Returns false if another writer has stored the same or a later one.
pub async fn write(storage: &SharedStorage, index: &Index) -> Result<bool, Failure> {
    let ([path, twin], bytes) = (paths(index.generation), encode(index));
    match storage.put_new(&path, bytes.clone().into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => return Ok(false),
        written => written?,
    }

    // The number may have been free only because its generation was already deleted.
    let listed = list(storage).await?;
    if newest(&listed) > Some(index.generation) {
        return Ok(false);
    }
    match storage.put_new(&twin, bytes.into()).await {
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => {}
        written => written?,
    }

    // The previous generation stays, so that a concurrent listing finds at least one.
    for (generation, path) in listed {
        if generation.saturating_add(1) < index.generation
            && let Err(error) = storage.delete(&path).await
        {
            tracing::debug!(%error, "cannot delete an old index of the long-term states");
            break;
        }
    }
    Ok(true)
}

async fn list(storage: &SharedStorage) -> Result<Vec<(u64, String)>, Failure> {
    let listed = if_exists(storage.list(INDEX_DIR).await)?.unwrap_or_default();
    let numbered = listed.into_iter().filter_map(|object| {
        let name = object.path.strip_prefix(INDEX_DIR)?;
        let generation: u64 = name.strip_suffix(TWIN).unwrap_or(name).parse().ok()?;
        Some((generation, object.path))
    });
    Ok(numbered.collect())
}

fn newest(listed: &[(u64, String)]) -> Option<u64> {
    listed.iter().map(|(generation, _)| *generation).max()
}

fn contended(storage: &SharedStorage) -> Failure {
    let what = "other processes keep changing the index of the long-term states";
    Failure::new(Code::TruncationRunning, what)
        .at(storage.uri())
        .action("run the command again")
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

        let [path, twin] = paths(index.generation);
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
