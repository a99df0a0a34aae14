//! Keeps the claims on the archives of all tasks that this process coordinates, and grants them to the sidecars.
//!
//! An archive that cannot be claimed, because another cluster has it or because it holds another history, keeps the checkpoint from rising:
//! with `source = "builtin"` nothing else can be done, as TiKV writes by itself. An archive that cannot be reached from here does not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pitr_authority::claim::Periods;
use pitr_authority::claim::grants::GrantedClaims;
use pitr_authority::claim::renewal::{ClaimRenewal, release};
use pitr_capture::OpenStorage;
use pitr_coordinator::claims::{Held, Sidecars};
use pitr_coordinator::directory::Endpoint;
use pitr_coordinator::leadership::{Beside, Coordinated};
use pitr_failure::{Code, Failure};
use pitr_storage::SharedStorage;
use pitr_tikv::Source;
use pitr_tikv::cluster::Cluster;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::small_objects::{Renewed, SmallObjects};

/// How often the sidecars get new grants.
const GRANT_INTERVAL: Duration = Duration::from_secs(1);
/// When a renewal that failed is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long a renewal may take.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long giving up the claims may take; they end by themselves.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The claims that this process keeps.
pub(in crate::serve) struct ArchiveClaims {
    cluster: Cluster,
    open_storage: OpenStorage,
    /// What earlier coordinators granted, if this process writes logs too.
    granted: Arc<GrantedClaims>,
    periods: Periods,
    source: Source,
    /// By the URI of the archive.
    kept: Mutex<BTreeMap<String, Kept>>,
}

/// A claim that this process has renewed.
#[derive(Clone)]
struct Kept {
    archive: SharedStorage,
    number: String,
}

impl ArchiveClaims {
    pub fn new(
        cluster: &Cluster,
        open_storage: OpenStorage,
        granted: Arc<GrantedClaims>,
        periods: Periods,
        source: Source,
    ) -> Arc<Self> {
        Arc::new(ArchiveClaims {
            cluster: cluster.clone(),
            open_storage,
            granted,
            periods,
            source,
            kept: Mutex::default(),
        })
    }

    /// For the coordinator.
    pub fn beside(self: &Arc<Self>) -> Beside {
        let claims = self.clone();
        Arc::new(move |coordinated| Box::pin(claims.clone().keep(coordinated)))
    }

    /// Keeps the claim of one task until dropped.
    async fn keep(self: Arc<Self>, coordinated: Coordinated) {
        let Coordinated {
            task,
            registered,
            endpoints,
            hold,
        } = coordinated;
        match (self.open_storage)(&task.info) {
            Ok(archive) => {
                let by_stores = self.source == Source::Builtin;
                let small_objects = SmallObjects::new(&self.cluster, &archive, &task);
                let keeper = ClaimKeeper {
                    renewed: watch::Sender::new(None),
                    renewal: ClaimRenewal::new(archive, task, self.periods, by_stores),
                    claims: self,
                    registered,
                    held: None,
                    hold,
                    is_failing: false,
                };
                let repairs = small_objects.run(keeper.renewed.subscribe());
                tokio::join!(keeper.run(endpoints), repairs);
            }
            Err(error) => {
                tracing::info!(task = task.name, %error, "this process cannot claim the task's archive");
                hold.send_replace(String::new());
            }
        }
    }

    /// Returns the number by which this process can continue a claim.
    fn number(&self, uri: &str, registered: i64) -> Option<String> {
        let kept = self.kept.lock().get(uri).map(|kept| kept.number.clone());
        kept.or_else(|| self.granted.number(registered))
    }

    /// Gives every claim up, so that a successor need not wait.
    pub async fn leave(&self) {
        let all: Vec<_> = self.kept.lock().keys().cloned().collect();
        join_all(all.into_iter().map(|uri| self.release(uri))).await;
    }

    async fn release(&self, uri: String) {
        let Some(kept) = self.kept.lock().get(&uri).cloned() else {
            return;
        };
        let released = timeout(LEAVE_TIMEOUT, release(&kept.archive, &kept.number)).await;
        if !matches!(released, Ok(Ok(()))) {
            tracing::info!(
                uri,
                "cannot release the claim on the archive; it remains until it expires"
            );
        }
    }
}

/// Keeps one claim.
struct ClaimKeeper {
    claims: Arc<ArchiveClaims>,
    renewal: ClaimRenewal,
    registered: i64,
    /// The last renewal.
    held: Option<Held>,
    /// Announces each renewal that has succeeded.
    renewed: watch::Sender<Option<Renewed>>,
    /// Why the checkpoint must not rise.
    hold: watch::Sender<String>,
    /// The last renewal failed, and that was reported.
    is_failing: bool,
}

impl ClaimKeeper {
    async fn run(mut self, endpoints: watch::Receiver<Arc<Vec<Endpoint>>>) {
        let security = self.claims.cluster.pd.security().clone();
        let mut sidecars = Sidecars::new(security, self.registered);
        let mut due = Instant::now();
        loop {
            let now = Instant::now();
            if now >= due {
                due = now + self.renew(now).await;
            }
            let held = self.held.as_ref();
            if let Some(held) = held.filter(|held| Instant::now() < held.until) {
                let known = endpoints.borrow().clone();
                sidecars.tell(&known, held).await;
            }
            sleep(GRANT_INTERVAL).await;
        }
    }

    /// Renews the claim, and returns when that is due again.
    async fn renew(&mut self, now: Instant) -> Duration {
        let (claims, uri) = (self.claims.clone(), self.renewal.archive().uri());
        let (pd, tasks) = (&*claims.cluster.pd, &claims.cluster.tasks);
        let known = claims.number(&uri, self.registered);
        let renewing = self.renewal.renew(pd, tasks, known.as_deref());
        let outcome = timeout(RENEWAL_TIMEOUT, renewing).await;
        self.renewed.send_replace(Renewed::of(&self.renewal));
        match outcome {
            Ok(Ok(number)) => {
                let kept = Kept {
                    archive: self.renewal.archive().clone(),
                    number: number.clone(),
                };
                claims.kept.lock().insert(uri, kept);
                let until = now + claims.periods.write;
                self.held = Some(Held { number, until });
                self.is_failing = false;
                self.hold.send_replace(String::new());
                claims.periods.renew
            }
            Ok(Err(error)) => {
                let is_refused = error.is_other_history() || error.is_held_by_others();
                self.show_failing(is_refused, &Failure::from(error));
                RETRY_INTERVAL
            }
            Err(_) => {
                let what = "the archive does not respond";
                self.show_failing(false, &Failure::new(Code::StorageUnreachable, what));
                RETRY_INTERVAL
            }
        }
    }

    fn show_failing(&mut self, is_refused: bool, failure: &Failure) {
        let reason = failure.one_line();
        if is_refused {
            self.held = None;
            self.hold.send_replace(reason.clone());
        } else if !self.renewal.is_refused() {
            // Nothing says that the archive is not ours.
            self.hold.send_replace(String::new());
        }
        if !self.is_failing {
            let task = &self.renewal.task().name;
            tracing::warn!(task, reason, "cannot renew the claim on the archive");
        }
        self.is_failing = true;
    }
}

impl Drop for ClaimKeeper {
    /// The task is gone, or is coordinated elsewhere.
    fn drop(&mut self) {
        let (claims, uri) = (self.claims.clone(), self.renewal.archive().uri());
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { claims.release(uri).await });
        }
    }
}
