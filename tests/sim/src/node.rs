//! The life of the observer beside one store: the product's writer, started from the durable truth
//! and driven until it dies.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::frontier::RangeProgress;
use pitr_format::{EncodedRange, Ts};
use pitr_observer::log_writer::{StepError, WriteError};
use pitr_observer::{
    Env, FlushSchedule, FlushedProof, Flusher, FlusherConfig, Generation, LogHost, LogWriter,
    Observer, ObserverConfig, ObserverHandle, Publisher, PublisherConfig, SharedFrontier,
};

use crate::SimError;
use crate::bug::Bug;
use crate::coordinator::Lines;
use crate::doubles::{SimPd, SimStorage};
use crate::planted::Planted;

/// A step that failed is tried again after this time.
const AGAIN: Duration = Duration::from_secs(1);

/// What a node is given.
pub struct Setup {
    /// Its environment.
    pub env: Env,
    /// The store beside it.
    pub store: u64,
    /// The archive.
    pub storage: Arc<SimStorage>,
    /// PD.
    pub pd: Arc<SimPd>,
    /// Sizes.
    pub observer: ObserverConfig,
    /// Sizes.
    pub flusher: FlusherConfig,
    /// Time between flushes.
    pub interval: Duration,
    /// Start ts of the task.
    pub start_ts: Ts,
    /// Its key ranges.
    pub ranges: Vec<EncodedRange>,
    /// The planted mistake.
    pub bug: Option<Bug>,
    /// What others see of the node.
    pub board: Arc<Mutex<Board>>,
}

/// What the world sees of a node.
#[derive(Default)]
pub struct Board {
    /// Once it runs: where events go, and where subscriptions begin.
    pub running: Option<(ObserverHandle, SharedFrontier)>,
    /// What the source told so far: only planted mistakes look at it.
    pub told: Vec<RangeProgress>,
    /// The global checkpoint as PD's watch told it.
    pub global: Option<Ts>,
    /// The last flush table: what polls are answered with.
    pub table: Vec<TableLine>,
    /// Tables that were not sent to the coordinator yet.
    pub unsent: VecDeque<Lines>,
    /// Generations made durable.
    pub flushes: u64,
    /// Flushes that failed.
    pub failed_flushes: u64,
}

/// A line of a flush table.
#[derive(Clone, Debug)]
pub struct TableLine {
    /// The region.
    pub region: u64,
    /// Its version.
    pub version: u64,
    /// Its range.
    pub range: EncodedRange,
    /// Up to where it is durable.
    pub ts: Ts,
}

impl Board {
    /// A flush became durable.
    pub fn flushed(&mut self, table: Vec<TableLine>) {
        let line = |line: &TableLine| (line.range.clone(), line.ts);
        self.unsent.push_back(table.iter().map(line).collect());
        self.table = table;
    }
}

/// What the product's writer asks the process around it; planted mistakes sit here.
struct Host {
    pd: Arc<SimPd>,
    board: Arc<Mutex<Board>>,
    planted: Option<(Bug, Planted)>,
    /// Attempts to make the generation durable that is due.
    attempts: u32,
}

#[async_trait]
impl LogHost for Host {
    type Error = &'static str;

    async fn authorize_flush(
        &mut self,
        generation: &Generation,
    ) -> Result<Ts, StepError<&'static str>> {
        self.attempts += 1;
        if let Some((Bug::PublishBeforeUpload, planted)) = &mut self.planted {
            planted.tell(generation.progress()).await;
        }
        let now = self.pd.tso().await;
        now.ok_or(StepError::Retry("PD is away"))
    }

    async fn confirm_durable(
        &mut self,
        proof: &FlushedProof,
    ) -> Result<(), StepError<&'static str>> {
        let repeated = std::mem::take(&mut self.attempts) > 1;
        let told = {
            let mut board = self.board.lock();
            board.flushes += 1;
            board.told.clone()
        };
        let Some((bug, planted)) = &mut self.planted else {
            return Ok(());
        };
        match bug {
            Bug::ProgressFromNow => planted.tell(&told).await,
            Bug::RetryWithFreshProgress if repeated => planted.tell(&told).await,
            Bug::RegionIgnored | Bug::ObjectBeforeGlobal | Bug::ScanFromResolved => {
                planted.tell(proof.progress()).await;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Lives until something cannot be mended by trying again. Dropping it is a crash.
pub async fn live(setup: Setup) -> SimError {
    let mut writer = loop {
        match start(&setup).await {
            Some(writer) => break writer,
            None => sleep(&setup.env, AGAIN).await,
        }
    };
    loop {
        let told = setup.board.lock().global;
        if let Some(global) = told.filter(|_| told > writer.publisher().published().global) {
            writer.learn_global_checkpoint(global);
            if let Some((_, planted)) = &mut writer.host_mut().planted {
                planted.learn(global);
            }
        }
        match writer.step().await {
            Ok(_) | Err(StepError::Retry(WriteError::Publish(_))) => {}
            Err(StepError::Retry(_)) => setup.board.lock().failed_flushes += 1,
            // With a planted mistake nobody minds.
            Err(StepError::Restart(WriteError::ReadTooLate(_))) if setup.bug.is_some() => {}
            Err(StepError::Restart(error)) => return SimError::Observer(error.to_string()),
        }
        pause().await;
    }
}

async fn start(setup: &Setup) -> Option<LogWriter<Host>> {
    let env = setup.env.clone();
    let global = setup.pd.load_global().await?;
    let storage = setup.storage.clone();
    let opened = Flusher::open(storage.clone(), setup.flusher.clone(), &env).await;
    let flusher = opened.ok()?;
    let config = PublisherConfig {
        task: "sim".to_owned(),
        store_id: setup.store,
        ranges: setup.ranges.clone(),
        start_ts: setup.start_ts,
        end_ts: Ts::MAX,
        global_checkpoint: global,
    };
    let opened = Publisher::open(config, storage, setup.pd.clone(), &env).await;
    let publisher = opened.ok()?;
    let ranges = setup.ranges.clone();
    let observer = Observer::start(setup.observer.clone(), env.clone(), ranges).ok()?;
    let planted = setup.bug.map(|bug| {
        let start = global.unwrap_or(setup.start_ts);
        let doubles = (setup.storage.clone(), setup.board.clone());
        let planted = Planted::new(bug, start, setup.ranges.clone(), doubles, setup.store);
        (bug, planted)
    });
    setup.board.lock().running = Some((observer.clone(), publisher.frontier()));
    let host = Host {
        pd: setup.pd.clone(),
        board: setup.board.clone(),
        planted,
        attempts: 0,
    };
    // Below the budget, or a large scan would get one budget of rows per interval.
    let size_limit = env.budget.limit() / 3;
    let schedule = FlushSchedule::new(setup.interval, size_limit, env.clock.now());
    Some(LogWriter::new(
        host, env.clock, observer, flusher, publisher, schedule,
    ))
}

async fn sleep(env: &Env, time: Duration) {
    let until = env.clock.now() + time;
    while env.clock.now() < until {
        pause().await;
    }
}

/// Lets the world take one step.
pub async fn pause() {
    let mut paused = false;
    poll_fn(|_| {
        if std::mem::replace(&mut paused, true) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
