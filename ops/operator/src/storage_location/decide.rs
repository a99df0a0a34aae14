//! What the status of a StorageLocation says, given what was found there.

use jiff::Timestamp;
use pitr_format::Ts;
use pitr_notation::time::utc_second;
use pitr_recovery_window::RecoveryWindow;

use crate::conditions::{Finding, Truth, conditions_of};
use crate::kinds::{Recoverable, StorageLocation, StorageLocationStatus};
use crate::problem::Problem;

/// Type of the condition.
pub const AVAILABLE: &str = "Available";

/// What a storage holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// No archive yet.
    Nothing,
    /// An archive.
    Archive {
        /// Whose it is, if it says so.
        cluster_id: Option<u64>,
        /// What can be restored.
        recoverable: Option<Recoverable>,
        /// The same in words.
        sentence: String,
    },
}

/// Makes the status of what was found. What was known of an archive stays while it cannot be read.
pub fn status(
    location: &StorageLocation,
    found: Result<Contents, Problem>,
    now: Timestamp,
) -> StorageLocationStatus {
    let finding = |truth, reason, message: &str| {
        let finding = Finding {
            kind: AVAILABLE,
            truth,
            reason,
            message: message.to_owned(),
        };
        conditions_of(location, vec![finding], now)
    };
    match found {
        Err(problem) => StorageLocationStatus {
            conditions: finding(Truth::False, "NotReadable", &problem.what),
            problem: Some(problem.what),
            next_step: Some(problem.next_step),
            ..location.status.clone().unwrap_or_default()
        },
        Ok(Contents::Nothing) => StorageLocationStatus {
            conditions: finding(Truth::True, "Empty", "There is no archive yet."),
            ..StorageLocationStatus::default()
        },
        Ok(Contents::Archive {
            cluster_id,
            recoverable,
            sentence,
        }) => StorageLocationStatus {
            conditions: finding(Truth::True, "Archive", &sentence),
            recoverable,
            // As text: many tools round such large numbers.
            cluster_id: cluster_id.map(|id| id.to_string()),
            problem: None,
            next_step: None,
        },
    }
}

/// Returns the latest point in time as an argument of `--at`: its whole second if that is in the same restorable period, else its TSO.
pub fn latest(window: &RecoveryWindow) -> Result<String, Problem> {
    let latest = window.latest().ok_or_else(|| match window.defect() {
        Some(defect) => Problem::new(&defect.cause, &*defect.action),
        None => Problem::new("the archive has no checkpoint", "wait for the first flush"),
    })?;
    let second = latest.physical_ms() / 1000;
    let has_both = |(from, to): &(Ts, Ts)| *from <= Ts::compose(second * 1000, 0) && latest <= *to;
    Ok(if window.stretches().iter().any(has_both) {
        utc_second(second as i64)
    } else {
        latest.to_string()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conditions::holds;
    use crate::kinds::StorageLocationSpec;

    fn location(status: Option<StorageLocationStatus>) -> StorageLocation {
        let spec = StorageLocationSpec {
            url: "s3://b/p".to_owned(),
            credentials: None,
            service_account: None,
            master_key: None,
            master_key_secret: None,
            find_archives: false,
        };
        StorageLocation {
            status,
            ..StorageLocation::new("l", spec)
        }
    }

    #[test]
    fn an_archive_stays_known_while_its_storage_is_away() {
        let now = Timestamp::UNIX_EPOCH;
        let recoverable = Some(Recoverable {
            from: "a".to_owned(),
            to: "b".to_owned(),
            earlier: Vec::new(),
        });
        let archive = Contents::Archive {
            cluster_id: Some(7_300_000_000_000_000_001),
            recoverable: recoverable.clone(),
            sentence: String::new(),
        };
        let first = status(&location(None), Ok(archive.clone()), now);
        assert!(holds(&first.conditions, AVAILABLE));
        assert_eq!(first.cluster_id.as_deref(), Some("7300000000000000001"));
        let away = status(
            &location(Some(first.clone())),
            Err(Problem::new("away", "wait")),
            now,
        );
        assert!(!holds(&away.conditions, AVAILABLE));
        assert_eq!(
            (&away.recoverable, away.problem.as_deref()),
            (&recoverable, Some("away"))
        );
        let back = status(&location(Some(away)), Ok(archive), now);
        assert_eq!(back, first);
    }

    #[test]
    fn an_archive_that_was_removed_is_not_shown_any_more() {
        let before = StorageLocationStatus {
            cluster_id: Some("1".to_owned()),
            ..StorageLocationStatus::default()
        };
        let now = status(
            &location(Some(before)),
            Ok(Contents::Nothing),
            Timestamp::UNIX_EPOCH,
        );
        assert!(holds(&now.conditions, AVAILABLE));
        assert_eq!(now.cluster_id, None);
    }
}
