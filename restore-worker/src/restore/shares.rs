//! Divides the memory for sorting among the partitions that are restored at a time.

use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use pitr_archive::merge::FLOOR;
use pitr_budget::Reservation;
use pitr_env::within;

use crate::restore::error::RestoreError;
use crate::restore::inputs::Inputs;
use crate::restore::options::RestoreOptions;

/// How long a restore waits for others to give memory back before it begins.
pub(crate) const WAIT_FOR_MEMORY: Duration = Duration::from_secs(120);
/// The least memory of a partition: both of its sorters need this much.
const MIN_SHARE: u64 = 2 * FLOOR;
/// More partitions at a time only if each has so much: small ones are many files and many regions.
const GOOD_SHARE: u64 = 24 << 20;
/// A sorter needs this many halves of the bytes that it sorts.
const HALVES_PER_BYTE: u64 = 3;

/// How the memory is divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Division {
    /// Partitions at a time.
    pub shares: usize,
    /// Bytes of memory for each.
    pub share: u64,
    /// Bytes of keys and values that a partition should have.
    pub partition: u64,
}

impl Division {
    /// For a restore with these options on this machine.
    pub fn of(inputs: Inputs<'_>, options: &RestoreOptions, region_bytes: u64) -> Self {
        let processors = available_parallelism().map_or(1, NonZero::get);
        // What the plan holds is gone, and the rest stays as it is divided.
        let left = options
            .env
            .budget
            .limit()
            .saturating_sub(inputs.plan.reads.memory());
        let memory = (options.sort_memory as u64).min(left / 2);
        Division::new(memory, processors, region_bytes)
    }

    fn new(memory: u64, processors: usize, region_bytes: u64) -> Self {
        // One more than there are processors: some partitions wait for the storage or the target.
        let shares = (memory / GOOD_SHARE).clamp(1, processors as u64 + 1);
        let share = memory / shares;
        Division {
            shares: shares as usize,
            share,
            partition: (2 * share / HALVES_PER_BYTE).min(region_bytes).max(1),
        }
    }

    /// Reserves the memory of all partitions at a time. If others use the budget there may be fewer, and they have less.
    pub async fn reserve(self, options: &RestoreOptions) -> Result<Vec<Reservation>, RestoreError> {
        let (first, for_requests) = self.reserve_first(options).await?;
        let mut shares = vec![first];
        if for_requests.is_some() {
            let share = self.share.max(MIN_SHARE);
            shares.extend((1..self.shares).map_while(|_| options.env.budget.try_reserve(share)));
        }
        Ok(shares)
    }

    /// Reserves the memory of one partition. The second reservation keeps room for requests; without it, the first is minimal.
    pub async fn reserve_first(
        self,
        options: &RestoreOptions,
    ) -> Result<(Reservation, Option<Reservation>), RestoreError> {
        let budget = &options.env.budget;
        let share = self.share.max(MIN_SHARE);
        let clock = options.env.clock.as_ref();
        let first = within(clock, WAIT_FOR_MEMORY, budget.reserve(MIN_SHARE)).await;
        let mut first = first.ok_or(RestoreError::MemoryInUse {
            bytes: MIN_SHARE,
            limit: budget.limit(),
        })?;
        // Two restores could otherwise take half of the budget each, and wait forever for the memory of their requests.
        let Some(for_requests) =
            budget.try_reserve(u64::from(options.inflight_bytes).min(budget.limit() / 4))
        else {
            return Ok((first, None));
        };
        let mut more = share - MIN_SHARE;
        while more > 0 && !first.try_grow(more) {
            more /= 2;
        }
        Ok((first, Some(for_requests)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn two_restores_with_one_budget_leave_room_for_a_request() {
        let options = RestoreOptions::rocks(std::env::temp_dir(), pitr_env::Env::default());
        let budget = &options.env.budget;
        let division = Division::new(budget.limit() / 2, 2, 1 << 20);
        let (first, _second) = (
            division.reserve(&options).await.unwrap(),
            division.reserve(&options).await.unwrap(),
        );
        assert_eq!(first.len(), division.shares);
        assert!(budget.try_reserve(options.inflight_bytes.into()).is_some());
    }

    #[test]
    fn each_processor_has_a_partition_as_long_as_that_leaves_them_large_enough() {
        let shares = |mib: u64, processors| {
            let division = Division::new(mib << 20, processors, 96 << 20);
            (division.shares, division.partition >> 20)
        };
        assert_eq!(shares(256, 1), (2, 85));
        assert_eq!(shares(256, 2), (3, 56));
        assert_eq!(shares(256, 64), (10, 17));
        assert_eq!(shares(64 << 10, 64), (65, 96));
        assert_eq!(shares(8, 64), (1, 5));
    }
}
