//! Tells an object that cannot be read, because of a bad sector or an archive tier, from an outage of its storage.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_archive::states::STATES_DIR;
use pitr_archive::stored::PIECE;
use pitr_archive::{Damage, Env, layout};
use pitr_env::back_off;
use pitr_format::catalog::MAX_DAMAGED_OBJECTS;
use pitr_format::object_name::BACKUP_META;
use pitr_storage::intercept::{Interceptor, Operation, Response};
use pitr_storage::{Cause, SharedStorage, StorageError, StorageErrorKind, if_exists};

/// The types of objects that readers can do without, or report as damaged. The failed read of any other one ends the work.
const TYPES: [&str; 11] = [
    "log",
    "schema-log",
    "meta",
    "meta-index",
    "sorted-log",
    "seal",
    "snapshot-file",
    "snapshot-list",
    "snapshot-head",
    "snapshot-summary",
    "snapshot-digests",
];
/// How often a read is repeated, over five seconds, while the storage delivers another object.
const REPEATS: u32 = 6;
/// The same once another object was found unreadable, so that thousands of them do not take hours.
const LATER_REPEATS: u32 = 2;

/// A storage whose failed reads are [unreadable](StorageError::is_unreadable) if they concern only their object. Readers treat those
/// as damage, and continue.
pub struct ReadProbe {
    inner: SharedStorage,
    env: Env,
    found: Mutex<BTreeMap<String, Damage>>,
}

impl ReadProbe {
    /// Wraps a storage.
    pub fn new(inner: SharedStorage, env: &Env) -> Arc<Self> {
        Arc::new(ReadProbe {
            inner,
            env: env.clone(),
            found: Mutex::default(),
        })
    }

    /// Returns the first objects that were found unreadable.
    pub fn found(&self) -> Vec<Damage> {
        self.found.lock().values().cloned().collect()
    }

    /// Reads the object of a failed read again, and returns its damage if it is unreadable.
    pub async fn examine(self: Arc<Self>, error: &StorageError) -> Option<Damage> {
        if !may_concern_only(&error.path, error) {
            return None;
        }
        let storage: SharedStorage = self;
        let error = read_through(&storage, &error.path).await.err()?;
        error.is_unreadable().then(|| Damage::unreadable(&error))
    }

    fn confirm(&self, error: StorageError) -> StorageError {
        let error = StorageError {
            kind: StorageErrorKind::OutOfRange,
            cause: Cause::Unreadable,
            ..error
        };
        let mut found = self.found.lock();
        if found.len() < MAX_DAMAGED_OBJECTS {
            found.insert(error.path.clone(), Damage::unreadable(&error));
        }
        error
    }
}

#[async_trait]
impl Interceptor for ReadProbe {
    fn inner(&self) -> &SharedStorage {
        &self.inner
    }

    async fn intercept<'a, T: Send + 'static>(
        &'a self,
        operation: Operation<'_>,
        send: impl Fn(&'a SharedStorage) -> Response<'a, T> + Send,
    ) -> Result<T, StorageError> {
        let mut repeats = 0;
        loop {
            let error = match (send(&self.inner).await, operation) {
                (Err(error), Operation::Get(path)) if may_concern_only(path, &error) => error,
                (result, _) => return result,
            };
            if error.is_archived() {
                return Err(self.confirm(error));
            }
            if if_exists(self.inner.get(BACKUP_META).await).is_err_and(|it| !it.is_archived()) {
                return Err(error);
            }

            let is_first = self.found.lock().is_empty();
            if repeats >= if is_first { REPEATS } else { LATER_REPEATS } {
                return Err(self.confirm(error));
            }
            back_off(self.env.clock.as_ref(), repeats).await;
            repeats += 1;
        }
    }
}

/// Reads all of an object, if it exists, because a bad sector may be anywhere in it.
pub async fn read_through(storage: &SharedStorage, path: &str) -> Result<(), StorageError> {
    let size = storage.head(path).await?.map_or(0, |object| object.size);
    for start in (0..size).step_by(PIECE as usize) {
        storage
            .get_range(path, start..size.min(start + PIECE))
            .await?;
    }
    Ok(())
}

fn may_concern_only(path: &str, error: &StorageError) -> bool {
    let is_refusal = if error.is_archived() {
        // Old long-term states are moved to an archive tier on purpose.
        !path.starts_with(STATES_DIR)
    } else {
        !error.is_of_key()
            && matches!(
                error.kind,
                StorageErrorKind::Transient | StorageErrorKind::PermissionDenied
            )
    };
    is_refusal && layout::find(path).is_some_and(|found| TYPES.contains(&found.name))
}

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

    use super::*;

    const FILE: &str = "bases/7/1/write.sst";

    async fn read_with(rule: impl FnOnce(Rule) -> Rule) -> StorageError {
        let inner = pitr_storage::open_url("memory://").unwrap();
        inner.put(FILE, vec![1].into()).await.unwrap();
        let error = Fault::Error(When::Before, StorageErrorKind::Transient);
        let plan = FaultPlan::none().with(rule(Rule::always(Call::Read, error)));
        let storage: SharedStorage =
            ReadProbe::new(FaultyStorage::new(inner, plan), &Env::default());
        storage.get(FILE).await.unwrap_err()
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_is_unreadable_only_while_the_storage_answers_for_another() {
        assert!(
            read_with(|rule| rule.on_names(|name| name == FILE))
                .await
                .is_unreadable()
        );
        assert_eq!(
            read_with(|rule| rule).await.kind,
            StorageErrorKind::Transient
        );
    }

    #[test]
    fn every_type_is_in_the_layout() {
        for name in TYPES {
            assert!(layout::OBJECTS.iter().any(|it| it.name == name), "{name}");
        }
    }
}
