//! The rule for commands about the present: they wait until the archive covers the time of the call.
//!
//! | The log | `log flush` | `keep NAME` | a search for an accident |
//! |---|---|---|---|
//! | reaches that time | succeeds | pins that time | reads all of the log |
//! | runs, but does not reach it | fails | fails | warns |
//! | has [ended](Present::ended) | fails | pins the end, and warns | warns |
//!
//! With the source cluster, PD supplies the time and the stores are asked to flush. Without it, the local clock and the archive must
//! suffice, and a wait fails if the archive shows that this clock is slow. The checkpoint in the archive has to cover the time, and so has
//! that in PD if it is known. Restores and other readers never wait.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_authority::process::ProcessName;
use pitr_catalog::{When, lineage};
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_format::{Class, Ts};
use pitr_notation::time::{self, Point};
use pitr_tikv::cluster::{Cluster, flush};
use tokio::time::{Instant, sleep, timeout};

/// Without PD, a log that ends longer ago counts as ended. By default, stores flush at least every 3 minutes.
const MAX_RUNNING_LAG: Duration = Duration::from_secs(5 * 60);
/// How far the local clock may be behind that of PD.
const CLOCK_MARGIN_MS: u64 = 500;
/// How long a wait continues without a coordinator, which may be restarting or handing over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// PD only shortens a wait, so it must not prolong one.
const PD_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_POLL: Duration = Duration::from_millis(200);
const MAX_POLL: Duration = Duration::from_secs(2);
const NOT_RUNNING: &str = "its log or `serve` is not running";

/// The time of a call, and the log that has yet to reach it.
pub struct Present {
    /// Everything that was committed before the call is at or before this time.
    pub at: Ts,
    archive: Archive,
    /// The cluster that writes the archive, and the name of its task.
    source: Option<(Cluster, String)>,
    end_reason: Option<&'static str>,
    is_by_local_clock: bool,
}

/// Returns whether a search up to `until` may need changes that the archive lacks. `latest` means whatever the archive has.
pub fn is_needed(archive: &Archive, until: &When) -> bool {
    archive.info.backup_meta.is_some()
        && until.point != Some(Point::Latest)
        && until.fixed().is_none_or(|at| !covers(archive, at))
}

impl Present {
    /// The present by the local clock.
    pub fn of_archive(archive: &Archive) -> Self {
        Present {
            at: local_present(),
            archive: archive.clone(),
            source: None,
            end_reason: why_ended(archive),
            is_by_local_clock: true,
        }
    }

    /// The present by the clock of a cluster. Fails unless that is the source of the archive.
    pub async fn of_cluster(archive: &Archive, cluster: &Cluster) -> Result<Self, Failure> {
        let (info, id) = (&archive.info, cluster.pd.cluster_id());
        if info.backup_meta.as_ref().map(|meta| meta.cluster_id) != Some(id) {
            let what = format!("the storage has no log of cluster {id}");
            return Err(Failure::new(Code::OtherClustersArchive, what)
                .at(&info.uri)
                .effect("no flush was requested")
                .action("specify the PD of the source with `-u`, and the URL under which this machine reads its archive with `-s`"));
        }

        let (at, (tasks, _)) = (cluster.now().await?, cluster.tasks.list().await?);
        // This machine may reach the archive under another URL than the stores do.
        let claim = archive.claim().filter(|_| why_unwritten(archive).is_none());
        let is_writer = |task: &Task| {
            lineage::writes_to(&task.info, &info.uri)
                || claim.is_some_and(|claim| claim.task == task.name)
        };
        let task = tasks.iter().find(|task| is_writer(task));
        let end_reason = match task {
            Some(task) => (task.end_ts() < at).then_some("its task has reached its end time"),
            None if tasks.is_empty() => Some("its log was stopped"),
            None => why_ended(archive),
        };
        Ok(Present {
            at,
            archive: archive.clone(),
            source: task.map(|task| (cluster.clone(), task.name.clone())),
            end_reason,
            is_by_local_clock: false,
        })
    }

    /// Returns whether a wait for `at` relies on the clock of this machine, which may be behind that of the cluster.
    pub fn depends_on_local_clock(&self, at: Ts) -> bool {
        self.is_by_local_clock && at >= self.at
    }

    /// Gives a `serve` that has just stopped the time to start again, before its log counts as [ended](Present::ended).
    pub async fn allow_restart(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        while self.is_by_local_clock
            && self.end_reason == Some(NOT_RUNNING)
            && !is_old(&self.archive)
            && began.elapsed() < HANDOVER_TIMEOUT
        {
            sleep(MAX_POLL / 2).await;
            let archive = &self.archive;
            self.archive = Archive::open(archive.storage().clone(), archive.env().clone()).await?;
            self.end_reason = why_ended(&self.archive);
        }
        Ok(())
    }

    /// Returns where and why the archive ends, if waiting is of no use.
    pub fn ended(&self) -> Option<Failure> {
        self.end_reason.map(|reason| behind(&self.archive, reason))
    }

    /// Waits until the archive covers `at`, and returns its checkpoint. Fails with [`Code::ArchiveBehind`] after `limit`, or as soon as
    /// the log is known not to advance.
    pub async fn wait(&self, at: Ts, limit: Duration) -> Result<Ts, Failure> {
        if let Some(failure) = self.ended() {
            return Err(failure);
        }
        tokio::select! {
            biased;
            reached = Box::pin(self.poll(at, limit)) => reached,
            never = Box::pin(self.request_flushes(at)) => match never {},
        }
    }

    async fn poll(&self, at: Ts, limit: Duration) -> Result<Ts, Failure> {
        let (began, mut archive) = (Instant::now(), self.archive.clone());
        let mut last_running = began;
        loop {
            if self.depends_on_local_clock(at) && end_of(&archive) > local_present() {
                let reason = "the clock of this machine is behind that of the cluster; add `-u`";
                return Err(behind(&archive, reason));
            }
            if covers(&archive, at)
                && let Some(own) = self.source_checkpoint().await.filter(|own| *own >= at)
            {
                let sealed = sealing_until(&archive).unwrap_or(Ts::MAX);
                return Ok(end_of(&archive).min(own).min(sealed));
            }
            let reason = match self.source {
                Some(_) => why_unwritten(&archive),
                None => why_ended(&archive),
            };
            if reason.is_none() {
                last_running = Instant::now();
            }
            if let Some(reason) = self.why_task_is_idle().await {
                return Err(behind(&archive, reason));
            }
            if began.elapsed() >= limit || last_running.elapsed() >= HANDOVER_TIMEOUT {
                let subject = if covers(&archive, at) {
                    "the checkpoint of this cluster"
                } else {
                    "it"
                };
                let (at, seconds) = (time::line(at), limit.as_secs());
                let late = format!("{subject} has not reached {at} within {seconds} s");
                return Err(behind(&archive, reason.unwrap_or(&late)));
            }
            sleep((began.elapsed() / 20).clamp(MIN_POLL, MAX_POLL)).await;
            match Archive::open(archive.storage().clone(), archive.env().clone()).await {
                Ok(current) => {
                    // TiDB may advance a log whose `serve` was stopped.
                    if current.info.log_max > archive.info.log_max {
                        last_running = Instant::now();
                    }
                    archive = current;
                }
                Err(error) if error.class() == Class::Retry && began.elapsed() < limit => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The checkpoint in the archive has no checksum, and the original keeps raising it if this cluster is a clone.
    async fn source_checkpoint(&self) -> Option<Ts> {
        match &self.source {
            Some((cluster, task)) => timeout(PD_TIMEOUT, cluster.tasks.global_checkpoint(task))
                .await
                .ok()?
                .ok()?,
            None => Some(Ts::MAX),
        }
    }

    async fn why_task_is_idle(&self) -> Option<&'static str> {
        let (cluster, name) = self.source.as_ref()?;
        let found = timeout(PD_TIMEOUT, cluster.tasks.find(name)).await.ok()?;
        match found.ok()? {
            Some((task, _)) => task.paused.then_some("its task is paused"),
            None => Some("its log was stopped"),
        }
    }

    async fn request_flushes(&self, at: Ts) -> Infallible {
        let Some((cluster, task)) = &self.source else {
            match pending::<Infallible>().await {}
        };
        flush::repeat(|| async {
            // Once PD has the checkpoint, it reaches the archive without another flush.
            let checkpoint = cluster.tasks.global_checkpoint(task).await;
            checkpoint.is_ok_and(|it| it >= Some(at)) || flush::request(cluster, Some(task)).await
        })
        .await
    }
}

fn local_present() -> Ts {
    Ts::compose(time::local_now().physical_ms() + CLOCK_MARGIN_MS, 0)
}

fn covers(archive: &Archive, at: Ts) -> bool {
    archive.info.log_max >= Some(at) && sealing_until(archive).is_none_or(|sealed| sealed >= at)
}

/// Returns the newest seal while `serve` seals the log. Another advancer may publish a later checkpoint, which can lack a commit.
fn sealing_until(archive: &Archive) -> Option<Ts> {
    let seals = &archive.catalog().seals;
    let is_by_stores = archive.claim().is_some_and(|claim| claim.by_stores);
    (is_by_stores && !seals.is_empty() && why_unwritten(archive).is_none()).then_some(seals.until)
}

fn end_of(archive: &Archive) -> Ts {
    archive.info.log_max.unwrap_or(archive.info.log_min())
}

fn why_ended(archive: &Archive) -> Option<&'static str> {
    why_unwritten(archive).or(is_old(archive).then_some("its log has ended, or is far behind"))
}

fn is_old(archive: &Archive) -> bool {
    time::lag(time::local_now(), end_of(archive)) > MAX_RUNNING_LAG
}

/// The archive of BR has no claim, so only its age shows that it has ended.
fn why_unwritten(archive: &Archive) -> Option<&'static str> {
    if archive.catalog().copy.is_some() {
        return Some("it is a copy");
    }
    if archive.closed_at().is_some() {
        return Some("it was closed");
    }
    let claim = archive.claim()?;
    let holder = serde_json::from_str::<ProcessName>(&claim.holder);
    (claim.released || holder.is_ok_and(|holder| holder.is_dead())).then_some(NOT_RUNNING)
}

fn behind(archive: &Archive, reason: &str) -> Failure {
    let end = time::line(end_of(archive));
    let what = format!("the archive ends at {end}: {reason}");
    Failure::new(Code::ArchiveBehind, what).at(&archive.info.uri)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use pitr_catalog::{catalog, holds};
    use pitr_storage::fault::{self, Call, Fault, FaultPlan, FaultyStorage, Rule};
    use pitr_storage::{SharedStorage, StorageErrorKind};

    use super::*;
    use crate::{fixture, pinning};

    const LIMIT: Duration = Duration::from_secs(240);
    const HOUR_MS: u64 = 3_600_000;

    async fn ending_at(end: Ts) -> Archive {
        let storage = fixture::log(end.earlier(2 * HOUR_MS), true, Default::default()).await;
        fixture::set_checkpoint(&storage, end).await;
        catalog::open(&storage).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flush_that_ends_before_the_call_does_not_end_the_wait() {
        let archive = ending_at(time::local_now()).await;
        let present = Present::of_archive(&archive);
        let flushing = async {
            for checkpoint in [present.at.prev(), present.at] {
                fixture::set_checkpoint(archive.storage(), checkpoint).await;
                sleep(Duration::from_secs(180)).await;
            }
        };
        let (reached, ()) = tokio::join!(present.wait(present.at, LIMIT), flushing);
        assert_eq!(reached, Ok(present.at));
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_for_an_old_archive_or_by_a_wrong_clock() {
        let now = time::local_now().physical_ms();
        for (end, reason) in [(now - HOUR_MS, "has ended"), (now + HOUR_MS, "clock")] {
            let end = Ts::compose(end, 0);
            let (present, began) = (Present::of_archive(&ending_at(end).await), Instant::now());
            let what = present.wait(present.at, LIMIT).await.unwrap_err().what;
            assert!(what.contains(reason), "{what}");
            assert!(what.contains(&end.to_string()), "{what}");
            assert_eq!(began.elapsed(), Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_clock_fails_the_wait_although_the_log_runs() {
        let now = time::local_now();
        let ahead = Ts::compose(now.physical_ms() + HOUR_MS, 0);
        for first in [now, ahead] {
            let archive = ending_at(first).await;
            let present = Present::of_archive(&archive);
            fixture::set_checkpoint(archive.storage(), ahead).await;

            assert!(present.ended().is_none());
            let what = present.wait(present.at, LIMIT).await.unwrap_err().what;
            assert!(what.contains("clock"), "{what}");
            assert!(present.wait(now, LIMIT).await.is_ok());
        }
    }

    #[tokio::test]
    async fn only_a_search_beyond_the_archive_needs_the_present() {
        let end = time::local_now();
        let archive = ending_at(end).await;
        assert!(is_needed(&archive, &When::given(None)));
        assert!(is_needed(&archive, &When::at(end.next())));
        assert!(!is_needed(&archive, &When::at(end)));
        assert!(!is_needed(&archive, &When::given(Some(Point::Latest))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pin_exists_during_the_wait_and_not_after_its_failure() {
        let archive = ending_at(time::local_now()).await;
        let present = Present::of_archive(&archive);
        let pins = async || {
            let current = catalog::open(archive.storage()).await.unwrap();
            holds::list(&current).await.unwrap().len()
        };
        let wait = async |at| {
            assert_eq!(pins().await, 1);
            present.wait(at, LIMIT).await.map(drop)
        };
        let kept = pinning::keep_ahead(&archive, "upgrade", present.at, wait).await;
        assert_eq!(kept.unwrap_err().code, Code::ArchiveBehind);
        assert_eq!(pins().await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_neither_removes_nor_reports_the_pin_of_another_command() {
        for waits_in_vain in [false, true] {
            let end = time::local_now();
            let archive = ending_at(end).await;
            let (present, earlier) = (Present::of_archive(&archive), end.earlier(HOUR_MS));
            let current = async || catalog::open(archive.storage()).await.unwrap();
            let wait = async |at| {
                holds::release(&current().await, "accident").await?;
                holds::keep_log(&current().await, "accident", earlier).await?;
                if !waits_in_vain {
                    fixture::set_checkpoint(archive.storage(), at).await;
                }
                present.wait(at, LIMIT).await.map(drop)
            };

            let kept = pinning::keep_ahead(&archive, "accident", present.at, wait).await;

            assert!(kept.is_err());
            let pins = holds::list(&current().await).await.unwrap();
            assert_eq!(
                Vec::from_iter(pins.iter().map(|pin| pin.at.ts())),
                [earlier]
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_removes_no_pin_that_it_cannot_read() {
        let end = time::local_now();
        let plain = ending_at(end).await;
        let faulty = FaultyStorage::new(plain.storage().clone(), FaultPlan::none());
        let storage: SharedStorage = faulty.clone();
        let archive = catalog::open(&storage).await.unwrap();
        let (present, earlier) = (Present::of_archive(&archive), end.earlier(HOUR_MS));
        let current = async || catalog::open(plain.storage()).await.unwrap();
        let wait = async |at| {
            holds::release(&current().await, "accident").await?;
            holds::keep_log(&current().await, "accident", earlier).await?;
            let denied = Fault::Error(fault::When::Before, StorageErrorKind::PermissionDenied);
            faulty.set_plan(FaultPlan::none().with(Rule::always(Call::List, denied)));
            present.wait(at, LIMIT).await.map(drop)
        };

        let kept = pinning::keep_ahead(&archive, "accident", present.at, wait).await;

        assert!(kept.is_err());
        let pins = holds::list(&current().await).await.unwrap();
        assert_eq!(
            Vec::from_iter(pins.iter().map(|pin| pin.at.ts())),
            [earlier]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_requests_far_fewer_flushes_than_would_pause_a_task() {
        let requests = Cell::new(0);
        let request = || async {
            requests.set(requests.get() + 1);
            true
        };
        let _ = timeout(100 * LIMIT, flush::repeat(request)).await;
        assert!((2..=6).contains(&requests.get()));
    }
}
