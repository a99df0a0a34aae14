//! A candidate of the election, and the coordinator once it is elected: one task coordinator for each task, the
//! directory of the stores, and the safepoint that keeps GC behind all tasks.
//!
//! Whoever loses the election drops every task coordinator at once; what was on its way to PD then is refused
//! by its own condition. The next leader begins at the checkpoint that PD holds and hears the whole
//! table of every store when it subscribes, so that nothing has to be handed over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_authority::election::{BEAT, COORDINATORS, Candidate, Leader};
use pitr_cluster::backoff::Backoff;
use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::pd::PdClient;
use pitr_cluster::tasks::{TaskEvent, TaskRegistry};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::advancers;
use crate::directory::{self, Endpoint};
use crate::gc_driver::{self, GcDriver};
use crate::leadership::{Beside, Leadership, Locks, TaskRecovery};
use crate::own_log::MetricsPage;
use crate::pacing::PacedArchives;
use crate::policy::{Need, Policy, SafePoint, safe_point};
use crate::status::CoordinatorStatus;
use crate::task_coordinator;
use crate::task_loads::TaskLoads;
use crate::witness::Sealers;

/// Service id of the coordinator's safepoint, that of the stock advancer.
pub const SERVICE: &str = "log-backup-coordinator";
/// Its time to live.
const TTL: Duration = Duration::from_secs(86_400);
/// It is renewed at least that often: PD lets it expire while this machine is suspended, and GC runs every ten minutes.
const RENEW: Duration = Duration::from_secs(300);
/// It is moved at most that often.
const MOVE: Duration = Duration::from_secs(10);
/// How often stores and sidecars are looked up, and whether the safepoint must move.
const LOOK: Duration = Duration::from_secs(1);
/// How often the stores are looked up if they write the log themselves. No sidecar waits for its grant then.
const OWN_LOG_LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// What a coordinator is given.
#[derive(Clone)]
pub struct Options {
    /// What it says of itself in the election; unique.
    pub id: String,
    /// How it treats its tasks.
    pub policy: Policy,
    /// How it brings one back that was paused, or that has lost history.
    pub recovery: Arc<dyn TaskRecovery>,
    /// How it resolves locks of parts that stand still; nothing where others do.
    pub locks: Option<Locks>,
    /// How it reads the metrics of a stock store.
    pub metrics: MetricsPage,
    /// What runs beside the coordinator of each task, if anything.
    pub beside: Option<Beside>,
    /// Whether those who tail the stores cannot tell when they read history that GC had removed: then
    /// their progress does not raise a checkpoint that GC has passed.
    pub history_unwatched: bool,
    /// What seals the archives, where the stores write the log themselves. Their progress is checked against their counters then.
    pub sealers: Option<Sealers>,
    /// How it drives GC; nothing where others do.
    pub gc_driver: Option<GcDriver>,
}

/// A candidate.
pub struct Coordinator {
    pd: Arc<PdClient>,
    etcd: Arc<EtcdClient>,
    tasks: TaskRegistry,
    options: Options,
    archives: Option<Arc<dyn PacedArchives>>,
    status: watch::Sender<CoordinatorStatus>,
    loads: Arc<Mutex<TaskLoads>>,
}

/// A task coordinator; its task ends with the set that it was spawned in.
struct Seat {
    paused: watch::Sender<bool>,
    handle: tokio::task::AbortHandle,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

impl Coordinator {
    /// A candidate that does not stand yet.
    pub fn new(
        pd: Arc<PdClient>,
        etcd: Arc<EtcdClient>,
        tasks: TaskRegistry,
        options: Options,
    ) -> Self {
        Coordinator {
            pd,
            etcd,
            tasks,
            options,
            archives: None,
            status: watch::Sender::new(CoordinatorStatus::default()),
            loads: Arc::default(),
        }
    }

    /// Makes it [pace the flushes](crate::pacing).
    #[must_use]
    pub fn with_pacing(mut self, archives: Arc<dyn PacedArchives>) -> Self {
        self.archives = Some(archives);
        self
    }

    /// Who leads, and the tasks while it is this one.
    pub fn status(&self) -> watch::Receiver<CoordinatorStatus> {
        self.status.subscribe()
    }

    /// Stands for election, and leads whenever it is elected, until `stop` turns true.
    pub async fn run(self, stop: watch::Receiver<bool>) {
        let (etcd, id) = (self.etcd.clone(), &self.options.id);
        let beside = advancers::queue(etcd, id, &self.status, stop.clone());
        tokio::join!(self.stand(stop), beside);
    }

    async fn stand(&self, mut stop: watch::Receiver<bool>) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5), 13);
        loop {
            let stood = tokio::select! {
                stood = Candidate::stand(self.etcd.clone(), COORDINATORS, &self.options.id) => stood,
                () = stopped(&mut stop) => return,
            };
            match stood {
                Ok(mut candidate) => {
                    backoff.reset();
                    tokio::select! {
                        () = self.candidate(&mut candidate) => {}
                        () = stopped(&mut stop) => {
                            self.show(String::new(), false);
                            return candidate.resign().await;
                        }
                    }
                    self.show(String::new(), false);
                    candidate.resign().await;
                }
                Err(error) => tracing::debug!(%error, "cannot stand for election"),
            }
            tokio::select! {
                () = sleep(backoff.next_delay()) => {}
                () = stopped(&mut stop) => return,
            }
        }
    }

    /// Until the candidate is out of the queue.
    async fn candidate(&self, candidate: &mut Candidate) {
        loop {
            match candidate.leader().await {
                Ok(Some(Leader::Us)) => {
                    self.show(self.options.id.clone(), true);
                    tracing::info!(id = self.options.id, "elected as coordinator");
                    let why = self.lead(candidate).await;
                    let lease = candidate.lease_history();
                    tracing::warn!(why, lease, "no longer the coordinator");
                    return;
                }
                Ok(Some(Leader::Other(who))) => self.show(who, false),
                Ok(None) => return,
                // The lease may also hold the lock of an archive's jobs, which a brief error must not restart.
                Err(error) => tracing::debug!(%error, "cannot read the election"),
            }
            candidate.wait().await;
            if !candidate.beat().await {
                return;
            }
        }
    }

    fn show(&self, leader: String, leads: bool) {
        self.status.send_if_modified(|status| {
            let changed = status.leader != leader || status.leads != leads;
            if changed {
                *status = CoordinatorStatus {
                    leader,
                    leads,
                    advancer: status.advancer.take(),
                    ..CoordinatorStatus::default()
                };
            }
            changed
        });
    }

    /// Leads until that is over; why it is.
    async fn lead(&self, candidate: &mut Candidate) -> &'static str {
        let authority = match candidate.authority().await {
            Ok(authority) => authority,
            Err(_) => return "PD does not answer",
        };
        let (doubt, mut doubts) = mpsc::channel(1);
        let (found, endpoints) = watch::channel(Arc::default());
        let shared = Arc::new(Leadership {
            began: tokio::time::Instant::now(),
            pd: self.pd.clone(),
            etcd: self.etcd.clone(),
            tasks: self.tasks.fenced(candidate.condition()),
            options: self.options.clone(),
            archives: self.archives.clone(),
            condition: candidate.condition(),
            authority,
            endpoints,
            status: self.status.clone(),
            needs: Default::default(),
            loads: self.loads.clone(),
            doubt,
        });
        // Everything that is spawned ends with this.
        let mut work = JoinSet::new();
        work.spawn(look_up(shared.clone(), found));
        work.spawn(keep_safe_point(shared.clone()));
        work.spawn(advancers::displace(shared.clone()));
        if let Some(driver) = &self.options.gc_driver {
            work.spawn(gc_driver::drive(shared.clone(), driver.clone()));
        }
        let mut seats: BTreeMap<String, Seat> = BTreeMap::new();
        let mut events = self.tasks.events();
        let mut beat = interval(BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = beat.tick() => {
                    if !candidate.beat().await {
                        return "the lease ended";
                    }
                }
                Some(()) = doubts.recv() => {
                    if shared.authority.is_set_back().await {
                        return "PD was set back to an older copy";
                    }
                    if let Ok(leader) = candidate.leader().await
                        && leader != Some(Leader::Us)
                    {
                        return "another one was elected";
                    }
                }
                event = events.recv() => match event {
                    Some(event) => seat(&shared, &mut work, &mut seats, event),
                    None => return "the watch of the task registry ended",
                },
                Some(_) = work.join_next() => {}
            }
        }
    }
}

/// Starts and ends task coordinators as the registry has the tasks.
fn seat(
    shared: &Arc<Leadership>,
    work: &mut JoinSet<()>,
    seats: &mut BTreeMap<String, Seat>,
    event: TaskEvent,
) {
    match event {
        TaskEvent::Added(task) => {
            let (paused, inbox) = watch::channel(task.paused);
            shared.needs.lock().insert(task.name.clone(), Need::Unknown);
            let name = task.name.clone();
            let handle = work.spawn(task_coordinator::run(shared.clone(), task, inbox));
            seats.insert(name, Seat { paused, handle });
        }
        TaskEvent::Removed(name) => {
            seats.remove(&name);
            shared.needs.lock().remove(&name);
            shared.status.send_modify(|status| {
                status.tasks.remove(&name);
            });
        }
        TaskEvent::Paused(name) => pause(seats, &name, true),
        TaskEvent::Resumed(task) => pause(seats, &task.name, false),
        TaskEvent::Disconnected(error) => {
            tracing::debug!(
                error,
                "the task registry cannot be read; the task coordinators continue"
            );
        }
    }
}

fn pause(seats: &mut BTreeMap<String, Seat>, name: &str, paused: bool) {
    if let Some(seat) = seats.get(name) {
        seat.paused.send_replace(paused);
    }
}

/// Finds the stores, again and again.
async fn look_up(shared: Arc<Leadership>, found: watch::Sender<Arc<Vec<Endpoint>>>) {
    loop {
        match directory::endpoints(&shared.pd, &shared.etcd).await {
            Ok(endpoints) => {
                found.send_if_modified(|known| {
                    let changed = **known != endpoints;
                    if changed {
                        *known = Arc::new(endpoints);
                    }
                    changed
                });
            }
            Err(error) => tracing::debug!(%error, "the stores cannot be looked up"),
        }
        let interval = lookup_interval(shared.options.sealers.is_some(), &found.borrow());
        sleep(interval).await;
    }
}

fn lookup_interval(is_own_log: bool, endpoints: &[Endpoint]) -> Duration {
    let has_sidecar = endpoints.iter().any(|it| it.own_status_address.is_none());
    if is_own_log && !endpoints.is_empty() && !has_sidecar {
        OWN_LOG_LOOKUP_INTERVAL
    } else {
        LOOK
    }
}

/// Keeps the safepoint one below the smallest checkpoint, and removes it with the last task.
async fn keep_safe_point(shared: Arc<Leadership>) {
    let mut told: Option<(SafePoint, Instant)> = None;
    loop {
        let wanted = safe_point(shared.needs.lock().values().copied());
        let due = match &told {
            None => true,
            // An advancer of TiDB writes the same safepoint, and one that sees no progress holds it at its begin.
            Some((before, at)) if *before == wanted => {
                let rivalled = shared.status.borrow().advancer.is_some();
                at.elapsed() >= if rivalled { MOVE } else { RENEW }
            }
            Some((SafePoint::At(_), at)) if matches!(wanted, SafePoint::At(_)) => {
                at.elapsed() >= MOVE
            }
            Some(_) => true,
        };
        if due && set_safe_point(&shared, wanted).await {
            told = Some((wanted, Instant::now()));
        }
        sleep(LOOK).await;
    }
}

/// Whether PD has it as it should be.
async fn set_safe_point(shared: &Leadership, wanted: SafePoint) -> bool {
    let told = match wanted {
        SafePoint::At(ts) => shared.pd.hold_gc(SERVICE, TTL, ts).await.map(|min| {
            if min > ts {
                tracing::warn!(asked = %ts, %min, "PD did not accept the coordinator's safepoint");
            }
        }),
        SafePoint::Leave => return true,
        SafePoint::Remove => match shared.tasks.list().await {
            Ok((tasks, _)) if tasks.is_empty() => shared.pd.release_gc(SERVICE).await,
            // They are not seated yet.
            _ => return false,
        },
    };
    match told {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(%error, "cannot renew the coordinator's safepoint");
            false
        }
    }
}

/// Waits until `stop` turns true.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A sender that is gone means nobody can ask for anything else.
    let _ = stop.wait_for(|stop| *stop).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stores_that_write_the_log_themselves_are_looked_up_rarely() {
        let endpoint = |status_address: Option<&str>| Endpoint {
            store_id: 1,
            address: "store:20160".to_owned(),
            started: 0,
            own_status_address: status_address.map(str::to_owned),
        };
        let mixed = [endpoint(Some("store:20180")), endpoint(None)];
        assert_eq!(lookup_interval(true, &mixed[..1]).as_secs(), 5);
        assert_eq!(lookup_interval(false, &mixed[..1]), LOOK);
        assert_eq!(lookup_interval(true, &mixed), LOOK);
        assert_eq!(lookup_interval(true, &[]), LOOK);
    }
}
