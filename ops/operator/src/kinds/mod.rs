//! The custom resources, as Rust types. [`crate::crds`] makes the definitions of them.
//!
//! Rules that the API server checks stand beside the fields, so that a mistake is refused by `kubectl apply` and not found later in a
//! status.

#![allow(
    clippy::duplicated_attributes,
    reason = "every column of `kubectl get` has a type"
)]

pub mod archive_source;
pub mod cluster_address;
pub mod past_view;
pub mod phase;
pub mod protected_cluster;
pub mod recoverable;
pub mod restore;
pub mod standby;
pub mod storage_location;
pub mod verification;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Resource;
use kube::core::object::HasStatus;
use serde::Serialize;

pub use archive_source::ArchiveSource;
pub use cluster_address::ClusterAddress;
pub use past_view::{PastView, PastViewSpec, PastViewStatus};
pub use protected_cluster::{ProtectedCluster, ProtectedClusterSpec, ProtectedClusterStatus};
pub use recoverable::{Recoverable, Stretch};
pub use restore::{Restore, RestoreSpec, RestoreStatus};
pub use standby::{Standby, StandbySpec, StandbyStatus};
pub use storage_location::{StorageLocation, StorageLocationSpec, StorageLocationStatus};
pub use verification::{Verification, VerificationSpec, VerificationStatus};

/// One of the custom resources.
pub trait Kind: Resource<DynamicType = ()> + HasStatus<Status: Conditions> {
    /// The conditions that were last written; none for a new object.
    fn conditions(&self) -> &[Condition] {
        self.status().map_or(&[], Conditions::conditions)
    }
}

impl<K: Resource<DynamicType = ()> + HasStatus<Status: Conditions>> Kind for K {}

/// A status with conditions.
pub trait Conditions: Serialize + PartialEq {
    /// The conditions of the status.
    fn conditions(&self) -> &[Condition];
}

macro_rules! has_conditions {
    ($($status:ty),*) => {
        $(impl Conditions for $status {
            fn conditions(&self) -> &[Condition] {
                &self.conditions
            }
        })*
    };
}

has_conditions!(
    PastViewStatus,
    ProtectedClusterStatus,
    RestoreStatus,
    StandbyStatus,
    StorageLocationStatus,
    VerificationStatus
);

/// API group of all kinds.
pub const GROUP: &str = "tikv-pitr.io";
/// Their version.
pub const VERSION: &str = "v1alpha1";
