//! Damage to the claim, the head or a checkpoint neither stops the cluster that owns an archive, nor lets another history in.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_archive::catalog;
use pitr_cluster::tasks::{Task, TaskRegistry};
use pitr_env::SystemClock;
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::catalog::LogStart;
use pitr_format::object_name::{BACKUP_META, Generation, MetaName, checkpoint_path};
use pitr_format::{Ts, checkpoint_ts, claim};
use pitr_playground::etcd::memory::MemoryEtcd;
use pitr_proto::backup::StreamBackupTaskInfo;
use pitr_storage::{SharedStorage, open_url};

use super::renewal::{ClaimRenewal, release, repair_checkpoints};
use super::{Periods, object, terms};
use crate::{AuthorityError, CheckpointPermit, PdIdentity, history};

const CLUSTER_ID: u64 = 7_710_790_300_897_967_823;
const OWN: Pd = Pd("http://own:1");
const CLONE: Pd = Pd("http://clone:1");

struct Pd(&'static str);

impl PdIdentity for Pd {
    fn cluster_id(&self) -> u64 {
        CLUSTER_ID
    }

    fn member_urls(&self) -> Vec<String> {
        vec![self.0.to_owned()]
    }
}

/// A log that TiKV writes, with a recorded claim and a checkpoint.
struct Logged {
    archive: SharedStorage,
    tasks: TaskRegistry,
    task: Task,
    number: String,
    checkpoint: Ts,
}

impl Logged {
    async fn new() -> Self {
        let checkpoint = Ts::compose(1_700_000_000_000, 3);
        let start_ts = checkpoint.earlier(100_000);
        let mut logged = Logged {
            archive: open_url("memory://").unwrap(),
            tasks: TaskRegistry::new(Arc::new(MemoryEtcd::default()).client()),
            task: Task {
                name: "t".to_owned(),
                info: StreamBackupTaskInfo {
                    start_ts: start_ts.get(),
                    ..StreamBackupTaskInfo::default()
                },
                ranges: vec![(Bytes::from_static(b"a"), Bytes::from_static(b"z"))],
                paused: false,
            },
            number: String::new(),
            checkpoint,
        };
        let head = backup_meta::encode(&LogBackupMeta {
            cluster_id: CLUSTER_ID,
            cluster_version: "8.5.7".to_owned(),
            start_ts,
            backup_schema_version: 1,
        });
        logged.put(BACKUP_META, &head).await;
        let clock = SystemClock::new();
        let begun = catalog::update(logged.archive.as_ref(), &clock, |catalog| {
            catalog.start = Some(LogStart {
                cluster_id: CLUSTER_ID,
                start_ts,
                probe: None,
            });
        });
        begun.await.unwrap();
        logged.tasks.start(&logged.task).await.unwrap();

        let renewal = logged.renew(&OWN, None).await.unwrap();
        let claim = renewal.renewed().unwrap();
        assert!(object::record(&logged.archive, claim).await.unwrap());
        logged.number.clone_from(&claim.number);

        let tasks = &logged.tasks;
        let (_, registered) = tasks.registration("t").await.unwrap().unwrap();
        let permit = CheckpointPermit::new("t", registered, Vec::new());
        permit.raise_global(tasks, checkpoint).await.unwrap();
        permit.set_storage(tasks, 1, checkpoint).await.unwrap();
        logged.put_checkpoint(checkpoint).await;
        logged
    }

    async fn put(&self, path: &str, bytes: &[u8]) {
        self.archive.put(path, bytes.to_vec().into()).await.unwrap();
    }

    async fn put_checkpoint(&self, ts: Ts) {
        self.put(&checkpoint_path(1), &checkpoint_ts::encode(ts))
            .await;
    }

    /// The first renewal of a coordinator.
    async fn renew(&self, pd: &Pd, known: Option<&str>) -> Result<ClaimRenewal, AuthorityError> {
        let periods = Periods::of(Duration::from_secs(30));
        let mut renewal = ClaimRenewal::new(self.archive.clone(), self.task.clone(), periods, true);
        renewal.renew(pd, &self.tasks, known).await?;
        Ok(renewal)
    }

    async fn renew_as_owner(&self) -> Result<ClaimRenewal, AuthorityError> {
        self.renew(&OWN, Some(&self.number)).await
    }
}

#[tokio::test]
async fn a_lost_or_damaged_claim_is_continued_by_its_holder_only() {
    for length in [None, Some(0), Some(40)] {
        let logged = Logged::new().await;
        let before = object::read(&logged.archive).await.unwrap().unwrap();
        let path = claim::path(before.version);
        match length {
            None => logged.archive.delete(&path).await.unwrap(),
            Some(length) => logged.put(&path, &before.bytes[..length]).await,
        }

        let clone = logged.renew(&CLONE, None).await.err();
        assert!(matches!(clone, Some(AuthorityError::OtherPd { .. })));
        let same_address = logged.renew(&OWN, None).await.err();
        assert!(same_address.is_some_and(|error| error.is_held_by_others()));

        logged.renew_as_owner().await.unwrap();
        let after = claim::decode(&logged.archive.get(&path).await.unwrap()).unwrap();
        assert_eq!(after.terms, before.claim.terms);
    }
}

#[tokio::test]
async fn a_damaged_claim_without_a_record_is_free_only_after_its_holder_had_time_to_renew_it() {
    let logged = Logged::new().await;
    let clock = SystemClock::new();
    let forgotten = catalog::update(logged.archive.as_ref(), &clock, |catalog| {
        catalog.claim = None;
    });
    forgotten.await.unwrap();
    logged.put(&claim::path(1), b"{").await;

    let early = logged.renew(&CLONE, None).await.err();
    assert!(matches!(early, Some(AuthorityError::MayStillWrite { .. })));
    logged.renew_as_owner().await.unwrap();
    let late = logged.renew(&CLONE, None).await.err();
    assert!(matches!(late, Some(AuthorityError::OtherPd { .. })));

    // The holder has gone, and the time to wait for it is over.
    logged.put(&claim::path(1), b"{").await;
    let (archive, task) = (logged.archive.clone(), logged.task.clone());
    let mut successor = ClaimRenewal::new(archive, task, Periods::of(Duration::ZERO), true);
    successor.renew(&OWN, &logged.tasks, None).await.unwrap();
}

#[tokio::test]
async fn undecodable_records_in_pd_do_not_keep_a_cluster_from_its_archive() {
    let logged = Logged::new().await;
    let (etcd, uri) = (logged.tasks.etcd(), logged.archive.uri());
    release(&logged.archive, &logged.number).await.unwrap();
    for prefix in [terms::OWN, history::ARCHIVES] {
        etcd.put(format!("{prefix}{uri}"), "[1,").await.unwrap();
    }

    logged.renew(&OWN, None).await.unwrap();
    assert!(!terms::own(etcd).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_rollback_by_one_bit_is_a_fork_only_if_another_store_confirms_it() {
    for is_flushed in [false, true] {
        let logged = Logged::new().await;
        let known = logged.checkpoint;
        let ahead = Ts::compose(known.physical_ms() + 1024, 3);
        assert_eq!((ahead.get() ^ known.get()).count_ones(), 1);
        logged.put_checkpoint(ahead).await;
        if is_flushed {
            // A busy log always has flushes beyond its checkpoint.
            let name = MetaName {
                flush_ts: ahead.next(),
                store_id: Some(1),
                min_begin_ts: known.next(),
                min_ts: known.next(),
                max_ts: ahead,
                flags: Some(0),
                generation: Generation::G4,
            };
            logged.put(&name.write(), b"meta").await;
        } else {
            let bytes = checkpoint_ts::encode(ahead);
            logged.put(&checkpoint_path(2), &bytes).await;
        }

        let refused = logged.renew_as_owner().await.err();
        let is_fork = matches!(refused, Some(AuthorityError::Forked { .. }));
        assert_eq!(is_fork, !is_flushed);
    }
}

#[tokio::test]
async fn a_fork_closes_the_archive_also_if_its_claim_is_damaged_before_and_after() {
    let logged = Logged::new().await;
    let ahead = Ts::compose(logged.checkpoint.physical_ms() + 3_000, 0);
    logged.put_checkpoint(ahead).await;
    logged.put(&claim::path(1), b"{").await;
    let refused = logged.renew_as_owner().await.err();
    assert!(matches!(refused, Some(AuthorityError::Forked { .. })));

    logged.put_checkpoint(logged.checkpoint).await;
    logged.put(&claim::path(1), b"{").await;
    let closed = history::checkpoint(&logged.archive).await;
    assert!(matches!(closed, Err(AuthorityError::Closed { reached, .. }) if reached == ahead));
}

#[tokio::test]
async fn no_flipped_bit_of_a_checkpoint_is_taken_for_a_fork() {
    for bit in 0..64 {
        let logged = Logged::new().await;
        let flipped = Ts::new(logged.checkpoint.get() ^ (1 << bit));
        logged.put_checkpoint(flipped).await;

        logged.renew_as_owner().await.unwrap();
        let repaired = repair_checkpoints(&logged.tasks, &logged.archive, &logged.task);
        repaired.await.unwrap();
        let stored = logged.archive.get(&checkpoint_path(1)).await.unwrap();
        let expected = flipped.min(logged.checkpoint);
        assert_eq!(checkpoint_ts::decode(&stored), Ok(expected), "{bit}");
    }
}

#[tokio::test]
async fn no_flipped_bit_of_the_head_ends_the_claim_or_goes_unnoticed() {
    let logged = Logged::new().await;
    let intact = logged.archive.get(BACKUP_META).await.unwrap();
    let identity = |bytes: &[u8]| {
        let head = backup_meta::decode(bytes).ok();
        head.map(|head| (head.cluster_id, head.start_ts))
    };
    for bit in 0..intact.len() * 8 {
        let mut flipped = intact.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        // The head of a snapshot is never overwritten.
        if let Err(backup_meta::BackupMetaError::Snapshot { .. }) = backup_meta::decode(&flipped) {
            continue;
        }
        logged.put(BACKUP_META, &flipped).await;

        let renewed = logged.renew_as_owner().await;
        let is_wrong = identity(&flipped) != identity(&intact);
        let lacks_head = renewed.ok().map(|renewal| renewal.lacks_head());
        assert_eq!(lacks_head, Some(is_wrong), "{bit}");
    }
}
