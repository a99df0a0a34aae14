//! The definitions of the custom resources, made of their types.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

use crate::kinds::{PastView, ProtectedCluster, Restore, Standby, StorageLocation, Verification};

/// All of them.
pub fn all() -> Vec<CustomResourceDefinition> {
    vec![
        StorageLocation::crd(),
        ProtectedCluster::crd(),
        Restore::crd(),
        PastView::crd(),
        Verification::crd(),
        Standby::crd(),
    ]
}
