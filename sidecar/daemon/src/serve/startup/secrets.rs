//! Reads the certificates and key files, which may be mounted after the process has started.

use pitr_buckets::storage_url::environment;
use pitr_cluster::tls::{Security, TlsError};
use pitr_encryption::KeyError;
use pitr_failure::Failure;
use tokio::task::spawn_blocking;

use super::startup_retry::{StepError, retry_step};
use crate::config::Config;

/// Waits for unreadable certificates, and fails if a certificate or a key is invalid. Only the log reports the wait, because the status page
/// needs the certificates too.
pub(in crate::serve) async fn load(config: &Config) -> Result<Security, Failure> {
    let attempt = || async {
        let config = config.clone();
        // A named pipe blocks until it is written, and a signal must still stop the process.
        spawn_blocking(move || read(&config))
            .await
            .map_err(Failure::internal)?
    };
    retry_step("the certificates", |_| {}, attempt).await
}

fn read(config: &Config) -> Result<Security, StepError> {
    match config.encryption.load(environment()) {
        // The start of the log waits for it, while the process already coordinates and reports.
        Ok(_) | Err(KeyError::Unavailable(_)) => {}
        Err(invalid) => return Err(invalid.into()),
    }
    match config.security.tls().map(Security::load).transpose() {
        Err(error @ TlsError::Unreadable { .. }) => Err(StepError::Temporary(error.into())),
        loaded => Ok(loaded?.unwrap_or_default()),
    }
}
