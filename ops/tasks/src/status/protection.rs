//! Presents the [health](super::health) of all tasks as the first line of `status` and `log status`, and as their exit code.

use std::fmt;
use std::time::Duration;

use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use schemars::JsonSchema;
use serde::Serialize;

use super::health::{self, Cause, LAG_LIMIT, TaskFacts};
use crate::log::reason::clip;
use crate::log::status::TaskReport;

/// The answer and its reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Protection {
    /// Whether there is a task, and what is written now to the ranges of each task will be restorable.
    protected: bool,
    /// Why not; or what needs attention all the same. Null when all is well.
    because: Option<String>,
    /// Those that leave it unprotected come first. Consequences of other findings are omitted.
    #[serde(skip)]
    findings: Vec<Finding>,
    /// The first finding that has an error code of its own.
    #[serde(skip)]
    specific: Option<Failure>,
}

/// Something that an operator should know, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What is wrong.
    pub text: String,
    /// What to do, or that nothing is needed.
    pub action: Advice,
    since: Option<Ts>,
    is_warning: bool,
}

impl Finding {
    fn new(text: String, action: Advice, is_warning: bool) -> Self {
        Finding {
            text,
            action,
            since: None,
            is_warning,
        }
    }
}

impl Protection {
    /// Summarizes the findings about the tasks. One that has reached its end time counts only if there is no other.
    pub fn of(tasks: &[TaskReport], max_lag: Option<Duration>) -> Self {
        let Some(last) = tasks.last() else {
            return Protection::without_task(max_lag);
        };
        let mut open: Vec<_> = tasks.iter().filter(|task| !task.is_finished()).collect();
        if open.is_empty() {
            open.push(last);
        }
        let (mut findings, mut specific) = (Vec::new(), None);
        for task in open {
            let facts = TaskFacts::of_report(task);
            let causes = health::assess(&facts, max_lag.unwrap_or(LAG_LIMIT));
            for cause in health::without_consequences(&causes) {
                findings.push(Finding {
                    text: match tasks.len() {
                        1 => cause.to_string(),
                        _ => format!("task {}: {cause}", task.name),
                    },
                    action: cause.action(&facts),
                    since: cause.since(&facts),
                    is_warning: cause.is_warning(),
                });
            }
            specific = specific.or_else(|| {
                causes
                    .iter()
                    .find_map(|cause| specific_failure(task, cause, max_lag))
            });
        }
        Protection::new(findings, specific)
    }

    fn new(mut findings: Vec<Finding>, specific: Option<Failure>) -> Self {
        findings.sort_by_key(|finding| finding.is_warning);
        let protected = findings.iter().all(|finding| finding.is_warning);
        let shown: Vec<_> = findings
            .iter()
            .filter(|finding| finding.is_warning == protected)
            .map(|finding| finding.text.as_str())
            .collect();
        Protection {
            protected,
            because: (!shown.is_empty()).then(|| shown.join("; ")),
            findings,
            specific,
        }
    }

    fn without_task(max_lag: Option<Duration>) -> Self {
        let start_a_log = advice![
            "start a log: ",
            command!["serve", Cluster, Archive, "--retention 7d"]
        ];
        let not_found = Failure::new(
            Code::TaskNotFound,
            "there is no task whose lag could be checked",
        )
        .effect("new writes are not backed up")
        .action(&start_a_log);
        let finding = Finding::new("no log is started".to_owned(), start_a_log, false);
        Protection::new(vec![finding], max_lag.is_some().then_some(not_found))
    }

    /// Returns the most important finding.
    pub fn first_finding(&self) -> Option<&Finding> {
        self.findings.first()
    }

    /// Returns the others, the most important first.
    pub fn further_findings(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().skip(1)
    }

    /// Returns the verdict with the first finding and its time, in at most `limit` characters.
    pub fn headline(&self, limit: usize) -> String {
        let Some(first) = self.first_finding() else {
            return self.to_string();
        };
        let start = if self.protected {
            "protected: yes; "
        } else {
            "protected: no, because "
        };
        let since = first
            .since
            .map(time::show)
            .filter(|at| !first.text.contains(&at.local))
            .map_or(String::new(), |at| format!(", since {}", at.to_second()));
        let room = limit.saturating_sub(start.len() + since.len());
        format!("{start}{}{since}", clip(&first.text, room))
    }

    /// Returns what to do if new writes are not protected.
    pub fn action(&self) -> Option<&Advice> {
        let first = self.first_finding().filter(|_| !self.protected)?;
        Some(&first.action)
    }

    /// Fails after a fork or lost history, and if `--max-lag` is not met. These take precedence over other errors of `status`.
    pub fn judge_history_and_lag(&self) -> Result<(), Failure> {
        self.specific.clone().map_or(Ok(()), Err)
    }

    /// Adds JuiceFS volumes that are in no log. Whoever chose the keys of a log may want that, so the answer stays.
    #[must_use]
    pub fn without_volumes(mut self, volumes: &[String]) -> Self {
        if !self.protected || volumes.is_empty() {
            return self;
        }
        let names: Vec<_> = volumes.iter().map(|volume| format!("{volume:?}")).collect();
        let missing = format!("not in any log: JuiceFS volume {}", names.join(", "));
        let action = advice![
            "none is needed if that is intended; otherwise ",
            command!["check", Cluster],
            " shows how to log it"
        ];
        self.findings.insert(0, Finding::new(missing, action, true));
        Protection::new(self.findings, self.specific)
    }

    /// Adds a fault that belongs to no task. Earlier faults are more urgent.
    pub fn add_fault(&mut self, reason: String, action: Advice) {
        let mut findings = std::mem::take(&mut self.findings);
        findings.push(Finding::new(reason, action, false));
        *self = Protection::new(findings, self.specific.take());
    }

    /// The end of a verb that found nothing worse.
    pub fn judge(&self) -> Result<(), Failure> {
        let Some(action) = self.action() else {
            return Ok(());
        };
        let because = self.because.as_deref().unwrap_or_default();
        let what = format!("new writes are not protected: {because}");
        Err(Failure::new(Code::NotProtected, what).action(action))
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.protected { "yes" } else { "no" };
        write!(f, "protected: {word}")?;
        match &self.because {
            Some(because) if self.protected => write!(f, "; {because}"),
            Some(because) => write!(f, ", because {because}"),
            None => Ok(()),
        }
    }
}

fn specific_failure(
    task: &TaskReport,
    cause: &Cause<'_>,
    max_lag: Option<Duration>,
) -> Option<Failure> {
    let code = match cause {
        Cause::Failed { error, .. } => return error.broken_history(task),
        Cause::HistoryLost => Code::HistoryGone,
        Cause::Lag { .. } if max_lag.is_some() => Code::LagOverLimit,
        _ => return None,
    };
    Some(Failure::new(code, cause.to_string()).at(format!("task {}", task.name)))
}

#[cfg(test)]
mod tests {
    use pitr_authority::history::FORK_CODE;
    use pitr_failure::Exit;
    use pitr_reader::DamagedSnapshot;
    use pitr_recovery_window::Hole;
    use pitr_recovery_window::last_runs::{Kind, LastRun, Outcome};
    use pitr_recovery_window::{Defect, Grade, RecoverableReport, VerdictReport};
    use pitr_tikv::cluster::pause_key::Pause;
    use pitr_tikv::cluster::task_state::{StateOnStore, TaskState};

    use super::*;
    use crate::fixture::on_store;
    use crate::log::job_reports::{JobSettings, JobStatus};
    use crate::log::status::GAP_CODE;
    use crate::log::status::fixture::report;

    /// A task that runs at two stores, changed.
    fn line(change: impl FnOnce(&mut TaskReport)) -> String {
        let mut tasks = report(5.0, None);
        tasks[0].stores = vec![
            on_store(1, StateOnStore::Known(TaskState::Running)),
            on_store(2, StateOnStore::LoggedByTikv),
        ];
        change(&mut tasks[0]);
        let protection = Protection::of(&tasks, None);
        let exit = protection.judge().map_err(|failure| failure.exit());
        let expected = match protection.protected {
            true => Ok(()),
            false => Err(Exit::Lag),
        };
        assert_eq!(exit, expected, "{protection}");
        protection.to_string()
    }

    #[test]
    fn only_a_task_that_captures_everything_protects() {
        assert_eq!(line(|_| {}), "protected: yes");
        let failing = TaskState::Failing {
            reason: Failure::new(Code::StorageFull, "disk full").one_line(),
            since: String::new(),
            attempts: 1,
            gap: false,
        };
        type Change<'a> = &'a dyn Fn(&mut TaskReport);
        let cases: [(&str, Change<'_>); 14] = [
            ("waiting for the first flush", &|task| {
                task.checkpoint = task.start_ts
            }),
            ("the archive cannot be read: timeout", &|task| {
                task.archive_problem = Some("timeout".to_owned())
            }),
            ("the checkpoint is missing", &|task| {
                task.archive.recoverable = None
            }),
            ("1/2_write.sst is missing", &|task| {
                task.archive.recoverable = Some(RecoverableReport {
                    from: time::show(1.into()),
                    to: time::show(7.into()),
                    needs_full_copy: true,
                });
                task.archive.damaged_snapshots.push(DamagedSnapshot {
                    at: time::show(5.into()),
                    what: "1/2_write.sst is missing".to_owned(),
                });
            }),
            (
                "the log waits at store 3 (tikv-3:20160) while BR restores",
                &|task| {
                    let paused = StateOnStore::Known(TaskState::Paused);
                    task.stores.push(on_store(3, paused));
                },
            ),
            ("no TiKV can be reached: store 1", &|task| {
                for store in &mut task.stores {
                    store.tikv_problem = Some("connection refused".to_owned());
                }
            }),
            ("no process coordinates", &|task| {
                task.stores.push(on_store(3, StateOnStore::NotCoordinated));
            }),
            ("no sidecar runs for store 3 (tikv-3:20160)", &|task| {
                task.stores.push(on_store(3, StateOnStore::NoSidecar));
            }),
            ("paused by", &|task| {
                task.extra_pause_information = Some(Pause::by_us(None));
            }),
            ("the log fails at store 1: KV:LogBackup:Io", &|task| {
                task.last_errors = report(0.0, Some("KV:LogBackup:Io")).remove(0).last_errors;
            }),
            ("the log fails at store 3: PITR1205: disk full", &|task| {
                task.stores
                    .push(on_store(3, StateOnStore::Known(failing.clone())));
            }),
            ("reached its configured end time", &|task| {
                task.end_ts = task.checkpoint
            }),
            ("GC removed history", &|task| {
                task.extra_pause_information = Some(Pause::by_us(None));
                task.lost_history = true;
            }),
            ("the log lags by 601 s, more than 10m", &|task| {
                task.lag_seconds = 601.0
            }),
        ];
        for (because, change) in cases {
            let line = line(change);
            assert!(line.starts_with("protected: no, because "), "{line}");
            assert!(line.contains(because), "{line}");
        }
    }

    #[test]
    fn a_log_that_waits_for_a_snapshot_says_so() {
        let waiting = line(|task| {
            let [begin, gap, end] = [1, 3, 7].map(|ts: u64| time::show(ts.into()));
            task.archive.recoverable = Some(RecoverableReport {
                from: begin,
                to: end.clone(),
                needs_full_copy: false,
            });
            task.archive.bypasses = vec![Hole { from: gap, to: end }];
        });
        assert!(
            waiting.starts_with("protected: no, because the latest state cannot be restored"),
            "{waiting}"
        );
    }

    #[test]
    fn a_log_that_has_ended_as_asked_keeps_no_other_from_protecting() {
        let mut tasks = report(5.0, None);
        tasks.extend(report(700_000.0, None));
        assert!(!Protection::of(&tasks, None).protected);
        tasks[1].end_ts = tasks[1].checkpoint;
        assert_eq!(Protection::of(&tasks, None).to_string(), "protected: yes");
    }

    #[test]
    fn a_store_that_another_sidecar_reads_is_protected() {
        let yes = line(|task| {
            let mut gone = on_store(3, StateOnStore::NoSidecar);
            gone.read_from = Some(1);
            task.stores.push(gone);
        });
        assert!(
            yes.starts_with("protected: yes; no sidecar runs for store 3"),
            "{yes}"
        );
    }

    #[test]
    fn an_earlier_difference_and_an_overdue_job_are_warnings() {
        let warnings = line(|task| {
            task.archive.difference = Some("10 keys at noon".to_owned());
            task.job_reports.jobs.push(JobStatus {
                name: "retention".to_owned(),
                overdue: true,
                ..JobStatus::default()
            });
        });
        for part in [
            "protected: yes; ",
            "10 keys at noon",
            "the job retention is overdue",
        ] {
            assert!(warnings.contains(part), "{warnings}");
        }
    }

    #[test]
    fn a_doubt_is_a_warning_only_while_it_is_being_settled() {
        let minute = |number: u64| Ts::compose(number * 60_000, 0);
        let unproven = |deadline: Option<u64>, snapshot_problem: Option<&str>| {
            line(|task| {
                task.snapshot_problem = snapshot_problem.map(str::to_owned);
                task.archive.verdict = Some(VerdictReport {
                    latest: Some(time::show(minute(20))),
                    defect: Some(Defect {
                        grade: Grade::Unproven,
                        cause: "nobody watched".to_owned(),
                        action: Advice::default(),
                        deadline: deadline.map(|at| time::show(minute(at))),
                    }),
                    ..VerdictReport::default()
                });
            })
        };
        let settling = unproven(Some(21), None);
        assert!(
            settling.starts_with("protected: yes; ") && settling.contains("settles this by"),
            "{settling}"
        );

        let fault = "protected: no, because the latest state is unproven: nobody watched";
        assert_eq!(unproven(Some(19), None), fault);
        assert_eq!(unproven(None, None), fault);
        assert_eq!(unproven(Some(21), Some("the disk is full")), fault);
    }

    #[test]
    fn a_failed_verification_is_a_fault_until_a_snapshot_follows() {
        for (snapshot, start) in [(3, "protected: no, because "), (6, "protected: yes; ")] {
            let shown = line(|task| {
                task.archive.snapshots = vec![time::show(Ts::new(snapshot))];
                task.archive.verifications.push(LastRun {
                    kind: Kind::Restore,
                    at: time::show(Ts::new(5)),
                    moment: time::show(Ts::new(2)),
                    milliseconds: 1,
                    outcome: Outcome::Failed,
                    keys: 0,
                    read: None,
                    share_percent: None,
                    problem: Some("a checksum differs".to_owned()),
                });
            });
            assert!(
                shown.starts_with(start) && shown.contains("the last `verify restore`"),
                "{shown}"
            );
        }
    }

    #[test]
    fn a_dead_coordinator_is_to_be_restarted_with_its_retention() {
        let mut tasks = report(5.0, None);
        tasks[0].stores = vec![on_store(1, StateOnStore::NotCoordinated)];
        tasks[0].job_reports.job_settings = Some(JobSettings {
            host: "alpha".to_owned(),
            retention_seconds: Some(7 * 24 * 3600),
            ..JobSettings::default()
        });
        let action = Protection::of(&tasks, None).action().unwrap().to_string();
        assert!(
            action.contains("host alpha") && action.contains("--retention 7d`"),
            "{action}"
        );
    }

    #[test]
    fn a_cluster_without_a_log_is_not_protected() {
        let none = Protection::of(&[], None);
        assert_eq!(none.to_string(), "protected: no, because no log is started");
        assert_eq!(none.judge().unwrap_err().exit(), Exit::Lag);
    }

    fn judge(tasks: &[TaskReport], max_lag: Option<Duration>) -> Result<(), Failure> {
        Protection::of(tasks, max_lag).judge_history_and_lag()
    }

    #[test]
    fn lag_over_the_limit_and_a_gap_have_their_own_codes() {
        let limit = Some(Duration::from_secs(10));
        assert_eq!(judge(&report(9.0, None), limit), Ok(()));
        assert_eq!(judge(&report(11.0, None), None), Ok(()));
        assert_eq!(
            judge(&report(11.0, None), limit).unwrap_err().exit(),
            Exit::Lag
        );
        let gap = judge(&report(0.0, Some(GAP_CODE)), None).unwrap_err();
        assert_eq!(gap.exit(), Exit::Gap);
        assert!(gap.effect.contains("up to 7"));
        let fork = judge(&report(0.0, Some(FORK_CODE)), None).unwrap_err();
        assert_eq!(fork.code, Code::HistoryForked);
        assert_eq!(judge(&report(0.0, Some("KV:LogBackup:Pd")), None), Ok(()));
    }

    #[test]
    fn where_a_lag_was_asked_for_no_task_is_not_found() {
        assert_eq!(judge(&[], None), Ok(()));
        let none = judge(&[], Some(Duration::from_secs(10))).unwrap_err();
        assert_eq!(none.exit(), Exit::NotFound);
    }

    #[test]
    fn a_pause_that_gc_has_passed_is_lost_history() {
        let mut tasks = report(0.0, None);
        assert_eq!(tasks[0].note_of_lost_history(), None);
        tasks[0].lost_history = true;
        assert_eq!(judge(&tasks, None).unwrap_err().exit(), Exit::Gap);
        let note = tasks[0].note_of_lost_history().unwrap();
        assert!(note.contains("--accept-gaps"), "{note}");
    }

    #[test]
    fn the_limit_that_was_given_decides() {
        let limit = Some(Duration::from_secs(3));
        assert!(!Protection::of(&report(5.0, None), limit).protected);
        let limit = Some(Duration::from_secs(3600));
        assert!(Protection::of(&report(700.0, None), limit).protected);
    }
}
