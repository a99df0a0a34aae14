//! The archive that is read. [`super::Restore`] and [`super::PastView`] have one each.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// The archive to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.protectedCluster) != has(self.storageLocation)")
        .message("specify exactly one of protectedCluster and storageLocation")
)]
pub struct ArchiveSource {
    /// Name of a ProtectedCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub protected_cluster: Option<String>,
    /// Name of a StorageLocation. Use this for an archive whose cluster no longer exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_location: Option<String>,
}

/// A moment as objects name it: RFC 3339 with an offset, a TSO, or `latest`. A local time would depend on the zone of whoever reads it.
pub const MOMENT: &str = r"^(latest|[0-9]{18}|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,9})?(Z|[+-][0-9]{2}:[0-9]{2}))$";

/// Path of a JuiceFS volume in its metadata URL.
pub const VOLUME: &str = r"^[^-\s/?#][^\s/?#]*$";

/// The newest moment of an archive.
pub(super) fn latest() -> String {
    "latest".to_owned()
}
