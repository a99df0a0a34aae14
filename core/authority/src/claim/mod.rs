//! The claim on an archive: which cluster writes there. A copy of a cluster has the same ids and the same task, so an object in
//! the archive says whose it is ([`pitr_format::claim`]), and the coordinator of the task renews it.
//!
//! This file decides, without I/O and with the time as an argument. [`object`] reads and changes the object, [`terms`] remembers whose
//! the earlier claims were, [`renewal`] renews a claim, and [`grants`] limits how long the sidecars may rely on it. Each process measures
//! time with its own clock only:
//!
//! ```text
//!  holder    |--renewed--------30 s: renews--------60 s: stops writing until it has renewed
//!  stranger  |--sees it------------------------------------------------------120 s without a change: takes it
//! ```
//!
//! So no two clusters write at a time. A storage that is unreachable ends no claim, however long: time in which nobody could look
//! does not count.

pub mod grants;
pub mod object;
pub mod renewal;
#[cfg(test)]
mod renewal_tests;
pub mod terms;

use std::time::Duration;

use pitr_format::claim::Claim;

use crate::error::AuthorityError;
use crate::process::ProcessName;

/// The longest time between two observations that counts as observed.
const MAX_OBSERVED_GAP: Duration = Duration::from_secs(10);

/// When a claim is renewed, and when it ends. Other clusters wait for the time in the claim ([`Claim::patience_ms`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Periods {
    /// Interval between renewals.
    pub renew: Duration,
    /// How long a renewal allows to write.
    pub write: Duration,
    /// How long a stranger waits without seeing a change.
    pub patience: Duration,
}

impl Periods {
    /// For a claim that is renewed at this interval.
    pub fn of(renew: Duration) -> Self {
        Periods {
            renew,
            write: renew * 2,
            patience: renew * 4,
        }
    }
}

/// What the claim in an archive means for a process that wants to write there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// Nobody else writes: the process may take or continue it.
    Free,
    /// Another process of the same PD may still write, for this long at most if nothing changes.
    Wait(Duration),
    /// It belongs to another PD, and only an operator can know that that one is gone.
    OtherPd,
    /// No log continues the archive.
    Closed,
}

impl ClaimState {
    /// Fails unless the process may write. The error names the holder of the archive.
    pub fn refuse(self, uri: &str, claim: &Claim) -> Result<(), AuthorityError> {
        let uri = uri.to_owned();
        match self {
            ClaimState::Free => Ok(()),
            ClaimState::Closed => Err(AuthorityError::Closed {
                uri,
                reached: claim.checkpoint,
            }),
            ClaimState::Wait(left) => Err(AuthorityError::MayStillWrite { uri, left }),
            ClaimState::OtherPd => Err(AuthorityError::OtherPd {
                uri,
                pd: claim.pd.clone(),
            }),
        }
    }
}

/// Observes the claim on one archive over time.
#[derive(Clone, Debug, Default)]
pub struct ClaimObserver {
    last: Option<Observation>,
}

#[derive(Clone, Debug)]
struct Observation {
    claim: Claim,
    at: Duration,
    /// How long the claim was observed without a change.
    unchanged: Duration,
}

impl ClaimObserver {
    /// Judges the claim that the archive has now. `now` is the time of this process, `pd` where its own PD answers, and `number` the
    /// claim that it renewed before.
    pub fn judge(
        &mut self,
        claim: Option<&Claim>,
        pd: &[String],
        number: Option<&str>,
        now: Duration,
    ) -> ClaimState {
        let Some(claim) = claim else {
            self.last = None;
            return ClaimState::Free;
        };
        if claim.closed {
            return ClaimState::Closed;
        }
        if number == Some(&claim.number) {
            return ClaimState::Free;
        }
        let waited = self.unchanged(claim, now);
        if !claim.is_of_pd(pd) {
            return ClaimState::OtherPd;
        }
        let left = Duration::from_millis(claim.patience_ms).saturating_sub(waited);
        if claim.released || left.is_zero() || has_died(claim) {
            return ClaimState::Free;
        }
        ClaimState::Wait(left)
    }

    /// Returns how long the claim was observed without a change.
    fn unchanged(&mut self, claim: &Claim, now: Duration) -> Duration {
        let unchanged = match &self.last {
            Some(last) if last.claim == *claim => {
                last.unchanged + now.saturating_sub(last.at).min(MAX_OBSERVED_GAP)
            }
            _ => Duration::ZERO,
        };
        self.last = Some(Observation {
            claim: claim.clone(),
            at: now,
            unchanged,
        });
        unchanged
    }
}

/// Whether the process that renewed the claim is known to be dead, because it ran on this machine.
fn has_died(claim: &Claim) -> bool {
    let holder = serde_json::from_str::<ProcessName>(&claim.holder);
    holder.is_ok_and(|holder| holder.is_dead())
}

/// The name of this process, for [`Claim::holder`].
pub fn own_name() -> String {
    let name = ProcessName::own();
    name.and_then(|name| serde_json::to_string(&name).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use pitr_format::Ts;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn claim(renewal: u64) -> Claim {
        Claim {
            cluster_id: 7,
            task: "t".to_owned(),
            pd: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            number: "9f".to_owned(),
            renewal,
            patience_ms: 120_000,
            checkpoint: Ts::new(5),
            holder: String::new(),
            released: false,
            closed: false,
            by_stores: false,
            terms: Vec::new(),
        }
    }

    fn pd(urls: &[&str]) -> Vec<String> {
        urls.iter().map(|url| (*url).to_owned()).collect()
    }

    #[test]
    fn a_stranger_of_the_same_pd_takes_a_claim_that_did_not_change_for_two_minutes() {
        let (mut observer, own) = (ClaimObserver::default(), pd(&["http://b:1"]));
        // Renewed at 30 and 60 s, and never again.
        let mut judge = |at: u32| {
            let claim = claim((at / 30).min(2).into());
            observer.judge(Some(&claim), &own, None, at * SECOND)
        };
        let free = (0..1000)
            .step_by(5)
            .find(|at| judge(*at) == ClaimState::Free);
        assert_eq!(free, Some(180));
    }

    #[test]
    fn a_storage_that_was_away_for_hours_has_ended_no_claim() {
        let (mut observer, own) = (ClaimObserver::default(), pd(&["http://a:1"]));
        let mut judge = |at| observer.judge(Some(&claim(1)), &own, None, at * SECOND);
        assert_eq!(judge(5), ClaimState::Wait(120 * SECOND));
        assert_eq!(judge(9_000), ClaimState::Wait(110 * SECOND));
    }

    #[test]
    fn a_process_that_knows_the_number_continues_at_once_also_at_other_addresses() {
        let mut observer = ClaimObserver::default();
        let own = pd(&["http://c:1"]);
        let known = observer.judge(Some(&claim(1)), &own, Some("9f"), SECOND);
        assert_eq!(known, ClaimState::Free);
        let other = observer.judge(Some(&claim(1)), &own, Some("9e"), SECOND);
        assert_eq!(other, ClaimState::OtherPd);
    }

    #[test]
    fn the_same_member_is_known_with_certificates_and_without() {
        let mut observer = ClaimObserver::default();
        for url in ["https://a:1", "a:1"] {
            let verdict = observer.judge(Some(&claim(1)), &pd(&[url]), None, SECOND);
            assert_eq!(verdict, ClaimState::Wait(120 * SECOND), "{url}");
        }
    }

    #[test]
    fn a_claim_that_was_released_or_whose_holder_died_here_is_free_for_the_same_pd_only() {
        let released = Claim {
            released: true,
            ..claim(1)
        };
        let mut ended = std::process::Command::new("true").spawn().unwrap();
        let place =
            serde_json::from_str::<serde_json::Value>(&own_name()).unwrap()["place"].clone();
        ended.wait().unwrap();
        let dead = Claim {
            holder: serde_json::json!({"place": place, "pid": ended.id(), "began": 1}).to_string(),
            ..claim(1)
        };
        let alive = Claim {
            holder: own_name(),
            ..claim(1)
        };
        let judge = |claim: &Claim, url| {
            let mut observer = ClaimObserver::default();
            observer.judge(Some(claim), &pd(&[url]), None, SECOND)
        };
        for free in [&released, &dead] {
            assert_eq!(judge(free, "http://a:1"), ClaimState::Free);
            assert_eq!(judge(free, "http://c:1"), ClaimState::OtherPd);
        }
        assert_eq!(judge(&alive, "http://a:1"), ClaimState::Wait(120 * SECOND));
    }

    #[test]
    fn another_pd_takes_nothing_however_long_it_waits_and_nobody_a_closed_archive() {
        let mut observer = ClaimObserver::default();
        for at in [1, 1000, 100_000] {
            let verdict = observer.judge(Some(&claim(1)), &pd(&["http://c:1"]), None, at * SECOND);
            assert_eq!(verdict, ClaimState::OtherPd);
        }
        let closed = Claim {
            closed: true,
            ..claim(1)
        };
        let verdict = observer.judge(Some(&closed), &pd(&["http://a:1"]), Some("9f"), SECOND);
        assert_eq!(verdict, ClaimState::Closed);
        assert_eq!(observer.judge(None, &[], None, SECOND), ClaimState::Free);
    }

    #[test]
    fn nobody_takes_a_claim_while_its_holder_may_write() {
        let periods = Periods::of(SECOND);
        assert!(periods.renew < periods.write && periods.write < periods.patience);
    }
}
