//! Finds the archive that a Restore or a PastView names.

use crate::api::{ApiError, KubernetesApi};
use crate::kinds::{ArchiveSource, ProtectedCluster, StorageLocation};
use crate::location::Location;
use crate::problem::Problem;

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
            Some(name) => match api.get::<ProtectedCluster>(name).await? {
                Some(cluster) => Some(cluster),
                None => return Ok(Err(missing(api, "ProtectedCluster", name))),
            },
        };
        let storage = cluster.as_ref().map(|cluster| &cluster.spec.storage);
        let name = storage
            .or(source.storage_location.as_ref())
            .map_or("", String::as_str);
        let Some(found) = api.get::<StorageLocation>(name).await? else {
            return Ok(Err(missing(api, "StorageLocation", name)));
        };
        let recoverable = match &cluster {
            Some(cluster) => cluster
                .status
                .as_ref()
                .and_then(|status| status.recoverable.clone()),
            None => found
                .status
                .as_ref()
                .and_then(|status| status.recoverable.clone()),
        };
        if recoverable.is_none() {
            let what = format!("nothing can be restored yet from StorageLocation {name:?}");
            let next_step = "wait: this starts automatically after the first snapshot";
            return Ok(Err(Problem::new(what, next_step)));
        }
        let location = Location::of(api, &found).await?;
        Ok(location.map(|location| Source { location, cluster }))
    }
}

fn missing(api: &KubernetesApi, kind: &str, name: &str) -> Problem {
    Problem::new(
        format!(
            "there is no {kind} {name:?} in namespace {:?}",
            api.namespace()
        ),
        "create it, or, for an archive whose cluster no longer exists, name its StorageLocation",
    )
}
