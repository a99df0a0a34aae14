//! The catalog's copies of the [heads of snapshots](crate::object_name::SNAPSHOT_HEAD), which have no checksum of their own.

use serde::{Deserialize, Serialize};

use super::Catalog;

/// The copy of one head.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordedHead {
    /// The content of the object.
    pub text: String,
    /// It was recorded after the snapshot was published, and may have been damaged by then. A readable object takes precedence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_adopted: bool,
}

impl Catalog {
    /// Returns the head of the finished snapshot in a folder.
    pub fn snapshot_head(&self, folder: &str) -> Option<&RecordedHead> {
        self.heads.get(self.snapshot(folder)?.list_digest.as_ref()?)
    }

    /// Records the head of the finished snapshot in a folder. An adopted one replaces no other.
    pub fn put_snapshot_head(&mut self, folder: &str, head: &RecordedHead) {
        if head.is_adopted && self.snapshot_head(folder).is_some() {
            return;
        }

        let entry = self.snapshot(folder);
        if let Some(digest) = entry.and_then(|entry| entry.list_digest.clone()) {
            self.heads.insert(digest, head.clone());
        }
    }

    /// Drops the heads of snapshots that the catalog no longer has.
    pub fn prune_snapshot_heads(&mut self) {
        let snapshots = &self.snapshots;
        self.heads.retain(|digest, _| {
            snapshots
                .iter()
                .any(|entry| entry.list_digest.as_ref() == Some(digest))
        });
    }
}
