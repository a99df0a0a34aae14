//! What the checks of an archive have proven: when its objects were listed, its bytes read, and its keys restored and compared with the
//! cluster. What they have disproven is in the findings and the damage of the catalog.
//!
//! Listings and reads describe one storage, so a copy adopts only the comparisons.

mod keys;
mod listing;
mod run;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::keys::{KeyCheck, KeyChecks};
pub use self::listing::{Listing, joined_holes};
pub use self::run::{Amounts, Outcome, Run};
use super::TsNumber;
use crate::Ts;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// The last check for missing objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listing: Option<Listing>,
    /// The last complete read of each snapshot, by its folder.
    pub snapshots: BTreeMap<String, Reading>,
    /// The flushes up to this time were read back.
    #[serde(with = "TsNumber")]
    pub log_read_until: Ts,
    /// When the last read of all retained flushes began.
    #[serde(with = "TsNumber")]
    pub log_read_at: Ts,
    /// The last restore and comparison of each key range.
    pub keys: KeyChecks,
    /// The newest snapshot whose audit has ended. What that has not compared has a finding.
    #[serde(with = "TsNumber")]
    pub examined: Ts,
    /// The newest snapshot that differs from the log.
    #[serde(with = "TsNumber")]
    pub differed: Ts,
    /// The newest one that was at least the second to differ since the log was confirmed.
    #[serde(with = "TsNumber")]
    pub differed_again: Ts,
    /// The last test restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Run>,
    /// The last comparison of all keys with the running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live: Option<Run>,
}

/// A pass over all files of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// No file was read earlier.
    #[serde(with = "TsNumber")]
    pub began: Ts,
    /// When an audit last ended that found all of them intact.
    #[serde(with = "TsNumber")]
    pub audited: Ts,
}

impl Evidence {
    pub(super) fn is_empty(&self) -> bool {
        *self == Evidence::default()
    }

    /// Returns the time up to which the cluster has confirmed the log of all keys; zero if it never has.
    pub fn confirmed(&self) -> Ts {
        self.keys.oldest("", "").compared
    }

    /// Records that the cluster has confirmed the log of all keys up to `at`.
    pub fn confirm(&mut self, at: Ts) {
        self.keys
            .update("", "", |check| check.compared = check.compared.max(at));
    }

    /// Records that a restore of a key range to `at` equals the cluster. That confirms only the log after the snapshot `based_on`, so it
    /// does not count while the log before that awaits its audit.
    pub fn put_comparison(&mut self, start: &str, end: &str, based_on: Ts, at: Ts) {
        let examined = self.examined;
        self.keys.update(start, end, |check| {
            if based_on <= examined.max(check.compared) {
                check.compared = check.compared.max(at);
            }
        });
    }

    /// Records that the snapshot of the time `at` differs from the log.
    pub fn put_difference(&mut self, at: Ts) {
        if self.differed < at {
            if self.has_differed() {
                self.differed_again = at;
            }
            self.differed = at;
        }
    }

    /// Returns whether a snapshot has differed from the log since that was confirmed.
    pub fn has_differed(&self) -> bool {
        self.differed > self.confirmed()
    }

    /// Returns the time after which the log is unproven, because its writer keeps losing changes.
    pub fn unconfirmed_since(&self) -> Option<Ts> {
        (self.differed_again > self.confirmed()).then_some(self.differed_again)
    }

    /// Adds the audits of another archive of the same history, whose findings were adopted. All of these times only rise.
    pub fn merge_audits(&mut self, other: &Evidence) {
        self.examined = self.examined.max(other.examined);
        self.differed = self.differed.max(other.differed);
        self.differed_again = self.differed_again.max(other.differed_again);
        self.confirm(other.confirmed());
    }

    /// Returns the last test restore if it has failed on what was the latest state then.
    pub fn failed_restore(&self) -> Option<&Run> {
        self.restore
            .as_ref()
            .filter(|run| run.failing_since.is_some())
    }

    /// Records a test restore. `newest` is the time of the newest snapshot of the cluster that a restore can use, or zero.
    ///
    /// A failure of the latest state stays until a snapshot follows it, or until a run that reads the same data passes.
    pub fn put_restore(&mut self, run: &Run, newest: Ts) {
        let failed = self.failed_restore();
        let is_of_latest = run.moment >= newest;
        let reads_less = |failed: &Run| {
            let is_share = run.share_percent.is_some() && failed.share_percent.is_none();
            !is_of_latest || (is_share && run.outcome == Outcome::Passed)
        };
        if failed.is_some_and(|failed| failed.moment >= newest && reads_less(failed)) {
            return;
        }

        let since = failed.and_then(|failed| failed.failing_since);
        self.restore = Some(Run {
            failing_since: (run.outcome == Outcome::Failed && is_of_latest)
                .then(|| since.unwrap_or(run.moment.get())),
            ..run.clone()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_confirms_nothing_while_the_log_before_its_snapshot_awaits_the_audit() {
        let mut evidence = Evidence {
            examined: Ts::new(10),
            ..Evidence::default()
        };
        evidence.put_comparison("", "", Ts::new(10), Ts::new(15));
        evidence.put_comparison("", "", Ts::new(20), Ts::new(25));
        assert_eq!(evidence.confirmed(), Ts::new(15));
    }

    #[test]
    fn the_second_difference_in_a_row_leaves_the_log_unconfirmed_until_all_keys_were_compared() {
        let mut evidence = Evidence::default();
        for at in [10, 10] {
            evidence.put_difference(Ts::new(at));
        }
        assert_eq!(evidence.unconfirmed_since(), None);

        evidence.examined = Ts::new(20);
        evidence.put_difference(Ts::new(20));
        evidence.put_comparison("", "61", Ts::new(20), Ts::new(25));
        assert_eq!(evidence.unconfirmed_since(), Some(Ts::new(20)));

        evidence.put_comparison("61", "", Ts::new(20), Ts::new(26));
        assert_eq!(evidence.unconfirmed_since(), None);
    }

    #[test]
    fn a_failure_of_the_latest_state_is_not_hidden_by_a_run_that_reads_other_data() {
        let run = |outcome, moment, share_percent| Run {
            outcome,
            moment: Ts::new(moment),
            share_percent,
            ..Run::default()
        };
        let mut evidence = Evidence::default();
        for (run, newest, failing_since) in [
            (run(Outcome::Failed, 5, None), 10, None),
            (run(Outcome::Failed, 15, None), 10, Some(15)),
            (run(Outcome::Passed, 5, None), 10, Some(15)),
            (run(Outcome::Failed, 6, None), 10, Some(15)),
            (run(Outcome::Passed, 16, Some(17)), 10, Some(15)),
            (run(Outcome::Failed, 25, Some(17)), 20, Some(15)),
            (run(Outcome::Passed, 26, Some(17)), 20, None),
        ] {
            evidence.put_restore(&run, Ts::new(newest));
            let failed = evidence.failed_restore();
            assert_eq!(
                failed.and_then(|it| it.failing_since),
                failing_since,
                "{run:?}"
            );
        }
    }
}
