//! The leases under which a process announces and takes work.

use std::sync::Arc;
use std::time::Duration;

use pitr_cluster::etcd::{EtcdClient, Lease};
use pitr_failure::Failure;

use super::lost;

const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `work` with a lease that ends with it.
pub(super) async fn with_lease<T, F>(
    etcd: &Arc<EtcdClient>,
    ttl: Duration,
    work: impl FnOnce(Lease) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let lease = Lease::grant(etcd.clone(), ttl).await?;
    let result = tokio::select! {
        result = Box::pin(work(lease.clone())) => result,
        failure = keep_alive(lease.clone(), ttl / 4) => Err(failure),
    };
    lease.end(REVOKE_TIMEOUT).await;
    result
}

/// Renews a lease until PD reports that it has ended.
pub(super) async fn keep_alive(lease: Lease, interval: Duration) -> Failure {
    let place = format!("lease {:x}", lease.id());
    lease.keep_alive(interval).await;
    lost(&place)
}
