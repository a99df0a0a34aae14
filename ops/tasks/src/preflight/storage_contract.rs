//! What a log relies on in a storage, and the probes for it. `check` and the start of a log run them all.
//!
//! | Behavior | Needed for | Requirement |
//! |---|---|---|
//! | an object can be replaced | the checkpoint of each flush | [`REPLACEABLE_OBJECTS`] |
//! | a write can require that the object is absent | one writer of an archive, and of each catalog generation | [`SEPARATE_WRITERS`] |
//! | an object can be deleted | retention | [`DELETABLE_OBJECTS`] |
//! | reads and listings show a write or a deletion at once | claims, locks, and the proof that a log is complete | [`CONSISTENT_STORAGE`] |
//! | a read returns a range of bytes | slices and snapshot blocks | [`CONSISTENT_STORAGE`] |
//! | an object can be uploaded in parts, and a request can be as large as our largest | large log files | [`CONSISTENT_STORAGE`] |
//!
//! The storage client has a substitute for two more: the replacement of an unchanged object, and a listing that begins after a name.

use std::time::Duration;

use bytes::Bytes;
use pitr_archive::inspect::SPEED_TEST_PREFIX;
use pitr_failure::{Code, Failure};
use pitr_format::object_name::LOCK_PROBE;
use pitr_storage::{
    Cause, Location, MAX_BUFFERED, Payload, SharedStorage, StorageError, StorageErrorKind,
    if_exists,
};
use uuid::Uuid;

use super::{
    CONSISTENT_STORAGE, DELETABLE_OBJECTS, REPLACEABLE_OBJECTS, Requirement, SEPARATE_WRITERS,
};

const TEXT: &str = "tikv-pitr wrote this object to test the storage. It can be deleted.\n";

/// Another process may delete the probe between two writes, so one refusal proves more than a write that succeeds.
const CONDITIONAL_WRITES: usize = 4;

/// A proxy refuses a request by its declared length, long before a slow line has carried it.
const LARGE_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A requirement, and whether the storage meets it.
pub type Outcome = (&'static Requirement, Result<(), Failure>);

/// Probes every behavior. Fails if the storage cannot be reached, or denies writing, reading or listing.
pub async fn probe(storage: &SharedStorage) -> Result<Vec<Outcome>, StorageError> {
    let exclusion = probe_exclusion(storage).await?;
    let replacement = probe_replacement(storage).await?;
    let deletion = probe_deletion(storage).await;
    if replacement.is_err() {
        // The other results would only distract from the cause.
        return Ok(vec![(&REPLACEABLE_OBJECTS, replacement)]);
    }

    let object = ProbeObject::new(storage, deletion.is_ok());
    let consistency = object.probe_consistency().await?;
    Ok(vec![
        (&CONSISTENT_STORAGE, consistency),
        (&SEPARATE_WRITERS, exclusion),
        (&DELETABLE_OBJECTS, deletion),
    ])
}

/// Fails if a running log could not flush now.
pub async fn require_writable(storage: &SharedStorage) -> Result<(), Failure> {
    // Distinguishes a denied write from a denied replacement.
    let _ = probe_exclusion(storage).await?;
    let replacement = probe_replacement(storage).await?;
    let _ = probe_deletion(storage).await;
    replacement
}

/// Leaves the probe in the storage.
async fn probe_exclusion(storage: &SharedStorage) -> Result<Result<(), Failure>, StorageError> {
    let unmet = |what: &str| {
        let what = format!("{what}, so it cannot keep two tasks apart");
        Ok(Err(
            Failure::new(Code::NoExclusiveWrites, what).at(storage.uri())
        ))
    };
    for _ in 0..CONDITIONAL_WRITES {
        match storage.put_new(LOCK_PROBE, TEXT.into()).await {
            Ok(()) => {}
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => return Ok(Ok(())),
            // Another process has deleted the probe since it caused this refusal.
            Err(error) if has_status(&error, &[409, 412]) => return Ok(Ok(())),
            Err(error) if error.is_unconditional() => return unmet(&error.detail),
            Err(error) => return Err(error),
        }
    }
    unmet(
        "the storage ignores conditional writes and replaces existing objects, as Tencent COS does in a bucket with versioning",
    )
}

/// Writes twice, because a probe that was left behind may be older than the bucket's retention period.
async fn probe_replacement(storage: &SharedStorage) -> Result<Result<(), Failure>, StorageError> {
    for _ in 0..2 {
        match storage.put(LOCK_PROBE, TEXT.into()).await {
            Err(error) if error.kind == StorageErrorKind::PermissionDenied => {
                let failure = Failure::from_error(Code::OverwriteForbidden, &error);
                return Ok(Err(failure.at(error.uri)));
            }
            written => written?,
        }
    }
    Ok(Ok(()))
}

async fn probe_deletion(storage: &SharedStorage) -> Result<(), Failure> {
    storage.delete(LOCK_PROBE).await.map_err(|error| {
        tracing::debug!(%error, "cannot delete {LOCK_PROBE}");
        // Throttling or an error of the server is no missing permission.
        if shows_overload(&error) {
            let what = format!("a deletion failed: {}", error.detail);
            return Failure::new(DELETABLE_OBJECTS.code, what)
                .at(storage.uri())
                .effect("the log can be written, but nothing expires while this lasts")
                .action("check the server, and try again");
        }
        let action = "allow deleting objects under the prefix: `--retention`, `log truncate` and `release` fail without that, so the archive \
                      keeps growing";
        Failure::new(Code::StorageDenied, "nothing can be deleted in the storage")
            .at(storage.uri())
            .effect("the log can be written, but nothing expires")
            .action(action)
    })
}

/// A behavior that the storage lacks, with the error that showed it.
struct Defect(&'static str, Option<StorageError>);

/// Fails with the defect unless the request has succeeded with `true`.
fn expect(result: Result<bool, StorageError>, defect: &'static str) -> Result<(), Defect> {
    match result {
        Ok(true) => Ok(()),
        other => Err(Defect(defect, other.err())),
    }
}

/// Has a name of its own, because other processes may probe at the same time, and a known name shows no lag of listings.
struct ProbeObject<'a> {
    storage: &'a SharedStorage,
    path: String,
    can_delete: bool,
}

impl<'a> ProbeObject<'a> {
    fn new(storage: &'a SharedStorage, can_delete: bool) -> Self {
        ProbeObject {
            storage,
            path: format!("{SPEED_TEST_PREFIX}{}", Uuid::new_v4().simple()),
            can_delete,
        }
    }

    async fn probe_consistency(&self) -> Result<Result<(), Failure>, StorageError> {
        let Err(Defect(defect, error)) = self.find_defect().await else {
            return Ok(Ok(()));
        };
        // A storage that has gone away meanwhile has no defect.
        let reachable = self.storage.head(&self.path).await;
        let _ = self.storage.delete(&self.path).await;
        reachable?;

        let what = match error {
            Some(error) if !shows_defect(&error) => return Err(error),
            Some(error) => format!("{defect}: {}", error.detail),
            None => defect.to_owned(),
        };
        let failure = Failure::new(Code::StorageUnsuitable, what);
        Ok(Err(failure.at(self.storage.uri())))
    }

    async fn find_defect(&self) -> Result<(), Defect> {
        let (storage, path) = (self.storage, self.path.as_str());
        let first = self.write_and_read(|data| data).await;
        expect(first, "a new object cannot be read at once")?;
        let listed = self.is_listed().await;
        expect(listed, "a listing does not show a new object at once")?;
        let second = self.write_and_read(|data| data).await;
        expect(
            second,
            "a read returns the old content of a replaced object",
        )?;

        let range = storage.get_range(path, 10..20).await;
        let is_exact = range.map(|bytes| bytes == TEXT[10..20]);
        expect(is_exact, "a range of bytes cannot be read")?;
        let parts = self.write_and_read(Payload::in_parts).await;
        expect(parts, "multipart uploads do not work")?;
        if matches!(Location::parse(&storage.uri()), Ok(Location::Cloud(_))) {
            expect(
                self.write_largest().await,
                "a request of 16 MiB fails, but small ones succeed",
            )?;
        }

        if !self.can_delete {
            return Ok(());
        }
        let deleted = async {
            storage.delete(path).await?;
            Ok(storage.head(path).await?.is_none() && !self.is_listed().await?)
        };
        expect(deleted.await, "a deleted object is still found or listed")
    }

    /// Returns whether a read shows the write.
    async fn write_and_read(&self, method: fn(Payload) -> Payload) -> Result<bool, StorageError> {
        let content = Bytes::from(format!("{TEXT}{}\n", Uuid::new_v4()));
        let payload = method(content.clone().into());
        self.storage.put(&self.path, payload).await?;
        Ok(if_exists(self.storage.get(&self.path).await)? == Some(content))
    }

    async fn write_largest(&self) -> Result<bool, StorageError> {
        let zeros = Bytes::from(vec![0; MAX_BUFFERED as usize]);
        let write = self.storage.put(&self.path, zeros.into());
        tokio::time::timeout(LARGE_WRITE_TIMEOUT, write)
            .await
            .unwrap_or(Ok(()))?;
        if !self.can_delete {
            self.storage.put(&self.path, TEXT.into()).await?;
        }
        Ok(true)
    }

    async fn is_listed(&self) -> Result<bool, StorageError> {
        let listed = self.storage.list(&self.path).await?;
        Ok(listed.iter().any(|object| object.path == self.path))
    }
}

/// Permissions, a lack of space and overload have their own advice.
fn shows_defect(error: &StorageError) -> bool {
    use StorageErrorKind::{NoSpace, PermissionDenied};
    !matches!(error.kind, PermissionDenied | NoSpace) && !shows_overload(error)
}

fn shows_overload(error: &StorageError) -> bool {
    has_status(error, &[429, 500, 502, 503, 504])
}

fn has_status(error: &StorageError, statuses: &[u16]) -> bool {
    matches!(error.cause, Cause::Http(status) if statuses.contains(&status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_that_was_left_behind_changes_no_result_and_none_is_left() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        for _ in 0..2 {
            for (requirement, result) in probe(&storage).await.unwrap() {
                assert_eq!(result, Ok(()), "{requirement:?}");
            }
            assert_eq!(require_writable(&storage).await, Ok(()));
            assert_eq!(storage.list("").await.unwrap(), []);
            storage.put(LOCK_PROBE, TEXT.into()).await.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_probes_do_not_disturb_each_other() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let probes = (0..32).map(|number| {
            let storage = storage.clone();
            tokio::spawn(async move {
                let object = ProbeObject::new(&storage, number % 2 == 0);
                object.probe_consistency().await.unwrap()
            })
        });

        for result in futures::future::join_all(probes).await {
            assert_eq!(result.unwrap(), Ok(()));
        }
    }
}
