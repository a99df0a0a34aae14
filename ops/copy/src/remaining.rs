//! Estimates how much a copy still has to write, for its progress display.

use pitr_buckets::listing::Listing;
use pitr_catalog::states::STATES_DIR;
use pitr_format::object_name::{REFERRING_SNAPSHOTS_DIR, ROOT_DIR, SNAPSHOTS_DIR};
use pitr_storage::{SharedStorage, StorageError};

/// The size of the log, snapshots and states of `source`, as far as `copy` lacks them. Objects that the copy's own retention has deleted
/// are counted, although they are not copied again.
pub(crate) async fn bytes(
    source: &SharedStorage,
    copy: &SharedStorage,
) -> Result<u64, StorageError> {
    let mut missing = 0;
    for prefix in [SNAPSHOTS_DIR, REFERRING_SNAPSHOTS_DIR, STATES_DIR, ROOT_DIR] {
        let (mut wanted, mut present) = (Listing::new(source, prefix), Listing::new(copy, prefix));
        let mut copied = present.next().await?;
        while let Some(object) = wanted.next().await? {
            while copied
                .as_ref()
                .is_some_and(|other| other.path < object.path)
            {
                copied = present.next().await?;
            }
            if copied
                .as_ref()
                .is_none_or(|other| other.path != object.path)
            {
                missing += object.size;
            }
        }
    }
    Ok(missing)
}
