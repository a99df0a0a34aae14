//! The renewals of a [`Lease`](super::Lease), and when its guard steps in. No I/O; the time is an argument.

use std::time::Duration;

use tokio::time::Instant;

/// How long a guard renews a lease after the last renewal by its holder. A process that hangs must lose its leases.
const MAX_HOLDER_DELAY: Duration = Duration::from_secs(30);

/// What a guard does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GuardStep {
    /// It is not needed before this time.
    Rest(Instant),
    /// The holder is still late, and the next renewal is due at this time.
    Wait(Instant),
    Renew,
}

pub(super) struct Renewals {
    id: i64,
    ttl: Duration,
    /// When the last successful request was sent: etcd counts from when it gets it, which is later.
    renewed: Instant,
    /// When the holder last got a positive response.
    holder_succeeded: Instant,
    has_ended: bool,
    attempts: Attempts,
}

/// The requests since the last successful one.
#[derive(Default)]
struct Attempts {
    first_sent: Option<Instant>,
    sent: u32,
    finished: u32,
    last_error: Option<String>,
}

impl Renewals {
    pub fn new(id: i64, ttl: Duration, renewed: Instant) -> Self {
        Renewals {
            id,
            ttl,
            renewed,
            holder_succeeded: renewed,
            has_ended: false,
            attempts: Attempts::default(),
        }
    }

    pub fn restart(&mut self, id: i64, renewed: Instant) {
        *self = Renewals::new(id, self.ttl, renewed);
    }

    pub fn id(&self) -> i64 {
        self.id
    }

    /// Returns the lease that the request is for.
    pub fn note_request(&mut self, sent: Instant) -> i64 {
        self.attempts.first_sent.get_or_insert(sent);
        self.attempts.sent = self.attempts.sent.saturating_add(1);
        self.id
    }

    pub fn note_result(&mut self, id: i64, sent: Instant, is_alive: Result<bool, String>) {
        // Another request has overtaken this one.
        if id != self.id || sent < self.renewed {
            return;
        }

        self.attempts.finished = self.attempts.finished.saturating_add(1);
        match is_alive {
            Ok(true) => (self.renewed, self.attempts) = (sent, Attempts::default()),
            Ok(false) => self.has_ended = true,
            Err(error) => self.attempts.last_error = Some(error),
        }
    }

    pub fn note_holder(&mut self, now: Instant) {
        self.holder_succeeded = now;
    }

    pub fn may_have_expired(&self, now: Instant) -> bool {
        now >= self.renewed + self.ttl
    }

    pub fn guard_step(&self, now: Instant) -> GuardStep {
        // Holders renew after about a third of the time, and a seat checks that only once a second.
        let late_after = self.ttl * 3 / 5;
        if self.has_ended || now >= self.holder_succeeded + MAX_HOLDER_DELAY {
            // The holder may return, or replace the lease.
            return GuardStep::Rest(now + late_after);
        }

        let due = self.renewed + late_after;
        if now >= due {
            GuardStep::Renew
        } else if self.holder_succeeded >= self.renewed {
            GuardStep::Rest(due)
        } else {
            GuardStep::Wait(due)
        }
    }

    /// A late first request indicates a process that was stopped or starved; requests without a response, a slow PD or network.
    pub fn describe(&self, now: Instant) -> String {
        let seconds = |time: Instant| time.saturating_duration_since(self.renewed).as_secs_f64();
        let mut text = format!(
            "granted for {} s, last renewed {:.1} s ago; requests since: {}",
            self.ttl.as_secs(),
            seconds(now),
            self.attempts.sent
        );
        if let Some(first) = self.attempts.first_sent {
            let unanswered = self.attempts.sent.saturating_sub(self.attempts.finished);
            text += &format!(
                ", the first after {:.1} s, {unanswered} without a response",
                seconds(first)
            );
        }
        if let Some(error) = &self.attempts.last_error {
            text += &format!("; last error: {error}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(5);

    fn granted() -> (Renewals, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |seconds| start + Duration::from_secs(seconds);
        (Renewals::new(7, TTL, start), at)
    }

    fn succeed(renewals: &mut Renewals, now: Instant) {
        let id = renewals.note_request(now);
        renewals.note_result(id, now, Ok(true));
    }

    #[test]
    fn a_guard_renews_only_while_the_holder_is_late() {
        let (mut renewals, at) = granted();
        assert_eq!(renewals.guard_step(at(2)), GuardStep::Rest(at(3)));
        assert_eq!(renewals.guard_step(at(3)), GuardStep::Renew);

        succeed(&mut renewals, at(3));
        assert_eq!(renewals.guard_step(at(3)), GuardStep::Wait(at(6)));
        assert!(!renewals.may_have_expired(at(7)));

        succeed(&mut renewals, at(5));
        renewals.note_holder(at(5));
        assert_eq!(renewals.guard_step(at(6)), GuardStep::Rest(at(8)));
    }

    #[test]
    fn a_holder_that_hangs_loses_its_lease() {
        let (mut renewals, at) = granted();
        let expired_at = (0..100).find(|second| {
            if renewals.guard_step(at(*second)) == GuardStep::Renew {
                succeed(&mut renewals, at(*second));
            }
            renewals.may_have_expired(at(*second))
        });
        assert_eq!(expired_at, Some(32));
    }

    #[test]
    fn a_guard_leaves_an_ended_lease_alone_and_continues_with_its_replacement() {
        let (mut renewals, at) = granted();
        renewals.note_result(7, at(6), Ok(false));
        assert_eq!(renewals.guard_step(at(6)), GuardStep::Rest(at(9)));

        renewals.restart(8, at(7));
        renewals.note_result(7, at(8), Ok(false));
        assert_eq!(renewals.guard_step(at(10)), GuardStep::Renew);
        assert_eq!(renewals.note_request(at(10)), 8);
    }

    #[test]
    fn the_history_distinguishes_a_stopped_process_from_a_slow_pd() {
        let (mut renewals, at) = granted();
        assert_eq!(
            renewals.describe(at(7)),
            "granted for 5 s, last renewed 7.0 s ago; requests since: 0"
        );

        renewals.note_request(at(2));
        renewals.note_request(at(3));
        renewals.note_result(7, at(3), Err("no leader".to_owned()));
        assert_eq!(
            renewals.describe(at(7)),
            "granted for 5 s, last renewed 7.0 s ago; requests since: 2, the first after 2.0 s, 1 without a response; last error: no leader"
        );
    }
}
