//! The retention period that an archive records. Unattended retention may raise it, and only a command lowers it.

use std::time::Duration;

use pitr_archive::Archive;
use pitr_buckets::storage::quoted;
use pitr_catalog::catalog;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_notation::time;

/// Fails if `period` is shorter than the recorded one.
pub fn require_kept(catalog: &Catalog, period: Duration, uri: &str) -> Result<(), Failure> {
    let stored = catalog.promises.retention_seconds;
    let Some(stored) = stored.filter(|stored| *stored > period.as_secs()) else {
        return Ok(());
    };
    let [stored, period] = [stored, period.as_secs()].map(time::period);
    let what = format!(
        "the archive records a retention period of {stored}, and this process is set to {period}"
    );
    Err(Failure::new(Code::RetentionAwaitsDecision, what)
        .effect("nothing is deleted, and the log continues")
        .action(format!(
            "to shorten the period, run `tikv-pitr log truncate -s {} --until -{period} --shorten-policy --yes`; otherwise restart the process with a period of {stored}",
            quoted(uri)
        )))
}

/// Records a period for the process `owner`, unless another one has raised it since `archive` was opened.
pub async fn store(archive: &Archive, period: Duration, owner: &str) -> Result<(), Failure> {
    let seconds = Some(period.as_secs());
    let known = archive.catalog().promises.retention_seconds;
    let change = |catalog: &mut Catalog| {
        if catalog.promises.retention_seconds <= known.max(seconds) {
            catalog.promises.retention_seconds = seconds;
            owner.clone_into(&mut catalog.promises.retention_owner);
        }
    };
    match catalog::record(archive, change).await {
        // The truncation makes room for the next attempt.
        Err(failure) if failure.code == Code::StorageFull => Ok(()),
        recorded => recorded.map(drop),
    }
}

/// Lowers the recorded period. Returns whether it was longer.
pub async fn shorten(archive: &Archive, period: Duration) -> Result<bool, Failure> {
    let seconds = Some(period.as_secs());
    if archive.catalog().promises.retention_seconds <= seconds {
        return Ok(false);
    }
    let change = |catalog: &mut Catalog| {
        catalog.promises.retention_seconds = catalog.promises.retention_seconds.min(seconds);
    };
    catalog::record(archive, change).await.map(|_| true)
}
