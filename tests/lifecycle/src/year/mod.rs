//! A cluster that nobody attends to. Sequences check that nothing wrong happens; a year also checks that the right things do.
//!
//! No command runs. In each round, time passes, clients write, a fault may strike, the log is flushed, and the jobs of `serve`, a standby
//! and a second copy have their turn. Rounds are a day apart, and closer after a fault.

mod damaged_files;
mod faults;
mod losses;
mod offers;
mod plan;
mod progress;
mod report;
mod serve;
mod size;
mod workers;

use std::collections::VecDeque;
use std::time::Duration;

use pitr_copy::Copier;
use pitr_format::Ts;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::damaged_files::DamagedFile;
use self::losses::Losses;
pub use self::plan::{DataFile, Fault, SmallObject, Year};
pub use self::report::YearReport;
use self::serve::Serve;
use self::size::Writes;
use self::workers::restore_latest;
use crate::steps::Sealing;
use crate::world::{HANG, in_time};
use crate::{Bug, Violation, World};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
/// The times between two rounds until a fault has settled.
const LONG_STEP: Duration = Duration::from_secs(12 * 3600);
const SHORT_STEP: Duration = Duration::from_secs(30 * 60);
/// How long after the last fault the cluster may be unprotected.
const PROTECTION_LIMIT: Duration = Duration::from_secs(2 * 3600);
/// How long after the last fault jobs may fail, the standby and the copy may lag, and the archive may be too large.
const SETTLING_LIMIT: Duration = Duration::from_secs(2 * 24 * 3600);

/// The state of a year, beside that of its [`World`].
struct Run<'a> {
    year: &'a Year,
    world: &'a mut World,
    rng: StdRng,
    /// The faults that have not struck yet.
    faults: VecDeque<(u16, Fault)>,
    /// The end of the last fault, or the snapshot that could reveal it.
    last_fault: Ts,
    standby_down_until: Ts,
    deletions_denied_until: Ts,
    checks_stopped_until: Ts,
    /// When the check job last had its turn.
    last_check: Ts,
    /// Set while a spare runs in place of `serve`.
    spare_until: Option<Ts>,
    losses: Losses,
    /// The newest snapshots in a row that have revealed a hidden commit. After two, the log is unproven until one confirms it.
    failed_audits: u32,
    /// The damage that no job has found yet.
    damaged_files: Vec<DamagedFile>,
    /// A process has failed to restore the latest state, and no restore of it has succeeded since.
    has_seen_failure: bool,
    serve: Serve,
    /// The request for a snapshot that PD has.
    snapshot_due_after: Option<Ts>,
    /// The next retention is killed after so many changes.
    retention_kill: Option<u8>,
    copier: Copier,
    /// When the jobs last had their turn.
    last_turn: Ts,
    /// The turn before that.
    previous_turn: Ts,
    /// The fault after which the cluster has not been protected yet.
    unprotected_since: Option<Ts>,
    /// The time with which protection has just returned.
    recovered: Option<Ts>,
    /// A worker restores no recovery before this.
    next_worker_restore: Ts,
    writes: Writes,
    report: YearReport,
}

impl Year {
    fn retention(&self) -> Duration {
        DAY * self.retention_days.into()
    }

    /// The time between two routine snapshots. The log of the model never grows enough for an earlier one.
    fn snapshot_interval(&self) -> Duration {
        if self.snapshots_by_need {
            self.retention().min(WEEK)
        } else {
            DAY
        }
    }

    /// Runs until its days have passed and the last fault has settled.
    pub fn run(&self, bug: Option<Bug>) -> Result<YearReport, Violation> {
        let mut world = World::with_bug(self.setup, bug);
        let runtime = world.runtime.clone();
        let mut run = runtime.block_on(async { Run::new(self, &mut world) });

        while run.day() < self.days || !run.faults.is_empty() || !run.is_settled() {
            let step = run.next_step();
            runtime.block_on(run.pass(step));

            let round = format!("day {}, at {}", run.day(), run.now());
            runtime.block_on(in_time(round.clone(), HANG, Box::pin(run.write_log())))?;
            // Between the halves of the round, because it runs in real time.
            run.restore_recovery(&round)?;
            runtime.block_on(in_time(round, HANG, Box::pin(run.maintain())))?;
        }

        let mut report = run.report;
        if self.setup.has_target_cluster {
            report.restores_by_workers += restore_latest(&mut world)?;
        }
        Ok(report)
    }
}

impl<'a> Run<'a> {
    fn new(year: &'a Year, world: &'a mut World) -> Self {
        world.standby.pins = true;
        // A comparison opens RocksDB, which takes longer than the rest of a day.
        world.standby.compare_interval = 5 * DAY;

        let start = world.start;
        Run {
            year,
            rng: StdRng::seed_from_u64(year.seed),
            faults: year.faults.iter().copied().collect(),
            last_fault: start,
            standby_down_until: start,
            deletions_denied_until: start,
            checks_stopped_until: start,
            last_check: start,
            spare_until: None,
            losses: Losses::default(),
            failed_audits: 0,
            damaged_files: Vec::new(),
            has_seen_failure: false,
            serve: Serve::start(year, year.retention(), start, world.bug),
            snapshot_due_after: None,
            retention_kill: None,
            copier: world.copier(),
            last_turn: start,
            previous_turn: start,
            unprotected_since: None,
            recovered: None,
            next_worker_restore: start,
            writes: Writes::default(),
            report: YearReport::default(),
            world,
        }
    }

    /// The first half of a round.
    async fn write_log(&mut self) -> Result<(), Violation> {
        self.report.rounds += 1;
        self.write();
        self.world.storage.contents().denies_deletions = self.now() < self.deletions_denied_until;

        let now = self.now();
        if self.spare_until.take_if(|until| *until <= now).is_some() {
            self.restart_serve();
            self.last_fault = now;
        }
        if let Some(fault) = self.due_fault() {
            Box::pin(self.strike(fault)).await?;
            // Before the coordinator repairs anything.
            self.check_offers(self.world.storage.clone()).await?;
        }

        // Without a claim, nobody may write the log.
        if Box::pin(self.renew_claim()).await.is_ok() {
            self.flush().await;
        }
        let offers = self.check_offers(self.world.storage.clone()).await?;
        Box::pin(self.check_seen_failure(&offers)).await?;
        self.check_late_checks(&offers)?;
        self.check_protection(&offers)?;
        self.check_window(&offers, "the archive")
    }

    /// The second half of a round.
    async fn maintain(&mut self) -> Result<(), Violation> {
        Box::pin(self.run_jobs()).await?;
        self.previous_turn = self.last_turn;
        self.last_turn = self.now();
        Box::pin(self.check_damaged_files()).await?;
        if self.year.has_copy {
            Box::pin(self.copy()).await?;
        }

        Box::pin(self.check_findings()).await?;
        self.check_repairs()?;
        self.check_size()?;
        self.check_two_snapshots()?;
        self.world.check_ciphertext()
    }

    fn write(&mut self) {
        for _ in 0..self.rng.random_range(1..4) {
            self.world.write(self.rng.random());
        }
        if self.rng.random_bool(0.1) {
            self.world.begin_transaction(self.rng.random());
        }
    }

    async fn flush(&mut self) {
        Box::pin(self.world.flush(Sealing::AtOnce)).await;
    }

    fn due_fault(&mut self) -> Option<Fault> {
        let (day, _) = self.faults.front()?;
        if *day > self.day() {
            return None;
        }
        self.faults.pop_front().map(|(_, fault)| fault)
    }

    fn next_step(&self) -> Duration {
        if self.since(self.last_fault) < PROTECTION_LIMIT {
            SHORT_STEP
        } else if self.is_settled() {
            DAY
        } else {
            LONG_STEP
        }
    }

    /// Moves the clock of PD, and that of the processes.
    async fn pass(&mut self, time: Duration) {
        self.world.now_ms += time.as_millis() as u64;
        tokio::time::advance(time).await;
    }

    /// Whether all faults ended so long ago that nothing may show of them, apart from the times that they have cost.
    fn is_settled(&self) -> bool {
        let end = self
            .last_fault
            .max(self.standby_down_until)
            .max(self.deletions_denied_until)
            .max(self.checks_stopped_until)
            .max(self.spare_until.unwrap_or_default());
        let is_undetected =
            !self.damaged_files.is_empty() || self.losses.hidden_keys().next().is_some();
        self.since(end) >= SETTLING_LIMIT && !is_undetected
    }

    fn retention(&self) -> Duration {
        self.year.retention()
    }

    fn now(&self) -> Ts {
        Ts::compose(self.world.now_ms, 0)
    }

    fn day(&self) -> u16 {
        (self.since(self.world.start).as_secs() / DAY.as_secs()) as u16
    }

    fn since(&self, time: Ts) -> Duration {
        Duration::from_millis(self.world.now_ms.saturating_sub(time.physical_ms()))
    }

    /// The first intact snapshot after a time; [`Ts::MAX`] if there is none.
    fn snapshot_after(&self, time: Ts) -> Ts {
        let mut snapshots = self.intact_snapshots().into_iter();
        snapshots.find(|at| *at > time).unwrap_or(Ts::MAX)
    }

    /// The snapshots of the cluster that have lost no file, ascending.
    fn intact_snapshots(&self) -> Vec<Ts> {
        let bases = self.world.model.oracle.bases.iter();
        bases
            .filter(|base| base.folder.is_some() && !self.losses.is_of_snapshot(base.at))
            .map(|base| base.at)
            .collect()
    }
}

fn later(time: Ts, by: Duration) -> Ts {
    Ts::compose(time.physical_ms() + by.as_millis() as u64, 0)
}

fn earlier(time: Ts, by: Duration) -> Ts {
    time.earlier(by.as_millis() as u64)
}
