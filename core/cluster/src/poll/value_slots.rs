//! Limits the long values that a poll requests concurrently. Their sizes are unknown beforehand, so each counts as the largest possible.

use std::sync::Arc;

use pitr_budget::{MemoryBudget, Reservation};

/// TiKV's default limit for a Raft entry.
const VALUE_BYTES: u64 = 8 << 20;
const MAX_SLOTS: usize = 4;
/// A poll reserves at most this fraction of the budget.
const BUDGET_DIVISOR: u64 = 16;

/// The first slot needs no reservation, so that a poll never waits for memory that only its own progress would release.
pub(super) struct ValueSlots(Reservation);

impl ValueSlots {
    pub fn reserve(budget: &Arc<MemoryBudget>, values: usize) -> Self {
        let mut reserved = budget.nothing();
        for _ in 1..values.min(MAX_SLOTS) {
            if reserved.bytes() + VALUE_BYTES > budget.limit() / BUDGET_DIVISOR
                || !reserved.try_grow(VALUE_BYTES)
            {
                break;
            }
        }
        ValueSlots(reserved)
    }

    pub fn count(&self) -> usize {
        1 + (self.0.bytes() / VALUE_BYTES) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_values_need_room_in_the_budget() {
        for (limit_mib, used_mib, values, count, reserved_mib) in [
            (512, 0, 9, 4, 24),
            (512, 0, 0, 1, 0),
            (512, 500, 9, 2, 8),
            (512, 512, 9, 1, 0),
            (32, 0, 9, 1, 0),
        ] {
            let budget = MemoryBudget::new(limit_mib << 20);
            let _others = budget.try_reserve(used_mib << 20).unwrap();
            let slots = ValueSlots::reserve(&budget, values);
            assert_eq!(
                (slots.count(), budget.used() >> 20),
                (count, used_mib + reserved_mib)
            );
        }
    }
}
