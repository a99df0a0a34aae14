//! The long-term states of a task, as `status`, the status page and the metrics show them.

use std::time::Duration;

use pitr_archive::Archive;
use pitr_catalog::states::{StateReport, StatesReport, losses, store};
use pitr_notation::time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// The result of reading the index. A failure does not affect the log, so it does not make the archive unreadable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LongTermStatus {
    /// The long-term states and their policy; absent if there are none. Of the `serve` processes, only the one that runs the jobs has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_term: Option<StatesReport>,
    /// Why the index of the long-term states cannot be read, or which states it has lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_term_problem: Option<String>,
}

impl LongTermStatus {
    /// Reads the index. Only if that is lost, it reads the records and file lists of the states.
    pub async fn read(archive: &Archive, limit: Duration) -> Self {
        let problem = match timeout(limit, store::read(archive.storage())).await {
            Ok(Ok(index)) => {
                let report = StatesReport::of(archive, &index, time::local_now());
                return LongTermStatus {
                    long_term: (!report.is_empty()).then_some(report),
                    long_term_problem: losses::check(archive, &index).err().map(|lost| lost.what),
                };
            }
            Ok(Err(failure)) => failure.what,
            Err(_) => format!("the storage did not answer within {} s", limit.as_secs()),
        };
        LongTermStatus {
            long_term: None,
            long_term_problem: Some(problem),
        }
    }

    /// Returns the states, oldest first.
    pub fn states(&self) -> &[StateReport] {
        match &self.long_term {
            Some(report) => &report.states,
            None => &[],
        }
    }

    /// Returns the states that need a missing or damaged object.
    pub fn damaged(&self) -> impl Iterator<Item = &StateReport> {
        self.states().iter().filter(|state| state.damaged)
    }
}

/// Describes a state in one line: its time, the names that `--at` accepts, and its problem.
pub fn describe(state: &StateReport) -> String {
    let names = if state.kept_by.is_empty() {
        "expired".to_owned()
    } else {
        state.kept_by.join(", ")
    };
    // With milliseconds, because `--at` never rounds to a state.
    let mut parts = vec![format!("{}: {names}", state.at.local)];
    parts.extend(state.problem.iter().chain(&state.notes).cloned());
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use pitr_format::Ts;

    use super::*;
    use crate::log::status::fixture::report;
    use crate::status::protection::Protection;

    fn state(second: u64, damaged: bool) -> StateReport {
        StateReport {
            at: time::show(Ts::compose(second * 1000, 0)),
            kept_by: vec!["monthly-1970-01".to_owned(), "audit".to_owned()],
            bytes: 0,
            new_bytes: 0,
            verified: time::show(Ts::ZERO),
            damaged,
            problem: damaged.then(|| "1.sst: it is missing".to_owned()),
            notes: Vec::new(),
        }
    }

    fn of(states: Vec<StateReport>) -> LongTermStatus {
        LongTermStatus {
            long_term: Some(StatesReport {
                states,
                ..StatesReport::default()
            }),
            long_term_problem: None,
        }
    }

    fn verdict(status: LongTermStatus) -> String {
        let mut tasks = report(5.0, None);
        tasks[0].long_term = status;
        Protection::of(&tasks, None).to_string()
    }

    #[test]
    fn damaged_states_and_an_unreadable_index_are_faults() {
        assert_eq!(verdict(of(vec![state(1, false)])), "protected: yes");

        let damaged = verdict(of(vec![state(1, true), state(2, false), state(3, true)]));
        let start = "protected: no, because 2 long-term states are damaged: ";
        assert!(damaged.starts_with(start), "{damaged}");
        assert!(damaged.ends_with("1.sst: it is missing"), "{damaged}");

        let unreadable = verdict(LongTermStatus {
            long_term: None,
            long_term_problem: Some("timeout".to_owned()),
        });
        assert_eq!(
            unreadable,
            "protected: no, because the long-term states cannot be read: timeout"
        );
    }

    #[test]
    fn the_status_is_read_back_and_adds_no_member_without_states() {
        let status = of(vec![state(1, false), state(2, true)]);
        let text = serde_json::to_string(&status).unwrap();
        assert_eq!(
            serde_json::from_str::<LongTermStatus>(&text).unwrap(),
            status
        );
        let empty = serde_json::to_string(&LongTermStatus::default()).unwrap();
        assert_eq!(empty, "{}");
    }

    #[test]
    fn a_state_is_described_with_its_names_and_its_problem() {
        let line = describe(&state(1, true));
        let end = ": monthly-1970-01, audit; 1.sst: it is missing";
        assert!(line.ends_with(end), "{line}");
    }
}
