//! Connections to TiKV clusters, kept between two looks at an object.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use pitr_cluster::net::pd_address;
use pitr_cluster::tls::Security;
use pitr_tikv::cluster::Cluster;

use crate::credentials::Certificates;
use crate::location::version;
use crate::problem::Problem;

/// What a connection was made with. With anything else, it is another connection.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Made {
    pd: Vec<String>,
    /// Version of the Secret with the certificates.
    certificates: Option<String>,
}

struct Connection {
    made: Made,
    cluster: Cluster,
    /// Files that new connections read.
    _certificates: Option<Certificates>,
}

/// Connections by the object that they are for.
#[derive(Default)]
pub struct Connections {
    by_object: Mutex<BTreeMap<String, Connection>>,
}

impl Connections {
    /// Returns the cluster at these addresses of PD; connects if `object` has no such connection yet.
    pub async fn get(
        &self,
        object: &str,
        pd: &[String],
        certificates: Option<&Secret>,
    ) -> Result<Cluster, Problem> {
        let made = Made {
            pd: pd.iter().map(|address| pd_address(address)).collect(),
            certificates: certificates.map(version),
        };
        if let Some(known) = self.by_object.lock().get(object)
            && known.made == made
        {
            return Ok(known.cluster.clone());
        }
        let certificates = certificates.map(Certificates::read).transpose()?;
        let security = certificates
            .as_ref()
            .map_or_else(Security::default, |certificates| {
                certificates.security.clone()
            });
        let cluster = Cluster::connect(&made.pd, &security).await?;
        let connection = Connection {
            made,
            cluster: cluster.clone(),
            _certificates: certificates,
        };
        self.by_object.lock().insert(object.to_owned(), connection);
        Ok(cluster)
    }

    /// Forgets a connection: its object is gone, or PD may be another one by now.
    pub fn forget(&self, object: &str) {
        self.by_object.lock().remove(object);
    }
}
