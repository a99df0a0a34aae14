//! Reads every byte of the copy once a week, and replaces damaged objects from the source.

use std::sync::Arc;
use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_notation::time;
use pitr_recovery_window::check_ages::REREAD_AGE;

use crate::destination::{open_copy, update_catalog};
use crate::repair::{self, Request};
use crate::transfer::Transfer;

/// How long a continuous copy waits before it asks again whether a check is due.
pub(crate) const INTERVAL: Duration = Duration::from_secs(600);
/// The same after a check that has left damage, because each one reads everything.
pub(crate) const INTERVAL_AFTER_DAMAGE: Duration = Duration::from_secs(24 * 3600);

/// Checks the copy if that is due. It stays due while damage remains.
pub(crate) async fn run_if_due(transfer: &Transfer) -> Result<(), Failure> {
    let copy = open_copy(transfer).await?;
    let (checked, now) = (copy.catalog().evidence.log_read_at, time::local_now());
    // Every object is checked while it is copied, so the first week begins with the first pass.
    if !checked.is_zero() {
        // A time far in the future comes from a wrong clock, and must not postpone the check until then.
        if time::lag(now, checked).max(time::lag(checked, now)) < REREAD_AGE {
            return Ok(());
        }
        repair_from_source(transfer).await?;
    }
    update_catalog(transfer, |catalog| catalog.evidence.log_read_at = now).await
}

async fn repair_from_source(transfer: &Transfer) -> Result<(), Failure> {
    let request = Request {
        archive: transfer.to.clone(),
        from: transfer.from.clone(),
        options: transfer.options.clone(),
        is_dry_run: false,
    };
    let report = Box::pin(repair::run(request, Arc::default())).await?;
    for damage in &report.repaired {
        tracing::warn!(
            object = damage.object,
            reason = damage.what,
            "an object of the copy was damaged, and was copied again"
        );
    }

    // Each pass reports the gaps of the copy.
    let Some(damage) = report.unrepaired.first() else {
        return Ok(());
    };
    Err(Failure::new(Code::ArchiveDamaged, &damage.what)
        .at(format!("{} in {}", damage.object, report.archive)).of_object(&damage.object)
        .effect("the log was copied, but a restore from the copy that needs this object will fail")
        .action("recover the object from an older version of the bucket, or let the retention of the copy delete it"))
}
