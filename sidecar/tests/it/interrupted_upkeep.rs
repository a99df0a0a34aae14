//! Whatever rewrites an archive may end at every step: the archive still restores, and the next run does the rest.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use pitr_archive::sorted::pace::Limits;
use pitr_archive::{Archive, Env};
use pitr_catalog::Timeline;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::lock::TRUNCATING;
use pitr_reader::LogSource;
use pitr_retention::{Keep, Retention};
use pitr_snapshots::derived_snapshot;
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};
use pitr_storage::{SharedStorage, StorageErrorKind, open_url};
use pitr_tasks::log::compact::compact;
use tempfile::TempDir;

use crate::shared_snapshots::Regions;
use crate::system::copy_dir;

/// What rewrites an archive.
#[derive(Clone, Copy, Debug)]
enum Upkeep {
    SortLog,
    MakeSnapshot,
    Truncate,
}

impl Upkeep {
    async fn run(self, storage: SharedStorage, at: Ts, temp_dir: &Path) -> Result<(), Failure> {
        let archive = Archive::open(storage, Env::default()).await?;
        let temp_dir = temp_dir.to_owned();
        match self {
            Upkeep::SortLog => {
                compact(&archive, temp_dir, Limits::default(), |_| ()).await?;
            }
            Upkeep::MakeSnapshot => {
                derived_snapshot::make(moment(archive, at).await?, temp_dir, Arc::default())
                    .await?;
            }
            Upkeep::Truncate => {
                let planned =
                    Retention::plan(Timeline::of(archive).await?, Keep::Since(at)).await?;
                planned.carry_out(|| ()).await?;
            }
        }
        Ok(())
    }
}

async fn moment(archive: Archive, at: Ts) -> Result<LogSource, Failure> {
    Ok(LogSource::at(
        Timeline::of(archive).await?,
        pitr_catalog::When::at(at),
    ))
}

/// The storage of a process that ends at its `last` change, before or after that is done. Counts the changes.
fn ending(storage: SharedStorage, last: u64, when: When) -> (SharedStorage, Arc<AtomicU64>) {
    let changes = Arc::new(AtomicU64::new(0));
    let error = |when| Fault::Error(when, StorageErrorKind::InvalidConfig);
    let mut plan = FaultPlan::none();
    for call in [Call::Write, Call::Delete] {
        let counted = changes.clone();
        let is_last = move |_: &str| counted.fetch_add(1, SeqCst) + 1 == last;
        plan = plan.with(Rule::always(call, error(when)).on_names(is_last));
        let counted = changes.clone();
        let is_later = move |_: &str| counted.load(SeqCst) > last;
        plan = plan.with(Rule::always(call, error(When::Before)).on_names(is_later));
    }
    for call in [Call::Read, Call::List] {
        let counted = changes.clone();
        let is_later = move |_: &str| counted.load(SeqCst) >= last;
        plan = plan.with(Rule::always(call, error(When::Before)).on_names(is_later));
    }
    (FaultyStorage::new(storage, plan), changes)
}

/// A truncation that was ended keeps others away for some minutes.
async fn expire_locks(storage: &SharedStorage) {
    for lock in storage.list(TRUNCATING).await.unwrap() {
        storage.delete(&lock.path).await.unwrap();
    }
}

/// An archive with an older snapshot, one that refers to it, and a log that leads on.
struct Prepared {
    regions: Regions,
    at: Ts,
    /// What the cluster showed then: a digest, and the number of keys.
    seen: (String, u64),
    temp_dir: TempDir,
}

impl Prepared {
    fn new() -> Self {
        let mut regions = Regions::new();
        let referring = regions.change(&[3, 4]);
        regions.make(referring);
        let at = regions.change(&[4, 5]);
        regions.stop_log();
        Prepared {
            seen: regions.source.scan_digest(at),
            regions,
            at,
            temp_dir: tempfile::tempdir().unwrap(),
        }
    }

    fn copy(&self) -> (TempDir, SharedStorage) {
        let copy = tempfile::tempdir().unwrap();
        copy_dir(self.regions.archive.dir(), copy.path());
        let storage = open_url(&format!("local://{}", copy.path().display())).unwrap();
        (copy, storage)
    }

    fn temp_dir(&self) -> PathBuf {
        self.temp_dir.path().to_owned()
    }

    /// Reads everything as a restore does.
    async fn assert_restores(&self, storage: &SharedStorage, what: &str) {
        let archive = Archive::open(storage.clone(), Env::default())
            .await
            .unwrap();
        let source = moment(archive, self.at).await.unwrap();
        let verified = pitr_checks::run(source, self.temp_dir(), None, Arc::default()).await;
        let verified = verified.unwrap_or_else(|failure| panic!("{what}: {failure:?}"));
        let restored = (verified.scan_digest, verified.keys);
        assert_eq!(restored, self.seen, "{what}");
    }

    /// Ends the work at each of its changes in turn. Returns how many it has.
    async fn interrupt(&self, upkeep: Upkeep) -> u64 {
        for last in 1.. {
            for when in [When::Before, When::After] {
                let what = format!("{upkeep:?} that ended {when:?} change {last}");
                let (_copy, storage) = self.copy();
                let (dying, changes) = ending(storage.clone(), last, when);
                let ended = upkeep.run(dying, self.at, self.temp_dir.path()).await;
                if changes.load(SeqCst) < last {
                    ended.unwrap_or_else(|failure| panic!("{upkeep:?}: {failure:?}"));
                    return last - 1;
                }
                self.assert_restores(&storage, &what).await;
                expire_locks(&storage).await;
                match upkeep
                    .run(storage.clone(), self.at, self.temp_dir.path())
                    .await
                {
                    Err(failure) if failure.code == Code::SnapshotInTheWay => {}
                    again => again.unwrap_or_else(|failure| panic!("{what}: {failure:?}")),
                }
                if when == When::After {
                    self.assert_restores(&storage, &what).await;
                }
            }
        }
        unreachable!("the numbers do not end")
    }
}

#[test]
fn an_archive_restores_wherever_its_upkeep_was_ended() {
    let prepared = Prepared::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for upkeep in [Upkeep::SortLog, Upkeep::MakeSnapshot, Upkeep::Truncate] {
        let changes = runtime.block_on(prepared.interrupt(upkeep));
        assert!(changes > 0, "{upkeep:?}");
    }
}

#[test]
fn an_archive_restores_after_all_of_its_upkeep_ran_twice_at_a_time() {
    let prepared = Prepared::new();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let (_copy, storage) = prepared.copy();
        let work = [Upkeep::SortLog, Upkeep::MakeSnapshot, Upkeep::Truncate];
        let runs = work.into_iter().cycle().take(2 * work.len());
        let runs = runs.map(async |upkeep| {
            let done = upkeep.run(storage.clone(), prepared.at, prepared.temp_dir.path());
            (upkeep, done.await)
        });
        let ended = futures::future::join_all(runs).await;
        let is_expected = |failure: &Failure| {
            [Code::TruncationRunning, Code::SnapshotInTheWay].contains(&failure.code)
        };
        for (upkeep, done) in &ended {
            let failure = done.as_ref().err();
            assert!(failure.is_none_or(is_expected), "{upkeep:?}: {failure:?}");
        }
        prepared.assert_restores(&storage, "all at a time").await;
    });
}
