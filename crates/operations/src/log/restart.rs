//! Checks that a log of TiKV's own can be started again before it is stopped. TiKV reads credentials only when it loads a task, so a
//! change of the storage needs a restart, and nothing holds back GC for a log that stays stopped.

use pitr_authority::{AuthorityError, archive_identity};
use pitr_storage::Location;
use pitr_storage::cloud::CloudAccess;

use crate::cluster::{Cluster, advancer};
use crate::failure::Failure;
use crate::preflight::{storage_rights, tikv_version};
use crate::restore::registration;
use crate::storage::refuse_archive_tiers;
use crate::timeline::archive::{self, Found};
use crate::timeline::catalog;

/// Fails if `log start --source builtin` into this storage would be refused once the running log has stopped.
pub async fn check(cluster: &Cluster, url: &str, clouds: &CloudAccess) -> Result<(), Failure> {
    let place = Location::parse(url)?;
    refuse_archive_tiers(&place.to_backend()?)?;
    let storage = clouds.open(&place)?;
    tikv_version::refuse_own_log_too_old(&cluster.tikv_stores().await?)?;
    registration::refuse_imports(cluster).await?;
    if let Found::Archive(info) = archive::look(&storage).await? {
        advancer::refuse_for_log_from_the_past(cluster).await?;
        let (found, own) = (
            archive_identity::cluster_of(&storage).await?,
            cluster.pd.cluster_id(),
        );
        let uri = info.uri.clone();
        if found != own {
            return Err(AuthorityError::OtherCluster { uri, found, own }.into());
        }
        if let Some(reached) = catalog::open(&storage).await?.closed_at() {
            return Err(AuthorityError::Closed { uri, reached }.into());
        }
    }
    let requirements = storage_rights::rights(&storage).await?.requirements();
    requirements.into_iter().try_for_each(|(_, result)| result)
}
