//! Reports the jobs in a record whose process is gone. No successor has replaced the record, so nobody else can report them as overdue.

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;

use super::record::JobRecord;
use super::status::{JobFailure, JobStatus};

/// Much longer than a restart, and than the ten minutes between two runs of the frequent jobs.
const MAX_SILENCE: Duration = Duration::from_secs(3600);

/// Returns all jobs as overdue, or none while a successor may still take over. `key` is that of the record in PD.
pub(super) fn overdue_jobs(record: &JobRecord, key: &str, now: Ts) -> Vec<JobStatus> {
    let activities = record.jobs.iter().filter_map(last_activity);
    let since = activities.max().unwrap_or(Ts::new(record.start_ts));
    if time::lag(now, since) <= MAX_SILENCE {
        return Vec::new();
    }

    let what = format!(
        "no process has reported this or any other job of the archive since {}",
        time::show(since).to_second()
    );
    let action = format!(
        "restart the `serve` that ran on host {} with all of its settings. \
         If this is intended, delete the key {key} from PD's etcd",
        record.settings.host
    );
    let failure = Failure::new(Code::BadConfig, what).action(action);
    let failure = JobFailure::new(&failure, time::show(now));

    let as_overdue = |job: &JobStatus| JobStatus {
        last_failure: Some(failure.clone()),
        failures: job.failures.max(1),
        overdue: true,
        ..job.clone()
    };
    record.jobs.iter().map(as_overdue).collect()
}

fn last_activity(job: &JobStatus) -> Option<Ts> {
    let failed_at = job.last_failure.as_ref().map(|failure| &failure.at);
    [job.last_success.as_ref(), job.due_since.as_ref(), failed_at]
        .into_iter()
        .flatten()
        .map(time::Shown::ts)
        .max()
}
