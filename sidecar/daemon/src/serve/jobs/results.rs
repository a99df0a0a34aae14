//! The results of the jobs that this process runs for a task, and the rule by which one is overdue.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time;
use pitr_tasks::log::job_reports::{JobFailure, JobStatus};

use super::upkeep::Upkeep;

/// A job is overdue after this many failures in a row. Fewer may be a short outage.
const MAX_FAILURES: u32 = 3;

pub(super) struct JobResults {
    /// `None` for the jobs of the coordinator.
    pub store_id: Option<u64>,
    /// What the previous process has recorded. Otherwise a job that crashes its process would never be overdue.
    inherited: Vec<JobStatus>,
    jobs: Mutex<BTreeMap<Upkeep, JobStatus>>,
}

impl JobResults {
    pub fn new(store_id: Option<u64>, inherited: Vec<JobStatus>) -> Self {
        JobResults {
            store_id,
            inherited,
            jobs: Mutex::default(),
        }
    }

    /// Adds a job that is configured.
    pub fn add(&self, work: Upkeep) {
        let inherited = self.inherited.iter().find(|job| job.name == work.label());
        let status = inherited.cloned().unwrap_or_else(|| JobStatus {
            name: work.label().to_owned(),
            store_id: self.store_id,
            ..JobStatus::default()
        });
        self.jobs.lock().insert(work, status);
    }

    /// Stops reporting a job.
    pub fn remove(&self, work: Upkeep) {
        self.jobs.lock().remove(&work);
    }

    /// Notes that an attempt starts at the time `at`.
    pub fn start(&self, work: Upkeep, at: Ts) {
        if let Some(job) = self.jobs.lock().get_mut(&work) {
            job.due_since.get_or_insert_with(|| time::show(at));
        }
    }

    /// Notes the result of an attempt.
    pub fn finish(&self, work: Upkeep, result: &Result<(), Failure>, at: Ts) {
        let mut jobs = self.jobs.lock();
        let Some(job) = jobs.get_mut(&work) else {
            return;
        };

        match result {
            Ok(()) => {
                job.last_success = Some(time::show(at));
                job.failures = 0;
                job.due_since = None;
            }
            Err(failure) => {
                job.last_failure = Some(JobFailure::new(failure, time::show(at)));
                job.failures = job.failures.saturating_add(1);
            }
        }
    }

    /// Returns whether the last attempt of a job has failed.
    pub fn is_failing(&self, work: Upkeep) -> bool {
        let jobs = self.jobs.lock();
        jobs.get(&work).is_some_and(|job| job.failures > 0)
    }

    /// Returns the state of all jobs.
    pub fn statuses(&self, now: Ts) -> Vec<JobStatus> {
        let judge = |(work, job): (&Upkeep, &JobStatus)| {
            let is_late = job
                .due_since
                .as_ref()
                .is_some_and(|since| time::lag(now, since.ts()) > work.time_limit());
            JobStatus {
                overdue: is_late || job.failures >= MAX_FAILURES,
                ..job.clone()
            }
        };
        self.jobs.lock().iter().map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use pitr_failure::Code;

    use super::*;

    const WORK: Upkeep = Upkeep::Retention;

    fn minute(minute: u64) -> Ts {
        Ts::compose(1_800_000_000_000 + minute * 60_000, 0)
    }

    fn started(inherited: Vec<JobStatus>, at: u64) -> JobResults {
        let results = JobResults::new(None, inherited);
        results.add(WORK);
        results.start(WORK, minute(at));
        results
    }

    fn problem(results: &JobResults, at: u64) -> Option<String> {
        let job = results.statuses(minute(at)).remove(0);
        job.overdue.then(|| job.problem())
    }

    #[test]
    fn a_failing_job_is_overdue_after_two_retries_and_until_it_succeeds() {
        let denied = Err(Failure::new(Code::StorageDenied, "cannot delete"));
        let results = started(Vec::new(), 0);
        results.finish(WORK, &denied, minute(0));
        results.finish(WORK, &denied, minute(1));
        assert_eq!(problem(&results, 60), None);

        results.finish(WORK, &denied, minute(2));
        assert!(problem(&results, 2).unwrap().contains("cannot delete"));

        results.finish(WORK, &Ok(()), minute(3));
        let job = results.statuses(minute(10_000)).remove(0);
        assert!(!job.overdue && job.last_failure.is_some());
        assert_eq!(job.last_success, Some(time::show(minute(3))));
    }

    #[test]
    fn a_job_that_never_finishes_is_overdue_even_if_its_process_restarts() {
        let first = started(Vec::new(), 0);
        assert_eq!(problem(&first, 720), None);
        assert!(problem(&first, 721).unwrap().contains("has not finished"));

        let second = started(first.statuses(minute(700)), 720);
        assert!(problem(&second, 721).is_some());
    }
}
