//! The index of metas: copies of many `.meta` objects in one ([`pitr_format::meta_index`]), because a log that is flushed every ten
//! seconds has millions of them, and each would be a request.
//!
//! The originals stay, so stock tools and earlier versions see no difference, and whatever is wrong with the index only costs time.
//! `extend` writes it, `reader` is the place from which plans and proofs get their metas, `compare` is a part of `verify data`.
//!
//! **When a copy counts.** A reader has three ways:
//!
//! - *Listing*: it lists every name, and the index only saves the reading. A copy counts if the listing has an object of that name and
//!   size. This is always right, and takes one request for 1,000 metas.
//! - *Trusting*: it lists what is newer than an hour before the end of the index, and takes the names before that from the index. A meta
//!   that came later than that, or that somebody brought back, would be missed. So the result counts only if the chain of the metas
//!   ([`pitr_format::chain`]) proves that nothing is missing; otherwise the reader begins again and lists. For logs that TiKV writes,
//!   their [seals](crate::seals) prove it; without those they are always listed.
//! - *Since a moment*: either of the two, without what was flushed before. This is how a restore that begins with a snapshot costs
//!   the same however old the log is. Here too the result counts only if the chain proves it, and the chain also says that the older
//!   metas hold nothing newer.
//!
//! **Metas that others change.** `br log truncate` takes log objects out of a meta once all of their records lie below the truncate
//! safepoint, which it writes first. So a copy that refers to such an object is not used, and names below the safepoint are listed.
//! After migrations that took records out of the log, the index is not used at all. Metas that `log start --take-over` moved out are
//! known by the copies that it leaves.
//!
//! **Levels.** New metas are copied a few at a time. Four objects of a size are merged into one of the next, up to [`MAX_PART`]; they are
//! removed after it is durable. Two writers may be at work at once: objects may overlap, and each has all metas of its time.

pub(crate) mod compare;
mod extend;
pub(crate) mod names;
pub(crate) mod reader;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use pitr_format::Ts;
use pitr_format::meta_index::IndexPartName;
use pitr_format::object_name::META_INDEX_DIR;
use pitr_storage::{SharedStorage, StorageError};

pub use extend::{Extension, extend};

/// Largest object that is written, about: a reader has one in memory.
const MAX_PART: u64 = 16 << 20;

/// An object of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    name: IndexPartName,
    size: u64,
}

/// A part, without what another one before it has too.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Chosen {
    part: Part,
    from: Ts,
}

async fn list(storage: &SharedStorage) -> Result<Vec<Part>, StorageError> {
    let listed = match storage.list(META_INDEX_DIR).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    let parts = listed.into_iter().filter_map(|object| {
        let (name, size) = (IndexPartName::parse(&object.path)?, object.size);
        Some(Part { name, size })
    });
    Ok(parts.collect())
}

/// Few parts that together have what all of them have, in the order of time.
fn choose(parts: &[Part]) -> Vec<Chosen> {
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
