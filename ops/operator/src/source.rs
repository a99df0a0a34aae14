//! Finds the archive that a Restore or a PastView names.

use kube::core::object::HasStatus;

use crate::api::{ApiError, KubernetesApi};
use crate::kinds::{ArchiveSource, ProtectedCluster, StorageLocation};
use crate::location::Location;
use crate::problem::Problem;

/// The next step if the named object does not exist.
const CREATE_IT: &str =
    "create it, or, for an archive whose cluster no longer exists, name its StorageLocation";

/// An archive from which something can be restored.
#[derive(Clone, Debug)]
pub struct Source {
    /// Where it is.
    pub location: Location,
    /// Whose it is, if a ProtectedCluster was named.
    pub cluster: Option<ProtectedCluster>,
}

impl Source {
    /// Reads what is named; the inner failure is that it does not exist, or that nothing can be restored yet.
    pub async fn read(
        api: &KubernetesApi,
        source: &ArchiveSource,
    ) -> Result<Result<Self, Problem>, ApiError> {
        let cluster = match &source.protected_cluster {
            None => None,
            Some(name) => match api.require::<ProtectedCluster>(name, CREATE_IT).await? {
                Ok(cluster) => Some(cluster),
                Err(problem) => return Ok(Err(problem)),
            },
        };
        let storage = cluster.as_ref().map(|cluster| &cluster.spec.storage);
        let name = storage
            .or(source.storage_location.as_ref())
            .map_or("", String::as_str);
        let found: StorageLocation = match api.require(name, CREATE_IT).await? {
            Ok(found) => found,
            Err(problem) => return Ok(Err(problem)),
        };
        let is_recoverable = match &cluster {
            Some(cluster) => cluster.status().map(|status| status.recoverable.is_some()),
            None => found.status().map(|status| status.recoverable.is_some()),
        };
        if is_recoverable != Some(true) {
            let what = format!("nothing can be restored yet from StorageLocation {name:?}");
            let next_step = "wait: this starts automatically after the first snapshot";
            return Ok(Err(Problem::new(what, next_step)));
        }
        let location = Location::of(api, &found).await?;
        Ok(location.map(|location| Source { location, cluster }))
    }
}
