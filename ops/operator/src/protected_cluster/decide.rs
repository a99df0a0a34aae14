//! What has to be done for a ProtectedCluster, and what its status says: a function of the facts alone.

use std::time::Duration;

use jiff::Timestamp;
use pitr_notation::time::Schedule;
use pitr_storage::Location;
use serde_json::Value;

use super::facts::{ClusterFacts, CopyFacts, Deployed, Facts, LogFacts, Storage};
use super::long_term;
use crate::conditions::{Finding, Truth, conditions_of};
use crate::job_state::JobState;
use crate::kinds::protected_cluster::LogWriter;
use crate::kinds::{ProtectedCluster, ProtectedClusterSpec, ProtectedClusterStatus};
use crate::objects::job::Command;
use crate::objects::serve::{Serve, Work, service_for_names};
use crate::objects::{Owner, copy, with_digest};
use crate::problem::Problem;

/// What is written now is logged.
pub const PROTECTED: &str = "Protected";
/// There is a moment that can be restored.
pub const RECOVERABLE: &str = "Recoverable";
/// The second copy is at most [`MAX_COPY_LAG`] seconds behind.
pub const COPIED: &str = "Copied";
/// As in the alert.
pub const MAX_COPY_LAG: f64 = 15.0 * 60.0;
/// Seconds for which the Job stays that starts the log. One that failed is repeated afterwards.
const START_JOB_STAYS: u32 = 600;
/// The message of a pause that `spec.paused` asked for: nobody else's is ended.
pub const PAUSED_BY_SPEC: &str = "spec.paused of the ProtectedCluster";

/// What happens to the log in PD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogChange {
    /// It is paused.
    Pause,
    /// Its pause ends.
    Resume,
    /// It is removed, so that it can be started in another storage. That is checked first.
    Stop,
}

/// What has to be done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// A Service that the Deployments need, if they do.
    pub service: Option<Value>,
    /// Objects that have to be so.
    pub apply: Vec<Value>,
    /// Deployments that are not needed any more.
    pub delete_deployments: Vec<String>,
    /// CronJobs that are not needed any more.
    pub delete_cron_jobs: Vec<String>,
    /// Jobs that are in the way of a new one.
    pub delete_jobs: Vec<String>,
    /// What happens to the log.
    pub log: Option<LogChange>,
    /// The new status of the object.
    pub status: ProtectedClusterStatus,
    /// Whether all is as it should be for now.
    pub is_settled: bool,
}

/// The name of the log in PD. No other object has the same, because names in Kubernetes have no underscore.
pub fn task_name(namespace: &str, name: &str) -> String {
    format!("{namespace}_{name}")
}

/// Name of the Job that starts the log with this storage.
pub fn start_job(owner: &Owner, storage: &Storage) -> String {
    owner.name_of(&format!("start-{}", storage.version))
}

/// Name of the CronJob that removes what is too old.
pub fn retention_job(owner: &Owner) -> String {
    owner.cron_job_name("retention")
}

/// Decides.
pub fn plan(
    object: &ProtectedCluster,
    namespace: &str,
    image: &str,
    facts: &Facts,
    now: Timestamp,
) -> Plan {
    let before = object.status.clone().unwrap_or_default();
    let owner = Owner::of(object);
    let task = task_name(namespace, &owner.name);
    let mut plan = Plan {
        status: ProtectedClusterStatus {
            task: Some(task.clone()),
            ..before.clone()
        },
        ..Plan::default()
    };
    let (storage, cluster) = match (&facts.storage, &facts.cluster) {
        (Ok(storage), Ok(cluster)) => (storage, cluster),
        (Err(problem), _) => return plan.unknown(object, "StorageUnknown", problem, now),
        (_, Err(problem)) => return plan.unknown(object, "ClusterUnreachable", problem, now),
    };
    if let (None, Some(other)) = (&cluster.log, &cluster.other_log) {
        plan.delete_deployments = facts
            .deployments
            .iter()
            .map(|deployed| deployed.name.clone())
            .collect();
        let problem = Problem::new(
            format!("the cluster already has the log {other:?}, and can have only one"),
            "delete this object, or stop that log; a log named NAMESPACE_NAME belongs to another ProtectedCluster",
        );
        return plan.conclude(object, Truth::False, "OtherLog", &problem, now);
    }
    // Who writes a log that runs does not change because a store is silent for a moment.
    let writer = match (&cluster.writer, before.written_by) {
        (Ok(writer), _) => *writer,
        (Err(_), Some(known)) if cluster.log.is_some() => known,
        (Err(problem), _) => return plan.unknown(object, "WriterUnknown", problem, now),
    };
    let schedule = match object.spec.schedule().transpose() {
        Ok(schedule) => schedule,
        Err(error) => {
            let next_step = "correct `snapshotSchedule` and `timeZone`";
            let problem = Problem::new(error.to_string(), next_step);
            return plan.unknown(object, "BadSchedule", &problem, now);
        }
    };
    if let Err(problem) = long_term::check_zone(&object.spec) {
        return plan.unknown(object, "BadTimezone", &problem, now);
    }
    if writer == LogWriter::Sidecars && object.spec.cluster.tls_secret.is_some() {
        if let Err(problem) = &facts.certificate_for_sidecars {
            return plan.unknown(object, "BadCertificate", problem, now);
        }
        plan.service = Some(service_for_names(&owner));
    }
    let next_snapshot = schedule.as_ref().and_then(|schedule| schedule.next(now));
    plan.status.next_snapshot = next_snapshot.map(|at| at.to_string());
    plan.status.written_by = Some(writer);
    let pd = object.spec.cluster.pd_addresses(namespace);
    let objects = Objects {
        spec: &object.spec,
        schedule: schedule.as_ref(),
        owner: &owner,
        namespace,
        image,
        pd: &pd,
        storage,
        task: &task,
        writer,
    };
    plan.deploy(&objects, cluster, facts);
    if before.started_with.as_ref() == Some(&storage.former_version) {
        plan.status.started_with = Some(storage.version.clone());
    }
    plan.change_log(&objects, cluster.log.as_ref(), &facts.start);
    plan.describe(object, cluster.log.as_ref(), facts, now);
    plan
}

/// What the manifests are made of.
struct Objects<'a> {
    spec: &'a ProtectedClusterSpec,
    schedule: Option<&'a Schedule>,
    owner: &'a Owner,
    namespace: &'a str,
    image: &'a str,
    pd: &'a [String],
    storage: &'a Storage,
    task: &'a str,
    writer: LogWriter,
}

impl Objects<'_> {
    fn deployments(&self, stores: &[u64]) -> Vec<Value> {
        let serve = Serve {
            image: self.image,
            pd: self.pd,
            storage: &self.storage.access,
            spec: self.spec,
            snapshot_schedule: self.schedule,
            namespace: self.namespace,
        };
        let deployment = |purpose: &str, work| {
            with_digest(serve.deployment(self.owner, &self.owner.name_of(purpose), work))
        };
        let mut all = match self.writer {
            LogWriter::TiKV => vec![deployment("coordinator", Work::Coordinate)],
            LogWriter::Sidecars => stores
                .iter()
                .map(|id| deployment(&format!("store-{id}"), Work::Store(*id)))
                .collect(),
        };
        let workers = self.spec.job_workers.filter(|pods| *pods > 0);
        all.extend(workers.map(|pods| deployment("job-workers", Work::Help(pods))));
        all
    }

    fn command(&self, args: &[&str], needs_cluster: bool) -> Command<'_> {
        Command {
            image: self.image,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            pd: if needs_cluster {
                self.pd.to_vec()
            } else {
                Vec::new()
            },
            storage: &self.storage.access,
            tls_secret: self.spec.cluster.tls_secret.as_deref(),
        }
    }

    fn start(&self) -> Value {
        let source = match self.writer {
            LogWriter::TiKV => "builtin",
            LogWriter::Sidecars => "cdc",
        };
        let mut args = vec![
            "log",
            "start",
            "--task-name",
            self.task,
            "-s",
            &self.storage.url,
            "--source",
            source,
            "--with-snapshot",
        ];
        if self.storage.has_keys {
            args.push("--send-credentials-to-tikv");
        }
        if self.spec.allow_unsafe_version {
            args.push("--allow-unsafe-version");
        }
        if self.spec.allow_plaintext && self.storage.access.master_key.is_none() {
            args.push("--log.crypter.method=plaintext");
        }
        let name = start_job(self.owner, self.storage);
        self.command(&args, true)
            .job(self.owner, &name, Some(START_JOB_STAYS))
    }

    fn retention(&self, log: Option<&LogFacts>) -> Option<Value> {
        let until = format!("--until=-{}", self.spec.retention.as_ref()?);
        let mut command = self.command(
            &["log", "truncate", "-s", &self.storage.url, &until, "--yes"],
            false,
        );
        let stored = log.and_then(|log| log.keep_policy.as_ref());
        command.args.extend(long_term::flags(self.spec, stored));
        // Not all clusters at the same minute.
        let minute = self.owner.uid.bytes().map(u32::from).sum::<u32>() % 60;
        let job = command.cron_job(
            self.owner,
            &retention_job(self.owner),
            &format!("{minute} 3 * * *"),
        );
        Some(with_digest(job))
    }
}

impl Plan {
    fn deploy(&mut self, objects: &Objects<'_>, cluster: &ClusterFacts, facts: &Facts) {
        self.apply = objects.deployments(&cluster.stores);
        // Without an archive, the process would fail and be restarted with ever longer delays.
        let has_archive = cluster.log.is_some() || self.status.started_with.is_some();
        if let (Some(spec), Some(Ok(to)), true) = (&objects.spec.copy, &facts.copy, has_archive) {
            let source = (objects.storage.url.as_str(), &objects.storage.access);
            self.apply.push(with_digest(copy::deployment(
                objects.owner,
                objects.image,
                spec,
                source,
                (&to.url, &to.access),
            )));
        }
        let is_wanted = |name: &str| {
            self.apply
                .iter()
                .any(|wanted| wanted["metadata"]["name"] == name)
        };
        let superfluous = facts
            .deployments
            .iter()
            .filter(|deployed| !is_wanted(&deployed.name));
        self.delete_deployments = superfluous.map(|deployed| deployed.name.clone()).collect();
        match objects.retention(cluster.log.as_ref()) {
            Some(job) => self.apply.push(job),
            None if facts.has_retention_job => {
                self.delete_cron_jobs.push(retention_job(objects.owner))
            }
            None => {}
        }
    }

    /// One step at a time: the next look sees what came of it.
    fn change_log(&mut self, objects: &Objects<'_>, log: Option<&LogFacts>, start: &JobState) {
        let started_with = self.status.started_with.as_deref();
        let wanted = &objects.storage.version;
        let has_changed = started_with.is_some_and(|version| version != wanted);
        let has_moved = |log: &LogFacts| {
            !Location::parse(&objects.storage.url).is_ok_and(|place| place.uri() == log.storage)
        };
        match (log, start) {
            // `log start` gives a running log new credentials, but no other storage.
            (Some(log), JobState::Absent)
                if has_changed && has_moved(log) && objects.writer == LogWriter::TiKV =>
            {
                // A paused one would not be started again.
                self.log = (!objects.spec.paused).then_some(LogChange::Stop);
            }
            (Some(_), JobState::Succeeded(_)) => self.status.started_with = Some(wanted.clone()),
            // Somebody stopped it since.
            (None, JobState::Succeeded(_)) => self
                .delete_jobs
                .push(start_job(objects.owner, objects.storage)),
            (None, JobState::Absent) if !objects.spec.paused => self.apply.push(objects.start()),
            (Some(_), JobState::Absent) if started_with != Some(wanted) => {
                self.apply.push(objects.start())
            }
            _ => {}
        }
        let Some(log) = log else {
            return;
        };
        match &log.paused {
            _ if self.log.is_some() => {}
            None if objects.spec.paused => self.log = Some(LogChange::Pause),
            Some(why) if !objects.spec.paused && why == PAUSED_BY_SPEC => {
                self.log = Some(LogChange::Resume)
            }
            _ => {}
        }
    }

    fn describe(
        &mut self,
        object: &ProtectedCluster,
        log: Option<&LogFacts>,
        facts: &Facts,
        now: Timestamp,
    ) {
        let is_paused = object.spec.paused;
        let status = &mut self.status;
        let mut problem = match &facts.start {
            JobState::Failed(problem) | JobState::Running(Some(problem)) => Some(problem.clone()),
            _ => None,
        };
        let (truth, reason, message) = match log {
            _ if is_paused => (Truth::False, "Paused", "spec.paused is set.".to_owned()),
            None => (
                Truth::False,
                "Starting",
                "The log is being started.".to_owned(),
            ),
            Some(log) => {
                problem = problem
                    .or_else(|| log.trouble.clone().map(|trouble| with_logs(trouble, facts)));
                match &log.trouble {
                    None => (
                        Truth::True,
                        "Logged",
                        "New writes are being logged.".to_owned(),
                    ),
                    Some(trouble) => (Truth::False, "NotLogged", trouble.what.clone()),
                }
            }
        };
        let recoverable = log.and_then(|log| log.recoverable.clone());
        let sentence = log.map_or_else(
            || "Nothing can be restored yet.".to_owned(),
            |log| log.sentence.clone(),
        );
        let mut findings = vec![
            Finding {
                kind: PROTECTED,
                truth,
                reason,
                message,
            },
            Finding {
                kind: RECOVERABLE,
                truth: recoverable.is_some().into(),
                reason: if recoverable.is_some() {
                    "HasArchive"
                } else {
                    "NothingYet"
                },
                message: sentence,
            },
        ];
        let copied = facts
            .copy
            .as_ref()
            .map(|copy| copy_lag(copy, &Owner::of(object), now));
        status.copy_lag = copied.as_ref().and_then(|(lag, _)| lag.map(rounded));
        if let Some((_, trouble)) = copied {
            let (reason, message) = match &trouble {
                None => ("UpToDate", "The second copy is up to date."),
                Some(trouble) => ("Behind", trouble.what.as_str()),
            };
            findings.push(Finding {
                kind: COPIED,
                truth: trouble.is_none().into(),
                reason,
                message: message.to_owned(),
            });
            problem = problem.or(trouble.filter(|_| recoverable.is_some() && !is_paused));
        }
        self.is_settled =
            self.log.is_none() && (is_paused || (truth == Truth::True && recoverable.is_some()));
        status.conditions = conditions_of(object, findings, now);
        status.recoverable = recoverable;
        status.lag = log.map(|log| rounded(log.lag_seconds));
        let takes = log.and_then(|log| log.restore_seconds);
        status.estimated_restore_time = takes.map(|seconds| rounded(seconds as f64));
        status.last_snapshot = log.and_then(|log| log.last_snapshot.clone());
        status.last_verification = log.and_then(|log| log.last_verification.clone());
        let problem = problem
            .or_else(|| log?.hazard.clone())
            .or_else(|| long_term::ignored(&object.spec, log?.keep_policy.as_ref()?));
        status.problem = problem.as_ref().map(|problem| problem.what.clone());
        status.next_step = problem.map(|problem| problem.next_step);
    }

    /// The plan while something cannot be found out: nothing changes, and what was known of the archive stays.
    fn unknown(
        self,
        object: &ProtectedCluster,
        reason: &'static str,
        problem: &Problem,
        now: Timestamp,
    ) -> Self {
        self.conclude(object, Truth::Unknown, reason, problem, now)
    }

    /// The plan of an object that cannot do its work. Whether its archive can be restored is not known then.
    fn conclude(
        mut self,
        object: &ProtectedCluster,
        is_protected: Truth,
        reason: &'static str,
        problem: &Problem,
        now: Timestamp,
    ) -> Self {
        let finding = |kind, truth| Finding {
            kind,
            truth,
            reason,
            message: problem.what.clone(),
        };
        let status = &mut self.status;
        let findings = vec![
            finding(PROTECTED, is_protected),
            finding(RECOVERABLE, Truth::Unknown),
        ];
        status.conditions = conditions_of(object, findings, now);
        status.problem = Some(problem.what.clone());
        status.next_step = Some(problem.next_step.clone());
        self
    }
}

/// The lag of a second copy in seconds, and what is wrong with it.
fn copy_lag(
    copy: &Result<CopyFacts, Problem>,
    owner: &Owner,
    now: Timestamp,
) -> (Option<f64>, Option<Problem>) {
    let lag = match copy {
        Ok(copy) => copy
            .latest
            .map(|latest| now.duration_since(latest).as_secs_f64()),
        Err(problem) => return (None, Some(problem.clone())),
    };
    let what = match lag {
        None => "the second copy cannot restore anything yet",
        Some(lag) if lag > MAX_COPY_LAG => "the second copy is more than 15 minutes behind",
        Some(_) => return (lag, None),
    };
    let next_step = format!("see `kubectl logs deployment/{}`", owner.name_of("copy"));
    (lag, Some(Problem::new(what, next_step)))
}

/// A process that is not ready says why in its log, which helps more than general advice.
fn with_logs(trouble: Problem, facts: &Facts) -> Problem {
    match facts.deployments.iter().find(|deployed| !deployed.is_ready) {
        Some(Deployed { name, .. }) => Problem {
            next_step: format!("see `kubectl logs deployment/{name}`"),
            ..trouble
        },
        None => trouble,
    }
}

/// In whole minutes once it is more than one, so that a status does not change all the time.
fn rounded(seconds: f64) -> String {
    let seconds = seconds.max(0.0) as u64;
    let rounded = if seconds < 60 {
        seconds.next_multiple_of(10)
    } else {
        seconds / 60 * 60
    };
    humantime::format_duration(Duration::from_secs(rounded)).to_string()
}

#[cfg(test)]
mod tests;
