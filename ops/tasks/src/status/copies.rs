//! The state of second copies. The coordinator records that of its own copy in PD ([`COPIES`]`<storage>`), because `status` may have no
//! credentials for it:
//!
//! ```json
//! {"copy":"s3://other/prod","since":470630700887572481,"latest":470630730887572481,"failures":0,"problem":null}
//! ```

use std::fmt;
use std::time::Duration;

use pitr_archive::Env;
use pitr_buckets::storage::uri_of_task;
use pitr_catalog::Timeline;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::ArchiveFacts;
use pitr_storage::Location;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where PD has the records.
pub const COPIES: &str = "/tikv-pitr/v1/copy/";

/// What the process that maintains a copy knows about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    /// Its URL without credentials.
    pub copy: String,
    /// When copying began.
    pub since: u64,
    /// The newest point in time that it can restore.
    pub latest: Option<u64>,
    /// Consecutive passes that failed or were incomplete.
    pub failures: u32,
    /// Why the last one did.
    pub problem: Option<String>,
}

impl CopyRecord {
    /// A copy that begins now.
    pub fn new(copy: String) -> Self {
        CopyRecord {
            copy,
            since: time::local_now().get(),
            latest: None,
            failures: 0,
            problem: None,
        }
    }

    /// The age of its newest point in time. A copy without one lags since it began.
    pub fn lag(&self, now: Ts) -> Duration {
        time::lag(now, Ts::new(self.latest.unwrap_or(self.since)))
    }
}

/// A second copy of an archive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CopyStatus {
    /// Its URL without credentials.
    pub copy: String,
    /// The newest point in time that it can restore; null if there is none.
    pub latest: Option<time::Shown>,
    /// Seconds since then; null if there is none.
    pub lag_seconds: Option<f64>,
    /// Why the last pass failed, or why the copy cannot be read.
    pub problem: Option<String>,
}

impl CopyStatus {
    fn new(copy: String, latest: Option<Ts>, problem: Option<String>, now: Ts) -> Self {
        CopyStatus {
            copy,
            latest: latest.map(time::show),
            lag_seconds: latest.map(|latest| time::lag(now, latest).as_secs_f64()),
            problem,
        }
    }
}

impl fmt::Display for CopyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.latest.as_ref().zip(self.lag_seconds) {
            Some((latest, lag)) => write!(
                f,
                "{}, restorable up to {}, lag {lag:.0} s",
                self.copy,
                latest.to_second()
            )?,
            None => write!(f, "{}, nothing can be restored", self.copy)?,
        }
        self.problem
            .iter()
            .try_for_each(|problem| write!(f, "; {problem}"))
    }
}

/// Stores the record of the copy of an archive.
pub async fn record(cluster: &Cluster, archive: &str, record: &CopyRecord) -> Result<(), Failure> {
    let value = serde_json::to_vec(record).map_err(Failure::internal)?;
    cluster.etcd.put(key(archive), value).await?;
    Ok(())
}

/// The record of the copy of an archive.
pub async fn recorded(cluster: &Cluster, archive: &str) -> Result<Option<CopyRecord>, Failure> {
    let found = cluster.etcd.get(key(archive).as_bytes()).await?;
    Ok(found.and_then(|found| serde_json::from_slice(&found.value).ok()))
}

/// Removes that record, because the archive is no longer copied.
pub async fn forget(cluster: &Cluster, archive: &str) -> Result<(), Failure> {
    if let Some(record) = recorded(cluster, archive).await? {
        cluster.etcd.delete(key(archive).as_bytes()).await?;
        tracing::warn!(
            copy = record.copy,
            "the copy is no longer maintained, because `copy.url` is not set"
        );
    }
    Ok(())
}

/// The recorded copies of the archives of these tasks.
pub async fn of_tasks(
    cluster: &Cluster,
    tasks: Vec<&Task>,
    now: Ts,
) -> Result<Vec<CopyStatus>, Failure> {
    let mut copies = Vec::new();
    for task in tasks {
        let found = recorded(cluster, &uri_of_task(&task.info)).await?;
        copies.extend(found.map(|record| {
            CopyStatus::new(record.copy, record.latest.map(Ts::new), record.problem, now)
        }));
    }
    Ok(copies)
}

/// Reads the copy at `url` itself. Only an invalid URL is a failure.
pub async fn read(
    clouds: &CloudAccess,
    url: &str,
    cluster_id: u64,
    now: Ts,
) -> Result<CopyStatus, Failure> {
    let location = Location::parse(url)?;
    let latest = async {
        let timeline = Timeline::open(clouds.open_existing(&location)?, Env::default()).await?;
        let is_own = timeline
            .info()
            .backup_meta
            .as_ref()
            .is_some_and(|head| head.cluster_id == cluster_id);
        if !is_own || timeline.archive().catalog().copy.is_none() {
            return Err(Failure::new(
                Code::NotACopy,
                "the storage contains no copy of an archive of this cluster",
            ));
        }
        Ok(ArchiveFacts::read(&timeline)
            .await?
            .window()
            .restorable()
            .last()
            .map(|newest| newest.to.ts()))
    };
    Ok(match latest.await {
        Ok(latest) => CopyStatus::new(location.uri(), latest, None, now),
        Err(failure) => CopyStatus::new(location.uri(), None, Some(failure.one_line()), now),
    })
}

/// Fails unless there is a copy, and each one lags by at most `limit`.
pub fn judge(copies: &[CopyStatus], limit: Duration) -> Result<(), Failure> {
    let what = match copies
        .iter()
        .find(|copy| copy.lag_seconds.is_none_or(|lag| lag > limit.as_secs_f64()))
    {
        Some(copy) => format!(
            "a second copy lags by more than {}: {copy}",
            humantime::format_duration(limit)
        ),
        None if copies.is_empty() => "no second copy is known".to_owned(),
        None => return Ok(()),
    };
    Err(Failure::new(Code::LagOverLimit, what)
        .effect("if the archive is lost, recent changes cannot be restored")
        .action("check the log of the process that copies. If that is `archive copy --follow`, specify its copy with `--copy`"))
}

fn key(archive: &str) -> String {
    format!("{COPIES}{archive}")
}
