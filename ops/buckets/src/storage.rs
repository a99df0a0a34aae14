//! What the storage of an archive is called, and how its errors end an operation.

use std::path::{Path, PathBuf};

use pitr_encryption::Keys;
use pitr_failure::{Code, Failure};
use pitr_proto::backup::{StorageBackend, StreamBackupTaskInfo, storage_backend::Backend};
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage, StorageError};
pub use pitr_storage::{if_exists, private_files};

/// Opens the archive that a task names; `clouds` is how this process reaches one in a cloud. Nothing is written into a
/// directory that is not the archive, because its disk is not mounted. It has no keys: see [`keys_of_task`].
pub fn open_task(
    info: &StreamBackupTaskInfo,
    clouds: &CloudAccess,
) -> Result<SharedStorage, StorageError> {
    let backend = clouds.complete(info.storage.clone().unwrap_or_default());
    clouds.open_archive(&Location::from_backend(&backend)?)
}

/// Like [`open_task`], but uses the credentials of this process while those of the task are refused. So it does not show whether the
/// TiKVs can write.
pub fn open_archive_of(
    info: &StreamBackupTaskInfo,
    clouds: &CloudAccess,
) -> Result<SharedStorage, StorageError> {
    clouds.open_storage_of_task(&info.storage.clone().unwrap_or_default())
}

/// Whether what is read from this storage belongs into [`private_files`], because it may have been decrypted.
pub fn is_confidential(storage: &SharedStorage) -> bool {
    storage.keys().is_some()
}

/// The keys that a task names, followed by the `own` ones of this process.
pub fn keys_of_task(info: &StreamBackupTaskInfo, own: &Keys) -> Result<Keys, Failure> {
    let named = Keys::of_task(info, &own.clouds)
        .map_err(|error| Failure::from_error(Code::EncryptionUnsupported, &error))?;
    Ok(named.or(own))
}

/// Refuses `--send-credentials-to-tikv` if this process has nothing that the TiKVs could use for the storage.
pub fn require_keys_to_send(clouds: &CloudAccess, storage: &StorageBackend) -> Result<(), Failure> {
    let Some(why) = clouds.why_no_keys(storage) else {
        return Ok(());
    };
    let what = format!("--send-credentials-to-tikv has no keys to send: {why}");
    Err(Failure::new(Code::BadStorageUrl, what)
        .effect("nothing was changed")
        .action("give this process keys for the storage, or omit that option and give each TiKV its own access"))
}

/// Refuses a storage for a new log that would put each object into an archive tier. A task that runs goes on.
pub fn refuse_archive_tiers(storage: &StorageBackend) -> Result<(), Failure> {
    let (class, archives) = match &storage.backend {
        Some(Backend::S3(s3)) => (&s3.storage_class, &["GLACIER", "DEEP_ARCHIVE"][..]),
        Some(Backend::AzureBlobStorage(azure)) => (&azure.storage_class, &["Archive"][..]),
        // What Google calls archive is read as fast as everything else.
        _ => return Ok(()),
    };
    match archives.iter().any(|tier| tier.eq_ignore_ascii_case(class)) {
        true => Err(Failure::new(
            Code::ArchivingStorageClass,
            format!("objects of the class {class} cannot be read"),
        )),
        false => Ok(()),
    }
}

/// The storage of a task for display: kind and place, nothing else.
///
/// Keys in PD contain it, so it never changes. [`url_of_task`] is for people.
pub fn uri_of_task(info: &StreamBackupTaskInfo) -> String {
    match info.storage.as_ref().and_then(|s| s.backend.as_ref()) {
        Some(Backend::Local(local)) => format!("local://{}", local.path),
        Some(Backend::S3(s3)) => format!("s3://{}/{}", s3.bucket, s3.prefix),
        Some(Backend::Gcs(gcs)) => format!("gcs://{}/{}", gcs.bucket, gcs.prefix),
        Some(Backend::AzureBlobStorage(azure)) => {
            format!("azure://{}/{}", azure.bucket, azure.prefix)
        }
        Some(Backend::Noop(_)) => "noop://".to_owned(),
        Some(Backend::Hdfs(_)) => "hdfs://".to_owned(),
        Some(Backend::CloudDynamic(_)) => "cloud storage".to_owned(),
        None => "none".to_owned(),
    }
}

/// The URL of a task's storage without credentials, complete enough to be given to a command.
pub fn url_of_task(info: &StreamBackupTaskInfo) -> String {
    let location = info.storage.as_ref().map(Location::from_backend);
    match location {
        Some(Ok(location)) => location.uri(),
        _ => uri_of_task(info),
    }
}

/// Quotes a word for a shell where that is needed. `shlex` would double the backslash of each `\xNN` in a printed path.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/-_.:%+=,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

/// Whether the storage `inner` is a folder below `outer`. Both are given by their URLs without credentials.
pub fn is_inside(inner: &str, outer: &str) -> bool {
    path_within(inner, outer).is_some_and(|path| !path.as_os_str().is_empty())
}

/// The path of the storage `inner` within `outer`, which is empty if they are the same. `None` if it is elsewhere.
pub fn path_within(inner: &str, outer: &str) -> Option<PathBuf> {
    let resolve = |url: &str| {
        if let Ok(Location::Local(directory)) = Location::parse(url) {
            return (without_links(&directory), String::new());
        }
        let (place, endpoint) = url.split_once('?').unwrap_or((url, ""));
        (PathBuf::from(place), endpoint.to_owned())
    };
    let ((inner, inner_endpoint), (outer, outer_endpoint)) = (resolve(inner), resolve(outer));
    let path = inner.strip_prefix(outer).ok()?;
    (inner_endpoint == outer_endpoint).then(|| path.to_owned())
}

/// Resolves the symbolic links in the part of a path that exists.
pub fn without_links(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|existing| {
        let rest = path.strip_prefix(existing).ok()?;
        Some(existing.canonicalize().ok()?.join(rest))
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::S3;

    use super::*;

    #[test]
    fn the_storage_of_a_task_is_shown_without_its_keys() {
        let s3 = S3 {
            bucket: "b".to_owned(),
            prefix: "p".to_owned(),
            access_key: "AK".to_owned(),
            secret_access_key: "SK".to_owned(),
            ..S3::default()
        };
        let info = StreamBackupTaskInfo {
            storage: Some(StorageBackend {
                backend: Some(Backend::S3(s3)),
            }),
            ..StreamBackupTaskInfo::default()
        };
        assert_eq!(uri_of_task(&info), "s3://b/p");
    }

    #[test]
    fn a_new_log_is_not_written_where_nobody_can_read_it() {
        let refused = |url: &str| {
            let storage = pitr_storage::backend_of_url(url).unwrap();
            refuse_archive_tiers(&storage).is_err()
        };
        for url in [
            "s3://b/p?storage-class=GLACIER",
            "s3://b/p?storage-class=deep_archive",
            "azure://b/p?access-tier=Archive",
        ] {
            assert!(refused(url), "{url}");
        }
        for url in [
            "s3://b/p",
            "s3://b/p?storage-class=GLACIER_IR",
            "azure://b/p?access-tier=Cold",
            "gcs://b/p?storage-class=ARCHIVE",
            "/p",
        ] {
            assert!(!refused(url), "{url}");
        }
    }

    #[test]
    fn a_folder_is_inside_its_storage_under_any_name() {
        assert!(is_inside("s3://b/prod/copy", "s3://b/prod"));
        assert!(!is_inside("s3://b/prod2", "s3://b/prod"));
        assert!(!is_inside(
            "s3://b/prod/copy?endpoint=http://other",
            "s3://b/prod"
        ));
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::os::unix::fs::symlink("log", dir.path().join("link")).unwrap();
        let url = |name: &str| format!("local://{}/{name}", dir.path().display());
        assert!(is_inside(&url("link/new/copy"), &url("log")));
        assert!(!is_inside(&url("log2"), &url("log")));
    }
}
