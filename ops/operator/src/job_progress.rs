//! What the Job of a Restore or a Verification says about how far the object is.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::Value;

use crate::conditions::{Finding, Truth, conditions, holds};
use crate::job_state::JobState;
use crate::kinds::phase::Phase;
use crate::problem::Problem;

/// The work is done.
pub const COMPLETE: &str = "Complete";
/// The work ended early and is not tried again.
pub const FAILED: &str = "Failed";

/// How far an object is.
#[derive(Clone, Debug, PartialEq)]
pub struct JobProgress {
    /// Its phase.
    pub phase: Phase,
    /// What is wrong.
    pub problem: Option<Problem>,
    /// What its command said in the end, if that did its work.
    pub result: Option<Value>,
}

impl JobProgress {
    /// `obstacle`: why the Job cannot be created, if there is none yet.
    pub fn of(job: &JobState, obstacle: Option<&Problem>) -> Self {
        let (phase, problem, result) = match job {
            JobState::Absent => (Phase::Pending, obstacle, None),
            JobState::Running(last) => (Phase::Running, last.as_ref(), None),
            JobState::Succeeded(document) => (Phase::Complete, None, Some(document)),
            JobState::Unverified(document, doubt) => (Phase::Complete, Some(doubt), Some(document)),
            JobState::Failed(last) => (Phase::Failed, Some(last), None),
        };
        JobProgress {
            phase,
            problem: problem.cloned(),
            result: result.cloned(),
        }
    }

    /// Its conditions. `done`: what is true of a complete one, for people.
    pub fn conditions(
        &self,
        previous: &[Condition],
        done: &str,
        generation: Option<i64>,
        now: Timestamp,
    ) -> Vec<Condition> {
        let (reason, message) = match (self.phase, &self.problem) {
            (Phase::Complete, Some(doubt)) => ("Unverified", &*doubt.what),
            (_, Some(problem)) => ("Problem", &*problem.what),
            (Phase::Complete, None) => ("Done", done),
            (Phase::Pending, None) => ("Starting", "The Job is being created."),
            _ => ("InProgress", "The Job is running."),
        };
        let finding = |kind, is_so: bool| Finding {
            kind,
            truth: Truth::from(is_so),
            reason,
            message: message.to_owned(),
        };
        let findings = vec![
            finding(COMPLETE, self.phase == Phase::Complete),
            finding(FAILED, self.phase == Phase::Failed),
        ];
        conditions(previous, findings, generation, now)
    }
}

/// What has to be done for an object with the status `S`.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan<S> {
    /// The Job, if it has to be created.
    pub create: Option<Value>,
    /// What the object says.
    pub status: S,
}

/// Whether nothing more happens to an object with these conditions. Its Job may be gone by then.
pub fn is_finished(conditions: &[Condition]) -> bool {
    holds(conditions, COMPLETE) || holds(conditions, FAILED)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn conditions_of(progress: &JobProgress) -> Vec<Condition> {
        progress.conditions(&[], "All is well.", Some(1), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn only_what_is_given_up_has_failed() {
        let problem = Problem::new("PD is away", "wait");
        let waiting = JobProgress::of(&JobState::Running(Some(problem.clone())), None);
        assert_eq!(
            (waiting.phase, waiting.problem.as_ref()),
            (Phase::Running, Some(&problem))
        );
        assert!(!is_finished(&conditions_of(&waiting)));
        let failed = conditions_of(&JobProgress::of(&JobState::Failed(problem), None));
        assert!(holds(&failed, FAILED) && !holds(&failed, COMPLETE) && is_finished(&failed));
    }

    #[test]
    fn an_obstacle_counts_until_there_is_a_job() {
        let obstacle = Problem::new("there is no StorageLocation", "create it");
        let pending = JobProgress::of(&JobState::Absent, Some(&obstacle));
        assert_eq!(
            (pending.phase, &pending.problem),
            (Phase::Pending, &Some(obstacle.clone()))
        );
        let complete = JobProgress::of(&JobState::Succeeded(json!({"keys": 1})), Some(&obstacle));
        assert_eq!(
            (complete.phase, &complete.problem),
            (Phase::Complete, &None)
        );
        let shown = conditions_of(&complete);
        assert!(holds(&shown, COMPLETE));
        assert_eq!(shown[0].message, "All is well.");
    }
}
