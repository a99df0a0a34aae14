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
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};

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
/// How Raft, `Download`, `Upload` and the file system report a full disk. Most of them report it only as text.
const FULL_DISK_TEXTS: [&str; 4] = [
    "disk full",
    "disk space is not enough",
    "diskspacenotenough",
    "no space left on device",
];
const UNREACHABLE: &str = "is unreachable";
const WAITING: &str = "The restore keeps trying; if it stops, run the command again to resume it";

/// The failures of one restore's calls to its target.
#[derive(Default)]
pub(super) struct Stalls {
    /// Since when the calls for a range fail without a diagnosis, by its first key.
    failing: Mutex<BTreeMap<Bytes, Instant>>,
    /// The warnings so far, by store and cause.
    warnings: Mutex<BTreeMap<String, String>>,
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
            if !is_disk_full(&error.message) {
                if error.class != Class::Permanent && self.is_due(start, Instant::now()) {
                    self.diagnose(cluster, &error.message).await;
                }
                return Err(error);
            }
            if deadline.is_none() {
                self.diagnose(cluster, &error.message).await;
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

    /// Finds the cause of a lasting error, and warns of it.
    pub async fn diagnose(&self, cluster: &Cluster, error: &str) {
        let survey = self.recent_survey(Survey::of(cluster)).await;
        let (stores, named) = (&survey.stores, store_in(error));
        let unreachable = &survey.unreachable(named).await;
        let name = |id: Option<u64>| match stores.iter().find(|store| Some(store.id) == id) {
            Some(store) => format!("store {} at {}", store.id, store.address),
            None => "the target".to_owned(),
        };
        let warn = |id, cause: &str, detail: &str, remedy: &str| {
            let subject = format!("{} {cause}", name(id));
            let warning = format!("{subject} ({detail}): {remedy}. {WAITING}");
            self.warn_once(subject, warning);
        };
        if is_disk_full(error) {
            return warn(
                named,
                "is out of disk space",
                error,
                "free space on its disk, or enlarge it",
            );
        }
        for (id, why) in unreachable {
            warn(Some(*id), UNREACHABLE, why, STORE_DOWN_REMEDY);
        }
        if unreachable.is_empty() {
            warn(named, "keeps failing requests", error, remedy_for(error));
        }
    }

    /// Logs the first warning about a subject.
    pub fn warn_once(&self, subject: String, warning: String) {
        if let Entry::Vacant(entry) = self.warnings.lock().entry(subject) {
            tracing::warn!("{warning}");
            entry.insert(warning);
        }
    }

    /// Returns whether a worker's new warning is about a store that this process can reach.
    pub async fn is_only_of_worker(&self, cluster: &Cluster, subject: &str) -> bool {
        if !subject.ends_with(UNREACHABLE) || self.warnings.lock().contains_key(subject) {
            return false;
        }
        let mut stores = cluster.tikv_stores().await.unwrap_or_default();
        stores.retain(|store| Some(store.id) == store_in(subject));
        !stores.is_empty() && reachability::find_unreachable(&stores).await.is_empty()
    }

    /// The warnings so far, by subject.
    pub fn warnings(&self) -> BTreeMap<String, String> {
        self.warnings.lock().clone()
    }
}

fn remedy_for(error: &str) -> &'static str {
    if error.contains("could not fetch a file") || error.contains("Download") {
        "check its log and its access to the storage; with `--send-snapshot` and without `--staging`, it needs none"
    } else {
        "check its log and its load"
    }
}

/// Only errors of a store count: the staging storage can be full too.
pub(super) fn is_disk_full(error: &str) -> bool {
    let message = error.to_ascii_lowercase();
    let [reported_by_tikv @ .., of_any_disk] = FULL_DISK_TEXTS;
    reported_by_tikv.iter().any(|text| message.contains(text))
        || (message.contains(of_any_disk) && store_in(error).is_some())
}

/// The id of the first store that a message names.
fn store_in(message: &str) -> Option<u64> {
    let (_, rest) = message.split_once("store ")?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use pitr_cluster::import::ImportError;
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
    fn a_full_store_is_recognized_in_every_form() {
        for error in [
            "MultiIngest on store 4 for region 2: disk full",
            "Upload on store 4: Unknown: DiskSpaceNotEnough",
            "Upload on store 4: Unknown: Io(No space left on device)",
            "store 4 could not fetch a file: TiKV disk space is not enough.",
        ] {
            assert!(is_disk_full(error), "{error}");
            assert_eq!(store_in(error), Some(4));
        }
        assert!(!is_disk_full("Upload on store 4: server is busy"));
        assert!(!is_disk_full(
            "cannot write /staging/1.sst: No space left on device"
        ));
    }

    #[test]
    fn a_store_that_cannot_download_is_not_called_overloaded() {
        let not_fetched = ImportError::NotFetched {
            store_id: 4,
            text: "403".to_owned(),
        };
        let hung = ImportError::Call {
            call: "Download",
            store_id: 4,
            text: "no answer in time".to_owned(),
            class: Class::Retry,
        };
        for error in [not_fetched, hung] {
            assert!(
                remedy_for(&error.to_string()).contains("--staging"),
                "{error}"
            );
        }
        assert!(remedy_for("Upload on store 4: server is busy").contains("load"));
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
