//! What a ProtectedCluster depends on, as it was read. [`super::decide`] makes a plan of it.

use jiff::Timestamp;
use pitr_catalog::states::KeepPolicy;
use pitr_failure::{Code, Failure};
use pitr_storage::cloud::CloudAccess;
use pitr_tasks::log::status::{self, TaskReport};
use pitr_tasks::preflight::own_log_backup;
use pitr_tasks::status::protection::Protection;
use pitr_tikv::cluster::{Cluster, members};

use crate::job_state::JobState;
use crate::kinds::Recoverable;
use crate::kinds::protected_cluster::LogWriter;
use crate::objects::pod::StorageAccess;
use crate::problem::Problem;

/// Everything that a plan depends on.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The storage that gets the archive.
    pub storage: Result<Storage, Problem>,
    /// The storage of its second copy, if it has one.
    pub copy: Option<Result<CopyFacts, Problem>>,
    /// The cluster.
    pub cluster: Result<ClusterFacts, Problem>,
    /// Why the processes of a cluster with TLS cannot call each other. Only where sidecars write the log.
    pub certificate_for_sidecars: Result<(), Problem>,
    /// The Job that starts the log. Read before the cluster: a log that it has started is seen there.
    pub start: JobState,
    /// The Deployments of the object.
    pub deployments: Vec<Deployed>,
    /// Names of its CronJobs, and whether each is what was applied.
    pub has_retention_job: bool,
}

/// A storage as the processes get it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Its URL.
    pub url: String,
    /// How pods get into it.
    pub access: StorageAccess,
    /// Whether its Secret has keys that the TiKVs can use. It may only select an identity.
    pub has_keys: bool,
    /// Changes with the URL and with the data of the Secret.
    pub version: String,
    /// What earlier versions of the operator have stored for the same.
    pub former_version: String,
}

/// The storage of a second copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyFacts {
    /// Its URL.
    pub url: String,
    /// How pods reach it.
    pub access: StorageAccess,
    /// The newest point in time that it can restore.
    pub latest: Option<Timestamp>,
}

/// A Deployment that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deployed {
    /// Its name.
    pub name: String,
    /// Whether its pod is ready.
    pub is_ready: bool,
}

/// What the cluster says.
#[derive(Clone, Debug)]
pub struct ClusterFacts {
    /// Ids of the stores of TiKV.
    pub stores: Vec<u64>,
    /// Who can write the log.
    pub writer: Result<LogWriter, Problem>,
    /// The log; `None` if it is not registered.
    pub log: Option<LogFacts>,
    /// Another log of the cluster, which keeps this one from starting.
    pub other_log: Option<String>,
}

/// What is known of a log.
#[derive(Clone, Debug)]
pub struct LogFacts {
    /// Where it is written, without credentials.
    pub storage: String,
    /// Why it was paused, if it is.
    pub paused: Option<String>,
    /// What can be restored.
    pub recoverable: Option<Recoverable>,
    /// The same in words.
    pub sentence: String,
    /// How far the archive is behind the cluster, in seconds.
    pub lag_seconds: f64,
    /// When the newest usable snapshot was taken.
    pub last_snapshot: Option<String>,
    /// When the archive was verified last, and the result.
    pub last_verification: Option<String>,
    /// About how many seconds a restore to the present takes.
    pub restore_seconds: Option<u64>,
    /// Why what is written now is not logged; nothing if it is.
    pub trouble: Option<Problem>,
    /// How the log can crash a store or expose data.
    pub hazard: Option<Problem>,
    /// The policy of long-term states that its archive has stored.
    pub keep_policy: Option<KeepPolicy>,
}

impl ClusterFacts {
    /// Reads what the cluster says about the log with this name.
    pub async fn read(
        cluster: &Cluster,
        task: &str,
        clouds: &CloudAccess,
    ) -> Result<Self, Failure> {
        let stores = cluster.tikv_stores().await?;
        let (answers, log) = tokio::join!(
            own_log_backup::read_all(cluster, &stores),
            LogFacts::read(cluster, task, clouds)
        );
        let (tasks, _) = cluster.tasks.list().await?;
        let mut names = tasks.into_iter().map(|other| other.name);
        Ok(ClusterFacts {
            other_log: names.find(|other| other != task),
            stores: stores.iter().map(|store| store.id).collect(),
            writer: writer(&answers),
            log: log?,
        })
    }
}

/// TiKV writes the log where its own log backup is on, which it is by default. All stores have to be the same.
fn writer(
    answers: &[(String, Result<own_log_backup::OwnLogBackup, String>)],
) -> Result<LogWriter, Problem> {
    let (mut on, mut off) = (Vec::new(), Vec::new());
    for (store, answer) in answers {
        match answer {
            Ok(own) if own.enable => on.push(store.as_str()),
            Ok(_) => off.push(store.as_str()),
            Err(why) => {
                return Err(Problem::new(
                    format!(
                        "cannot determine whether TiKV writes the log: cannot read the configuration of {store}: {why}"
                    ),
                    "make the status address of every TiKV reachable from the operator",
                ));
            }
        }
    }
    match (&on[..], &off[..]) {
        ([], []) => Err(Problem::new("the cluster has no TiKV yet", "start TiKV")),
        (_, []) => Ok(LogWriter::TiKV),
        ([], _) => Ok(LogWriter::Sidecars),
        _ => Err(Problem::new(
            format!(
                "`log-backup.enable` is on at {}, and off at {}",
                on.join(", "),
                off.join(", ")
            ),
            "use the same setting on all TiKVs, and restart those that you change",
        )),
    }
}

impl LogFacts {
    async fn read(
        cluster: &Cluster,
        task: &str,
        clouds: &CloudAccess,
    ) -> Result<Option<Self>, Failure> {
        let stores = members::stores(cluster).await?;
        match status::tasks(cluster, &stores, Some(task), clouds).await {
            Ok(tasks) => Ok(LogFacts::of(&tasks)),
            Err(failure) if failure.code == Code::TaskNotFound => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    fn of(tasks: &[TaskReport]) -> Option<Self> {
        let task = tasks.first()?;
        let protection = Protection::of(tasks, None);
        let window = task.window();
        let verifications = task.archive.verifications.iter();
        let last = verifications.max_by_key(|run| run.at.tso);
        let long_term = task.long_term.long_term.as_ref();
        Some(LogFacts {
            storage: task.storage.clone(),
            paused: task
                .extra_pause_information
                .as_ref()
                .map(|pause| pause.message.clone().unwrap_or_default()),
            recoverable: Recoverable::of(&window),
            sentence: task.window_sentence(),
            lag_seconds: task.lag_seconds,
            last_snapshot: task.archive.snapshots.last().map(|at| at.utc.clone()),
            last_verification: last.map(|run| format!("{}, {}", run.at.utc, run.outcome.as_str())),
            restore_seconds: task.archive.restore_seconds,
            hazard: task
                .hazards
                .first()
                .map(|hazard| Problem::new(&hazard.what, &hazard.action)),
            keep_policy: long_term.map(|report| report.policy.clone()),
            trouble: protection.judge().err().map(Problem::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(answers: &[Result<bool, &str>]) -> Result<LogWriter, Problem> {
        let answer = |(id, answer): (usize, &Result<bool, &str>)| {
            let own = answer.map(|enable| own_log_backup::OwnLogBackup {
                enable,
                max_flush_interval: None,
            });
            (format!("store {id}"), own.map_err(str::to_owned))
        };
        writer(&answers.iter().enumerate().map(answer).collect::<Vec<_>>())
    }

    #[test]
    fn who_writes_the_log_is_decided_by_the_stores_together() {
        assert_eq!(asked(&[Ok(true), Ok(true)]), Ok(LogWriter::TiKV));
        assert_eq!(asked(&[Ok(false)]), Ok(LogWriter::Sidecars));
        let mixed = asked(&[Ok(true), Ok(false)]).unwrap_err();
        assert!(
            mixed.what.contains("on at store 0, and off at store 1"),
            "{mixed:?}"
        );
        let silent = asked(&[Ok(false), Err("connection refused")]).unwrap_err();
        assert!(
            silent
                .what
                .contains("cannot read the configuration of store 1: connection refused"),
            "{silent:?}"
        );
        assert!(asked(&[]).is_err());
    }
}
