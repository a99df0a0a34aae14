//! Compares the stores of a cluster with the [table] of TiKV versions. No other module compares versions.

mod span;
pub mod table;

use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::metapb::Store;

use pitr_failure::{Code, Failure};
use table::{
    CAPTURE_ABORTS, IGNORES_AZURE_SAS, IGNORES_S3_SESSION, Limitation, NO_CHANGE_STREAM,
    NO_LOG_BACKUP, OLD_COMMITS_ABORT, UNSAFE_INGEST,
};

/// Refuses stores whose changes cannot be tailed.
pub fn refuse_too_old(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &NO_CHANGE_STREAM, Code::TikvTooOld)
}

/// Refuses stores that can abort while their changes are tailed.
pub fn refuse_unsafe(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &CAPTURE_ABORTS, Code::UnsafeTikvVersion)
}

/// Refuses stores whose own log backup is not supported.
pub fn refuse_own_log_too_old(stores: &[Store]) -> Result<(), Failure> {
    refuse(stores, &NO_LOG_BACKUP, Code::TikvTooOld)
}

/// Returns whether a row with an old commit timestamp aborts any of the stores while its changes are captured.
pub fn aborts_at_old_commits(stores: &[Store]) -> bool {
    stores
        .iter()
        .any(|store| OLD_COMMITS_ABORT.affects(&store.version))
}

/// Returns whether an ingest can damage the transactions that the store writes at the same time.
pub fn has_unsafe_ingest(store: &Store) -> bool {
    UNSAFE_INGEST.affects(&store.version)
}

/// Refuses credentials that a store would ignore. It would then be denied, or use an identity of its own.
pub fn refuse_ignored_credentials(
    stores: &[Store],
    storage: &StorageBackend,
) -> Result<(), Failure> {
    let limitation = match &storage.backend {
        Some(Backend::S3(s3)) if !s3.session_token.is_empty() || !s3.role_arn.is_empty() => {
            &IGNORES_S3_SESSION
        }
        Some(Backend::AzureBlobStorage(azure)) if !azure.access_sig.is_empty() => {
            &IGNORES_AZURE_SAS
        }
        _ => return Ok(()),
    };
    refuse(stores, limitation, Code::UnsafeTikvVersion).map_err(|failure| {
        failure.action("use a permanent key, or pass no credentials and give the stores an identity with access to the storage")
    })
}

/// Like [`refuse_ignored_credentials`], but only if the identity of a store cannot make up for them: it would sign with a temporary
/// key and no token.
pub fn refuse_unusable_credentials(
    stores: &[Store],
    storage: &StorageBackend,
) -> Result<(), Failure> {
    match &storage.backend {
        Some(Backend::S3(s3)) if !s3.session_token.is_empty() => {
            refuse_ignored_credentials(stores, storage)
        }
        _ => Ok(()),
    }
}

/// Fails, naming the stores, if any has the limitation.
pub fn refuse(stores: &[Store], limitation: &Limitation, code: Code) -> Result<(), Failure> {
    let affected = stores
        .iter()
        .filter(|store| limitation.affects(&store.version));
    let affected: Vec<_> = affected.map(describe).collect();
    if affected.is_empty() {
        return Ok(());
    }
    Err(Failure::new(code, limitation.what).at(affected.join(", ")))
}

fn describe(store: &Store) -> String {
    format!(
        "store {} at {} ({})",
        store.id, store.address, store.version
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(id: u64, version: &str) -> Store {
        Store {
            id,
            address: format!("tikv-{id}:20160"),
            version: version.to_owned(),
            ..Store::default()
        }
    }

    #[test]
    fn only_the_versions_that_can_abort_are_refused() {
        for version in [
            "7.5.0",
            "8.1.2",
            "8.5.5",
            "7.5.5-20250124-500c21a",
            "8.4.0",
            "8.5.0",
            "8.5.3",
            "v8.5.1",
            "8.5.2-alpha",
            "8.5.3-20250101",
            "9.0.0-beta.1",
            "9.0.0-beta.2",
            "9.0.0-beta.2.pre",
            "v9.0.0-alpha",
        ] {
            let failure = refuse_unsafe(&[store(1, "8.5.6"), store(2, version)]).unwrap_err();
            assert_eq!(failure.code, Code::UnsafeTikvVersion, "{version}");
            assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
        }
        for version in [
            "8.5.6",
            "9.0.0",
            "9.1.0-beta.1",
            "8.50.1",
            "8.5",
            "",
            "x.y.z",
        ] {
            assert_eq!(refuse_unsafe(&[store(1, version)]), Ok(()), "{version}");
        }
    }

    #[test]
    fn what_is_older_than_the_floor_is_refused_and_what_cannot_be_read_is_not() {
        for version in ["7.4.9", "6.5.3", "v5.0.0-rc"] {
            let failure = refuse_too_old(&[store(1, "8.5.6"), store(2, version)]).unwrap_err();
            assert_eq!(failure.code, Code::TikvTooOld, "{version}");
            assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
        }
        for version in [
            "7.5.0",
            "7.5.0-alpha",
            "8.5.1",
            "10.0.0",
            "",
            "7",
            "nightly",
        ] {
            assert_eq!(refuse_too_old(&[store(1, version)]), Ok(()), "{version}");
        }
    }

    #[test]
    fn a_log_backup_of_its_own_is_taken_from_older_versions_and_from_those_that_a_stream_aborts() {
        for version in ["6.5.0", "v6.5.11", "7.1.5", "8.5.1", "nightly"] {
            let stores = [store(1, version)];
            assert_eq!(refuse_own_log_too_old(&stores), Ok(()), "{version}");
        }
        let failure = refuse_own_log_too_old(&[store(1, "6.5.0"), store(2, "6.4.0")]).unwrap_err();
        assert_eq!(failure.code, Code::TikvTooOld);
        assert!(failure.place.contains("store 2") && !failure.place.contains("store 1"));
    }

    #[test]
    fn credentials_are_refused_only_for_the_stores_that_ignore_them() {
        let key = "s3://b/p?access-key=a&secret-access-key=s";
        for (url, version, is_ignored, is_unusable) in [
            (format!("{key}&session-token=t"), "7.5.7", true, true),
            (format!("{key}&session-token=t"), "8.1.0", false, false),
            ("s3://b/p?role-arn=r".to_owned(), "7.5.7", true, false),
            (key.to_owned(), "6.5.0", false, false),
            (
                "azure://c/p?account-name=a&sas-token=t".to_owned(),
                "7.1.5",
                true,
                false,
            ),
            (
                "azure://c/p?account-name=a&sas-token=t".to_owned(),
                "7.5.0",
                false,
                false,
            ),
        ] {
            let stores = [store(1, "8.5.7"), store(2, version)];
            let storage = pitr_storage::backend_of_url(&url).unwrap();
            let refused = (
                refuse_ignored_credentials(&stores, &storage).is_err(),
                refuse_unusable_credentials(&stores, &storage).is_err(),
            );
            assert_eq!(refused, (is_ignored, is_unusable), "{url} {version}");
        }
    }

    #[test]
    fn old_commits_end_stores_before_8_3() {
        let aborts = |version| aborts_at_old_commits(&[store(1, "8.5.6"), store(2, version)]);
        assert!(aborts("7.5.6") && aborts("8.2.0"));
        assert!(!aborts("8.3.0") && !aborts("9.0.0-beta.2") && !aborts("unknown"));
    }
}
