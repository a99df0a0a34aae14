//! The result of the last check for missing objects, for those who do not read the metas themselves.

use serde::{Deserialize, Serialize};

use super::Evidence;
use crate::{Ts, ts};

/// More intervals than this are joined with the last one.
const MAX_HOLES: usize = 100;

/// Times are TSOs, and an interval excludes its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The command.
    pub verb: String,
    /// When it ran.
    pub at: u64,
    /// Up to which time it checked the log.
    pub until: u64,
    /// Up to which time the whole log was checked, if this check was of a part only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub whole_until: Option<u64>,
    /// `proven`, `unknown`, `gaps`, [`Listing::DAMAGED`], or the result of a restore.
    pub outcome: String,
    /// The intervals in which changes are missing.
    #[serde(default)]
    pub holes: Vec<(u64, u64)>,
    /// The intervals without a proof of completeness.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unproven: Vec<(u64, u64)>,
}

impl Listing {
    /// The outcome if a restore to `until` needs damaged records. The catalog has their objects.
    pub const DAMAGED: &str = "damaged";

    /// Returns the result of a command that has checked the log up to `until`.
    pub fn new(verb: &str, at: Ts, until: Ts, outcome: &str, holes: &[(Ts, Ts)]) -> Self {
        Listing {
            verb: verb.to_owned(),
            at: at.get(),
            until: until.get(),
            outcome: outcome.to_owned(),
            holes: joined_holes(holes.iter().copied()),
            ..Listing::default()
        }
    }

    /// Returns the time up to which all of the log has been checked.
    pub fn checked_until(&self) -> Ts {
        Ts::new(self.whole_until.unwrap_or(self.until))
    }

    /// Returns whether an outcome means that objects are missing or damaged.
    pub fn is_loss(outcome: &str) -> bool {
        ["gaps", Self::DAMAGED].contains(&outcome)
    }

    /// Returns the intervals in which changes are missing: all of the log if gaps were recorded without their times.
    pub fn missing(&self) -> Vec<(Ts, Ts)> {
        let is_undated = self.holes.is_empty() && self.outcome == "gaps";
        let undated = is_undated.then_some((0, self.until));
        let all = self.holes.iter().copied().chain(undated);
        all.map(|(after, up_to)| (Ts::new(after), Ts::new(up_to)))
            .collect()
    }
}

impl Evidence {
    /// Records a check of a part of the archive. Known losses stay, because they may be in another part.
    pub fn put_partial_listing(&mut self, part: &Listing) {
        let before = self.listing.take().unwrap_or_default();
        let holes = joined_holes(before.missing().into_iter().chain(part.missing()));
        self.listing = Some(if Listing::is_loss(&before.outcome) {
            let adds_holes = Listing::is_loss(&part.outcome) && !part.holes.is_empty();
            Listing {
                holes: if adds_holes { holes } else { before.holes },
                ..before
            }
        } else {
            Listing {
                holes,
                whole_until: Some(before.checked_until().get()),
                unproven: before.unproven,
                ..part.clone()
            }
        });
    }
}

/// Merges intervals that overlap, and the newest ones if there are too many.
pub fn joined_holes(holes: impl Iterator<Item = (Ts, Ts)>) -> Vec<(u64, u64)> {
    let mut holes = ts::joined(holes.map(|(after, up_to)| (after.get(), up_to.get())));
    if holes.len() > MAX_HOLES {
        holes[MAX_HOLES - 1].1 = holes[holes.len() - 1].1;
        holes.truncate(MAX_HOLES);
    }
    holes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(outcome: &str, until: u64, holes: &[(u64, u64)]) -> Listing {
        let times = |(after, up_to): &(u64, u64)| (Ts::new(*after), Ts::new(*up_to));
        let holes: Vec<_> = holes.iter().map(times).collect();
        Listing::new("gaps", Ts::ZERO, Ts::new(until), outcome, &holes)
    }

    #[test]
    fn a_check_of_a_part_adds_losses_and_takes_none_back() {
        let mut evidence = Evidence::default();
        for (outcome, holes) in [
            ("gaps", &[(1, 3), (2, 4)][..]),
            ("restored", &[]),
            ("gaps", &[(15, 16)]),
            ("proven", &[]),
        ] {
            evidence.put_partial_listing(&listing(outcome, 20, holes));
        }

        let found = evidence.listing.unwrap();
        assert_eq!(found.outcome, "gaps");
        assert_eq!(found.holes, [(1, 4), (15, 16)]);
    }

    #[test]
    fn a_check_of_a_part_does_not_extend_the_checked_time() {
        let mut evidence = Evidence {
            listing: Some(listing("proven", 9, &[])),
            ..Evidence::default()
        };
        for until in [20, 30] {
            evidence.put_partial_listing(&listing("restored", until, &[]));
        }

        let found = evidence.listing.unwrap();
        assert_eq!((found.until, found.checked_until()), (30, Ts::new(9)));
    }
}
