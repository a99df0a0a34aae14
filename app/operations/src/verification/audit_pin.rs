//! Releases the pins with which the audit of 0.3.0 protected its `verify live`. An upgrade may have interrupted one.

use std::time::Duration;

use pitr_archive::Archive;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, HoldEntry};
use pitr_foundation::time;
use pitr_timeline::holds;

/// The time limit of the audit. An older pin was left by a process that no longer runs it.
pub const LIFETIME: Duration = Duration::from_secs(8 * 24 * 3600);

/// Returns whether the archive has such a pin.
pub fn exists(catalog: &Catalog) -> bool {
    catalog.holds.iter().any(is_audit_pin)
}

/// Releases the pins of the audit that are at least `age` older than the end of the log.
pub async fn release_older(archive: &Archive, age: Duration) {
    let log_end = archive.info.log_max.unwrap_or_default();
    for pin in &archive.catalog().holds {
        if is_audit_pin(pin) && time::lag(log_end, pin.at) >= age {
            release(archive, &pin.name).await;
        }
    }
}

async fn release(archive: &Archive, name: &str) {
    if let Err(failure) = Box::pin(holds::release(archive, name)).await {
        tracing::warn!(
            reason = failure.one_line(),
            "the pin {name} was not released"
        );
    }
}

fn name_of(at: Ts) -> String {
    format!("serve-audit-{at}")
}

/// The whole name must match, because users choose similar ones.
fn is_audit_pin(pin: &HoldEntry) -> bool {
    pin.name == name_of(pin.at)
}
