//! The cost of pins. Only a truncation knows the retention period, so it records in `tikv-pitr/pinned.json` what pins made it retain:
//!
//! ```json
//! {"until":470630700887572481,"bytes":7}
//! ```

use std::fmt;

use pitr_archive::Archive;
use pitr_buckets::json;
use pitr_buckets::listing::Listing;
use pitr_catalog::holds;
use pitr_catalog::snapshot_folders::folder_of;
use pitr_format::Ts;
use pitr_format::object_name::oldest_change;
use pitr_notation::plural::counted;
use pitr_notation::{size, time};
use pitr_storage::{SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const PATH: &str = "tikv-pitr/pinned.json";

#[derive(Serialize, Deserialize)]
struct Stored {
    until: u64,
    bytes: u64,
}

/// Data that the last truncation would have deleted without pins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinnedData {
    /// The name of the earliest pin.
    pub pin: String,
    /// Its point in time.
    pub at: time::Shown,
    /// The number of further pins that retain a part of the data.
    pub other_pins: usize,
    /// Where the archive would begin without these pins.
    pub until: time::Shown,
    /// The size of the log files and snapshots before that, including files that newer snapshots share.
    pub bytes: u64,
}

impl PinnedData {
    /// Returns `None` if no pin limited the last truncation, or if those pins have been released since.
    pub async fn read(archive: &Archive) -> Result<Option<Self>, StorageError> {
        // The pin for BR is expected to precede the period, and has its own warnings.
        let pins: Vec<_> = archive
            .catalog()
            .holds
            .iter()
            .filter(|pin| !pin.name.starts_with(pitr_reader::br::PIN_PREFIX))
            .collect();
        let Some(first) = pins.iter().min_by_key(|pin| pin.at) else {
            return Ok(None);
        };
        let stored = json::read_result::<Stored>(archive.storage(), PATH).await?;
        Ok(stored.and_then(|Stored { until, bytes }| {
            let count = pins.iter().filter(|pin| pin.at.get() < until).count();
            Some(PinnedData {
                pin: first.name.clone(),
                at: time::show(first.at),
                other_pins: count.checked_sub(1)?,
                until: time::show(Ts::new(until)),
                bytes,
            })
        }))
    }
}

impl fmt::Display for PinnedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.pin == holds::LOST_CATALOG_PIN {
            return f.write_str(&holds::lost_catalog_notice());
        }
        write!(
            f,
            "the pin `{}` of {} retains about {} outside the retention period",
            self.pin,
            self.at.to_second(),
            size::bytes(self.bytes)
        )?;
        if self.other_pins > 0 {
            write!(
                f,
                ", together with {}",
                counted(self.other_pins, "later pin")
            )?;
        }
        Ok(())
    }
}

/// Records that pins retain everything before `until`, or that they retain nothing. A failure does not fail the truncation.
pub(super) async fn record(storage: &SharedStorage, until: Option<Ts>) {
    let recording = async {
        if let Some(until) = until {
            let stored = Stored {
                until: until.get(),
                bytes: bytes_before(storage, until).await?,
            };
            json::write_result(storage, PATH, &stored).await;
        } else if storage.head(PATH).await?.is_some() {
            storage.delete(PATH).await?;
        }
        Ok::<_, StorageError>(())
    };
    if let Err(error) = recording.await {
        tracing::warn!(%error, "the size of the pinned data was not recorded");
    }
}

async fn bytes_before(storage: &SharedStorage, until: Ts) -> Result<u64, StorageError> {
    let (mut listing, mut bytes) = (Listing::new(storage, ""), 0);
    while let Some(object) = listing.next().await? {
        let time = oldest_change(&object.path).or_else(|| Some(folder_of(&object.path)?.0));
        if time.is_some_and(|time| time < until) {
            bytes += object.size;
        }
    }
    Ok(bytes)
}
