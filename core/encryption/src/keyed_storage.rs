//! A storage that has keys, and is otherwise the same.

use pitr_storage::intercept::Interceptor;
use pitr_storage::{SharedKeys, SharedStorage};

pub(crate) struct KeyedStorage {
    pub inner: SharedStorage,
    pub keys: SharedKeys,
}

impl Interceptor for KeyedStorage {
    fn inner(&self) -> &SharedStorage {
        &self.inner
    }

    fn archive_keys(&self) -> Option<SharedKeys> {
        Some(self.keys.clone())
    }
}
