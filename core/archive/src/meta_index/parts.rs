//! Lists, chooses and removes the objects of the index.

use std::cmp::Reverse;

use pitr_format::Ts;
use pitr_format::meta_index::IndexPartName;
use pitr_format::object_name::META_INDEX_DIR;
use pitr_storage::{SharedStorage, StorageError, if_exists};

/// Largest object that is written, about: a reader has one in memory.
pub(super) const MAX_PART: u64 = 32 << 20;

/// An object of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) name: IndexPartName,
    pub(super) size: u64,
}

/// A part, without what another one before it has too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chosen {
    pub(super) part: Part,
    pub(super) from: Ts,
}

pub(super) async fn list(storage: &SharedStorage) -> Result<Vec<Part>, StorageError> {
    let listed = if_exists(storage.list(META_INDEX_DIR).await)?.unwrap_or_default();
    let parts = listed.into_iter().filter_map(|object| {
        let (name, size) = (IndexPartName::parse(&object.path)?, object.size);
        Some(Part { name, size })
    });
    Ok(parts.collect())
}

/// Few parts that together have what all of them have, in the order of time.
pub(super) fn choose(parts: &[Part]) -> Vec<Chosen> {
    let (mut chosen, mut from) = (Vec::new(), Ts::ZERO);
    loop {
        let here = parts
            .iter()
            .filter(|part| part.name.from <= from && from < part.name.to);
        let longest =
            here.max_by_key(|part| (part.name.to, Reverse(part.name.from), part.name.metas));
        match longest {
            Some(part) => {
                chosen.push(Chosen {
                    part: part.clone(),
                    from,
                });
                from = part.name.to;
            }
            None => {
                let behind = parts.iter().map(|part| part.name.from);
                match behind.filter(|begin| *begin > from).min() {
                    Some(next) => from = next,
                    None => return chosen,
                }
            }
        }
    }
}

/// Removes the parts that a truncation up to `until` makes useless.
pub(crate) async fn truncate(storage: &SharedStorage, until: Ts) -> Result<(), StorageError> {
    remove(storage, |part| part.to <= until.next()).await
}

/// Removes the parts that have metas of `since` or later, before somebody takes such metas out of the archive.
pub async fn forget(storage: &SharedStorage, since: Ts) -> Result<(), StorageError> {
    remove(storage, |part| part.to > since).await
}

async fn remove(
    storage: &SharedStorage,
    is_useless: impl Fn(&IndexPartName) -> bool,
) -> Result<(), StorageError> {
    for part in list(storage).await? {
        if is_useless(&part.name) {
            storage.delete(&part.name.write()).await?;
        }
    }
    Ok(())
}
