//! The verdict in a form that its receiver can neither create nor change. The fields of [`Verdict`] are public, because they are released.

use std::ops::Deref;

use pitr_format::Ts;

use super::facts::{Facts, Verdict};
use super::gap::Origin;

/// A read-only [`Verdict`]. For another answer, add facts or choose another [purpose](Facts::for_purpose), and ask again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judgement(Verdict);

impl Deref for Judgement {
    type Target = Verdict;

    fn deref(&self) -> &Verdict {
        &self.0
    }
}

impl Facts {
    /// See [`Facts::at`].
    pub fn judge(&self, time: Ts) -> Judgement {
        Judgement(self.at(time))
    }

    /// See [`Facts::from_origin`].
    pub fn judge_from(&self, origin: Origin, time: Ts) -> Judgement {
        Judgement(self.from_origin(origin, time))
    }

    /// See [`Facts::present`].
    pub fn judge_present(&self) -> Judgement {
        Judgement(self.present())
    }
}
