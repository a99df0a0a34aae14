//! `tikv-pitr/last-proof.json`: the result of the last check, for those who do not read the metas themselves.
//!
//! ```json
//! {"verb":"gaps","at":470630700887572481,"until":470630700887500000,"outcome":"gaps",
//!  "holes":[[470630700887000000,470630700887100000]]}
//! ```

use pitr_format::Ts;
use pitr_format::object_name::LAST_PROOF;
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind};
use serde::{Deserialize, Serialize};

/// The stored result. Times are TSOs, and an interval excludes its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCheck {
    /// The command.
    pub verb: String,
    /// When it ran.
    pub at: u64,
    /// Up to which time it checked the log.
    pub until: u64,
    /// Up to which time the whole log was checked, if this check was of a part only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole_until: Option<u64>,
    /// `proven`, `unknown`, `gaps`, [`LastCheck::DAMAGED`], or the result of a restore.
    pub outcome: String,
    /// The intervals in which changes are missing.
    #[serde(default)]
    pub holes: Vec<(u64, u64)>,
    /// The intervals without a proof of completeness.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unproven: Vec<(u64, u64)>,
    /// The snapshots with a damaged file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_snapshots: Vec<u64>,
    /// An interval that includes all damaged records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_time: Option<(u64, u64)>,
}

impl LastCheck {
    /// The outcome if a restore to `until` needs damaged records.
    pub const DAMAGED: &str = "damaged";

    /// Returns `None` if there is no readable result. Fails if the storage does not answer, so that a known loss is not overlooked.
    pub async fn read(storage: &SharedStorage) -> Result<Option<Self>, StorageError> {
        match storage.get(LAST_PROOF).await {
            Err(error) if error.kind == StorageErrorKind::Transient => Err(error),
            read => Ok(read
                .ok()
                .and_then(|text| serde_json::from_slice(&text).ok())),
        }
    }

    /// Returns the time up to which all of the log has been checked.
    pub fn checked_until(&self) -> Ts {
        Ts::new(self.whole_until.unwrap_or(self.until))
    }

    /// Returns whether an outcome means that objects are missing or damaged.
    pub fn is_loss(outcome: &str) -> bool {
        ["gaps", Self::DAMAGED].contains(&outcome)
    }

    /// Returns an interval that includes all damaged records. Older versions recorded only the outcome.
    pub fn damaged_interval(&self) -> Option<(u64, u64)> {
        self.damaged_time
            .or((self.outcome == Self::DAMAGED).then_some((0, self.until)))
    }

    /// Returns the intervals in which changes are missing: all of the log if a loss was recorded without its time.
    pub fn missing(&self) -> Vec<(Ts, Ts)> {
        let is_undated =
            self.holes.is_empty() && self.damaged_time.is_none() && Self::is_loss(&self.outcome);
        let all = self
            .holes
            .iter()
            .copied()
            .chain(is_undated.then_some((0, self.until)));
        all.map(interval).collect()
    }
}

pub(super) fn interval((after, up_to): (u64, u64)) -> (Ts, Ts) {
    (Ts::new(after), Ts::new(up_to))
}
