//! The findings about a task. Each has one severity, one description and one action.

use std::fmt;
use std::iter::once;
use std::time::Duration;

use humantime::format_duration;
use pitr_buckets::storage::quoted;
use pitr_catalog::states::StateReport;
use pitr_coordinator::leadership::PauseCause;
use pitr_failure::{Advice, Argument, Code, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_reader::DamagedSnapshot;
use pitr_reader::br::BrWindow;
use pitr_recovery_window::Defect;
use pitr_recovery_window::check_ages::LateCheck;
use pitr_recovery_window::last_runs::LastRun;
use pitr_retention::pinned::PinnedData;
use pitr_tikv::cluster::pause_key::Pause;
use pitr_tikv::cluster::task_state::{HeldBy, TaskOnStore};

use super::facts::TaskFacts;
use crate::log::job_reports::{JobSettings, JobStatus, SNAPSHOT_JOB};
use crate::log::new_credentials::OTHER_CREDENTIALS;
use crate::log::reason::{Reason, StorageFault};
use crate::log::status::StoreError;
use crate::preflight::hazards::Hazard;
use crate::volumes::logged::VolumeFault;

/// The number of stores that a description names.
const NAMED_STORES: usize = 3;

/// What a finding means for the protection of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It is protected, but something needs attention.
    Warning,
    /// New writes are not protected: not yet, on request, or because of another `serve` process.
    Waiting,
    /// Something is known to be wrong, or a doubt is not being settled.
    Fault,
}

/// A finding about a task.
#[derive(Clone, Debug)]
pub enum Cause<'a> {
    /// The log has reached its end time.
    Finished,
    /// GC has passed the checkpoint of a paused task.
    HistoryLost,
    /// The task has a pause key; `None` if its value could not be read.
    Paused(Option<&'a Pause>),
    /// `serve` has paused the task for a few seconds, so that the stores load it again.
    Reloading,
    /// A store has recorded an error in PD.
    Failed {
        /// The error.
        error: &'a StoreError,
        /// How many other stores have recorded one.
        others: usize,
    },
    /// Sidecars wait for a restore by BR.
    WaitsForRestore(Vec<&'a TaskOnStore>),
    /// No store can be reached.
    ClusterDown(Vec<&'a TaskOnStore>),
    /// Some stores cannot be reached.
    StoresDown(Vec<&'a TaskOnStore>),
    /// Some stores cannot be reached, and the checkpoint has stopped.
    StoresBlock(Vec<&'a TaskOnStore>),
    /// TiKV writes the log, but nothing advances its checkpoint.
    NoCoordinator,
    /// Nothing captures these stores.
    NoSidecar(Vec<&'a TaskOnStore>),
    /// The sidecars of other stores capture these.
    CapturedRemotely(Vec<&'a TaskOnStore>),
    /// A writer of the log fails.
    Failing {
        /// Their stores; empty for the process that judges.
        stores: Vec<&'a TaskOnStore>,
        /// The first failure, as [`one_line`](pitr_failure::Failure::one_line) formats it.
        reason: &'a str,
        /// Whether retries cannot help.
        is_broken: bool,
    },
    /// The process has not read the archive yet.
    Loading,
    /// The task has been loading for longer than the lag limit.
    LoadHangs(Duration),
    /// The checkpoint is too old.
    Lag {
        /// Its age.
        seconds: f64,
        /// The limit.
        limit: Duration,
        /// What blocks it, if that is known.
        held_by: Option<&'a HeldBy>,
    },
    /// The log has no checkpoint yet.
    FirstFlush,
    /// The archive cannot be read.
    UnreadableArchive(&'a str),
    /// PD has a checkpoint, but the archive has none.
    CheckpointLost,
    /// The log needs a snapshot, and none was taken yet.
    NoSnapshot(&'a Defect),
    /// That snapshot fails.
    FirstSnapshotFails(&'a str),
    /// A later snapshot fails.
    SnapshotFails(&'a str),
    /// A restore of the latest state is refused.
    Refused(&'a Defect),
    /// A restore of the latest state differs from the cluster.
    Inexact(&'a Defect),
    /// A restore of the latest state has no proof yet, and `serve` is within its deadline for one.
    Settling(&'a Defect),
    /// A restore of the latest state has no proof, and none is to be expected.
    Unproven(&'a Defect),
    /// Only BR restores the latest state exactly, because a DDL statement has run since the last snapshot.
    OnlyBr,
    /// A restore of the latest state needs SQL that rebuilds indexes.
    IndexRepair,
    /// The full backups of BR need attention.
    BrBackups(&'a BrWindow),
    /// The last verification failed.
    VerificationFailed(&'a LastRun),
    /// The last verification failed, and a snapshot was taken since, so that later times do not depend on what it read.
    EarlierVerificationFailed(&'a LastRun),
    /// The log was found to differ from the cluster, at times that are still within it.
    Difference(&'a str),
    /// A background job keeps failing, or hangs.
    JobOverdue(&'a JobStatus),
    /// A background job refuses to run until the user changes the settings.
    JobRefused(&'a JobStatus),
    /// The last result of a check is older than promised.
    LateCheck(&'a LateCheck),
    /// The archive records a second copy, at this URL, that no `serve` is configured for.
    CopyNotMade(&'a str),
    /// A snapshot cannot be used.
    DamagedSnapshot(&'a DamagedSnapshot),
    /// Long-term states need a missing or damaged object.
    DamagedStates {
        /// The oldest of them.
        oldest: &'a StateReport,
        /// Their number.
        count: usize,
    },
    /// The index of the long-term states cannot be read.
    UnreadableStates(&'a str),
    /// Objects are lost that only earlier points in time need.
    EarlierLoss,
    /// Processes with `-s` for the archive have different settings.
    Conflict(&'a str),
    /// The task lacks the credentials or an option of a `serve`, as [`one_line`](pitr_failure::Failure::one_line) formats that.
    SettingsNotApplied(&'a str),
    /// Pins retain data outside the retention period.
    Pinned(&'a PinnedData),
    /// This process cannot read the archive, and so records no change that bypasses the log.
    OlderServe(&'a str),
    /// The task can crash a store or expose data.
    Unsafe(&'a Hazard),
    /// The files of a JuiceFS volume would be restored without their contents.
    VolumeContents(&'a VolumeFault),
}

impl Cause<'_> {
    /// Returns its name in metrics.
    pub fn name(&self) -> &'static str {
        self.class().0
    }

    /// Returns what it means for the protection of the data.
    pub fn severity(&self) -> Severity {
        self.class().1
    }

    /// Returns whether new writes are protected in spite of it.
    pub fn is_warning(&self) -> bool {
        self.severity() == Severity::Warning
    }

    fn class(&self) -> (&'static str, Severity) {
        use Severity::{Fault, Waiting, Warning};
        match self {
            Cause::Finished => ("finished", Waiting),
            Cause::HistoryLost => ("history_lost", Fault),
            // The name stays the same while TiKV pauses a failing log and `serve` resumes it.
            Cause::Paused(Some(pause)) if is_retried(pause) => ("failing", Fault),
            Cause::Paused(Some(pause)) if pause.is_error() => ("abandoned", Fault),
            Cause::Paused(_) | Cause::WaitsForRestore(_) => ("paused", Waiting),
            Cause::Reloading => ("reloading", Warning),
            Cause::Failed { .. } => ("failing", Fault),
            Cause::Failing { stores, .. } if stores.is_empty() => ("failing", Fault),
            Cause::Failing { .. } => ("failing", Waiting),
            Cause::ClusterDown(_) => ("cluster_down", Fault),
            Cause::StoresDown(_) => ("stores_down", Warning),
            Cause::StoresBlock(_) => ("stores_down", Fault),
            Cause::NoCoordinator => ("no_coordinator", Waiting),
            Cause::NoSidecar(_) => ("no_sidecar", Waiting),
            Cause::CapturedRemotely(_) => ("no_sidecar", Warning),
            Cause::Loading => ("loading", Waiting),
            Cause::LoadHangs(_) => ("loading", Fault),
            Cause::Lag { .. } => ("lag", Fault),
            Cause::FirstFlush => ("first_flush", Waiting),
            Cause::UnreadableArchive(_) => ("unreadable", Fault),
            Cause::NoSnapshot(_) => ("no_snapshot", Waiting),
            Cause::FirstSnapshotFails(_) => ("no_snapshot", Fault),
            Cause::SnapshotFails(_) => ("snapshot_fails", Warning),
            Cause::Refused(_) | Cause::CheckpointLost => ("refused", Fault),
            Cause::Inexact(_) => ("inexact", Fault),
            Cause::Settling(_) => ("unproven", Warning),
            Cause::Unproven(_) => ("unproven", Fault),
            Cause::VerificationFailed(_) => ("verification_failed", Fault),
            Cause::EarlierVerificationFailed(_) => ("verification_failed", Warning),
            Cause::DamagedSnapshot(_) | Cause::EarlierLoss => ("earlier_loss", Warning),
            Cause::DamagedStates { .. } | Cause::UnreadableStates(_) => ("long_term", Fault),
            Cause::Difference(_) => ("difference", Warning),
            Cause::JobOverdue(_) => ("job_overdue", Warning),
            Cause::LateCheck(_) => ("unchecked", Warning),
            Cause::CopyNotMade(_) => ("settings", Warning),
            Cause::JobRefused(_) => ("settings", Fault),
            Cause::IndexRepair => ("index_repair", Warning),
            Cause::OnlyBr => ("only_br", Warning),
            Cause::BrBackups(_) => ("br_backups", Warning),
            Cause::SettingsNotApplied(line) if is_about_other_credentials(line) => {
                ("other_credentials", Warning)
            }
            Cause::Conflict(_) | Cause::SettingsNotApplied(_) => ("settings", Warning),
            Cause::Pinned(_) => ("pinned", Warning),
            Cause::Unsafe(_) | Cause::OlderServe(_) => ("unsafe", Fault),
            Cause::VolumeContents(_) => ("volume_contents", Fault),
        }
    }

    /// Returns its description without nested errors, for a headline.
    pub fn summary(&self) -> String {
        let code = match self {
            Cause::Failing { reason, .. } if self.storage_fault().is_none() => {
                Code::of_line(reason)
            }
            _ => None,
        };
        match (self, code) {
            (_, Some(code)) => code.page().title.replacen("The ", "the ", 1),
            (Cause::UnreadableArchive(_), _) => "the archive cannot be read".to_owned(),
            (Cause::Paused(_) | Cause::Failed { .. } | Cause::Failing { .. }, _)
                if self.storage_fault().is_some() =>
            {
                self.to_string()
            }
            (Cause::Paused(_), _) => "the log is paused".to_owned(),
            (Cause::Failed { .. }, _) => "a store has reported an error".to_owned(),
            (Cause::Lag { seconds, .. }, _) => format!(
                "the checkpoint lags by {}",
                format_duration(Duration::from_secs(*seconds as u64))
            ),
            (Cause::Unsafe(_), _) => "the log can crash a store or expose data".to_owned(),
            (Cause::VolumeContents(_), _) => {
                "a JuiceFS volume retains its contents too briefly".to_owned()
            }
            (Cause::SnapshotFails(_), _) => "no new snapshot can be taken".to_owned(),
            _ => self
                .to_string()
                .split(": ")
                .next()
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// Returns when the protection ended, unless that is unknown or its description has the time.
    pub fn since(&self, task: &TaskFacts<'_>) -> Option<Ts> {
        let window = &task.window;
        let restorable_until = window.stretches().last().map(|(_, end)| *end);
        match self {
            _ if self.is_warning() => None,
            Cause::Inexact(_) | Cause::Unproven(_) => {
                let doubt = window.doubts().last().map(|doubt| doubt.from.ts());
                doubt.or(restorable_until)
            }
            Cause::NoSnapshot(_) | Cause::FirstSnapshotFails(_) => Some(task.start),
            Cause::Refused(_) | Cause::CheckpointLost => restorable_until.or(Some(task.start)),
            Cause::FirstFlush | Cause::UnreadableArchive(_) => Some(task.checkpoint),
            _ => self.stops_log().then_some(task.checkpoint),
        }
    }

    /// Returns whether it is probably a consequence of an earlier finding, so that mentioning it would not help.
    pub fn follows_from(&self, first: &Cause<'_>) -> bool {
        let has_same_fault = self.storage_fault().is_some() && first.storage_fault().is_some();
        has_same_fault
            || match self {
                Cause::NoSnapshot(_) if matches!(first, Cause::FirstSnapshotFails(_)) => true,
                // These have to be fixed in any case.
                Cause::NoCoordinator
                | Cause::ClusterDown(_)
                | Cause::StoresDown(_)
                | Cause::StoresBlock(_) => false,
                Cause::FirstFlush
                | Cause::NoSnapshot(_)
                | Cause::Settling(_)
                | Cause::Unproven(_) => first.stops_log(),
                Cause::JobOverdue(_) => {
                    matches!(first, Cause::NoCoordinator | Cause::ClusterDown(_))
                }
                _ => self.stops_log() && first.stops_log(),
            }
    }

    fn stops_log(&self) -> bool {
        let is_about_data = matches!(
            self,
            Cause::Unsafe(_) | Cause::OlderServe(_) | Cause::VolumeContents(_)
        );
        !self.is_warning() && !is_about_data && self.archive_part().is_none()
    }

    /// Returns the error that it quotes.
    fn reason(&self) -> Option<Reason> {
        Some(match self {
            Cause::Paused(Some(pause)) if pause.is_error() => Reason::of(pause.message.as_ref()?),
            Cause::Failed { error, .. } => Reason::of(&error.text()),
            Cause::Failing { reason, .. } => Reason::of_line(reason).0,
            Cause::UnreadableArchive(problem) | Cause::UnreadableStates(problem) => {
                Reason::of_storage(problem)
            }
            Cause::FirstSnapshotFails(problem) | Cause::SnapshotFails(problem) => {
                Reason::of(problem)
            }
            Cause::JobOverdue(job) | Cause::JobRefused(job) => Reason::of(&job.problem()),
            _ => return None,
        })
    }

    fn storage_fault(&self) -> Option<StorageFault> {
        self.reason()?.fault
    }

    /// Returns the part of the archive that it concerns, as `check` names it; `None` if it concerns the writing of the log.
    pub fn archive_part(&self) -> Option<&'static str> {
        Some(match self {
            Cause::FirstSnapshotFails(_) | Cause::SnapshotFails(_) => "snapshot",
            Cause::FirstFlush | Cause::NoSnapshot(_) | Cause::UnreadableArchive(_) => "restore",
            Cause::DamagedSnapshot(_) => "snapshots",
            Cause::CheckpointLost
            | Cause::Refused(_)
            | Cause::Inexact(_)
            | Cause::Settling(_)
            | Cause::Unproven(_)
            | Cause::EarlierLoss => "proof",
            Cause::VerificationFailed(_) | Cause::EarlierVerificationFailed(_) => "verification",
            Cause::IndexRepair => "indexes",
            Cause::OnlyBr | Cause::BrBackups(_) => "br",
            Cause::DamagedStates { .. } | Cause::UnreadableStates(_) => "long-term states",
            Cause::Conflict(_) | Cause::SettingsNotApplied(_) | Cause::CopyNotMade(_) => "settings",
            Cause::Pinned(_) => "pins",
            Cause::Difference(_) => "audit",
            Cause::JobOverdue(_) | Cause::JobRefused(_) | Cause::LateCheck(_) => "jobs",
            _ => return None,
        })
    }

    /// Returns what the user should do.
    pub fn action(&self, task: &TaskFacts<'_>) -> Advice {
        let name = quoted(task.name);
        let url = quoted(task.storage);
        let of_task = |verb: &'static str, flags: &[&str]| {
            let selection = (!task.is_only).then(|| format!("--task-name {name}"));
            let words = selection
                .into_iter()
                .chain(flags.iter().map(ToString::to_string));
            let arguments = once(Argument::Cluster).chain(words.map(Argument::Words));
            NextCommand::new(verb, arguments.collect())
        };
        let resume = of_task("log resume", &[]);
        let stop = of_task("log stop", &["--wait 0s"]);
        let new_log = advice![
            "start a new log in an empty storage: ",
            stop.clone(),
            ", then ",
            command![
                "log start",
                Cluster,
                "--task-name {name}",
                Archive,
                "--with-snapshot"
            ]
        ];
        let settings = task.condition.job_reports.job_settings.as_ref();
        // Without this flag, the process would delete nothing.
        let retention = settings
            .and_then(JobSettings::retention)
            .map_or(String::new(), |period| format!(" --retention {period}"));
        let serve = command!["serve", Cluster, "-s {url}{retention}"];
        let with_archive = |advice: &Advice| {
            advice.map_commands(|command| command.with(&Argument::Archive, &format!("-s {url}")))
        };

        let remedy = self
            .storage_fault()
            .map_or("fix the cause", StorageFault::remedy);
        let has_serve =
            task.own_state.is_some() || task.condition.job_reports.coordinator.is_some();
        let has_url = settings.is_none_or(|settings| !settings.configured.is_empty());
        let is_refused = self.storage_fault() == Some(StorageFault::Credentials);
        let until_retry: Advice = if is_refused
            && task
                .condition
                .settings_problem
                .as_deref()
                .is_some_and(is_about_other_credentials)
        {
            "restart `serve` with `--send-credentials-to-tikv`; the log then resumes by itself"
                .into()
        } else if is_refused && !has_url {
            "repeat your `log start` with the new credentials; the log then resumes by itself"
                .into()
        } else if has_serve {
            format!("{remedy}; the log resumes by itself").into()
        } else {
            format!("{remedy}; the log resumes once `serve` runs").into()
        };
        let is_taking_snapshot =
            task.condition.job_reports.jobs.iter().any(|job| {
                job.name == SNAPSHOT_JOB && job.due_since.is_some() && job.failures == 0
            });

        match self {
            Cause::Finished => advice!["run ", stop, ", then start a log without an end"],
            Cause::HistoryLost => advice![of_task("log resume", &["--accept-gaps"]), ": the log continues after the gap, with a new snapshot"],
            // A plain `log resume` would be refused.
            Cause::Paused(_) if task.lost_history => Cause::HistoryLost.action(task),
            Cause::Failed { error, .. } if error.is_fork() => new_log,
            Cause::Failed { error, .. } if error.is_gap() && task.pause.is_none() => "none is needed while `serve` runs: the log continues after the gap, with a new snapshot".into(),
            Cause::Reloading => "none is needed".into(),
            Cause::Paused(Some(pause)) if pause.is_brief() => "none is needed while `serve` runs; if this lasts, see its log".into(),
            Cause::Paused(_) | Cause::Failed { .. } if task.pause.is_some_and(is_retried) => until_retry,
            Cause::Paused(pause) if !pause.is_some_and(Pause::is_error) => advice!["to end the pause, run ", resume],
            Cause::Paused(_) | Cause::Failed { .. } => advice!["{remedy}, then run ", resume],
            Cause::WaitsForRestore(_) => "none is needed; the log resumes by itself after that restore".into(),
            Cause::ClusterDown(_) | Cause::StoresDown(_) | Cause::StoresBlock(_) => "start the TiKVs that are down; the log continues by itself".into(),
            Cause::NoCoordinator => match settings {
                Some(JobSettings { host, .. }) => advice!["restart the `serve` that ran on host {host} with all of its settings, such as ", serve, "; its log shows why it stopped"],
                None => advice!["if a `serve` was running, restart it with the same settings; otherwise run one ", serve, " for the whole cluster"],
            },
            Cause::NoSidecar(_) | Cause::CapturedRemotely(_) => advice!["restart the `serve` that has stopped, or run ", serve, ": with `--store-address` next to each store, or once for the whole cluster if TiKV is to write the log"],
            Cause::Failing { is_broken: true, .. } => advice!["if it does not continue within minutes, ", new_log],
            Cause::Failing { .. } if self.storage_fault().is_some() => until_retry,
            Cause::Failing { reason, .. } => {
                let action = Reason::of_line(reason).1.unwrap_or(until_retry);
                match task.next_attempt {
                    Some(at) => advice![action, ". The next attempt is at {at}"],
                    None => action,
                }
            }
            Cause::Loading => "none is needed; this takes a few seconds".into(),
            Cause::LoadHangs(_) => "see the log of `serve` for the cause".into(),
            Cause::Lag { held_by: Some(HeldBy { lock: Some(_), .. }), .. } => "commit or roll back the transaction that holds the lock, or stop its client".into(),
            Cause::Lag { .. } => "check for long transactions, stores that are down and a slow storage; the log of `serve` has details".into(),
            Cause::FirstFlush => "none is needed; the log misses no changes meanwhile".into(),
            Cause::UnreadableArchive(_) => match self.storage_fault() {
                Some(StorageFault::Credentials) => format!("if the credentials were replaced, {remedy}, and use them for this command too").into(),
                _ => "check that the storage is available, and that this process may read and list it".into(),
            },
            Cause::FirstSnapshotFails(problem) | Cause::SnapshotFails(problem) if Code::of_line(problem) == Some(Code::StoreLacksCredentials) => {
                Code::StoreLacksCredentials.page().action.into()
            }
            Cause::FirstSnapshotFails(_) | Cause::SnapshotFails(_) => format!("{remedy}; `serve` retries the snapshot").into(),
            Cause::NoSnapshot(_) if is_taking_snapshot => "none is needed; `serve` is taking a snapshot".into(),
            Cause::NoSnapshot(defect) | Cause::Refused(defect) | Cause::Inexact(defect) | Cause::Unproven(defect) => {
                with_archive(&defect.action)
            }
            Cause::Settling(_) => "none is needed while `serve` runs".into(),
            Cause::VerificationFailed(run) if run.is_lost_meta() => "copy the missing file of `v1/backupmeta` back, or wait for the snapshot that `serve` takes; then verify the latest time".into(),
            Cause::VerificationFailed(_) | Cause::EarlierVerificationFailed(_) => format!("fix that cause, or check the archive with `tikv-pitr verify data -s {url}`, then verify again").into(),
            Cause::DamagedSnapshot(_) => advice!["recover the object with `tikv-pitr archive repair -s {url} --from COPY`; if there is no other snapshot, take \
                 one: ", of_task("snapshot create", &[])],
            Cause::DamagedStates { .. } => format!("recover the objects with `tikv-pitr archive repair -s {url} --from COPY`, or from an older version of the bucket; then run `tikv-pitr verify data -s {url}`").into(),
            Cause::UnreadableStates(_) => format!("run `tikv-pitr verify data -s {url}` for the full error and its remedy").into(),
            Cause::EarlierLoss | Cause::CheckpointLost => format!("list what is missing: `tikv-pitr gaps -s {url}`").into(),
            Cause::Conflict(_) => "restart all `serve` processes that have `-s` for this archive with the same settings".into(),
            Cause::SettingsNotApplied(line) => Reason::of_line(line).1.unwrap_or_default(),
            Cause::Pinned(pinned) => format!(
                "if the pin is no longer needed, run `tikv-pitr release {} -s {url}`. The pin of a standby advances \
                 when that follows again",
                pinned.pin
            ).into(),
            Cause::Difference(_) => "restore these keys from a time outside that interval, and find out which client wrote them past the log".into(),
            Cause::JobOverdue(job) | Cause::JobRefused(job) => match job.current_failure() {
                Some(failure) if !failure.action.is_empty() && self.storage_fault().is_none() => Advice::parse(&failure.action),
                Some(_) if self.storage_fault() == Some(StorageFault::Denied) => "grant the permission to read, write and delete in the archive; `serve` retries the job".into(),
                Some(_) => format!("{remedy}; `serve` retries the job").into(),
                None => "see the log of `serve`, and check the storage; if the job makes no progress, restart `serve`".into(),
            },
            Cause::LateCheck(_) => advice!["make sure that ", serve, " runs, and see its log for the job `check`; if that is only slow, raise `job-cpu-limit`"],
            Cause::CopyNotMade(copy) => format!(
                "restart `serve` with `--copy-to`, or give the copy up: `tikv-pitr release {} -s {url}`",
                quoted(copy)
            ).into(),
            Cause::IndexRepair => advice!["run the SQL that a restore prints, or take a snapshot: ", NextCommand::snapshot_create()],
            Cause::OnlyBr => "restore SQL data with `br`, or wait for the next snapshot".into(),
            Cause::BrBackups(br) => br.action.as_ref().map(with_archive).unwrap_or_default(),
            Cause::OlderServe(_) => "upgrade it, and then take a snapshot".into(),
            Cause::Unsafe(hazard) => Advice::from(&*hazard.action),
            Cause::VolumeContents(fault) => fault.action.clone(),
        }
    }
}

impl fmt::Display for Cause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = self.reason().map(|it| it.to_string()).unwrap_or_default();
        let failure = |f: &mut fmt::Formatter<'_>, stores: Option<String>| match (
            stores,
            self.storage_fault(),
        ) {
            (Some(stores), Some(_)) => write!(f, "{stores} cannot write to the archive: {reason}"),
            (None, Some(_)) => write!(f, "the log cannot be written to the archive: {reason}"),
            (Some(stores), None) => write!(f, "the log fails at {stores}: {reason}"),
            (None, None) => write!(f, "the log fails: {reason}"),
        };
        match self {
            Cause::Finished => f.write_str("the log has reached its configured end time"),
            Cause::HistoryLost => {
                f.write_str("the log was paused until GC removed history that it needs")
            }
            Cause::Paused(None) => f.write_str("the log is paused"),
            Cause::Paused(Some(_)) if self.storage_fault().is_some() => failure(f, None),
            Cause::Paused(Some(pause)) => write!(f, "the log is paused {}", Reason::of(&pause.one_line())),
            Cause::Reloading => f.write_str("`serve` has paused the log for a few seconds, so that the stores reload it"),
            Cause::Failed { error, others } => failure(f, Some(with_others(error.store_id(), *others))),
            Cause::WaitsForRestore(stores) => write!(
                f,
                "the log waits at {} while BR restores into the cluster",
                list(stores)
            ),
            Cause::ClusterDown(stores) => write!(f, "no TiKV can be reached: {}", list(stores)),
            Cause::StoresDown(stores) => write!(
                f,
                "{} cannot be reached",
                list(stores)
            ),
            Cause::StoresBlock(stores) => write!(f, "{} cannot be reached, and the log has stopped", list(stores)),
            Cause::NoCoordinator => f.write_str("TiKV writes the log, but no process coordinates it: `serve` has stopped, or cannot reach PD"),
            Cause::NoSidecar(stores) => write!(f, "no sidecar runs for {}", list(stores)),
            Cause::CapturedRemotely(stores) => write!(
                f,
                "no sidecar runs for {}, so another one captures the changes",
                list(stores)
            ),
            Cause::Failing { stores, .. } => {
                let first = stores.first();
                failure(f, first.map(|first| with_others(first.store_id, stores.len() - 1)))
            }
            Cause::Loading => f.write_str("the archive has not been read yet"),
            Cause::LoadHangs(time) => write!(
                f,
                "the log has been loading for {} and captures nothing",
                format_duration(*time)
            ),
            Cause::Lag {
                seconds,
                limit,
                held_by,
            } => {
                write!(
                    f,
                    "the log lags by {seconds:.0} s, more than {}",
                    format_duration(*limit)
                )?;
                held_by.map_or(Ok(()), |held| write!(f, ", held by {held}"))
            }
            Cause::FirstFlush => f.write_str("the log is waiting for the first flush"),
            Cause::UnreadableArchive(_) => write!(f, "the archive cannot be read: {reason}"),
            Cause::CheckpointLost => f.write_str("the checkpoint is missing from the archive"),
            Cause::FirstSnapshotFails(_) => write!(
                f,
                "the first snapshot fails, so nothing can be restored: {reason}"
            ),
            Cause::SnapshotFails(_) => write!(f, "no new snapshot can be taken: {reason}"),
            Cause::NoSnapshot(defect) | Cause::Refused(defect) => {
                write!(f, "the latest state cannot be restored: {}", defect.cause)
            }
            Cause::Inexact(defect) => write!(
                f,
                "a restore would differ from the cluster: {}",
                defect.cause
            ),
            Cause::Unproven(defect) => write!(f, "the latest state is unproven: {}", defect.cause),
            Cause::Settling(defect) => {
                Cause::Unproven(defect).fmt(f)?;
                defect.deadline.as_ref().map_or(Ok(()), |deadline| {
                    write!(f, " (`serve` settles this by {})", deadline.to_second())
                })
            }
            Cause::VerificationFailed(run) | Cause::EarlierVerificationFailed(run) => {
                write!(f, "the last `verify {}` {}", run.kind.as_str(), Reason::of(&run.line()))
            }
            Cause::DamagedSnapshot(DamagedSnapshot { at, what }) => write!(
                f,
                "the snapshot of {} cannot be used for a restore: {what}",
                at.local
            ),
            Cause::DamagedStates { oldest, count } => {
                let at = oldest.at.to_second();
                let problem = oldest.problem.as_deref().unwrap_or_default();
                match count {
                    1 => write!(f, "the long-term state of {at} is damaged: {problem}"),
                    _ => write!(
                        f,
                        "{count} long-term states are damaged: the oldest is that of {at}, {problem}"
                    ),
                }
            }
            Cause::UnreadableStates(_) => {
                write!(f, "the long-term states cannot be read: {reason}")
            }
            Cause::EarlierLoss => {
                f.write_str("objects that earlier points in time need are missing or damaged")
            }
            Cause::IndexRepair => f.write_str("TiDB has built indexes since the last snapshot, so a restore of the latest state is not verified, and prints SQL for those that still exist"),
            Cause::OnlyBr => {
                f.write_str("after a DDL statement, only BR restores the latest state exactly")
            }
            Cause::BrBackups(br) => f.write_str(br.problem.as_deref().unwrap_or_default()),
            Cause::Difference(what) => {
                write!(f, "the log was found to differ from the cluster: {what}")
            }
            Cause::JobOverdue(job) => {
                write!(f, "the job {} is overdue: {reason}", job.title())
            }
            Cause::JobRefused(job) => {
                write!(f, "the job {} does not run: {reason}", job.title())
            }
            Cause::LateCheck(late) => write!(f, "{} since {}", late.what, late.since.to_second()),
            Cause::CopyNotMade(copy) => write!(f, "no `serve` maintains the second copy {copy}"),
            Cause::Conflict(what) => f.write_str(what),
            Cause::SettingsNotApplied(line) => {
                let text = Reason::of_line(line).0.to_string();
                f.write_str(text.split_once(": ").map_or(&text, |(_code, what)| what))
            }
            Cause::Pinned(pinned) => pinned.fmt(f),
            Cause::OlderServe(process) => write!(f, "{process} has an older version, which cannot read the archive"),
            Cause::Unsafe(hazard) => f.write_str(&hazard.what),
            Cause::VolumeContents(fault) => f.write_str(&fault.reason),
        }
    }
}

/// Returns whether the coordinator ends a pause by itself, again and again until the log works.
fn is_retried(pause: &Pause) -> bool {
    pause.cause() == PauseCause::TemporaryFailure
}

fn is_about_other_credentials(settings_problem: &str) -> bool {
    Code::of_line(settings_problem) == Some(OTHER_CREDENTIALS)
}

/// Names the first store of several that fail in the same way.
fn with_others(store_id: u64, others: usize) -> String {
    match others {
        0 => format!("store {store_id}"),
        _ => format!("store {store_id} and {others} more"),
    }
}

fn list(stores: &[&TaskOnStore]) -> String {
    let one = |store: &&TaskOnStore| format!("store {} ({})", store.store_id, store.store_address);
    let mut shown: Vec<_> = stores.iter().take(NAMED_STORES).map(one).collect();
    if stores.len() > NAMED_STORES {
        shown.push(format!("{} more", stores.len() - NAMED_STORES));
    }
    shown.join(", ")
}
