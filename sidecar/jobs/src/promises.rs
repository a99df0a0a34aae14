//! Keeps the retention job from breaking what the archive [has promised](pitr_format::catalog::promises), whichever process runs it.

use std::time::Duration;

use pitr_archive::catalog::LOST_CATALOG_PIN;
use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Failure};
use pitr_format::catalog::Catalog;
use pitr_retention::stored_period;
use pitr_storage::{SharedStorage, StorageErrorKind};

use crate::host::on_timeline;
use crate::{Host, Load};

/// A storage that has no room for this is full.
const PROBE_BYTES: usize = 256 << 10;
const PROBE: &str = "tikv-pitr/speed-test-space";

/// Stores a longer period, and fails for a shorter one, unless the process that has asked for the stored one now frees a full storage.
/// `may_shorten` remembers that, because the period can be stored only once there is room again.
pub(crate) async fn store_period(
    host: &impl Host,
    catalog: &Catalog,
    period: Duration,
    owner: &str,
    may_shorten: &mut bool,
) -> Result<(), Failure> {
    let promises = &catalog.promises;
    let is_stored =
        promises.retention_seconds == Some(period.as_secs()) && promises.retention_owner == owner;
    if is_stored {
        *may_shorten = false;
        return Ok(());
    }

    let storage = host.open_archive()?;
    if let Err(refusal) = stored_period::require_kept(catalog, period, &storage.uri()) {
        // The catalog of format 1 has no owner.
        let is_owner = ["", owner].contains(&promises.retention_owner.as_str());
        *may_shorten = is_owner && (*may_shorten || is_full(&storage).await?);
        if !*may_shorten {
            return Err(refusal);
        }
        tracing::warn!(
            task = host.task_name(),
            "the storage is full, so the shorter retention period applies"
        );
    }

    let owner = owner.to_owned();
    on_timeline(host, Load::Metadata, async move |timeline| {
        stored_period::store(timeline.archive(), period, &owner).await
    })
    .await
}

pub(crate) async fn is_full(storage: &SharedStorage) -> Result<bool, Failure> {
    match storage.put(PROBE, vec![0; PROBE_BYTES].into()).await {
        Err(error) if error.kind == StorageErrorKind::NoSpace => Ok(true),
        written => {
            written?;
            storage.delete(PROBE).await?;
            Ok(false)
        }
    }
}

/// The pin retains all of the log, so without this failure the storage would fill up unnoticed.
pub(crate) fn require_no_lost_pins(catalog: &Catalog, uri: &str) -> Result<(), Failure> {
    if catalog.holds.iter().all(|pin| pin.name != LOST_CATALOG_PIN) {
        return Ok(());
    }
    Err(Failure::new(Code::RetentionAwaitsDecision, "the catalog was lost, with the pins and the retention period")
        .effect("nothing is deleted, and the log continues")
        .action(format!(
            "create the pins again that you need, and then run `tikv-pitr release {LOST_CATALOG_PIN} -s {}`",
            quoted(uri)
        )))
}
