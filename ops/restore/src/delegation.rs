//! Decides what a restore into a cluster leaves to the stores and to the workers of its target.

use pitr_buckets::StorageUrl;
use pitr_catalog::base;
use pitr_reader::{Begin, KeySelection, LogSource};

use super::Options;
use super::store_access::StoreAccess;
use super::workers::WorkerSource;

/// What the user allows.
#[derive(Clone, Copy)]
pub struct Delegation {
    /// The stores may fetch the files of the snapshot.
    pub to_stores: bool,
    /// The workers may restore partitions.
    pub to_workers: bool,
}

impl Delegation {
    /// Whether workers may restore `source`. They read nothing but the archive, and all of its keys.
    pub fn uses_workers(self, source: &LogSource) -> bool {
        let is_whole = matches!(source.keys, KeySelection::Logged);
        self.to_workers && is_whole && !matches!(source.policy.begin, Begin::Given(_))
    }

    /// Sets the snapshot access and the workers of `options`. `snapshot` is one outside the archive.
    pub async fn apply(
        self,
        options: &mut Options,
        source: &LogSource,
        archive: &StorageUrl,
        snapshot: Option<&StorageUrl>,
    ) {
        if self.to_stores && !is_volume(source) {
            if let Some(url) = snapshot {
                let key = url.keys().data.as_ref();
                options.snapshot_access = StoreAccess::of_url(url, key).await;
            } else if let Ok(key) = base::data_key(source.timeline.archive()).await {
                // Without the key, the restore either needs none or reports why there is none.
                options.snapshot_access = StoreAccess::of_url(archive, key.as_ref()).await;
            }
        }

        if self.uses_workers(source) {
            let access = if self.to_stores {
                options.snapshot_access.clone()
            } else {
                StoreAccess::of_url(archive, None).await
            };
            options.workers = access.map(|archive| WorkerSource {
                archive,
                accept_gaps: source.policy.accept_gaps,
                accept_destroyed: source.policy.accept_destroyed,
            });
        }
    }
}

fn is_volume(source: &LogSource) -> bool {
    matches!(source.keys, KeySelection::Volume(_))
}
