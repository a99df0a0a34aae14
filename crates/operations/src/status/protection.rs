//! Whether what is written now will be in an archive that can be restored: the first line of `status` and `log status`, and their exit
//! code when the answer is no.
//!
//! A task that runs and has no flush yet is protected: GC is held from its start on, so nothing can be missed.

use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::task_state::{self, StateOnStore, TaskOnStore, TaskState};
use crate::codes::Code;
use crate::failure::Failure;
use crate::log::status::TaskReport;
use crate::storage::quoted;

/// Lag above which what is written now counts as not captured; `/healthz` has the same limit by default.
const LAG_LIMIT: Duration = Duration::from_secs(600);
/// Stores that are named in a reason.
const NAMED: usize = 3;

/// The answer and its reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Protection {
    /// Whether every task captures what is written to its ranges now, and there is one.
    protected: bool,
    /// Why not; or what to know all the same: that a task has only just begun, or waits for a snapshot. Null when all is well.
    because: Option<String>,
    /// What helps.
    #[serde(skip)]
    action: String,
}

/// What keeps a task from its work, and what helps.
struct Trouble {
    what: String,
    action: String,
}

impl Protection {
    /// Judges the tasks as they stand in PD and at the stores.
    pub fn of(tasks: &[TaskReport], max_lag: Option<Duration>) -> Self {
        let no = |because: String, action: String| Protection {
            protected: false,
            because: Some(because),
            action,
        };
        if tasks.is_empty() {
            let action = "start a log: `tikv-pitr serve -u PD:2379 -s URL`";
            return no("no log is started".to_owned(), action.to_owned());
        }
        let limit = max_lag.unwrap_or(LAG_LIMIT);
        let named = |task: &TaskReport, what: &str| format!("task {}: {what}", task.name);
        let (finished, open): (Vec<_>, Vec<_>) = tasks.iter().partition(|task| task.is_finished());
        if let (Some(last), []) = (finished.last(), &open[..]) {
            let action = format!(
                "run `tikv-pitr log stop -u PD:2379 --task-name {}`, then start a log without an end",
                last.name
            );
            let what = "it has reached its configured end time";
            return no(named(last, what), action);
        }
        let troubles: Vec<_> = open
            .iter()
            .filter_map(|task| Some((task, trouble(task, limit)?)))
            .collect();
        if let Some((_, first)) = troubles.first() {
            let all = troubles
                .iter()
                .map(|(task, trouble)| named(task, &trouble.what));
            return no(all.collect::<Vec<_>>().join("; "), first.action.clone());
        }
        let remarks = open
            .iter()
            .filter_map(|task| Some(named(task, &remark(task)?)));
        let hazards = open
            .iter()
            .flat_map(|task| task.hazards.iter().map(|hazard| named(task, &hazard.what)));
        let remarks: Vec<_> = hazards.chain(remarks).collect();
        Protection {
            protected: true,
            because: (!remarks.is_empty()).then(|| remarks.join("; ")),
            action: String::new(),
        }
    }

    /// Adds JuiceFS volumes that are in no log. Whoever chose the keys of a log may want that, so the answer stays.
    #[must_use]
    pub fn without_volumes(mut self, volumes: &[String]) -> Self {
        if self.protected && !volumes.is_empty() {
            let names: Vec<_> = volumes.iter().map(|volume| format!("{volume:?}")).collect();
            let missing = format!("not in any log: JuiceFS volume {}", names.join(", "));
            self.because = Some(match self.because.take() {
                Some(because) => format!("{missing}; {because}"),
                None => missing,
            });
        }
        self
    }

    /// The end of a verb that found nothing worse.
    pub fn judge(&self) -> Result<(), Failure> {
        if self.protected {
            return Ok(());
        }
        let because = self.because.as_deref().unwrap_or_default();
        let what = format!("new writes are not protected: {because}");
        Err(Failure::new(Code::NotProtected, what).action(self.action.clone()))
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

/// What somebody should know of a task that captures everything.
fn remark(task: &TaskReport) -> Option<String> {
    let is_down = |store: &&TaskOnStore| store.tikv_problem.is_some();
    let down: Vec<_> = task.stores.iter().filter(is_down).collect();
    if !down.is_empty() {
        return Some(format!(
            "{} cannot be reached: regions with most of their replicas there can neither be written nor logged",
            list(&down)
        ));
    }
    if let Some(problem) = &task.snapshot_problem {
        return Some(format!("no new snapshot can be taken, {problem}"));
    }
    if let Some(failed) = task.archive.failed_verification() {
        return Some(format!(
            "the last `verify {}` {}",
            failed.kind.as_str(),
            failed.line()
        ));
    }
    if task.checkpoint == task.start_ts {
        return Some("waiting for the first flush; no changes are missed".to_owned());
    }
    // A restore put them there past the log, or another tool took them out of it.
    (!task.window().reaches_the_end()).then(|| {
        "the log lacks changes, so the newest state can be restored only from the next snapshot on"
            .to_owned()
    })
}

fn trouble(task: &TaskReport, lag_limit: Duration) -> Option<Trouble> {
    let name = &task.name;
    let resume =
        || format!("fix the cause, then run `tikv-pitr log resume -u PD:2379 --task-name {name}`");
    if task.lost_history {
        return Some(Trouble {
            what: "it was paused until GC removed history that it needs".to_owned(),
            action: format!(
                "`tikv-pitr log resume -u PD:2379 --task-name {name} --accept-gap`: the log continues after the gap, \
                 with a new snapshot"
            ),
        });
    }
    if let Some(pause) = &task.extra_pause_information {
        return Some(Trouble {
            what: format!("it is paused {}", pause.one_line()),
            action: resume(),
        });
    }
    if let Some(error) = task.last_errors.first() {
        return Some(Trouble {
            what: format!("it failed, {error}"),
            action: resume(),
        });
    }
    // No pause key stands in PD, so the sidecar pauses it by itself.
    let is_waiting = |store: &&TaskOnStore| store.state == StateOnStore::Known(TaskState::Paused);
    if let Some(store) = task.stores.iter().find(is_waiting) {
        return Some(Trouble {
            what: format!(
                "it waits at {} while BR restores into the cluster",
                list(&[store])
            ),
            action: "wait for that restore to finish: the log resumes automatically".to_owned(),
        });
    }
    if let Some(problem) = &task.snapshot_problem
        && task.archive.snapshots.is_empty()
        && task.needs_full_copy == Some(true)
    {
        return Some(Trouble {
            what: format!("its first snapshot fails, so nothing can be restored: {problem}"),
            action: "fix the cause; `serve` retries the snapshot".to_owned(),
        });
    }
    let is_down = |store: &TaskOnStore| store.tikv_problem.is_some();
    if !task.stores.is_empty() && task.stores.iter().all(is_down) {
        let stores: Vec<_> = task.stores.iter().collect();
        return Some(Trouble {
            what: format!("no TiKV can be reached: {}", list(&stores)),
            action: "start the TiKVs; the log continues automatically".to_owned(),
        });
    }
    let is_alone = |store: &&TaskOnStore| store.state == StateOnStore::NotCoordinated;
    let alone: Vec<_> = task.stores.iter().filter(is_alone).collect();
    if !alone.is_empty() {
        return Some(Trouble {
            what: format!(
                "TiKV writes its log at {}, but no process coordinates it, so the archive ends at {}",
                list(&alone),
                task.checkpoint_time.local
            ),
            action: "run one `tikv-pitr serve -u PD:2379 -s URL` for the whole cluster; if one was running, its log shows why \
             it stopped"
                .to_owned(),
        });
    }
    let is_silent =
        |store: &&TaskOnStore| store.state == StateOnStore::NoSidecar && store.read_from.is_none();
    let silent: Vec<_> = task.stores.iter().filter(is_silent).collect();
    if !silent.is_empty() {
        return Some(Trouble {
            what: format!("no sidecar runs for {}", list(&silent)),
            action: "run `tikv-pitr serve -u PD:2379 -s URL`: with `--store-address` next to each store, or once for the whole \
             cluster if TiKV is to write the log"
                .to_owned(),
        });
    }
    let reasons = task.stores.iter().filter_map(|store| match &store.state {
        StateOnStore::Known(TaskState::Failing { reason, .. }) => Some((store, reason)),
        _ => None,
    });
    if let Some((store, reason)) = reasons.min_by_key(|(store, _)| store.store_id) {
        // A reason is a whole failure in one line: what, effect, action.
        let mut parts = reason.splitn(3, "; ");
        let what = parts.next().unwrap_or_default();
        return Some(Trouble {
            what: format!("it fails at {}, {what}", list(&[store])),
            action: parts.nth(1).unwrap_or("fix the reported cause").to_owned(),
        });
    }
    if task.has_unproven_keys == Some(true) {
        return Some(Trouble {
            what:
                "it has keys that begin with `r`, whose changes sidecars of an older version lose"
                    .to_owned(),
            action: "upgrade all sidecars; they then take a snapshot".to_owned(),
        });
    }
    let lag = task.lag_seconds;
    if lag > lag_limit.as_secs_f64() {
        let held = task_state::holds(&task.stores).map(|held| format!(", {held}"));
        return Some(Trouble {
            what: format!(
                "it lags by {lag:.0} s, more than {}{}",
                humantime::format_duration(lag_limit),
                held.unwrap_or_default()
            ),
            action: "fix the problem that `tikv-pitr status -u PD:2379` reports".to_owned(),
        });
    }
    // What is written now is in the log, but no restore would get there.
    task.window().has_lost_the_end().then(|| Trouble {
        what: "objects of its archive are missing or damaged, so new writes cannot be restored".to_owned(),
        action: format!(
            "take a new snapshot: `tikv-pitr snapshot create -u PD:2379 --task-name {name}`. `tikv-pitr gaps -s {}` \
             lists the missing objects",
            quoted(&task.storage)
        ),
    })
}

fn list(stores: &[&TaskOnStore]) -> String {
    let one = |store: &&TaskOnStore| format!("store {} ({})", store.store_id, store.store_address);
    let mut shown: Vec<_> = stores.iter().take(NAMED).map(one).collect();
    if let Some(more) = stores.len().checked_sub(NAMED).filter(|more| *more > 0) {
        shown.push(format!("{more} more"));
    }
    shown.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::pause_key::Pause;
    use crate::failure::Exit;
    use crate::fixture::on_store;
    use crate::log::status::fixture::report;
    use crate::time;
    use crate::timeline::last_proof::Hole;
    use crate::timeline::recovery_window::{DamagedSnapshot, RecoverableReport};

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
        let begun = line(|task| task.checkpoint = task.start_ts);
        assert!(
            begun.starts_with("protected: yes; task t: waiting for the first flush"),
            "{begun}"
        );
        let failing = TaskState::Failing {
            reason: Failure::new(Code::StorageFull, "disk full").one_line(),
            since: String::new(),
            attempts: 1,
            gap: false,
        };
        type Change<'a> = &'a dyn Fn(&mut TaskReport);
        let cases: [(&str, Change<'_>); 11] = [
            ("objects of its archive are missing or damaged", &|task| {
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
                "it waits at store 3 (tikv-3:20160) while BR restores",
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
            ("it failed, [store=1]: KV:LogBackup:Io", &|task| {
                task.last_errors = report(0.0, Some("KV:LogBackup:Io")).remove(0).last_errors;
            }),
            (
                "it fails at store 3 (tikv-3:20160), PITR1205: disk full",
                &|task| {
                    task.stores
                        .push(on_store(3, StateOnStore::Known(failing.clone())));
                },
            ),
            ("reached its configured end time", &|task| {
                task.end_ts = task.checkpoint
            }),
            ("GC removed history", &|task| {
                task.extra_pause_information = Some(Pause::by_us(None));
                task.lost_history = true;
            }),
            ("it lags by 601 s, more than 10m", &|task| {
                task.lag_seconds = 601.0
            }),
        ];
        for (because, change) in cases {
            let line = line(change);
            assert!(
                line.starts_with("protected: no, because task t: "),
                "{line}"
            );
            assert!(line.contains(because), "{line}");
            assert!(!line.contains("; "), "a reason is one sentence: {line}");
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
            waiting.starts_with("protected: yes; task t: the log lacks"),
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
        assert_eq!(yes, "protected: yes");
    }

    #[test]
    fn a_cluster_without_a_log_is_not_protected() {
        let none = Protection::of(&[], None);
        assert_eq!(none.to_string(), "protected: no, because no log is started");
        assert_eq!(none.judge().unwrap_err().exit(), Exit::Lag);
    }

    #[test]
    fn the_limit_that_was_given_decides() {
        let limit = Some(Duration::from_secs(3));
        assert!(!Protection::of(&report(5.0, None), limit).protected);
        let limit = Some(Duration::from_secs(3600));
        assert!(Protection::of(&report(700.0, None), limit).protected);
    }
}
