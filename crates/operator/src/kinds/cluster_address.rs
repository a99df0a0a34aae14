//! How a cluster is reached. [`super::ProtectedCluster`] and [`super::Restore`] have one each.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Where a TiKV cluster is. It needs neither TiDB nor an operator of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.pdAddresses) != has(self.tidbCluster)")
        .message("give either pdAddresses or tidbCluster")
)]
pub struct ClusterAddress {
    /// Client addresses of PD, `host:port`. One is enough, more help where one is down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 256), regex(pattern = r"^[^\s,]+$"))
    )]
    pub pd_addresses: Vec<String>,
    /// A cluster of TiDB Operator, instead of `pdAddresses`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tidb_cluster: Option<TidbCluster>,
    /// Name of a Secret with the certificates of a cluster with TLS: `ca.crt`, `tls.crt` and `tls.key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,
}

/// A `TidbCluster` of TiDB Operator. It is only used to find PD, and never changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
pub struct TidbCluster {
    /// Its name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Its namespace. Default: that of this object.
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
