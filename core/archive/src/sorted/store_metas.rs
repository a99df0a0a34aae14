//! The unsorted metas of one store, as its writer knows them.
//!
//! The names of metas begin with their time, so a listing has those of all stores. If every sidecar listed them for each part, the cost
//! would grow with the square of the stores. Instead it lists them once, and then adds those that it writes. A mistake here costs no
//! data: a part that does not have exactly the metas of its time is not used.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use pitr_format::meta_index::position;
use pitr_storage::{ObjectInfo, StorageError};

use super::parts::{flush_of, store_sorted_until};
use super::request::SortRequest;
use super::segment::{Selection, Unsorted};
use crate::open::Archive;
use crate::open::names::Names;

/// The metas that are remembered: those of three weeks with a flush every three minutes. With more, they are listed again.
const MAX_METAS: usize = 10_000;

/// See the module. It is valid only while one process writes all new metas of the store.
#[derive(Debug)]
pub struct StoreMetas {
    store_id: u64,
    known: Mutex<KnownMetas>,
}

#[derive(Debug, Default)]
struct KnownMetas {
    /// Sizes by path, and thus in the order of time.
    sizes: BTreeMap<String, u64>,
    /// Whether no older meta is unsorted.
    is_complete: bool,
}

impl KnownMetas {
    fn trim(&mut self) {
        while self.sizes.len() > MAX_METAS {
            self.sizes.pop_first();
            self.is_complete = false;
        }
    }
}

impl StoreMetas {
    /// Knows none yet.
    pub fn new(store_id: u64) -> Self {
        StoreMetas {
            store_id,
            known: Mutex::default(),
        }
    }

    /// The store.
    pub fn store_id(&self) -> u64 {
        self.store_id
    }

    /// Adds a meta that has just been written.
    pub fn add(&self, meta: ObjectInfo) {
        let mut known = self.known.lock();
        known.sizes.insert(meta.path, meta.size);
        known.trim();
    }

    /// Returns the requested flushes behind the newest part of the store.
    pub async fn unsorted(
        &self,
        archive: &Archive,
        request: &SortRequest,
    ) -> Result<Unsorted, StorageError> {
        let storage = archive.storage();
        let sorted_until = store_sorted_until(storage, self.store_id).await?;
        // A truncation may have deleted the metas up to its safepoint.
        let after = sorted_until.max(archive.info.truncate_safepoint);
        let is_unsorted = |path: &str| {
            flush_of(path).is_some_and(|(store, flush)| store == self.store_id && flush > after)
        };

        let mut listed = Vec::new();
        let needs_listing = !self.known.lock().is_complete;
        if needs_listing {
            let mut names = Names::between(storage, position(after.next()), None);
            while let Some(name) = names.next().await? {
                if is_unsorted(&name.object.path) {
                    listed.push((name.object.path, name.object.size));
                }
            }
        }

        let mut known = self.known.lock();
        known.is_complete |= needs_listing;
        known.sizes.extend(listed);
        known.sizes.retain(|path, _| is_unsorted(path));
        let mut unsorted = Selection::new(request);
        for (path, size) in &known.sizes {
            unsorted.add(ObjectInfo {
                path: path.clone(),
                size: *size,
            })?;
        }
        known.trim();
        unsorted.finish(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_metas_are_forgotten_and_have_to_be_listed_again() {
        let metas = StoreMetas::new(1);
        metas.known.lock().is_complete = true;
        for number in 0..=MAX_METAS {
            assert!(metas.known.lock().is_complete);
            let path = format!("{number:08}");
            metas.add(ObjectInfo { path, size: 1 });
        }

        let known = metas.known.lock();
        assert_eq!((known.sizes.len(), known.is_complete), (MAX_METAS, false));
    }
}
