//! Lets the coordinator report the JuiceFS volumes whose contents are retained too briefly, as `status` does.

use std::time::Duration;

use pitr_buckets::storage_url::environment;
use pitr_failure::{Code, Failure};
use pitr_tasks::volumes::logged;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::MetadataUrls;
use tokio::time::sleep;

use super::Reports;

/// Runs until it is dropped.
pub(super) async fn watch(
    cluster: &Cluster,
    reports: &Reports,
    urls: MetadataUrls,
    interval: Duration,
) {
    loop {
        sleep(interval).await;
        let page = reports.board.snapshot();
        let leads = page.coordinator.is_some_and(|own| own.leads);
        for task in page.tasks.keys() {
            let found = if leads {
                first_fault(cluster, task, &urls).await
            } else {
                Ok(None)
            };
            match found {
                Ok(fault) => reports
                    .board
                    .task(task, |status| status.volume_fault = fault),
                // The previous finding stays. An unreachable cluster is reported as such.
                Err(failure) => tracing::debug!(
                    reason = failure.one_line(),
                    "cannot check the JuiceFS volumes"
                ),
            }
        }
    }
}

async fn first_fault(
    cluster: &Cluster,
    task: &str,
    urls: &MetadataUrls,
) -> Result<Option<logged::VolumeFault>, Failure> {
    let (registered, _) = cluster.tasks.list().await?;
    let now = cluster.now().await?;
    let volumes = logged::of_tasks(cluster, &registered, Some(task), now, &environment()).await;
    Ok(volumes
        .map_err(|why| Failure::new(Code::ClusterUnreachable, why))?
        .iter()
        .find_map(|volume| volume.fault(urls)))
}
