//! Sorts the log if it is mostly that of JuiceFS volumes. Inode keys are little-endian, so every flush spans a whole volume, and the search
//! for one file would read all of an unsorted log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pitr_archive::Env;
use pitr_archive::open::{ArchiveInfo, MetaWalk, flushed_since};
use pitr_archive::plan::Slice;
use pitr_archive::sorted::pace::Limits;
use pitr_catalog::unreadable::ReadProbe;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::key::decode_prefix;
use pitr_format::object_name::MetaName;
use pitr_notation::time;
use pitr_storage::SharedStorage;
use pitr_tasks::log::compact::PART_BYTES;
use pitr_tikv::juicefs::volume_of;

use crate::{Flushes, Host, Job, Load, LogSorting};

const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after the log has turned out to hold other data.
const OTHER_DATA_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How far a check looks back at most. Older flushes are sorted together with the next that are due.
const MAX_LOOK_BACK_MS: u64 = 60 * 60 * 1000;
/// A search reads from every part, so a part collects a steady load for this many intervals, and a burst until it ends.
const INTERVALS_PER_PART: u64 = 32;

/// Sorts the log of a store when volumes have added enough to it.
pub struct VolumeSorting {
    sorting: LogSorting,
    rule: Rule,
    changes: Changes,
}

#[derive(Clone, Copy)]
struct Rule {
    interval: Duration,
    min_bytes: u64,
    is_volume_key: fn(&[u8]) -> bool,
}

/// The uncompressed bytes of the flushes that were counted.
#[derive(Clone, Default)]
struct Changes {
    until: Ts,
    volume_bytes: u64,
    other_bytes: u64,
    /// By store, since it was last sorted.
    unsorted: BTreeMap<u64, u64>,
    /// By store, in the last interval.
    recent: BTreeMap<u64, u64>,
}

impl VolumeSorting {
    /// Waits until a store has at least `min_bytes` to sort.
    pub fn new(limits: Limits, min_bytes: u64, flush_interval: Duration) -> Self {
        VolumeSorting {
            sorting: LogSorting::new(
                Flushes::up_to_checkpoint(BTreeSet::new()),
                limits,
                min_bytes,
            ),
            rule: Rule {
                // The time between two flushes must not look like the end of a burst.
                interval: MIN_INTERVAL.max(flush_interval * 2),
                min_bytes,
                is_volume_key: |key| volume_of(key).is_some(),
            },
            changes: Changes::default(),
        }
    }

    /// Replaces the test for the user keys of volumes.
    #[must_use]
    pub fn with_volume_keys(mut self, is_volume_key: fn(&[u8]) -> bool) -> Self {
        self.rule.is_volume_key = is_volume_key;
        self
    }
}

impl<H: Host> Job<H> for VolumeSorting {
    const FAILURE: &'static str =
        "the log was not sorted, so searches for JuiceFS files may take longer";

    fn pause(&self) -> Duration {
        if self.changes.is_other_data() {
            OTHER_DATA_INTERVAL
        } else {
            self.rule.interval
        }
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        if self.changes.is_other_data() {
            self.changes = Changes::default();
        }
        let (storage, changes, rule) = (host.open_archive()?, self.changes.clone(), self.rule);
        self.changes = host
            .execute(Load::Metadata, async move |workspace| {
                let storage = ReadProbe::new(storage, &workspace.env);
                changes.count_new(storage, workspace.env, rule).await
            })
            .await?;
        let due = self.changes.due_stores(rule.min_bytes);
        if !due.is_empty() {
            self.sorting.flushes = Flushes::up_to_checkpoint(due.clone());
            self.sorting.run(host).await?;
            self.changes.mark_sorted(&due);
        }
        Ok(())
    }
}

impl Rule {
    fn is_volume_slice(&self, slice: &Slice) -> bool {
        let bounds = [&slice.info.start_key, &slice.info.end_key];
        bounds
            .into_iter()
            .any(|bound| decode_prefix(bound).is_ok_and(|(key, _)| (self.is_volume_key)(&key)))
    }
}

impl Changes {
    /// Adds the flushes up to the checkpoint. A meta that is late or damaged only delays the sorting.
    async fn count_new(
        mut self,
        storage: SharedStorage,
        env: Env,
        rule: Rule,
    ) -> Result<Self, Failure> {
        self.recent.clear();
        let info = ArchiveInfo::read(storage.as_ref(), env.clock.as_ref()).await?;
        let Some(checkpoint) = info.log_max.filter(|checkpoint| *checkpoint > self.until) else {
            return Ok(self);
        };
        let period = self.until.max(checkpoint.earlier(MAX_LOOK_BACK_MS)).next()..=checkpoint;
        let is_new = |name: MetaName| period.contains(&name.flush_ts) && !name.is_marked_empty();
        let mut paths = flushed_since(&storage, *period.start()).await?;
        paths.retain(|path| MetaName::parse(path).is_ok_and(is_new));
        self.until = checkpoint;
        let mut metas = MetaWalk::over(storage, env.clock, paths);
        while !self.is_other_data()
            && let Some(meta) = metas.next().await?
        {
            let (Some(name), Ok(content)) = (meta.name, meta.content) else {
                continue;
            };
            let is_recent = time::lag(checkpoint, name.flush_ts) < rule.interval;
            for slice in &content.slices {
                if rule.is_volume_slice(slice) {
                    // Sorted parts also assign the names without a store to store 0.
                    self.add(
                        name.store_id.unwrap_or_default(),
                        slice.info.length,
                        is_recent,
                    );
                } else {
                    self.other_bytes = self.other_bytes.saturating_add(slice.info.length);
                }
            }
        }
        Ok(self)
    }

    fn add(&mut self, store: u64, bytes: u64, is_recent: bool) {
        let add = |sum: &mut u64| *sum = sum.saturating_add(bytes);
        add(&mut self.volume_bytes);
        add(self.unsorted.entry(store).or_default());
        if is_recent {
            add(self.recent.entry(store).or_default());
        }
    }

    fn is_other_data(&self) -> bool {
        self.other_bytes.saturating_sub(self.volume_bytes) > PART_BYTES
    }

    fn due_stores(&self, min_bytes: u64) -> BTreeSet<u64> {
        if self.volume_bytes < self.other_bytes {
            return BTreeSet::new();
        }
        let is_due = |(store, unsorted): &(&u64, &u64)| {
            let recent = self.recent.get(store).copied().unwrap_or_default();
            **unsorted
                >= recent
                    .saturating_mul(INTERVALS_PER_PART)
                    .min(PART_BYTES)
                    .max(min_bytes)
        };
        self.unsorted
            .iter()
            .filter(is_due)
            .map(|(store, _)| *store)
            .collect()
    }

    /// The shares are measured again, so that a change of the workload is noticed.
    fn mark_sorted(&mut self, stores: &BTreeSet<u64>) {
        self.unsorted.retain(|store, _| !stores.contains(store));
        (self.volume_bytes, self.other_bytes) = (self.unsorted.values().sum(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals after which a store is sorted, given the MiB that volumes and other clients write in each.
    fn sorted_after(volumes: &[u64], others: u64) -> Vec<usize> {
        let (mut changes, mut sorted) = (Changes::default(), Vec::new());
        for (interval, mib) in (1..).zip(volumes) {
            changes.recent.clear();
            changes.add(4, mib << 20, true);
            changes.other_bytes += others << 20;
            let due = changes.due_stores(16 << 20);
            if !due.is_empty() {
                changes.mark_sorted(&due);
                sorted.push(interval);
            }
        }
        sorted
    }

    #[test]
    fn a_burst_is_sorted_when_it_ends_or_fills_a_part() {
        assert_eq!(sorted_after(&[50, 50, 0, 0], 0), [3]);
        assert_eq!(sorted_after(&[150, 150, 150, 0], 0), [2, 4]);
    }

    #[test]
    fn a_steady_load_gives_few_parts() {
        assert_eq!(sorted_after(&[2; 70], 1), [32, 64]);
    }

    #[test]
    fn a_short_log_and_one_of_other_data_stay_unsorted() {
        assert!(sorted_after(&[15, 0, 0], 0).is_empty());
        assert!(sorted_after(&[2; 70], 3).is_empty());
    }
}
