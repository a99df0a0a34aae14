//! Runs `check` when a sidecar starts, and logs what it finds. Nothing is refused: a log that ran before continues.

use std::time::Duration;

use pitr_cluster::tls::Security;
use pitr_tasks::status::check;
use pitr_tikv::cluster::Cluster;
use tokio::time::timeout;

use crate::config::{Config, findings};
use crate::serve::reporting::BackgroundTask;
use crate::storage::environment_of;

/// A storage that hangs has its own alerts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks in the background.
pub(in crate::serve) fn start(
    config: &Config,
    security: &Security,
    cluster: &Cluster,
) -> BackgroundTask {
    let (cluster, storage) = (cluster.clone(), config.storage.clone());
    let seen = findings::look(config, security);
    BackgroundTask::spawn(async move {
        let clouds = environment_of(&storage);
        let checking = check::before_sidecar(seen, &cluster, &clouds);
        let Ok(report) = timeout(CHECK_TIMEOUT, checking).await else {
            return tracing::warn!("the startup check did not finish within {CHECK_TIMEOUT:?}");
        };
        for trouble in report.troubles() {
            tracing::warn!("check: {trouble}");
        }
    })
}
