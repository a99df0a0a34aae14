//! Estimates how much a copy still has to write, for its progress display.

use pitr_format::object_name::{REFERRING_SNAPSHOTS_DIR, ROOT_DIR, SNAPSHOTS_DIR};
use pitr_storage::{SharedStorage, StorageError};

/// Objects that are listed at a time.
const PAGE: usize = 10_000;

/// The size of the log and the snapshots of `source`, as far as `copy` lacks them. Objects that the copy's own retention has deleted
/// are counted, although they are not copied again.
pub(crate) async fn bytes(
    source: &SharedStorage,
    copy: &SharedStorage,
) -> Result<u64, StorageError> {
    let mut missing = 0;
    for prefix in [SNAPSHOTS_DIR, REFERRING_SNAPSHOTS_DIR, ROOT_DIR] {
        let (mut wanted, mut present) = (Listing::new(source, prefix), Listing::new(copy, prefix));
        let mut copied = present.next().await?;
        while let Some((path, size)) = wanted.next().await? {
            while copied.as_ref().is_some_and(|(other, _)| *other < path) {
                copied = present.next().await?;
            }
            if copied.as_ref().is_none_or(|(other, _)| *other != path) {
                missing += size;
            }
        }
    }
    Ok(missing)
}

/// Paths and sizes in the order of the paths, with one page in memory.
struct Listing<'a> {
    storage: &'a SharedStorage,
    prefix: &'static str,
    page: std::vec::IntoIter<(String, u64)>,
    /// Where the next page begins; `None` after the last one.
    after: Option<String>,
}

impl<'a> Listing<'a> {
    fn new(storage: &'a SharedStorage, prefix: &'static str) -> Self {
        Listing {
            storage,
            prefix,
            page: Vec::new().into_iter(),
            after: Some(String::new()),
        }
    }

    async fn next(&mut self) -> Result<Option<(String, u64)>, StorageError> {
        if self.page.len() == 0
            && let Some(after) = self.after.take()
        {
            let listed = self
                .storage
                .list_after(self.prefix, &after, PAGE)
                .await?
                .into_iter();
            let page: Vec<_> = listed
                .map(|listed| (listed.object.path, listed.object.size))
                .collect();
            self.after = page
                .last()
                .filter(|_| page.len() >= PAGE)
                .map(|(path, _)| path.clone());
            self.page = page.into_iter();
        }
        Ok(self.page.next())
    }
}
