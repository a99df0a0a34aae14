//! How a cluster is reached. [`super::ProtectedCluster`] and [`super::Restore`] have one each.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// The address of a TiKV cluster. Neither TiDB nor TiDB Operator is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.pdAddresses) != has(self.tidbCluster)")
        .message("specify exactly one of pdAddresses and tidbCluster")
)]
pub struct ClusterAddress {
    /// PD client addresses, as `host:port`. One is enough; additional addresses are used when a member is unavailable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 256), regex(pattern = r"^[^\s,]+$"))
    )]
    pub pd_addresses: Vec<String>,
    /// A cluster managed by TiDB Operator. An alternative to `pdAddresses`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tidb_cluster: Option<TidbCluster>,
    /// For a cluster with TLS, the name of a Secret that contains `ca.crt`, `tls.crt` and `tls.key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,
}

/// A reference to a `TidbCluster` of TiDB Operator. It is only used to find PD, and is never modified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
pub struct TidbCluster {
    /// Name of the TidbCluster.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the TidbCluster. Default: the namespace of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
}

impl ClusterAddress {
    /// The addresses of PD for an object in this namespace.
    pub fn pd_addresses(&self, namespace: &str) -> Vec<String> {
        match &self.tidb_cluster {
            None => self.pd_addresses.clone(),
            Some(TidbCluster {
                name,
                namespace: own,
            }) => {
                let namespace = own.as_deref().unwrap_or(namespace);
                vec![format!("{name}-pd.{namespace}:2379")]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pd_of_a_tidb_cluster_is_found_by_its_service() {
        let address = |namespace: Option<&str>| ClusterAddress {
            tidb_cluster: Some(TidbCluster {
                name: "db".to_owned(),
                namespace: namespace.map(str::to_owned),
            }),
            ..ClusterAddress::default()
        };
        assert_eq!(address(None).pd_addresses("here"), ["db-pd.here:2379"]);
        assert_eq!(
            address(Some("there")).pd_addresses("here"),
            ["db-pd.there:2379"]
        );
    }
}
