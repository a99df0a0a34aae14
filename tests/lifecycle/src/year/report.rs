//! The measurements of one or more years.

use std::fmt;
use std::time::Duration;

/// Totals and extremes. Times are multiples of the distance between two rounds, so they are upper bounds.
#[derive(Clone, Copy, Debug, Default)]
pub struct YearReport {
    /// The rounds.
    pub rounds: u64,
    /// The faults that have struck.
    pub faults: u64,
    /// The offered times that were restored.
    pub restores: u64,
    /// The restores into a cluster of which a worker wrote a part.
    pub restores_by_workers: u64,
    /// How often the pin of the standby moved while retention read a snapshot.
    pub pins_moved_in_rehearsals: u64,
    /// The damaged or unreadable files that the jobs have found before they expired.
    pub found_files: u64,
    /// The snapshots of the cluster.
    pub snapshots: u64,
    /// The largest archive or copy relative to its bound, once the faults had settled.
    pub largest_settled_size: f64,
    /// The same at any time, such as while deletions were denied.
    pub largest_size: f64,
    /// The longest time without protection after a fault.
    pub longest_unprotected: Duration,
    /// The same after a hidden commit, which only the next snapshot of the cluster can reveal.
    pub longest_after_hidden_commit: Duration,
}

impl YearReport {
    /// Includes another year.
    pub fn add(&mut self, other: YearReport) {
        self.rounds += other.rounds;
        self.faults += other.faults;
        self.restores += other.restores;
        self.restores_by_workers += other.restores_by_workers;
        self.pins_moved_in_rehearsals += other.pins_moved_in_rehearsals;
        self.found_files += other.found_files;
        self.snapshots += other.snapshots;

        self.largest_settled_size = self.largest_settled_size.max(other.largest_settled_size);
        self.largest_size = self.largest_size.max(other.largest_size);
        self.longest_unprotected = self.longest_unprotected.max(other.longest_unprotected);
        self.longest_after_hidden_commit = self
            .longest_after_hidden_commit
            .max(other.longest_after_hidden_commit);
    }
}

impl fmt::Display for YearReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = |time: Duration| time.as_secs_f64() / 3600.0;
        write!(
            f,
            "{} rounds, {} faults, {} damaged files found, {} snapshots, {} restores ({} with a worker), {} pins moved during retention; \
             the largest archive had {:.2} of its bound ({:.2} during faults); \
             the longest time without protection was {:.1} h ({:.1} h after a hidden commit)",
            self.rounds,
            self.faults,
            self.found_files,
            self.snapshots,
            self.restores,
            self.restores_by_workers,
            self.pins_moved_in_rehearsals,
            self.largest_settled_size,
            self.largest_size,
            hours(self.longest_unprotected),
            hours(self.longest_after_hidden_commit),
        )
    }
}
