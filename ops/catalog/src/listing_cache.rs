//! Lets the parts of one job share the listing of the snapshots, which takes a request for every thousand files.
//!
//! An outdated listing hides no loss: the part that needs a missing file finds that out when it reads it.

use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::Archive;
use pitr_archive::snapshots::folders;
use pitr_format::catalog::{DamagedObject, SnapshotEntry};
use pitr_storage::{ObjectVersion, StorageError};

/// The last listing of one archive. Clones share it.
#[derive(Clone, Default)]
pub struct ListingCache(Arc<Mutex<Option<Listing>>>);

struct Listing {
    /// The snapshots and the damage in the catalog, which was read before it.
    recorded: (Vec<SnapshotEntry>, Vec<DamagedObject>),
    objects: Arc<Vec<ObjectVersion>>,
}

impl ListingCache {
    /// Returns the objects of all snapshots. They are listed again if the catalog shows a change.
    pub(crate) async fn objects(
        &self,
        archive: &Archive,
    ) -> Result<Arc<Vec<ObjectVersion>>, StorageError> {
        let catalog = archive.catalog();
        let recorded = (catalog.snapshots.clone(), catalog.damage.clone());
        let cached = self.0.lock().take().filter(|it| it.recorded == recorded);
        let objects = match cached {
            Some(listing) => listing.objects,
            None => Arc::new(folders::objects(archive.storage()).await?),
        };
        *self.0.lock() = Some(Listing {
            recorded,
            objects: objects.clone(),
        });
        Ok(objects)
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::Ts;
    use pitr_format::catalog::Catalog;
    use pitr_notation::ranges;

    use super::*;
    use crate::{catalog, fixture};

    #[tokio::test]
    async fn the_snapshots_are_listed_again_only_when_the_catalog_shows_a_change() {
        let storage = fixture::log(Ts::new(1), true, ranges::everything()).await;
        let cache = ListingCache::default();
        let add_file_and_count = async |name: &str| {
            let path = folders::of_whole(Ts::new(2)) + name;
            storage.put(&path, vec![0].into()).await.unwrap();
            let archive = catalog::open(&storage).await.unwrap();
            cache.objects(&archive).await.unwrap().len()
        };
        assert_eq!(add_file_and_count("1.sst").await, 1);
        assert_eq!(add_file_and_count("2.sst").await, 1);

        let archive = catalog::open(&storage).await.unwrap();
        let begin = |catalog: &mut Catalog| {
            catalog.snapshots.push(SnapshotEntry {
                at: Ts::new(2),
                folder: folders::of_whole(Ts::new(2)),
                ..SnapshotEntry::default()
            });
        };
        catalog::record(&archive, begin).await.unwrap();

        assert_eq!(add_file_and_count("3.sst").await, 3);
    }
}
