//! Runs the jobs of the archives that are assigned to this process. Processes learn of a new assignment at different times, so each takes a
//! lock in PD first. The lock has the lease of the process's place in the election, and ends with it.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use pitr_authority::election::{BEAT, LEASE};
use pitr_cluster::etcd::{EtcdClient, EtcdError, Lease, LeasedKey, compare};
use pitr_tasks::log::job_reports::lock_key;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};

use super::roles::{self, Assignment, Roles};
use crate::serve::jobs::JobRunner;

/// When a lock is requested again. Only the one process with the assignment does that.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct AssignedJobs {
    pub etcd: Arc<EtcdClient>,
    pub daemon: String,
    pub runner: JobRunner,
    pub roles: watch::Receiver<Roles>,
}

impl AssignedJobs {
    /// Spawns the jobs of each assignment in `running`, until the future is dropped.
    pub async fn spawn_in(mut self, running: &mut JoinSet<()>) {
        let mut archives = BTreeMap::<String, AbortHandle>::new();
        loop {
            // The next assignment of an archive starts after the previous one has released its lock.
            archives.retain(|_, handle| !handle.is_finished());
            let assignments = self.roles.borrow_and_update().assignments.clone();
            for (uri, assignment) in assignments {
                archives
                    .entry(uri.clone())
                    .or_insert_with(|| running.spawn(self.clone().run(uri, assignment)));
            }

            tokio::select! {
                Ok(()) = self.roles.changed() => {}
                Some(_) = running.join_next() => {}
                else => std::future::pending::<()>().await,
            }
        }
    }

    async fn run(mut self, uri: String, assignment: Assignment) {
        let lock = JobLock {
            etcd: self.etcd.clone(),
            key: lock_key(&assignment.task),
            lease: Lease::existing(self.etcd.clone(), assignment.lease, LEASE, Instant::now()),
        };
        let is_withdrawn = |roles: &Roles| roles.assignments.get(&uri) != Some(&assignment);

        let mut has_warned = false;
        while !is_withdrawn(&self.roles.borrow()) {
            // Not cancelled: a write that arrived after the release would block the next process.
            let is_held = lock.acquire(&self.daemon).await.unwrap_or_else(|error| {
                if !has_warned {
                    tracing::warn!(%error, uri, "the background jobs wait for their lock in PD");
                }
                has_warned = true;
                false
            });
            if !is_held {
                sleep(RETRY_INTERVAL).await;
                continue;
            }

            let task = assignment.task.clone();
            tracing::info!(task = task.name, "running the background jobs");
            let jobs = self
                .runner
                .clone()
                .run_for_archive(task, assignment.others.clone())
                .boxed();
            // A panic must not skip the release, or the next process would never get the lock.
            let jobs = AssertUnwindSafe(jobs).catch_unwind();
            tokio::select! {
                biased;
                () = roles::wait_for(&mut self.roles, is_withdrawn) => {}
                () = lock.wait_until_lost() => {}
                // A job has panicked, and may do so again at once.
                () = jobs.map(drop) => sleep(BEAT).await,
            }
        }

        while lock.release().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

struct JobLock {
    etcd: Arc<EtcdClient>,
    key: String,
    /// The election renews it.
    lease: Lease,
}

impl JobLock {
    /// Returns whether this process holds the lock now.
    async fn acquire(&self, daemon: &str) -> Result<bool, EtcdError> {
        if let Some(found) = self.etcd.get(self.key.as_bytes()).await? {
            return Ok(found.lease == self.lease.id());
        }

        let absent = vec![compare::absent(self.key.clone())];
        let taking = LeasedKey::put_if(
            self.lease.clone(),
            self.key.clone(),
            daemon.to_owned(),
            absent,
        );
        Ok(taking.await?.is_some())
    }

    async fn find(&self) -> Result<Option<LeasedKey>, EtcdError> {
        LeasedKey::find(self.lease.clone(), self.key.clone()).await
    }

    /// Also returns if PD has not confirmed the lock for as long as its lease lasts.
    async fn wait_until_lost(&self) {
        let mut deadline = Instant::now() + LEASE;
        loop {
            sleep(BEAT).await;
            let sent_at = Instant::now();
            match timeout_at(deadline, self.find()).await {
                Ok(Ok(Some(_))) => deadline = sent_at + LEASE,
                Ok(Err(_)) if Instant::now() + BEAT < deadline => {}
                _ => return,
            }
        }
    }

    async fn release(&self) -> Result<(), EtcdError> {
        match self.find().await? {
            Some(own) => own.delete().await,
            None => Ok(()),
        }
    }
}
