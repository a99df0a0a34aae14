//! Conditions of a status: what is true of an object, for which generation of it, and since when.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

use crate::kinds::Kind;

/// Longest message that a condition takes.
const MAX_MESSAGE: usize = 1024;

/// Whether something is so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truth {
    /// Yes.
    True,
    /// No.
    False,
    /// It could not be found out.
    Unknown,
}

impl Truth {
    fn as_str(self) -> &'static str {
        match self {
            Truth::True => "True",
            Truth::False => "False",
            Truth::Unknown => "Unknown",
        }
    }
}

impl From<bool> for Truth {
    fn from(is_so: bool) -> Self {
        if is_so { Truth::True } else { Truth::False }
    }
}

/// What was found out about an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Type of the condition.
    pub kind: &'static str,
    /// Whether it is so.
    pub truth: Truth,
    /// Why, as one word in camel case.
    pub reason: &'static str,
    /// Why, for people.
    pub message: String,
}

/// The next [`conditions`] of an object.
pub fn conditions_of(object: &impl Kind, findings: Vec<Finding>, now: Timestamp) -> Vec<Condition> {
    conditions(object.conditions(), findings, object.meta().generation, now)
}

/// Makes conditions of findings. One that has not changed keeps the time since when it is so.
pub fn conditions(
    previous: &[Condition],
    findings: Vec<Finding>,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let make = |finding: Finding| {
        let status = finding.truth.as_str();
        let earlier = previous.iter().find(|known| known.type_ == finding.kind);
        let unchanged = earlier.filter(|known| known.status == status);
        Condition {
            last_transition_time: unchanged
                .map_or(api_time(now), |known| known.last_transition_time.clone()),
            message: finding.message.chars().take(MAX_MESSAGE).collect(),
            observed_generation: generation,
            reason: finding.reason.to_owned(),
            status: status.to_owned(),
            type_: finding.kind.to_owned(),
        }
    };
    findings.into_iter().map(make).collect()
}

/// The time since one of them has changed; zero if there are none yet.
pub fn unchanged_for(conditions: &[Condition], now: Timestamp) -> Duration {
    let changes = conditions
        .iter()
        .map(|condition| condition.last_transition_time.0.as_second())
        .filter_map(|second| Timestamp::from_second(second).ok());
    let since = changes.max().map(|last| now.duration_since(last));
    since
        .and_then(|since| since.try_into().ok())
        .unwrap_or_default()
}

/// Whether a condition holds.
pub fn holds(conditions: &[Condition], kind: &str) -> bool {
    conditions
        .iter()
        .any(|condition| condition.type_ == kind && condition.status == "True")
}

/// The API server keeps no fractions of seconds, so a status with one would never equal what was read back.
fn api_time(now: Timestamp) -> Time {
    Time(k8s_openapi::jiff::Timestamp::from_second(now.as_second()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(truth: Truth) -> Vec<Finding> {
        vec![Finding {
            kind: "Ready",
            truth,
            reason: "Because",
            message: "é".repeat(2 * MAX_MESSAGE),
        }]
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    #[test]
    fn a_condition_keeps_its_time_until_it_changes() {
        let first = conditions(&[], ready(Truth::Unknown), Some(1), at(10));
        let same = conditions(&first, ready(Truth::Unknown), Some(2), at(20));
        assert_eq!(same[0].last_transition_time, api_time(at(10)));
        assert_eq!(same[0].observed_generation, Some(2));
        let changed = conditions(&same, ready(Truth::True), Some(2), at(30));
        assert_eq!(changed[0].last_transition_time, api_time(at(30)));
        assert_eq!(unchanged_for(&changed, at(40)), Duration::from_secs(10));
        assert_eq!(unchanged_for(&[], at(40)), Duration::ZERO);
        assert!(holds(&changed, "Ready") && !holds(&same, "Ready") && !holds(&changed, "Other"));
    }

    #[test]
    fn a_long_message_is_cut_between_two_characters() {
        let made = conditions(&[], ready(Truth::True), None, at(0));
        assert_eq!(made[0].message.chars().count(), MAX_MESSAGE);
    }
}
