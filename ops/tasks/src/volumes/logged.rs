//! Whether the contents of a logged volume are retained for as long as its metadata.

use std::fmt;
use std::time::Duration;

use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use pitr_buckets::storage::quoted;
use pitr_cluster::tasks::Task;
use pitr_failure::{Advice, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::{ranges, time};
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::kept::{KeptContents, Reach};
use pitr_tikv::juicefs::{self, MetadataUrls, Setting, ownership};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use super::{LogReach, logs, metadata_only, reach_of};
use crate::log::status::TaskReport;

/// The number of buckets that are queried concurrently.
const BUCKETS_AT_A_TIME: usize = 16;
/// How long `status` waits for all volumes. It exceeds the limits of the search and of one bucket together.
const STATUS_LIMIT: Duration = Duration::from_secs(20);

/// Who is responsible for the contents of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The volume deletes its own contents, so its trash or its bucket must retain them.
    Owner,
    /// The volume deletes its own contents, and the user has chosen to protect only its metadata.
    MetadataOnly,
    /// It is a restored copy, and the original deletes the contents.
    Copy,
}

impl Role {
    pub(super) async fn of(
        cluster: &Cluster,
        path: &str,
        setting: &Setting,
        now: Ts,
    ) -> Result<Self, Failure> {
        Ok(if ownership::is_guarded(cluster, path, now).await? {
            Role::Copy
        } else if metadata_only::is_chosen(cluster, path, setting).await? {
            Role::MetadataOnly
        } else {
            Role::Owner
        })
    }
}

/// A JuiceFS volume in a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct LoggedVolume {
    /// Its path in the metadata URL.
    pub path: String,
    /// Who is responsible for its contents.
    pub role: Role,
    /// For how long deleted contents can come back.
    pub contents: KeptContents,
    /// The earliest time whose files can be restored with their contents; null for a copy, or if nothing can be restored yet.
    pub files_restorable_from: Option<time::Shown>,
    /// Why the contents are retained too briefly for the archive; null if they are not, or if its role makes that irrelevant.
    pub warning: Option<String>,
    /// For how long they are needed.
    #[serde(skip)]
    pub reach: Reach,
    /// Contents that were in use at this time or later still exist.
    #[serde(skip)]
    retained_from: Ts,
}

/// A volume whose files would be restored without their contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeFault {
    /// The volume, and for how long its contents are retained.
    pub reason: String,
    /// The ways to retain them.
    pub action: Advice,
}

impl LoggedVolume {
    /// Returns why it leaves the cluster unprotected, if it does.
    pub fn fault(&self, urls: &MetadataUrls) -> Option<VolumeFault> {
        let warning = self.warning.as_ref()?;
        Some(VolumeFault {
            reason: format!("JuiceFS volume {:?}: {warning}", self.path),
            action: self.action(urls),
        })
    }

    /// Returns the ways to retain its contents.
    pub(crate) fn action(&self, urls: &MetadataUrls) -> Advice {
        let url = urls.of(&self.path);
        let days = self.reach.days() + 1;
        let volume = quoted(&self.path);
        advice![
            "run `juicefs config {url} --trash-days {days}`, or enable versioning in the bucket. To protect only the metadata, run ",
            command!["volumes", Cluster, "--metadata-only {volume}"]
        ]
    }

    async fn read(
        cluster: &Cluster,
        path: String,
        reach: Reach,
        now: Ts,
        clouds: &CloudAccess,
    ) -> Result<Option<Self>, Failure> {
        let stored = juicefs::setting_value(cluster, &path, now).await?;
        let setting = stored.and_then(|value| Setting::parse(&value).ok());
        let Some(setting) = setting.filter(Setting::has_bucket) else {
            return Ok(None);
        };
        let role = Role::of(cluster, &path, &setting, now).await?;
        let contents = KeptContents::of_setting(&setting, clouds).await;
        let (key, end) = ranges::of_key(&juicefs::setting_key(&path));
        let written = cluster.kv().written_since(key, end, Ts::ZERO, &[]).await?;
        let configured_at = written.and_then(|written| written.commit_ts);
        Ok(Some(LoggedVolume {
            warning: contents.warning(reach).filter(|_| role == Role::Owner),
            retained_from: contents.retained_from(now, configured_at.unwrap_or(now)),
            files_restorable_from: None,
            path,
            role,
            contents,
            reach,
        }))
    }

    /// Sets the earliest restorable time, which also depends on where the archives begin.
    pub(crate) fn limit_to_archives(&mut self, registered: &[Task], tasks: &[TaskReport]) {
        let keys = juicefs::range_of(&self.path);
        let has_volume = |report: &&TaskReport| {
            let mut tasks = registered.iter();
            tasks.any(|task| task.name == report.name && ranges::overlap(&task.ranges, &keys))
        };
        let windows = tasks.iter().filter(has_volume);
        let starts = windows.filter_map(|task| Some(task.archive.recoverable.as_ref()?.from.ts()));
        if self.role != Role::Copy {
            let from = starts.min().map(|start| start.max(self.retained_from));
            self.files_restorable_from = from.map(time::show);
        }
    }
}

#[cfg(test)]
impl LoggedVolume {
    /// A volume with a trash of eight days, in a bucket without versioning.
    pub(crate) fn example(restorable_from: time::Shown, warning: Option<&str>) -> Self {
        LoggedVolume {
            path: "vol".to_owned(),
            role: Role::Owner,
            contents: KeptContents {
                trash_days: 8,
                keeps_deleted: Some(false),
                kept_days: None,
                problem: None,
            },
            retained_from: restorable_from.ts(),
            files_restorable_from: Some(restorable_from),
            warning: warning.map(str::to_owned),
            reach: Reach::Retention(Duration::from_hours(7 * 24)),
        }
    }
}

impl fmt::Display for LoggedVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.role == Role::Copy {
            let volume = quoted(&self.path);
            let own = command!["volumes own", Cluster, "--volume {volume}"];
            return write!(
                f,
                "a restored copy, which deletes no contents and never empties its trash. If it replaces the original, run {own}"
            );
        }
        if self.role == Role::MetadataOnly {
            f.write_str("only its metadata is protected, as requested; ")?;
        }
        if let Some(from) = &self.files_restorable_from {
            write!(f, "files can be restored from {} on; ", from.to_second())?;
        }
        self.contents.fmt(f)
    }
}

/// Returns the volumes of the running tasks, or of the one that is `wanted`. The error is the reason why they are unknown.
pub async fn of_tasks(
    cluster: &Cluster,
    registered: &[Task],
    wanted: Option<&str>,
    now: Ts,
    clouds: &CloudAccess,
) -> Result<Vec<LoggedVolume>, String> {
    let mut tasks = registered.to_vec();
    tasks.retain(|task| {
        let has_ended = (1..now.get()).contains(&task.info.end_ts);
        !has_ended && wanted.is_none_or(|name| name == task.name)
    });
    let reading =
        async { contents_in(cluster, &logs(cluster, &tasks, now).await?, now, clouds).await };
    timeout(STATUS_LIMIT, Box::pin(reading))
        .await
        .map_err(|_| "the cluster does not respond".to_owned())?
        .map_err(|failure| failure.what)
}

/// Asks the buckets of the volumes in logs that need not exist yet.
pub(crate) async fn contents_in(
    cluster: &Cluster,
    logs: &[LogReach],
    now: Ts,
    clouds: &CloudAccess,
) -> Result<Vec<LoggedVolume>, Failure> {
    let ranges: Vec<_> = logs.iter().flat_map(|(ranges, _)| ranges.clone()).collect();
    let mut reading = Vec::new();
    for path in juicefs::volumes(cluster, &ranges, now).await? {
        if let Some(reach) = reach_of(&path, logs) {
            reading.push(LoggedVolume::read(cluster, path, reach, now, clouds));
        }
    }
    let found: Vec<_> = iter(reading)
        .buffered(BUCKETS_AT_A_TIME)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}
