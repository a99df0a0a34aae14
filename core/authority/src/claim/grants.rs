//! How long this process may write into the archives of its tasks, as the coordinator says.
//!
//! The coordinator renews the claim on an archive, and the sidecars write. Their clocks have nothing in common, and a message may be read
//! long after it was sent, by a process that was suspended in between. So the coordinator first asks for a moment of *this* clock, and
//! then grants the claim for some time after that moment. A grant that is read late does not last longer for that.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows a sidecar to write into the archive of one task for some time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// A moment of the sidecar's clock, in its own form.
    pub moment: String,
    /// How long after that moment the claim lasts.
    pub holds: Duration,
    /// Number of the claim.
    pub number: String,
}

/// The grants of a sidecar, by the registration of the task.
#[derive(Debug)]
pub struct GrantedClaims {
    /// Distinguishes the clock of this process from that of an earlier one.
    process: uuid::Uuid,
    began: Instant,
    granted: Mutex<BTreeMap<i64, Granted>>,
}

#[derive(Clone, Debug)]
struct Granted {
    number: String,
    until: Instant,
}

impl Default for GrantedClaims {
    fn default() -> Self {
        GrantedClaims {
            process: uuid::Uuid::new_v4(),
            began: Instant::now(),
            granted: Mutex::default(),
        }
    }
}

impl GrantedClaims {
    /// Returns a moment of the clock of this process, in a form that only this process reads.
    pub fn moment(&self, now: Instant) -> String {
        let ms = now.saturating_duration_since(self.began).as_millis();
        format!("{}-{ms}", self.process.simple())
    }

    /// Takes a grant for a registration.
    pub fn take(&self, registered: i64, grant: &Grant, now: Instant) {
        let Some(moment) = self.read(&grant.moment, now) else {
            return;
        };
        let new = Granted {
            number: grant.number.clone(),
            until: moment + grant.holds,
        };
        let mut all = self.granted.lock();
        let known = all.entry(registered).or_insert_with(|| new.clone());
        if known.number != new.number || known.until < new.until {
            *known = new;
        }
    }

    fn read(&self, moment: &str, now: Instant) -> Option<Instant> {
        let (process, ms) = moment.split_once('-')?;
        let is_ours = process == self.process.simple().to_string();
        let at = self
            .began
            .checked_add(Duration::from_millis(ms.parse().ok()?))?;
        // A moment in the future was never given out.
        (is_ours && at <= now).then_some(at)
    }

    /// Returns until when the claim lasts; `None` if it has ended, or was never granted.
    pub fn until(&self, registered: i64, now: Instant) -> Option<Instant> {
        let granted = self.granted.lock();
        let until = granted.get(&registered)?.until;
        (now < until).then_some(until)
    }

    /// Returns the number of the claim, by which this process can continue it as the next coordinator.
    pub fn number(&self, registered: i64) -> Option<String> {
        let granted = self.granted.lock();
        granted.get(&registered).map(|claim| claim.number.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn grant(moment: &str) -> Grant {
        Grant {
            moment: moment.to_owned(),
            holds: 60 * SECOND,
            number: "9f".to_owned(),
        }
    }

    #[test]
    fn a_grant_counts_from_the_moment_that_was_asked_for_however_late_it_comes() {
        let told = GrantedClaims::default();
        let asked = told.began + 5 * SECOND;
        let grant = grant(&told.moment(asked));
        told.take(7, &grant, asked + 50 * SECOND);
        let until = |seconds| told.until(7, asked + seconds * SECOND);
        assert_eq!(
            (until(50), until(59)),
            (Some(asked + 60 * SECOND), until(50))
        );
        assert_eq!(until(60), None);
        assert_eq!(told.until(8, asked), None, "another registration");
        told.take(7, &grant, asked + 70 * SECOND);
        assert_eq!(until(70), None, "it was slept over");
        assert_eq!(told.number(7).as_deref(), Some("9f"));
    }

    #[test]
    fn a_moment_of_another_process_or_of_the_future_grants_nothing() {
        let (told, before) = (GrantedClaims::default(), GrantedClaims::default());
        let now = told.began + SECOND;
        let ahead = told.moment(now + SECOND);
        for moment in ["", "x", "-5", &ahead, &before.moment(before.began)] {
            told.take(7, &grant(moment), now);
        }
        assert_eq!((told.until(7, now), told.number(7)), (None, None));
    }
}
