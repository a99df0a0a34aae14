//! Which partitions of an archive are there, which are fetched next, and which leave: decisions only, without waiting or I/O.

use std::collections::VecDeque;

use pitr_failure::Failure;

/// Partitions by number, in the order of their keys.
pub(super) struct PartitionStates {
    entries: Vec<Entry>,
    wanted: VecDeque<usize>,
    /// Neighbors of what was read, which are fetched when nothing is wanted.
    neighbors: VecDeque<usize>,
    bytes: u64,
    /// Counts accesses.
    time: u64,
}

#[derive(Clone, Default)]
struct Entry {
    stage: Stage,
    bytes: u64,
    /// Those who read it, or wait for it.
    readers: usize,
    last_read: u64,
    /// How often fetching it has failed, and why the last time.
    failures: u64,
    reason: Option<Failure>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Absent,
    /// It may be wanted soon.
    Neighbor,
    Wanted,
    Fetching,
    Present,
    /// Its data are being removed.
    Leaving,
}

/// What a reader finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Access {
    /// The partition can be read.
    pub is_present: bool,
    /// Something new is to be fetched.
    pub adds_work: bool,
}

impl PartitionStates {
    /// None is there.
    pub fn new(partitions: usize) -> Self {
        PartitionStates {
            entries: vec![Entry::default(); partitions],
            wanted: VecDeque::new(),
            neighbors: VecDeque::new(),
            bytes: 0,
            time: 0,
        }
    }

    /// Keeps a partition until [`PartitionStates::end_read`]. Returns how often fetching it has failed so far.
    pub fn begin_read(&mut self, partition: usize) -> u64 {
        let entry = &mut self.entries[partition];
        entry.readers += 1;
        entry.failures
    }

    /// One reader less.
    pub fn end_read(&mut self, partition: usize) {
        self.entries[partition].readers -= 1;
    }

    /// Whether a partition can be read; else it is wanted from now on. The error is why it could not be fetched since `failures`.
    pub fn access(&mut self, partition: usize, failures: u64) -> Result<Access, Failure> {
        self.time += 1;
        let entry = &mut self.entries[partition];
        if let Some(reason) = entry.reason.as_ref().filter(|_| entry.failures > failures) {
            return Err(reason.clone());
        }
        let is_present = entry.stage == Stage::Present;
        let adds_work = match entry.stage {
            Stage::Present => {
                entry.last_read = self.time;
                self.add_neighbor(partition + 1)
            }
            Stage::Absent | Stage::Neighbor => {
                entry.stage = Stage::Wanted;
                self.neighbors.retain(|neighbor| *neighbor != partition);
                self.wanted.push_back(partition);
                true
            }
            Stage::Wanted | Stage::Fetching | Stage::Leaving => false,
        };
        Ok(Access {
            is_present,
            adds_work,
        })
    }

    fn add_neighbor(&mut self, partition: usize) -> bool {
        let is_absent = |entry: &&mut Entry| entry.stage == Stage::Absent && entry.failures == 0;
        let Some(entry) = self.entries.get_mut(partition).filter(is_absent) else {
            return false;
        };
        entry.stage = Stage::Neighbor;
        self.neighbors.push_back(partition);
        true
    }

    /// Returns the partition to fetch next.
    pub fn take(&mut self) -> Option<usize> {
        let partition = self
            .wanted
            .pop_front()
            .or_else(|| self.neighbors.pop_front())?;
        self.entries[partition].stage = Stage::Fetching;
        Some(partition)
    }

    /// A partition is there.
    pub fn fetched(&mut self, partition: usize, bytes: u64) {
        self.time += 1;
        let entry = &mut self.entries[partition];
        entry.stage = Stage::Present;
        entry.bytes = bytes;
        entry.last_read = self.time;
        self.bytes += bytes;
    }

    /// Records why a partition could not be fetched, for those who wait for it.
    pub fn fail(&mut self, partition: usize, reason: Failure) {
        let entry = &mut self.entries[partition];
        entry.stage = Stage::Absent;
        entry.failures += 1;
        entry.reason = Some(reason);
    }

    /// Forgets that a partition is being fetched, if it still is.
    pub fn cancel(&mut self, partition: usize) {
        let entry = &mut self.entries[partition];
        if entry.stage == Stage::Fetching {
            entry.stage = Stage::Absent;
        }
    }

    /// Whether there is more than this.
    pub fn is_above(&self, limit: u64) -> bool {
        self.bytes > limit
    }

    /// The partition that has to leave next: of those that nobody reads, the one that was read longest ago.
    pub fn take_oldest(&mut self, limit: u64) -> Option<usize> {
        if !self.is_above(limit) {
            return None;
        }
        let entries = self.entries.iter().enumerate();
        let unread =
            entries.filter(|(_, entry)| entry.stage == Stage::Present && entry.readers == 0);
        let (oldest, _) = unread.min_by_key(|(_, entry)| entry.last_read)?;
        self.entries[oldest].stage = Stage::Leaving;
        Some(oldest)
    }

    /// A partition has left.
    pub fn removed(&mut self, partition: usize) {
        let entry = &mut self.entries[partition];
        entry.stage = Stage::Absent;
        self.bytes -= entry.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pitr_failure::Code;

    const PRESENT: Access = Access {
        is_present: true,
        adds_work: false,
    };

    fn failure(what: &str) -> Failure {
        Failure::new(Code::ArchiveDamaged, what)
    }

    #[test]
    fn of_several_partitions_only_the_reader_of_the_damaged_one_gets_the_error() {
        let mut states = PartitionStates::new(4);
        for partition in [0, 2] {
            assert!(states.access(partition, 0).unwrap().adds_work);
        }
        assert_eq!([states.take(), states.take()], [Some(0), Some(2)]);
        states.fail(0, failure("damaged"));
        assert_eq!(states.access(0, 0), Err(failure("damaged")));
        states.fetched(2, 1);
        assert!(states.access(2, 0).unwrap().is_present);
        // Whoever comes later tries again.
        assert!(states.access(0, 1).unwrap().adds_work);
    }

    #[test]
    fn a_partition_whose_fetch_was_cancelled_is_fetched_for_the_next_reader() {
        let mut states = PartitionStates::new(1);
        states.access(0, 0).unwrap();
        assert_eq!(states.take(), Some(0));
        states.cancel(0);
        assert!(states.access(0, 0).unwrap().adds_work);
        assert_eq!(states.take(), Some(0));
    }

    #[test]
    fn what_was_read_longest_ago_leaves_unless_somebody_reads_it() {
        let mut states = PartitionStates::new(3);
        for partition in 0..3 {
            states.access(partition, 0).unwrap();
        }
        while let Some(partition) = states.take() {
            states.fetched(partition, 10);
        }
        states.begin_read(0);
        assert_eq!(states.access(1, 0), Ok(PRESENT));
        assert_eq!(states.take_oldest(30), None);
        assert_eq!(states.take_oldest(10), Some(2));
        states.removed(2);
        assert_eq!(states.take_oldest(10), Some(1));
        states.removed(1);
        assert_eq!(states.take_oldest(5), None);
        states.end_read(0);
        assert_eq!(states.take_oldest(5), Some(0));
    }
}
