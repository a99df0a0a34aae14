//! `truncating.lock`: one truncation of an archive at a time, of `br log truncate` or ours.
//!
//! | written by | name | ends |
//! |---|---|---|
//! | us | `truncating.lock` | with its process, else at `expire_at`, which its holder renews |
//! | BR | `truncating.lock` | when somebody deletes it |
//! | newer BR | `truncating.lock.<32 hex>` | at `expire_at` |
//! | unknown: it is damaged, or an empty intent of BR | any | at the `expire_at` that [`expire_damaged`] gives it |
//!
//! All of them first write an intent, `<name>.INTENT.<32 hex>`, then look whether another object begins with
//! `truncating.lock`, and write the lock only if there is none: of two that begin at once, at least one sees the other. Source:
//! pingcap/tidb `pkg/objstore/locking.go`.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use pitr_archive::truncation::delete;
use pitr_authority::process::{ProcessName, host_name};
use pitr_buckets::json;
use pitr_buckets::storage::if_exists;
use pitr_failure::{Code, Failure};
use pitr_format::lock;
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind, empty_if_oversized};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// How long a lock is valid after it was renewed.
const LEASE: Duration = Duration::from_secs(10 * 60);
/// How old it may be before it is renewed: little, so that the storage may fail for some minutes.
const RENEW_AFTER: Duration = Duration::from_secs(2 * 60);
/// Clocks of machines differ: a lock is taken over only so long after its end.
const GRACE: Duration = Duration::from_secs(5 * 60);
/// The same for locks of BR, as BR has it.
const GRACE_OF_BR: Duration = Duration::from_secs(30 * 60);
/// How long a damaged lock counts once it was found. Our holders stop at their next batch, but BR never looks at its lock again.
const LEASE_OF_DAMAGED: Duration = Duration::from_secs(24 * 60 * 60);
/// No writer makes a lock valid for so long.
const MAX_LEASE: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// How the `expire_at` of BR begins if there is no end.
const NO_END: &str = "0001-01-01";
/// How often the locks are listed again because one of them went meanwhile.
const MAX_REPEATED_LISTINGS: u32 = 10;
/// Part of the name of an intent.
const INTENT: &str = ".INTENT.";

/// The object, as BR writes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Content {
    locked_at: String,
    locker_host: String,
    locker_pid: u32,
    /// Base64, as BR reads it. Older versions of BR do not write it.
    #[serde(default)]
    txn_id: String,
    hint: String,
    /// RFC 3339. BR writes the year 1 where there is no end.
    #[serde(default)]
    expire_at: String,
    /// Written by us only: shows on the same machine that the holder has died.
    #[serde(default)]
    process: Option<ProcessName>,
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

impl Content {
    fn new(now: Timestamp) -> Self {
        Content {
            locked_at: now.to_string(),
            locker_host: host_name(),
            locker_pid: std::process::id(),
            txn_id: BASE64_STANDARD.encode(Uuid::new_v4()),
            hint:
                "`tikv-pitr log truncate -s URL --until TIME` deletes data that is no longer needed"
                    .to_owned(),
            expire_at: (now + LEASE).to_string(),
            process: ProcessName::own(),
            unknown: serde_json::Map::new(),
        }
    }

    /// `None` if the object is damaged.
    fn decode(bytes: &[u8], now: Timestamp) -> Option<Self> {
        let content: Content = serde_json::from_slice(bytes).ok()?;
        let is_intact = if content.expire_at.is_empty() {
            // Otherwise it is ours, and the name of that member is damaged.
            content.process.is_none() || content.unknown.is_empty()
        } else {
            content.expire_at.starts_with(NO_END)
                || content.end().is_some_and(|end| end < now + MAX_LEASE)
        };
        is_intact.then_some(content)
    }

    /// When it ends by itself.
    fn end(&self) -> Option<Timestamp> {
        let end = self.expire_at.parse().ok();
        end.filter(|end| *end > Timestamp::UNIX_EPOCH)
    }
}

/// A lock, or the intent to take it, that was found in an archive.
#[derive(Debug)]
pub struct Standing {
    path: String,
    bytes: Bytes,
    /// `None` if it is damaged, and for intents of BR, which are empty.
    content: Option<Content>,
}

impl Standing {
    async fn read(
        storage: &SharedStorage,
        path: String,
        now: Timestamp,
    ) -> Result<Option<Standing>, Failure> {
        let found = if_exists(empty_if_oversized(storage.get(&path).await))?;
        Ok(found.map(|bytes| Standing {
            path,
            content: Content::decode(&bytes, now),
            bytes,
        }))
    }

    /// When others may remove it; `None` = never.
    fn over_at(&self) -> Option<Timestamp> {
        let is_newer_br = self.path != lock::TRUNCATING && !self.path.contains(INTENT);
        let grace = if is_newer_br { GRACE_OF_BR } else { GRACE };
        Some(self.content.as_ref()?.end()? + grace)
    }

    /// Returns whether its holder is gone.
    fn is_over(&self, now: Timestamp) -> bool {
        let process = self.content.as_ref().and_then(|lock| lock.process.as_ref());
        process.is_some_and(ProcessName::is_dead) || self.over_at().is_some_and(|end| end < now)
    }

    /// Who truncates the archive.
    pub fn who(&self) -> String {
        let known = self.content.as_ref().filter(|lock| lock.locker_pid != 0);
        known.map_or("somebody".to_owned(), |lock| {
            format!(
                "process {} at {}, since {}",
                lock.locker_pid, lock.locker_host, lock.locked_at
            )
        })
    }

    /// What to do about it.
    pub fn action(&self) -> String {
        let is_replacement = matches!(&self.content, Some(lock) if lock.locker_pid == 0);
        match self.over_at() {
            Some(end) if is_replacement => format!(
                "`{}` was damaged, and expires at {end}. If no truncation is running, delete it",
                self.path
            ),
            Some(end) => format!(
                "wait for it to finish. If its machine was lost, `{}` expires at {end}",
                self.path
            ),
            None => format!(
                "wait for it to finish. If it is no longer running, delete `{}`",
                self.path
            ),
        }
    }

    /// The failure of a command that cannot run beside this truncation.
    pub fn refusal(&self) -> Failure {
        let what = format!("the archive is being truncated by {}", self.who());
        Failure::new(Code::TruncationRunning, what).action(self.action())
    }
}

/// Returns who truncates the archive now, if anybody does.
pub async fn running(storage: &SharedStorage) -> Result<Option<Standing>, Failure> {
    let (living, _) = look(storage, "", Timestamp::now()).await?;
    Ok(living)
}

/// Returns the first lock or intent that is valid, and those whose holders are gone. `own` is ignored.
async fn look(
    storage: &SharedStorage,
    own: &str,
    now: Timestamp,
) -> Result<(Option<Standing>, Vec<Standing>), Failure> {
    let mut repeated = 0;
    'list: loop {
        let (mut living, mut dead) = (None, Vec::new());
        for object in storage.list(lock::TRUNCATING).await? {
            if object.path == own {
                continue;
            }
            match Standing::read(storage, object.path, now).await? {
                Some(standing) if standing.is_over(now) => dead.push(standing),
                Some(standing) => living = living.or(Some(standing)),
                // An intent goes when its owner has the lock, which may have replaced one that was read above as expired.
                None if repeated < MAX_REPEATED_LISTINGS => {
                    repeated += 1;
                    continue 'list;
                }
                None => {}
            }
        }
        return Ok((living, dead));
    }
}

/// Replaces each damaged lock or intent with one that expires. The storage does not tell its age, and its holder may still run.
pub(super) async fn expire_damaged(storage: &SharedStorage, now: Timestamp) -> Result<(), Failure> {
    for object in storage.list(lock::TRUNCATING).await? {
        let standing = Standing::read(storage, object.path, now).await?;
        let Some(damaged) = standing.filter(|standing| standing.content.is_none()) else {
            continue;
        };

        // An intent exists only for a few requests.
        let path = &damaged.path;
        let lease = if path.contains(INTENT) {
            LEASE
        } else {
            LEASE_OF_DAMAGED
        };
        let expiring = Content {
            locker_host: "unknown".to_owned(),
            locker_pid: 0,
            hint: "tikv-pitr wrote this in place of a lock that it could not read".to_owned(),
            expire_at: (now + lease).to_string(),
            process: None,
            ..Content::new(now)
        };
        match replace(storage, path, &damaged.bytes, &expiring).await {
            Ok(()) => tracing::warn!(
                "{path} cannot be read, and now expires at {}",
                expiring.expire_at
            ),
            Err(error) => tracing::warn!(%error, "{path} cannot be read, and was not replaced"),
        }
    }
    Ok(())
}

/// Replaces a lock, if possible only on the condition that it is unchanged.
async fn replace(
    storage: &SharedStorage,
    path: &str,
    before: &[u8],
    next: &Content,
) -> Result<(), StorageError> {
    let bytes = Bytes::from(json::encode(next));
    match storage.replace(path, before, bytes.clone().into()).await {
        Err(error) if error.kind == StorageErrorKind::InvalidConfig => {
            storage.put(path, bytes.into()).await
        }
        replaced => replaced,
    }
}

/// Fails if the storage refuses to delete objects. Changes nothing.
pub async fn require_deletions(storage: &SharedStorage) -> Result<(), Failure> {
    // No intent has this name.
    let probe = format!("{}{INTENT}none", lock::TRUNCATING);
    match delete(storage, &probe).await {
        Err(error) if error.kind == StorageErrorKind::PermissionDenied => {
            let what = format!("the storage refuses to delete objects: {}", error.detail);
            Err(Failure::new(Code::StorageDenied, what)
                .at(storage.uri())
                .effect("nothing was removed, so the archive keeps growing")
                .action("check the credentials, and allow them to delete objects under the prefix"))
        }
        deleted => Ok(deleted?),
    }
}

/// Deletes a lock or an intent of this process. One that cannot be deleted is marked as expired, so that nobody waits for it.
async fn withdraw(storage: &SharedStorage, path: &str, content: &Content) {
    let Err(error) = delete(storage, path).await else {
        return;
    };
    let expired = Content {
        expire_at: (Timestamp::UNIX_EPOCH + LEASE).to_string(),
        ..content.clone()
    };
    // The deletion may have succeeded after all, and another process may hold the lock by now.
    let is_refused = error.kind == StorageErrorKind::PermissionDenied;
    if !is_refused
        || storage
            .put(path, json::encode(&expired).into())
            .await
            .is_err()
    {
        tracing::warn!(%error, "cannot delete {path}: other processes wait until it expires");
    }
}

/// The lock of this process.
pub struct Lock {
    content: Content,
    /// When it was renewed last.
    renewed: Timestamp,
}

impl Lock {
    /// Takes the lock, also in place of one whose holder is gone.
    pub async fn take(storage: &SharedStorage, now: Timestamp) -> Result<Self, Failure> {
        // Where objects cannot be deleted, each attempt would otherwise add an intent and a lock.
        require_deletions(storage).await?;
        expire_damaged(storage, now).await?;
        let (_, dead) = look(storage, "", now).await?;
        for standing in dead.iter().filter(|dead| dead.path.contains(INTENT)) {
            delete(storage, &standing.path).await?;
        }

        let content = Content::new(now);
        let intent = format!("{}{INTENT}{}", lock::TRUNCATING, Uuid::new_v4().simple());
        storage
            .put_new(&intent, json::encode(&content).into())
            .await?;
        let taken = Lock::take_as(storage, &intent, &content, now).await;
        withdraw(storage, &intent, &content).await;
        taken?;
        Ok(Lock {
            content,
            renewed: now,
        })
    }

    async fn take_as(
        storage: &SharedStorage,
        intent: &str,
        content: &Content,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let (living, dead) = look(storage, intent, now).await?;
        if let Some(living) = living {
            let place = format!("{} in {}", living.path, storage.uri());
            return Err(living.refusal().at(place));
        }
        for standing in dead {
            tracing::info!(
                lock = standing.path,
                "the truncation by {} was interrupted",
                standing.who()
            );
            delete(storage, &standing.path).await?;
        }
        match storage
            .put_new(lock::TRUNCATING, json::encode(content).into())
            .await
        {
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => {
                let what = "other processes are truncating the archive at the same time";
                Err(Failure::new(Code::TruncationRunning, what).at(storage.uri()))
            }
            put => Ok(put?),
        }
    }

    /// Fails if this process no longer holds the lock, and renews it in time. To be called before each batch of deletions.
    pub async fn hold(&mut self, storage: &SharedStorage, now: Timestamp) -> Result<(), Failure> {
        let there = if_exists(storage.get(lock::TRUNCATING).await)?.unwrap_or_default();
        let standing = serde_json::from_slice::<Content>(&there).ok();
        let is_ours = standing.is_some_and(|lock| lock.txn_id == self.content.txn_id);
        if !is_ours || self.content.end().is_none_or(|end| end <= now) {
            return Err(self.lost(storage));
        }
        if now.duration_since(self.renewed).unsigned_abs() < RENEW_AFTER {
            return Ok(());
        }
        let next = Content {
            expire_at: (now + LEASE).to_string(),
            ..self.content.clone()
        };
        match replace(storage, lock::TRUNCATING, &there, &next).await {
            Ok(()) => {}
            // The lock is still valid, and the next deletions make room to renew it.
            Err(error) if error.kind == StorageErrorKind::NoSpace => return Ok(()),
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => {
                return Err(self.lost(storage));
            }
            Err(error) => return Err(error.into()),
        }
        (self.content, self.renewed) = (next, now);
        Ok(())
    }

    fn lost(&self, storage: &SharedStorage) -> Failure {
        let what = "this truncation lost its lock: the lock was deleted, or the storage was slow for minutes and another \
         truncation may have started";
        Failure::new(Code::TruncationRunning, what)
            .at(format!("{} in {}", lock::TRUNCATING, storage.uri()))
            .effect("some objects were deleted; every retained point in time can be restored")
            .action("run the command again: it continues")
    }

    /// Removes the lock, unless somebody else holds it by now.
    pub async fn release(self, storage: &SharedStorage) {
        match Standing::read(storage, lock::TRUNCATING.to_owned(), self.renewed).await {
            Ok(standing) => {
                let there = standing.and_then(|standing| standing.content);
                if there.is_some_and(|lock| lock.txn_id == self.content.txn_id) {
                    withdraw(storage, lock::TRUNCATING, &self.content).await;
                }
            }
            Err(failure) => {
                let reason = failure.one_line();
                tracing::warn!(reason, "{} remains until it expires", lock::TRUNCATING);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

    use super::*;
    use crate::fixture::storage;

    const NEWER_BR: &str = "truncating.lock.00112233445566778899aabbccddeeff";

    fn now() -> Timestamp {
        "2026-12-21T07:00:00Z".parse().unwrap()
    }

    /// Of a process on another machine, so that nobody knows whether it lives.
    async fn put(storage: &SharedStorage, path: &str, expire_at: &str) {
        let text = format!(
            r#"{{"locked_at":"x","locker_host":"h","locker_pid":1,"txn_id":"AA==","hint":"","expire_at":"{expire_at}"}}"#
        );
        storage.put(path, text.into_bytes().into()).await.unwrap();
    }

    async fn take(storage: &SharedStorage) -> Result<Lock, Failure> {
        Lock::take(storage, now()).await
    }

    async fn objects(storage: &SharedStorage) -> Vec<String> {
        let listed = storage.list(lock::TRUNCATING).await.unwrap();
        listed.into_iter().map(|object| object.path).collect()
    }

    #[tokio::test]
    async fn one_truncation_runs_at_a_time_and_a_dead_one_holds_nobody_up() {
        let storage = storage();
        let lock = take(&storage).await.unwrap();
        let refused = take(&storage).await.err().unwrap();
        assert_eq!(refused.code, Code::TruncationRunning);
        assert_eq!(objects(&storage).await, [lock::TRUNCATING]);
        lock.release(&storage).await;
        assert!(objects(&storage).await.is_empty());
        let dead = take(&storage).await.unwrap();
        let mut dead = serde_json::to_value(&dead.content).unwrap();
        let began = dead["process"]["began"].as_u64().unwrap();
        dead["process"]["began"] = (began - 1).into();
        let dead = serde_json::to_vec(&dead).unwrap();
        storage.put(lock::TRUNCATING, dead.into()).await.unwrap();
        take(&storage).await.unwrap();
    }

    #[tokio::test]
    async fn a_lock_whose_machine_was_lost_ends_by_itself() {
        for (path, expire_at, is_over) in [
            (lock::TRUNCATING, "2026-12-21T06:54:59Z", true),
            (lock::TRUNCATING, "2026-12-21T06:55:01Z", false),
            (NEWER_BR, "2026-12-21T06:29:59.123+00:00", true),
            (NEWER_BR, "2026-12-21T06:31:00Z", false),
            ("truncating.lock.INTENT.00", "2026-12-21T06:50:00Z", true),
            // BR's way to say that there is no end.
            (lock::TRUNCATING, "0001-01-01T00:00:00Z", false),
            (lock::TRUNCATING, "", false),
        ] {
            let storage = storage();
            put(&storage, path, expire_at).await;
            let taken = take(&storage).await;
            assert_eq!(taken.is_ok(), is_over, "{path} {expire_at}");
            let left = if is_over { lock::TRUNCATING } else { path };
            assert_eq!(objects(&storage).await, [left]);
        }
    }

    #[tokio::test]
    async fn whatever_br_writes_before_it_truncates_is_respected() {
        for path in [
            NEWER_BR.to_owned(),
            "truncating.lock.INTENT.00112233445566778899aabbccddeeff".to_owned(),
            format!("{NEWER_BR}.INTENT.ffeeddccbbaa99887766554433221100"),
        ] {
            let storage = storage();
            storage.put(&path, Bytes::new().into()).await.unwrap();
            let refused = Lock::take(&storage, Timestamp::now()).await.err().unwrap();
            assert!(refused.place.starts_with(&path), "{refused}");
            assert!(refused.action.contains(&path), "{refused}");
            assert!(running(&storage).await.unwrap().is_some());
            assert_eq!(objects(&storage).await, [path]);
        }
    }

    #[tokio::test]
    async fn a_damaged_lock_or_intent_expires_after_its_holder_had_time_to_finish() {
        let text = String::from_utf8(json::encode(&Content::new(now()))).unwrap();
        let minutes = |minutes: u64| now() + Duration::from_secs(60 * minutes);
        for (path, valid_minutes) in [
            (lock::TRUNCATING, 24 * 60),
            ("truncating.lock.INTENT.0", 10),
        ] {
            for damaged in [
                String::new(),
                text[..text.len() / 2].to_owned(),
                text.replace("2026-", "3026-"),
                text.replace("2026-", "0026-"),
                text.replace("2026-", "2026,"),
                text.replace("expire_at", "expire_au"),
            ] {
                let storage = storage();
                let bytes = damaged.clone().into_bytes();
                storage.put(path, bytes.into()).await.unwrap();
                for minute in [0, valid_minutes] {
                    let refused = Lock::take(&storage, minutes(minute)).await;
                    assert!(refused.is_err(), "{path} {minute} {damaged}");
                }

                let taken = Lock::take(&storage, minutes(valid_minutes + 6)).await;
                assert!(taken.is_ok(), "{path} {damaged}");
                assert_eq!(objects(&storage).await, [lock::TRUNCATING]);
            }
        }
    }

    #[tokio::test]
    async fn an_intact_lock_of_br_never_expires() {
        let older =
            r#"{"locked_at":"2024-01-01T00:00:00Z","locker_host":"a","locker_pid":1,"hint":""}"#;
        assert!(serde_json::from_str::<Content>(older).is_ok());

        for expire_at in ["", "0001-01-01T00:00:00Z"] {
            let storage = storage();
            put(&storage, lock::TRUNCATING, expire_at).await;
            for at in [now(), now() + MAX_LEASE] {
                assert!(Lock::take(&storage, at).await.is_err(), "{expire_at}");
            }
        }
    }

    #[tokio::test]
    async fn a_holder_renews_its_lock_and_stops_once_it_is_no_longer_its_own() {
        let storage = storage();
        let mut lock = take(&storage).await.unwrap();
        let minutes = |minutes: u64| now() + Duration::from_secs(60 * minutes);
        for minute in [1, 3, 9, 18, 27] {
            lock.hold(&storage, minutes(minute)).await.unwrap();
        }
        assert!(Lock::take(&storage, minutes(41)).await.is_err());
        let slow = lock.hold(&storage, minutes(38)).await.unwrap_err();
        assert_eq!(slow.code, Code::TruncationRunning);

        // The process lives, but its time is over.
        let mut lock = Lock::take(&storage, minutes(43)).await.unwrap();
        put(&storage, lock::TRUNCATING, "2026-12-21T09:00:00Z").await;
        assert!(lock.hold(&storage, minutes(44)).await.is_err());
        lock.release(&storage).await;
        assert_eq!(
            objects(&storage).await,
            [lock::TRUNCATING],
            "another's lock stays"
        );
    }

    #[tokio::test]
    async fn a_storage_that_denies_deletions_is_left_without_a_valid_lock() {
        let denied = Fault::Error(When::Before, StorageErrorKind::PermissionDenied);
        let denying = FaultPlan::none().with(Rule::always(Call::Delete, denied));
        let faulty = FaultyStorage::new(storage(), denying.clone());
        let storage: SharedStorage = faulty.clone();
        let refused = take(&storage).await.err().unwrap();
        assert_eq!(refused.code, Code::StorageDenied);
        assert!(objects(&storage).await.is_empty());

        // The permission is revoked during a truncation.
        faulty.set_plan(FaultPlan::none());
        let lock = Lock::take(&storage, Timestamp::now()).await.unwrap();
        faulty.set_plan(denying);
        lock.release(&storage).await;
        assert!(running(&storage).await.unwrap().is_none());
    }
}
