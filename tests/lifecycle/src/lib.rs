//! The life of an archive against an independent model: random sequences of real operations, interruptions and damaged objects.
//!
//! The observer writes the log, and commands and jobs are those of the product. They run in one process with simulated time, on a storage
//! in memory. Only a cluster, as the target of some restores, runs in real time. The [`model`] has the keys by time, and
//! `oracle.rs` decides which times must be exact. See [`Invariant`] for what must hold.
//!
//! A new command gets a [`Step`]. A new kind of object is damaged like all others without being named here. A new job also joins the [`year`].
#![allow(clippy::unwrap_used, clippy::panic)]

mod answers;
mod blindness;
mod calendar;
mod cluster;
mod commands;
mod copy;
mod counts;
mod damage_scope;
pub mod embedded;
mod encryption;
mod faults;
mod generate;
mod jobs;
mod live_audit;
mod long_term;
pub mod map_target;
mod model;
mod oracle;
mod process;
mod readers;
mod rewind;
mod rollback;
mod second_copy;
pub mod seven_years;
mod snapshot;
mod source;
mod sql_table;
mod standby;
pub mod steps;
pub mod storage;
mod tables;
mod targets;
mod tikv_log;
mod volume;
mod worker;
mod world;
mod writer;
pub mod year;

use std::path::PathBuf;
use std::time::{Duration, Instant};

pub use counts::Counts;
pub use steps::{Sequence, Setup, Step};
pub use volume::Reply;
pub use world::World;

/// What must hold in every sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// Every reader returns the model's time and data, or fails with a cause. After a warning, only keys that bypassed the log may differ.
    RightOrRefused,
    /// A reader that exits with 0, given no flag that accepts, has delivered exactly the model's data. The exceptions are the losses that
    /// nothing in the archive shows yet, so the steps that cause one also run the job that finds it:
    ///
    /// | Loss | Found by |
    /// |---|---|
    /// | a commit that the writer never received | the next comparison with the cluster ([`Invariant::LossesAreRecorded`]) |
    /// | a rollback of the archive, for a standby that is promoted without it | nothing; `--without-archive` is a flag that accepts |
    SuccessIsExact,
    /// A warning or a refusal occurs only for the keys and times for which the model has caused it.
    NoFalseAlarm,
    /// The snapshot job takes a snapshot if and only if one is needed.
    SnapshotsFollowNeed,
    /// What `gaps` or `status` calls restorable is restored, apart from damage that only reading every byte can find.
    RestorableIsRestored,
    /// No command makes a held or retained time worse.
    NothingPromisedIsDeleted,
    /// Following the advice of a failure makes progress.
    AdviceWorks,
    /// Nothing hangs.
    NothingHangs,
    /// No object of an encrypted archive contains a value.
    NothingIsInPlaintext,
    /// The second copy only reads its source, overwrites nothing, and catches up with a source that is intact.
    CopyOnlyAdds,
    /// A standby equals the source at its position unless it reports a doubt, stays within its delay, and catches up with an intact archive.
    StandbyEqualsSource,
    /// Soon after the last fault, the latest time is restored exactly again, without a command.
    ProtectionReturns,
    /// Soon after the last fault, the archive and its copy have nothing that their retention period does not need.
    RetentionConverges,
    /// Soon after the last fault, no job fails, small objects are intact again, and the snapshots confirm the log.
    JobsConverge,
    /// The catalog has every loss that no object shows: lost history and a blind detector at once, and a hidden commit after the next snapshot.
    LossesAreRecorded,
    /// A damaged or unreadable file is recorded within a week, and a new log file within a day.
    DamageIsFound,
    /// Once any process has failed to restore the latest state, `status` shows a defect until that state can be restored.
    SeenFailureIsReported,
    /// `status` reports a check if and only if it is later than the manual promises, whatever has stopped the job.
    LateCheckIsReported,
    /// After retention, the archive and its copy have exactly the long-term states that the calendar, the policy and the names require.
    StatesFollowCalendar,
}

/// An invariant that does not hold.
#[derive(Clone, Debug)]
pub struct Violation {
    /// Which one.
    pub invariant: Invariant,
    /// What was seen.
    pub what: String,
}

impl Invariant {
    fn violated<T>(self, what: String) -> Result<T, Violation> {
        Err(Violation {
            invariant: self,
            what,
        })
    }
}

/// A mistake that is injected between the product and its storage, to show that the invariants notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The archive has no catalog, so a lost object counts as "all is well".
    NoCatalog,
    /// `gaps` finds objects that are lost.
    GapsOverlookLosses,
    /// A truncation also removes the oldest log file that it should leave.
    TruncationRemovesTooMuch,
    /// The lock of a process that died never expires.
    LockNeverExpires,
    /// An interrupted restore leaves no record of what it was.
    TargetLosesIdentity,
    /// The read of a lost object is never answered.
    ReadWaitsForever,
    /// The log continues after history that GC has removed, without a record of the gap.
    LostHistoryIsNotRecorded,
    /// Retention gives up if any pin has changed while it read a snapshot.
    MovedPinStopsRetention,
    /// The read of a damaged claim fails.
    DamagedClaimIsFatal,
    /// No snapshot is compared with the log.
    NoAudit,
    /// No job reads the stored files back.
    NoReadBack,
    /// A restart of `serve` drops the monthly states.
    RestartForgetsPolicy,
}

/// Runs a sequence, and then checks that the archive recovers from all that happened to it. After a violation, the archive and its copy
/// are written below the directory `PITR_LIFECYCLE_EXPORT`, if that is set.
pub fn run(sequence: &Sequence, bug: Option<Bug>) -> Result<Counts, Violation> {
    /// That of a main thread. The futures of an unoptimized build exceed the default of a test thread.
    const STACK_BYTES: usize = 8 << 20;

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let running = thread.spawn_scoped(scope, || run_steps(sequence, bug));
        let ended = running.unwrap().join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn run_steps(sequence: &Sequence, bug: Option<Bug>) -> Result<Counts, Violation> {
    let mut world = World::with_bug(sequence.setup, bug);
    let ended = world.run(&sequence.steps).and_then(|()| world.recover());
    ended
        .map(|()| world.counts.take())
        .map_err(|mut violation| {
            let damaged = [&world.storage, &world.second_copy]
                .map(|storage| Vec::from_iter(storage.contents().harmed.keys().cloned()));
            violation.what += &format!("\ndamaged in the archive and in its copy: {damaged:?}");
            if let Some(dir) = std::env::var_os("PITR_LIFECYCLE_EXPORT").map(PathBuf::from) {
                let dir = tempfile::tempdir_in(dir).unwrap().keep();
                World::export(&world.storage, &dir.join("archive"));
                World::export(&world.second_copy, &dir.join("copy"));
                violation.what += &format!(", exported to {}", dir.display());
            }
            violation
        })
}

/// Leaves out steps as long as the same invariant is still violated, for at most `limit`.
pub fn shrink(
    mut sequence: Sequence,
    mut violation: Violation,
    limit: Duration,
) -> (Sequence, Violation) {
    let deadline = Instant::now() + limit;
    loop {
        let length = sequence.steps.len();
        for position in (0..length).rev().take_while(|_| Instant::now() < deadline) {
            let mut shorter = sequence.clone();
            shorter.steps.remove(position);
            if let Err(found) = run(&shorter, None)
                && found.invariant == violation.invariant
            {
                (sequence, violation) = (shorter, found);
            }
        }
        if sequence.steps.len() == length {
            return (sequence, violation);
        }
    }
}
