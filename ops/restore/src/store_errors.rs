//! Tells which store of the target an error comes from, and whether its disk is full.

use pitr_cluster::import::ImportError;
use pitr_cluster::stores::StoreError;
use pitr_restore_worker::target::TargetError;

/// How Raft, `Download`, `Upload` and the file system report a full disk. TiKV passes most of them on only as text.
const FULL_DISK_TEXTS: [&str; 4] = [
    "disk full",
    "disk space is not enough",
    "diskspacenotenough",
    "no space left on device",
];

/// The call to a store that has caused a [`TargetError`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("a call to a store has failed")]
pub(super) struct StoreCall {
    /// `None` for the leader of the region, whichever that is.
    pub store: Option<u64>,
    /// Whether the store had to read from a storage.
    pub is_fetch: bool,
}

impl StoreCall {
    pub fn of(error: &TargetError) -> Option<Self> {
        error.original().copied()
    }
}

/// Converts the error of an import. `message` describes it without secrets.
pub(super) fn of_import(error: &ImportError, message: String) -> TargetError {
    let converted = TargetError::new(error.class(), message).after(error.wait());
    let (store, is_fetch) = match *error {
        ImportError::NotFetched { store_id, .. } => (store_id, true),
        ImportError::Call { call, store_id, .. } | ImportError::Region { call, store_id, .. } => {
            (store_id, call.contains("Download"))
        }
        ImportError::Store(
            StoreError::Address { store_id, .. } | StoreError::Unknown { store_id },
        ) => (store_id, false),
        _ => return converted,
    };
    converted.caused_by(StoreCall {
        store: Some(store),
        is_fetch,
    })
}

/// Only errors of a store count, because the staging storage can be full too.
pub(super) fn is_disk_full(error: &TargetError) -> bool {
    StoreCall::of(error).is_some() && reports_full_disk(&error.message)
}

/// Returns whether the answer of a store says that its disk is full.
pub(super) fn reports_full_disk(answer: &str) -> bool {
    let answer = answer.to_ascii_lowercase();
    FULL_DISK_TEXTS.iter().any(|text| answer.contains(text))
}

#[cfg(test)]
mod tests {
    use pitr_format::Class;

    use super::*;

    fn convert(error: &ImportError) -> TargetError {
        of_import(error, error.to_string())
    }

    fn failed(call: &'static str, text: &str) -> TargetError {
        convert(&ImportError::Call {
            call,
            store_id: 4,
            text: text.to_owned(),
            class: Class::Retry,
        })
    }

    fn not_fetched(text: &str) -> TargetError {
        convert(&ImportError::NotFetched {
            store_id: 4,
            text: text.to_owned(),
        })
    }

    #[test]
    fn a_full_store_is_recognized_in_every_form() {
        for error in [
            failed("MultiIngest", "disk full"),
            failed("Upload", "Unknown: DiskSpaceNotEnough"),
            failed("Upload", "Unknown: Io(No space left on device)"),
            not_fetched("TiKV disk space is not enough."),
        ] {
            assert!(is_disk_full(&error), "{error}");
            assert_eq!(StoreCall::of(&error).unwrap().store, Some(4));
        }
        assert!(!is_disk_full(&failed("Upload", "server is busy")));
        let of_staging = "cannot write /store 4/1.sst: No space left on device";
        assert!(!is_disk_full(&TargetError::new(Class::Retry, of_staging)));
    }

    #[test]
    fn a_store_that_cannot_download_is_not_called_overloaded() {
        let is_fetch = |error| StoreCall::of(&error).unwrap().is_fetch;
        assert!(is_fetch(not_fetched("403")));
        assert!(is_fetch(failed("Download", "no answer in time")));
        assert!(!is_fetch(failed("Upload", "server is busy")));
    }
}
