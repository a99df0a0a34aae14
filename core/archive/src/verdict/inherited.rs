//! What a long-term state inherits from the log that it was created from. It is stored with the state, because the records of the log
//! expire.

use pitr_format::catalog::UnloggedChange;
use pitr_format::{EncodedRange, Ts};
use serde::{Deserialize, Serialize};

use super::facts::Facts;
use super::gap::{Cause, Gap, Grade, Origin};

/// A gap of the log, with its effect on one state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    is_inexact: bool,
    /// Encoded, in hex.
    keys: [String; 2],
    after: u64,
    up_to: u64,
    cause: StoredCause,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredCause {
    Unlogged(UnloggedChange),
    Diverged(UnloggedChange),
    Other(String),
}

impl Inherited {
    /// A doubt of which only the description is known.
    pub fn of_doubt(doubt: &str) -> Self {
        let cause = Cause::DoubtfulSnapshot(doubt.to_owned());
        Inherited::new(Grade::Inexact, &Gap::always(cause))
    }

    fn new(grade: Grade, gap: &Gap) -> Self {
        Inherited {
            is_inexact: grade >= Grade::Inexact,
            keys: [&gap.keys.start, &gap.keys.end].map(hex::encode),
            after: gap.after.get(),
            up_to: gap.up_to.get(),
            cause: match &gap.cause {
                Cause::Unlogged(change) => StoredCause::Unlogged(*change),
                Cause::Diverged(change) => StoredCause::Diverged(*change),
                other => StoredCause::Other(other.to_string()),
            },
        }
    }

    pub(crate) fn divergence_mut(&mut self) -> Option<&mut UnloggedChange> {
        match &mut self.cause {
            StoredCause::Diverged(change) => Some(change),
            _ => None,
        }
    }

    /// Returns whether it can no longer be withdrawn.
    pub(crate) fn is_final(&self) -> bool {
        self.is_inexact || self.up_to != Ts::MAX.get()
    }

    pub(crate) fn finding(&self) -> (Grade, Gap) {
        let cause = match self.cause.clone() {
            StoredCause::Unlogged(change) => Cause::Unlogged(change),
            StoredCause::Diverged(change) => Cause::Diverged(change),
            StoredCause::Other(what) if self.is_inexact => Cause::DoubtfulSnapshot(what),
            StoredCause::Other(what) => Cause::Unmonitored(what),
        };
        let mut gap = Gap::new((Ts::new(self.after), Ts::new(self.up_to)), cause);
        if let [Ok(start), Ok(end)] = self.keys.each_ref().map(hex::decode) {
            gap.keys = EncodedRange::new(start, end);
        }
        let grade = if self.is_inexact {
            Grade::Inexact
        } else {
            Grade::Unproven
        };
        (grade, gap)
    }
}

impl Facts {
    /// Adds to `known` what affects a state of the time `at` that was created from `origin`. These facts must be those of the catalog:
    /// the state was read back, so objects that the log has lost since then do not affect it.
    pub(crate) fn pass_on(&self, origin: Origin, at: Ts, known: &mut Vec<Inherited>) {
        let stored = known.len();
        for (grade, gap) in self.judge_from(origin, at).findings() {
            let new = Inherited::new(*grade, gap);
            // A migrated difference may have lost the keys that the state still has.
            let has_keys = gap.cause.change().is_some()
                && gap.keys == EncodedRange::ALL
                && known[..stored].iter().any(|old| old.cause == new.cause);
            if !has_keys && !known.contains(&new) {
                known.push(new);
            }
        }
    }
}
