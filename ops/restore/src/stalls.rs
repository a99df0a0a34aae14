//! Explains why a restore makes no progress: one warning for each store and cause, with the remedy.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_format::Class;
use pitr_proto::metapb::Store;
use pitr_restore_worker::target::TargetError;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::reachability::{self, StoreProbe};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

use crate::store_errors::{StoreCall, is_disk_full};

/// How long a write waits for the target.
pub(super) const TARGET_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The time between two attempts of a call to the target.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Elections and splits cause failures for less than this.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(15);
/// How long the stores are not probed again. Less than [`STALLED_AFTER`], so that a survey is newer than the stall that it explains.
const SURVEY_LIFETIME: Duration = Duration::from_secs(10);
/// What to do about a store that is down.
pub(super) const STORE_DOWN_REMEDY: &str = "start the store; if it is lost, remove it with `pd-ctl store delete ID` (add a store first if \
     fewer than `max-replicas` would remain), and wait until PD has moved its replicas";
const WAITING: &str = "The restore keeps trying; if it stops, run the command again to resume it";

/// A lasting failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stall {
    warning: String,
    /// The store that cannot be reached, if that is the cause.
    unreachable: Option<u64>,
}

/// The failures of one restore's calls to its target.
#[derive(Default)]
pub(super) struct Stalls {
    /// Since when the calls for a range fail without a diagnosis, by its first key.
    failing: Mutex<BTreeMap<Bytes, Instant>>,
    /// The warnings so far, by store and cause.
    warnings: Mutex<BTreeMap<String, Stall>>,
    /// The last survey, and when it began.
    survey: tokio::sync::Mutex<Option<(Instant, Arc<Survey>)>>,
}

/// The stores of the target, and why some cannot be reached. A store that is down stalls every worker, so a survey does not connect
/// to all stores if an error shows where to look.
#[derive(Default)]
struct Survey {
    stores: Vec<Store>,
    /// The unreachable ones among those that send PD no heartbeats; in a small cluster, among all.
    down: BTreeMap<u64, String>,
    /// Further probes, by the store that an error names.
    probes: Mutex<BTreeMap<Option<u64>, Arc<Probe>>>,
}

type Probe = OnceCell<BTreeMap<u64, String>>;

impl Survey {
    async fn of(cluster: &Cluster) -> Self {
        let stores = cluster.tikv_stores().await.unwrap_or_default();
        let down = StoreProbe::default().find_unreachable(&stores, 0).await;
        Survey {
            stores,
            down,
            probes: Mutex::default(),
        }
    }

    /// The stores that are down, and the `named` one if it cannot be reached. Without one, all are probed.
    async fn unreachable(&self, named: Option<u64>) -> BTreeMap<u64, String> {
        let probe = Arc::clone(self.probes.lock().entry(named).or_default());
        let mut stores = self.stores.clone();
        stores.retain(|store| {
            named.is_none_or(|id| id == store.id) && !self.down.contains_key(&store.id)
        });
        let found = probe.get_or_init(|| reachability::find_unreachable(&stores));

        let mut unreachable = found.await.clone();
        unreachable.extend(self.down.clone());
        unreachable
    }
}

impl Stalls {
    /// Runs a call for the range at `start`, and warns if such calls keep failing. It is repeated while a disk is full; after
    /// [`TARGET_TIMEOUT`] that error is permanent.
    pub async fn watch<T, Call: Future<Output = Result<T, TargetError>>>(
        &self,
        cluster: &Cluster,
        start: &Bytes,
        call: impl Fn() -> Call,
    ) -> Result<T, TargetError> {
        let mut deadline = None;
        loop {
            let error = match call().await {
                Err(error) => error,
                done => {
                    self.failing.lock().remove(start);
                    return done;
                }
            };
            if !is_disk_full(&error) {
                if error.class != Class::Permanent && self.is_due(start, Instant::now()) {
                    self.diagnose(cluster, start, &error).await;
                }
                return Err(error);
            }
            if deadline.is_none() {
                self.diagnose(cluster, start, &error).await;
            }
            if Instant::now() >= *deadline.get_or_insert(Instant::now() + TARGET_TIMEOUT) {
                let waited = humantime::format_duration(TARGET_TIMEOUT);
                let what = format!(
                    "a store of the target is still out of disk space after {waited}: {}",
                    error.message
                );
                return Err(TargetError::new(Class::Permanent, what));
            }
            tracing::debug!(target: "restore_retries", %error, "waiting for disk space");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Records a failure. Returns true once every [`STALLED_AFTER`], since the cause may change.
    fn is_due(&self, start: &Bytes, now: Instant) -> bool {
        let mut failing = self.failing.lock();
        let since = failing.entry(start.clone()).or_insert(now);
        let is_due = now - *since >= STALLED_AFTER;
        if is_due {
            *since = now;
        }
        is_due
    }

    /// Returns a recent survey, or else the `new` one. One store that is down stalls hundreds of ranges, which must not each connect
    /// to every store.
    async fn recent_survey(&self, new: impl Future<Output = Survey>) -> Arc<Survey> {
        // Taken before the lock, so that those who wait for a slow survey share it.
        let asked_at = Instant::now();
        let mut last = self.survey.lock().await;
        if let Some((began, survey)) = &*last
            && asked_at < *began + SURVEY_LIFETIME
        {
            return Arc::clone(survey);
        }

        let began = Instant::now();
        let survey = Arc::new(new.await);
        *last = Some((began, Arc::clone(&survey)));
        survey
    }

    /// Finds the cause of a lasting error in the range at `start`, and warns of it.
    pub async fn diagnose(&self, cluster: &Cluster, start: &Bytes, error: &TargetError) {
        let survey = self.recent_survey(Survey::of(cluster)).await;
        let call = StoreCall::of(error);
        let called = match call {
            Some(StoreCall { store: None, .. }) => leader_at(cluster, start).await,
            _ => call.and_then(|call| call.store),
        };
        let unreachable = survey.unreachable(called).await;
        let warn = |id: Option<u64>, cause: &str, detail: &str, remedy: &str| {
            let subject = match survey.stores.iter().find(|store| Some(store.id) == id) {
                Some(store) => format!("store {} at {} {cause}", store.id, store.address),
                None => format!("the target {cause}"),
            };
            let stall = Stall {
                warning: format!("{subject} ({detail}): {remedy}. {WAITING}"),
                unreachable: id.filter(|id| unreachable.contains_key(id)),
            };
            self.record(subject, stall);
        };

        if is_disk_full(error) {
            let remedy = "free space on its disk, or enlarge it";
            return warn(called, "is out of disk space", &error.message, remedy);
        }
        for (id, why) in &unreachable {
            warn(Some(*id), "is unreachable", why, STORE_DOWN_REMEDY);
        }
        if unreachable.is_empty() {
            let remedy = if call.is_some_and(|call| call.is_fetch) {
                "check its log and its access to the storage; with `--send-snapshot` and without `--staging`, it needs none"
            } else {
                "check its log and its load"
            };
            warn(called, "keeps failing requests", &error.message, remedy);
        }
    }

    /// Logs the first warning about a subject.
    pub fn warn_once(&self, subject: String, warning: String) {
        self.record(
            subject,
            Stall {
                warning,
                unreachable: None,
            },
        );
    }

    /// Logs the first stall of a subject.
    pub fn record(&self, subject: String, stall: Stall) {
        if let Entry::Vacant(entry) = self.warnings.lock().entry(subject) {
            tracing::warn!("{}", stall.warning);
            entry.insert(stall);
        }
    }

    /// Returns whether a worker's new stall is about a store that this process can reach.
    pub async fn is_only_of_worker(&self, cluster: &Cluster, subject: &str, stall: &Stall) -> bool {
        if stall.unreachable.is_none() || self.warnings.lock().contains_key(subject) {
            return false;
        }
        let mut stores = cluster.tikv_stores().await.unwrap_or_default();
        stores.retain(|store| Some(store.id) == stall.unreachable);
        !stores.is_empty() && reachability::find_unreachable(&stores).await.is_empty()
    }

    /// The stalls so far, by subject.
    pub fn warnings(&self) -> BTreeMap<String, Stall> {
        self.warnings.lock().clone()
    }
}

async fn leader_at(cluster: &Cluster, key: &[u8]) -> Option<u64> {
    let region = cluster.pd.region_of(key).await.ok()?;
    Some(region.leader?.store_id)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_ranges_share_one_survey_of_the_stores() {
        let (stalls, surveys) = (Stalls::default(), &Cell::new(0));
        let survey = move || async move {
            surveys.set(surveys.get() + 1);
            sleep(RETRY_INTERVAL).await;
            Survey::default()
        };

        for expected in [1, 2] {
            join_all((0..500).map(|_| stalls.recent_survey(survey()))).await;
            assert_eq!(surveys.get(), expected);
            sleep(STALLED_AFTER).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_that_names_a_store_causes_no_connection_to_the_others() {
        // All stores refuse connections, so the result shows which ones were probed.
        let nobody = TcpSocket::new_v4().unwrap();
        nobody.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let store = |id: u64| Store {
            id,
            address: nobody.local_addr().unwrap().to_string(),
            ..Store::default()
        };
        let survey = Survey {
            stores: (1..=10).map(store).collect(),
            down: BTreeMap::from([(9, "refused".to_owned())]),
            ..Survey::default()
        };

        let found = survey.unreachable(Some(4)).await;
        assert_eq!(found.into_keys().collect::<Vec<_>>(), [4, 9]);
        assert_eq!(survey.unreachable(None).await.len(), 10);
    }

    #[test]
    fn only_lasting_failures_of_one_range_are_diagnosed() {
        let (stalls, began) = (Stalls::default(), Instant::now());
        let failures = [
            ("a", 0),
            ("a", 14),
            ("b", 15),
            ("a", 15),
            ("a", 16),
            ("a", 30),
        ];
        let due = failures.map(|(start, second)| {
            stalls.is_due(&start.into(), began + Duration::from_secs(second))
        });
        assert_eq!(due, [false, false, false, true, false, true]);
    }
}
