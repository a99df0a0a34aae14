//! Waits for disk space when a store of the target fills up during a restore, with one warning for each store.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_format::Class;
use pitr_restore_worker::target::TargetError;
use tokio::time::{Instant, sleep};

/// How long a write waits for space.
const SPACE_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The time between two attempts of a write.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How a full disk is reported by Raft and by the import service. Uploads report it only as text.
const FULL_DISK_TEXTS: [&str; 2] = ["disk full", "disk space is not enough"];

/// See the module.
pub(super) struct FullStores {
    timeout: Duration,
    interval: Duration,
    /// The stores that have had their warning; `None` for errors that name no store.
    reported: Mutex<BTreeSet<Option<u64>>>,
}

impl Default for FullStores {
    fn default() -> Self {
        FullStores {
            timeout: SPACE_TIMEOUT,
            interval: RETRY_INTERVAL,
            reported: Mutex::default(),
        }
    }
}

impl FullStores {
    /// Repeats `write` while it fails for lack of disk space. After the timeout that error is permanent.
    pub(super) async fn retry<Write: Future<Output = Result<(), TargetError>>>(
        &self,
        write: impl Fn() -> Write,
    ) -> Result<(), TargetError> {
        let mut deadline = None;
        loop {
            let error = match write().await {
                Err(error) if is_disk_full(&error) => error,
                result => return result,
            };
            let waited = humantime::format_duration(self.timeout);
            if Instant::now() >= *deadline.get_or_insert(Instant::now() + self.timeout) {
                let what = format!(
                    "a store of the target is still out of disk space after {waited}: {}",
                    error.message
                );
                return Err(TargetError::new(Class::Permanent, what));
            }
            if self.is_first_report(&error) {
                tracing::warn!(
                    "a store of the target is out of disk space ({}). Free space or add a store; the restore waits up to \
                     {waited}. If it stops, run the command again to resume it",
                    error.message
                );
            }
            sleep(self.interval).await;
        }
    }

    fn is_first_report(&self, error: &TargetError) -> bool {
        self.reported.lock().insert(store_in(&error.message))
    }
}

fn is_disk_full(error: &TargetError) -> bool {
    let message = error.message.to_ascii_lowercase();
    FULL_DISK_TEXTS.iter().any(|text| message.contains(text))
}

/// The id of the first store that a message names.
fn store_in(message: &str) -> Option<u64> {
    let (_, rest) = message.split_once("store ")?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    const FULL: &str = "ingest on store 4 for region 2: disk full";

    fn stores(timeout: Duration) -> FullStores {
        FullStores {
            timeout,
            interval: Duration::from_millis(1),
            reported: Mutex::default(),
        }
    }

    #[tokio::test]
    async fn a_write_continues_when_there_is_space_again() {
        let (stores, attempts) = (stores(SPACE_TIMEOUT), Cell::new(0));
        let write = || {
            ready(match attempts.replace(attempts.get() + 1) {
                0..3 => Err(TargetError::new(Class::Retry, FULL)),
                _ => Ok(()),
            })
        };
        stores.retry(write).await.unwrap();
        assert_eq!(attempts.get(), 4);
        assert_eq!(*stores.reported.lock(), BTreeSet::from([Some(4)]));
        assert!(!stores.is_first_report(&TargetError::new(Class::Retry, FULL)));
    }

    #[tokio::test]
    async fn only_a_full_disk_is_waited_for_and_not_forever() {
        let stores = stores(Duration::from_millis(5));
        for (message, class) in [(FULL, Class::Permanent), ("server is busy", Class::Retry)] {
            let write = || ready(Err(TargetError::new(Class::Retry, message)));
            let error = stores.retry(write).await.unwrap_err();
            assert_eq!(error.class(), class);
            assert!(error.message.ends_with(message), "{error}");
        }
    }
}
