//! Older versions did not read the profile `default` of AWS's tools, and used the identity of the machine or container. An
//! upgrade must not end a log that was started that way: if the profile's keys are refused before they have written anything,
//! the storage is used with the earlier identity.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use async_trait::async_trait;
use pitr_storage::intercept::{Interceptor, Operation, Response};
use pitr_storage::{Result, SharedStorage, StorageErrorKind};

const UNDECIDED: u8 = 0;
const PROFILE: u8 = 1;
const EARLIER: u8 = 2;

/// One storage, reached by two identities.
pub struct EarlierIdentity {
    profile: SharedStorage,
    earlier: SharedStorage,
    /// Which of them is used from now on.
    decided: AtomicU8,
}

impl EarlierIdentity {
    /// `profile` has the keys of the profile, `earlier` the identity of before.
    pub fn over(profile: SharedStorage, earlier: SharedStorage) -> SharedStorage {
        Arc::new(Self {
            profile,
            earlier,
            decided: AtomicU8::new(UNDECIDED),
        })
    }

    /// Whether the earlier identity has to be tried. Keys that have written something are kept, whatever is refused later.
    fn is_refused<T>(&self, answer: &Result<T>, operation: Operation<'_>) -> bool {
        // Keys that may only read are of no use for a log.
        let is_write = matches!(
            operation,
            Operation::Put(..) | Operation::Replace(_) | Operation::Delete(_)
        );
        match answer {
            Ok(_) if is_write => {
                // The first decision stays: another call may have found the earlier identity meanwhile.
                let _ = self
                    .decided
                    .compare_exchange(UNDECIDED, PROFILE, Relaxed, Relaxed);
                false
            }
            Err(error) if error.kind == StorageErrorKind::PermissionDenied => {
                self.decided.load(Relaxed) != PROFILE
            }
            _ => false,
        }
    }

    /// The refusal of the profile's keys is the one to report if the other identity cannot do it either.
    fn decide<T>(&self, refused: Result<T>, earlier: Result<T>) -> Result<T> {
        let works = match &earlier {
            Ok(_) => true,
            Err(error) => error.is_not_found() || error.kind == StorageErrorKind::AlreadyExists,
        };
        if !works {
            return refused;
        }
        if self.decided.swap(EARLIER, Relaxed) != EARLIER {
            tracing::warn!(
                storage = self.earlier.uri(),
                "the keys of the profile `default` are refused, and the identity of this machine is used as before; to \
                 keep it, set AWS_SHARED_CREDENTIALS_FILE and AWS_CONFIG_FILE to /dev/null"
            );
        }
        earlier
    }
}

#[async_trait]
impl Interceptor for EarlierIdentity {
    fn inner(&self) -> &SharedStorage {
        &self.profile
    }

    /// Makes a call with the identity that was decided for, or decides by it.
    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T> {
        if self.decided.load(Relaxed) == EARLIER {
            return send(&self.earlier).await;
        }

        let answer = send(&self.profile).await;
        if !self.is_refused(&answer, operation) {
            return answer;
        }

        let earlier = send(&self.earlier).await;
        self.decide(answer, earlier)
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
    use pitr_storage::open_url;

    use super::*;

    fn refusing(inner: &SharedStorage, every: u64) -> SharedStorage {
        let refusal = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let plan = FaultPlan::none()
            .with(Rule::every_nth(Call::Read, every, refusal))
            .with(Rule::every_nth(Call::Write, every, refusal));
        FaultyStorage::new(inner.clone(), plan)
    }

    #[tokio::test]
    async fn a_log_continues_where_the_keys_of_the_profile_are_refused() {
        let archive = open_url("memory://").unwrap();
        archive.put("backupmeta", "x".into()).await.unwrap();
        let storage = EarlierIdentity::over(refusing(&archive, 1), archive.clone());
        assert_eq!(storage.get("backupmeta").await.unwrap(), "x");
        storage.put("a", "1".into()).await.unwrap();
        assert_eq!(archive.get("a").await.unwrap(), "1");
    }

    #[tokio::test]
    async fn keys_that_may_only_read_do_not_end_a_log() {
        let archive = open_url("memory://").unwrap();
        archive.put("backupmeta", "x".into()).await.unwrap();
        let refusal = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let plan = FaultPlan::none().with(Rule::always(Call::Write, refusal));
        let reader = FaultyStorage::new(archive.clone(), plan);
        let storage = EarlierIdentity::over(reader, archive.clone());
        let listed = storage.list_versions("").await.unwrap();
        assert!(listed[0].version.is_some());
        storage.put("a", "1".into()).await.unwrap();
        assert_eq!(archive.get("a").await.unwrap(), "1");
    }

    #[tokio::test]
    async fn keys_that_are_good_are_kept_and_a_refusal_of_both_is_that_of_the_profile() {
        let (archive, others) = (
            open_url("memory://").unwrap(),
            open_url("memory://").unwrap(),
        );
        let storage = EarlierIdentity::over(refusing(&archive, 2), others.clone());
        storage.put("a", "1".into()).await.unwrap();
        let error = storage.put("a", "2".into()).await.unwrap_err();
        assert_eq!(error.kind, StorageErrorKind::PermissionDenied);
        assert_eq!(others.list("").await.unwrap(), []);

        let storage = EarlierIdentity::over(refusing(&archive, 1), refusing(&others, 1));
        let error = storage.get("a").await.unwrap_err();
        assert_eq!(error.uri, archive.uri());
    }
}
