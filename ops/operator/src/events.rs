//! Events of an object: what has changed, as `kubectl describe` lists it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::{Event, EventType};
use pitr_recovery_window::last_runs::Outcome;

use crate::job_progress::FAILED;
use crate::kinds::ProtectedClusterStatus;
use crate::problem::Problem;

/// Longest note, in characters; the API server takes 1024 bytes.
const MAX_NOTE: usize = 250;

fn event(type_: EventType, action: &str, reason: &str, note: &str) -> Event {
    Event {
        type_,
        reason: reason.to_owned(),
        note: Some(note.chars().take(MAX_NOTE).collect()),
        action: action.to_owned(),
        secondary: None,
    }
}

/// Describes the conditions that have changed. A new object on which nothing is true yet has no news.
pub fn of_changes(before: &[Condition], after: &[Condition]) -> Vec<Event> {
    let mut events = Vec::new();
    for condition in after {
        let kind = &condition.type_;
        let known = before.iter().find(|known| known.type_ == *kind);
        if condition.status == known.map_or("False", |known| known.status.as_str()) {
            continue;
        }

        let is_good_news = (condition.status == "True") != (kind == FAILED);
        let type_ = if is_good_news {
            EventType::Normal
        } else {
            EventType::Warning
        };
        events.push(event(type_, kind, &condition.reason, &condition.message));
    }
    events
}

/// What has happened to the archive of a cluster.
pub fn of_archive(
    before: Option<&ProtectedClusterStatus>,
    after: &ProtectedClusterStatus,
) -> Vec<Event> {
    let mut events = Vec::new();
    let known = before.and_then(|before| before.last_snapshot.as_ref());
    if let Some(at) = after.last_snapshot.as_ref().filter(|at| Some(*at) != known) {
        let note = format!("The snapshot taken at {at} is available for restores.");
        events.push(event(EventType::Normal, "Archive", "SnapshotTaken", &note));
    }
    let known = before.and_then(|before| before.last_verification.as_ref());
    if let Some(last) = after
        .last_verification
        .as_ref()
        .filter(|last| Some(*last) != known)
    {
        let note = format!("The archive was verified: {last}");
        events.push(if last.ends_with(Outcome::Passed.as_str()) {
            event(EventType::Normal, "Archive", "Verified", &note)
        } else {
            event(EventType::Warning, "Archive", "VerificationFailed", &note)
        });
    }
    events
}

/// What a ProtectedCluster leaves behind that was deleted by force.
pub fn log_left_behind(task: &str, problem: &Problem) -> Event {
    let note = format!(
        "Log {task:?} was not stopped, and blocks GC if its cluster is still running: {}",
        problem.what
    );
    event(EventType::Warning, "Delete", "LogNotStopped", &note)
}

/// A log is stopped, although its last point in time is not exact.
pub fn log_ends_unverified(task: &str, reason: &str) -> Event {
    let note = format!("The end of log {task:?} is not verified: {reason}");
    event(EventType::Warning, "Delete", "LogEndsUnverified", &note)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::conditions::{Finding, Truth, conditions};

    fn state(kind: &'static str, truth: Truth) -> Vec<Condition> {
        let finding = Finding {
            kind,
            truth,
            reason: "Why",
            message: "é".repeat(2_000),
        };
        conditions(&[], vec![finding], None, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn only_changes_are_news() {
        let (yes, no) = (
            state("Protected", Truth::True),
            state("Protected", Truth::False),
        );
        let news = |before: &[Condition], after: &[Condition]| {
            let events = of_changes(before, after);
            events.iter().map(|event| event.type_).collect::<Vec<_>>()
        };
        assert_eq!(news(&[], &no), []);
        assert_eq!(news(&yes, &yes), []);
        assert_eq!(news(&no, &yes), [EventType::Normal]);
        assert_eq!(news(&yes, &no), [EventType::Warning]);
        assert_eq!(
            news(&yes, &state("Protected", Truth::Unknown)),
            [EventType::Warning]
        );
        assert_eq!(
            news(&[], &state("Failed", Truth::True)),
            [EventType::Warning]
        );
    }

    #[test]
    fn a_new_snapshot_and_a_verification_are_news_once() {
        let status = |snapshot: &str, verification: &str| ProtectedClusterStatus {
            last_snapshot: Some(snapshot.to_owned()),
            last_verification: Some(verification.to_owned()),
            ..ProtectedClusterStatus::default()
        };
        let (first, second) = (status("1", "a, passed"), status("2", "b, failed"));
        let reasons = |before: Option<&ProtectedClusterStatus>, after| {
            let events = of_archive(before, after);
            events
                .into_iter()
                .map(|event| event.reason)
                .collect::<Vec<_>>()
        };
        assert_eq!(reasons(None, &first), ["SnapshotTaken", "Verified"]);
        assert!(reasons(Some(&first), &first).is_empty());
        assert_eq!(
            reasons(Some(&first), &second),
            ["SnapshotTaken", "VerificationFailed"]
        );
    }

    #[test]
    fn a_note_is_short_enough_for_the_api_server() {
        let event = &of_changes(&[], &state("Ready", Truth::True))[0];
        assert!(event.note.as_ref().unwrap().len() <= 1024);
    }
}
