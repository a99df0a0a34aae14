//! One operator at a time works in a namespace. Others wait, and take over when it ends or does not answer.

use kube::Client;
use kube_lease_manager::{LeaseManager, LeaseManagerBuilder, LeaseManagerError};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Name of the Lease.
const LEASE: &str = "tikv-pitr-operator";
/// Seconds without a renewal after which another operator takes over.
const DURATION: u64 = 15;
/// Seconds before that at which it is renewed.
const GRACE: u64 = 5;

/// The right to work, for as long as this value exists.
pub struct Leadership {
    is_held: watch::Receiver<bool>,
    renewing: JoinHandle<Result<LeaseManager, LeaseManagerError>>,
}

impl Leadership {
    /// Waits until no other operator has it.
    pub async fn take(client: Client, namespace: &str) -> Result<Self, LeaseManagerError> {
        let lease = LeaseManagerBuilder::new(client, LEASE)
            .with_namespace(namespace)
            .with_duration(DURATION)
            .with_grace(GRACE);
        let (mut is_held, renewing) = lease.build().await?.watch().await;
        if !*is_held.borrow() {
            tracing::info!("waiting until no other operator is active in this namespace");
        }
        // It fails only if the task that renews is gone, which `lost` reports.
        let _ = is_held.wait_for(|is_held| *is_held).await;
        Ok(Leadership { is_held, renewing })
    }

    /// Returns when another operator may have taken over.
    pub async fn lost(&mut self) {
        let _ = self.is_held.wait_for(|is_held| !*is_held).await;
    }

    /// Lets the next one begin at once.
    pub async fn give_up(self) {
        drop(self.is_held);
        if let Ok(Err(error)) = self.renewing.await {
            tracing::info!(%error, "the next operator waits until the Lease expires");
        }
    }
}
