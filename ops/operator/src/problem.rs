//! What keeps something from working, and what helps: two fields of every status.

use pitr_failure::Failure;

/// A problem in the words of a status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong, on which object.
    pub what: String,
    /// What to do about it.
    pub next_step: String,
}

impl Problem {
    /// A problem and what helps.
    pub fn new(what: impl Into<String>, next_step: impl Into<String>) -> Self {
        Problem {
            what: what.into(),
            next_step: next_step.into(),
        }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let place = match &failure.place[..] {
            "" => String::new(),
            place => format!(" ({place})"),
        };
        Problem {
            what: format!("{}: {}{place}", failure.code, failure.what),
            next_step: failure.action.into(),
        }
    }
}
