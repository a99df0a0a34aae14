//! Runs the real `standby follow`, `reload`, `status` and `promote` against simulated clusters.

mod cluster;
mod ingested;
mod promotion;
mod source;
mod write_records;

use std::sync::Arc;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time;
use pitr_restore_worker::sst::Tables;
use pitr_standby::state::{Cause, Role, State};
use pitr_standby::status::StandbyStatus;
use pitr_standby::{FollowOptions, INGEST_BYTES, LoadOptions, Source, Standby};
use tokio::time::sleep;

use self::cluster::ModelCluster;
use crate::answers::{require_cause, text_of};
use crate::copy::LogState;
use crate::model::Model;
use crate::oracle::{Quality, Selection};
use crate::source::KEYS;
use crate::steps::{Disturbance, Time};
use crate::{Invariant, Violation, World};

const INTERVAL: Duration = Duration::from_secs(20);

/// See the module.
pub struct ModelStandby {
    pub(crate) cluster: ModelCluster,
    /// The source during each command. Without the archive, a standby cannot know that its history was discarded since.
    pub(crate) histories: Vec<Model>,
    /// The follower pins its position in the archive.
    pub(crate) pins: bool,
    pub(crate) compare_interval: Duration,
    /// The promotions that have succeeded.
    pub promotions: u64,
    /// The time of the last one.
    pub promoted_at: Ts,
    /// The CPU time of this process while the last follower ran.
    pub follower_time: Duration,
}

impl ModelStandby {
    pub(crate) fn new(tables: Tables) -> Self {
        ModelStandby {
            cluster: ModelCluster::new(tables),
            histories: Vec::new(),
            pins: false,
            compare_interval: Duration::from_secs(86_400),
            promotions: 0,
            promoted_at: Ts::ZERO,
            follower_time: Duration::ZERO,
        }
    }

    /// What its PD has.
    pub async fn state(&self) -> State {
        State::read(&self.cluster)
            .await
            .unwrap()
            .unwrap_or_default()
    }
}

/// Returns `None` if the process was killed.
async fn run_process<T>(
    cluster: ModelCluster,
    kill: Option<u8>,
    command: impl Future<Output = T>,
) -> Result<Option<T>, Violation> {
    cluster.conditions.lock().kill = kill;
    let ended = tokio::select! {
        biased;
        () = cluster.killed.notified() => None,
        ended = command => Some(ended),
    };
    let mut conditions = cluster.conditions.lock();
    (conditions.kill, conditions.client, conditions.timestamps) = (None, None, 0);
    conditions.harm.take().map_or(Ok(ended), |harm| {
        Invariant::StandbyEqualsSource.violated(harm)
    })
}

impl World {
    /// Returns the arguments of a command that starts now.
    fn standby_command(&mut self) -> (Standby, Source) {
        let cluster = self.standby.cluster.clone();
        cluster.conditions.lock().wall_ms = self.now_ms;
        self.standby.histories.push(self.model.clone());
        let ingest_bytes = if cluster.lock().has_large_steps {
            1
        } else {
            INGEST_BYTES
        };
        let standby = Standby {
            cluster: Arc::new(cluster),
            tables: self.tables.clone(),
            env: self.process.env(),
            temp_dir: self.temp_dir(),
            ingest_bytes,
        };
        (
            standby,
            Source {
                storage: self.shared(),
                completeness_cache: Some(self.folder("cache").join("standby")),
            },
        )
    }

    pub(crate) async fn follow(&mut self, time: Time, kill: Option<u8>) -> Result<(), Violation> {
        let (limit, before) = (self.resolve(time), self.standby.state().await);
        let delay = if time == Time::End {
            Duration::ZERO
        } else {
            time::lag(Ts::compose(self.now_ms, 0), limit)
        };
        let is_complete = self.run_follower(Some(delay), kill).await?;
        let state = self.standby.state().await;
        let begun = before.at().max(before.data.step().map(|step| step.to.at));
        if !delay.is_zero() && state.at() > begun.max(Some(limit)) {
            return Invariant::StandbyEqualsSource
                .violated(format!("it has passed {limit}: {state:?}"));
        }
        if !is_complete {
            return Ok(());
        }
        let status = StandbyStatus::read(&self.standby.cluster).await.unwrap();
        let stores = self.standby.cluster.lock().clone();
        let has_client = state.data.doubt(Cause::Client).is_some();
        if !stores.had_client
            && (has_client || !self.was_harmed && state.data.doubt(Cause::Difference).is_some())
        {
            return Invariant::NoFalseAlarm.violated(format!("{status:?}"));
        }
        let can_follow = delay.is_zero()
            && !self.was_harmed
            && !has_client
            && self.log_state == LogState::Running
            && !matches!(state.role, Role::Requested(_));
        let is_exact = self.model.oracle.unsealed.is_empty()
            && self
                .model
                .oracle
                .worst(Selection::All, limit, &Default::default())
                == Quality::Exact;
        if can_follow
            && is_exact
            && begun < Some(limit)
            && (state.at() < Some(limit) || status.divergence.is_some())
            && self
                .model
                .oracle
                .latest(Selection::All, &Default::default())
                == Some(limit)
        {
            return Invariant::StandbyEqualsSource.violated(format!(
                "{limit} can be restored, but the standby stays behind: {state:?}"
            ));
        }
        let Some(at) = state.at() else {
            return Ok(());
        };
        if can_follow && status.lag_seconds < Some(time::lag(self.checkpoint, at).as_secs()) {
            return Invariant::StandbyEqualsSource.violated(format!(
                "it hides its lag behind {}: {status:?}",
                self.checkpoint
            ));
        }
        if status.divergence.is_some() || status.problem.is_some() || state.data.step().is_some() {
            return Ok(());
        }
        let found = stores.data.at(Ts::MAX);
        if found != self.model.at(at) && !(at > self.checkpoint && self.was_ever_true(at, &found)) {
            return Invariant::StandbyEqualsSource.violated(format!(
                "at {at} it has {} instead of {}: {state:?}",
                text_of(found),
                text_of(self.model.at(at))
            ));
        }
        Ok(())
    }

    fn was_ever_true(&self, at: Ts, found: &crate::model::State) -> bool {
        self.standby
            .histories
            .iter()
            .any(|history| history.at(at) == *found)
    }

    /// Returns whether it ran until it was stopped.
    pub(crate) async fn run_follower(
        &mut self,
        delay: Option<Duration>,
        kill: Option<u8>,
    ) -> Result<bool, Violation> {
        let (standby, source) = self.standby_command();
        let options = FollowOptions {
            delay,
            interval: INTERVAL,
            compare_interval: self.standby.compare_interval,
            gc_life_time: Duration::from_secs(4),
            pins: self.standby.pins,
            load: LoadOptions {
                accept_tidb: true,
                ..LoadOptions::default()
            },
        };
        // After damage, it takes further rounds to find a way around it.
        let stop = sleep(INTERVAL / 2 + INTERVAL * 2 * u32::from(self.was_harmed));
        let following = Box::pin(pitr_standby::follow(&standby, &source, &options, stop));
        let began = cpu_time();
        let ended = run_process(self.standby.cluster.clone(), kill, following).await?;
        self.standby.follower_time = cpu_time() - began;
        match ended {
            Some(Err(failure)) => require_cause(&failure).map(|()| false),
            ended => Ok(ended.is_some() && self.standby.cluster.lock().state.is_some()),
        }
    }

    pub(crate) async fn disturb_standby(&mut self, event: Disturbance) -> Result<(), Violation> {
        let (_, cluster) = (self.standby_command(), self.standby.cluster.clone());
        let has_data = self.standby.state().await.at().is_some();
        match event {
            Disturbance::Skew(minutes) => cluster.lock().skew_ms = i64::from(minutes) * 60_000,
            Disturbance::StoreDown => cluster.lock().is_store_down ^= true,
            Disturbance::DisksFull => cluster.lock().is_full = true,
            Disturbance::LargeSteps => cluster.lock().has_large_steps = true,
            _ if cluster.lock().state.is_none() => {}
            Disturbance::ClientWrites(key) => cluster.write_as_client(
                KEYS.get(usize::from(key) % 12)
                    .map_or(&[0xFF; 40], |key| key.as_bytes()),
            ),
            Disturbance::ClientLocks => {
                let mut stores = cluster.lock();
                (stores.has_lock, stores.had_client) = (true, true);
            }
            Disturbance::ClientDeletesRange if has_data => {
                let mut stores = cluster.lock();
                (stores.data, stores.had_client) = (Model::default(), true);
                stores.range_deletes += 1;
            }
            Disturbance::ClientDeletesRange => {}
            Disturbance::DamageWriteRecord(harm, index) => {
                let intact = cluster.lock().write_records.clone();
                let harmed = intact.harmed(harm, index).await;
                cluster.lock().write_records = harmed;
            }
            Disturbance::Reload => pitr_standby::request_reload(&cluster).await.unwrap(),
        }
        Ok(())
    }
}

fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
