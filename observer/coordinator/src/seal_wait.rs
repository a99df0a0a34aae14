//! Decides how long the checkpoint waits for a seal that fails or is slow.
//!
//! An outage of the storage fails flushes as well as seals. If the checkpoint passed unsealed progress meanwhile, the completeness of
//! that time would stay unknown for ever. But an archive that only the stores can write must not stop the log.

use std::time::Duration;

/// How long seals may fail before the checkpoint advances without them.
const MAX_SEAL_OUTAGE: Duration = Duration::from_secs(180);

#[derive(Debug, Default)]
pub(crate) struct SealWait {
    failing_since: Option<Duration>,
}

impl SealWait {
    /// Records the result of a seal, and returns whether the checkpoint may advance.
    pub fn allows_raise(&mut self, is_sealed: bool, now: Duration) -> bool {
        if is_sealed {
            self.failing_since = None;
            return true;
        }
        now >= *self.failing_since.get_or_insert(now) + MAX_SEAL_OUTAGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_holds_the_checkpoint_for_a_limited_time() {
        let mut wait = SealWait::default();
        let rounds = [
            (0, true, true),
            (10, false, false),
            (189, false, false),
            (190, false, true),
            (200, false, true),
            (210, true, true),
            (220, false, false),
            (230, true, true),
        ];
        for (second, is_sealed, expected) in rounds {
            let allowed = wait.allows_raise(is_sealed, Duration::from_secs(second));
            assert_eq!(allowed, expected, "after {second} s");
        }
    }
}
