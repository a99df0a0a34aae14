//! Captures the regions that the own store leads, for as long as the session lives, and those of stores without a sidecar, until one is
//! back ([`super::store_adoption`] decides). Each store has a tracker and a pump of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pitr_capture::Feed;
use pitr_capture::host::Interruption;
use pitr_cluster::cdc::CdcOptions;
use pitr_cluster::regions::{Hint, RegionTracker, TrackerOptions};
use pitr_failure::Failure;
use pitr_format::EncodedRange;
use pitr_observer::{ObserverHandle, SharedFrontier, SourceEvent};
use pitr_tikv::cluster::members::StoreStatus;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::Capture;
use super::br_restores::BrRestores;
use super::ended_sidecars::{EndedSidecars, notify_leaders};
use super::pump::Pump;
use super::store_adoption::{Seen, StoreAdoption};
use super::store_regions::StoreRegions;
use crate::serve::reporting::checkpoint_blockers::{CheckpointBlockers, Located};
use crate::serve::reporting::region_page::RegionPage;

/// How often the stores are compared with those that are captured.
const STORE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often PD is asked who leads the region that holds the checkpoint back, in a small cluster or by the coordinator.
const LOCATE_INTERVAL: Duration = Duration::from_secs(5);
/// Polled keys delay the checkpoint by at most this fraction of the flush interval.
const POLLS_PER_FLUSH: u32 = 4;
/// Subscription ids of one tracker: more than it can use.
const SUBSCRIPTION_IDS: u64 = 1 << 40;

pub(super) struct CapturedStores {
    capture: Arc<Capture>,
    ranges: Vec<EncodedRange>,
    frontier: SharedFrontier,
    observer: ObserverHandle,
    blockers: CheckpointBlockers,
    page: Arc<RegionPage>,
    lost: mpsc::Sender<Interruption>,
    adoption: StoreAdoption,
    /// By store.
    followers: BTreeMap<u64, Follower>,
    /// Trackers that were begun.
    begun: u64,
    located: Option<Instant>,
    store_regions: Arc<StoreRegions>,
    ended_sidecars: EndedSidecars,
    /// The running searches for the new leaders, by the store whose sidecar has ended.
    leader_searches: BTreeMap<u64, Follower>,
}

/// The task for one store; ends with this.
struct Follower(JoinHandle<()>);

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl CapturedStores {
    pub fn new(
        capture: &Arc<Capture>,
        ranges: Vec<EncodedRange>,
        feed: &Feed,
        blockers: CheckpointBlockers,
        lost: mpsc::Sender<Interruption>,
    ) -> Self {
        let interval = capture.settings.log_backup.flush_interval();
        CapturedStores {
            capture: capture.clone(),
            ranges,
            frontier: feed.frontier().clone(),
            observer: feed.observer().clone(),
            blockers,
            page: Arc::new(RegionPage::new(
                capture.reports.clone(),
                feed.task().to_owned(),
            )),
            lost,
            adoption: StoreAdoption::new(capture.store.id, interval, Instant::now()),
            followers: BTreeMap::new(),
            begun: 0,
            located: None,
            store_regions: StoreRegions::new(capture),
            ended_sidecars: EndedSidecars::default(),
            leader_searches: BTreeMap::new(),
        }
    }

    /// Follows until dropped.
    pub async fn run(mut self) {
        let address = self.capture.store.address.clone();
        self.follow(self.capture.store.id, address);
        loop {
            sleep(STORE_POLL_INTERVAL).await;
            let stores = self.capture.seat.stores();
            self.give_up_broken().await;
            self.search_leaders(&stores);
            self.compare(&stores).await;
            self.locate(&stores).await;
        }
    }

    fn follow(&mut self, store: u64, address: String) {
        let frontier = self.frontier.clone();
        let options = TrackerOptions {
            cdc: CdcOptions {
                security: self.capture.cluster.pd.security().clone(),
                ..CdcOptions::new(
                    self.capture.env.budget.clone(),
                    self.capture.env.spill.clone(),
                )
            },
            poll_interval: self.capture.settings.log_backup.flush_interval() / POLLS_PER_FLUSH,
            etcd: Some(self.capture.cluster.etcd.clone()),
            first_sub: self.begun * SUBSCRIPTION_IDS + 1,
            hints: self.capture.hints.clone(),
            ..TrackerOptions::new(
                store,
                address,
                self.ranges.clone(),
                Arc::new(move |range: &EncodedRange| frontier.min_over(range)),
            )
        };
        self.begun += 1;
        let pump = Pump {
            store,
            tracker: RegionTracker::new(self.capture.cluster.pd.clone(), options)
                .with_store_regions(self.store_regions.for_tracker()),
            observer: self.observer.clone(),
            page: self.page.clone(),
            blockers: self.blockers.clone(),
            moves: self.capture.moves.clone(),
            restores: BrRestores::of(&self.capture.imports, &self.ranges),
        };
        let (lost, own) = (self.lost.clone(), self.capture.store.id);
        let pump = tokio::spawn(async move {
            match pump.run().await {
                Interruption::Failed(error) if store != own => {
                    tracing::warn!(
                        store,
                        reason = Failure::from(error).one_line(),
                        "cannot capture this store"
                    );
                }
                // A session that is gone does not care.
                why => drop(lost.send(why).await),
            }
        });
        self.followers.insert(store, Follower(pump));
    }

    /// Finds the new leaders of the regions of stores that have just lost their sidecar.
    fn search_leaders(&mut self, stores: &[StoreStatus]) {
        let served = stores.iter().filter(|store| store.sidecar.is_some());
        let served_ids = served.map(|store| store.store_id).collect();
        let due = self.ended_sidecars.due(served_ids, Instant::now());
        if !due.is_empty() {
            self.capture.hints.tell(Hint::LookAtAll);
        }

        // The trackers of a large task ignore that hint, and one sidecar searches for all of them.
        if !self.store_regions.is_task_large() {
            return;
        }
        self.leader_searches
            .retain(|_, search| !search.0.is_finished());
        for store in due {
            if self.ended_sidecars.successor(store) != Some(self.capture.store.id) {
                continue;
            }
            self.leader_searches.entry(store).or_insert_with(|| {
                Follower(tokio::spawn(notify_leaders(
                    self.capture.clone(),
                    self.store_regions.clone(),
                    self.ranges.clone(),
                    store,
                )))
            });
        }
    }

    async fn compare(&mut self, stores: &[StoreStatus]) {
        let Some((_, lowest)) = self.frontier.lowest() else {
            return;
        };
        let seen = stores.iter().map(|store| Seen {
            id: store.store_id,
            has_sidecar: store.sidecar.is_some(),
        });
        let seen: Vec<Seen> = seen.collect();
        let decision = self.adoption.decide(lowest, &seen, Instant::now());
        for store in decision.give_back {
            tracing::info!(
                store,
                "no longer capturing this store: its own sidecar is back, or the store was removed"
            );
            self.leave(store, "given back").await;
        }
        for store in decision.adopt {
            let known = stores.iter().find(|known| known.store_id == store);
            let address = known.map(|known| known.store_address.clone());
            tracing::warn!(store, "this store has no sidecar: capturing it from here");
            self.follow(store, address.unwrap_or_default());
        }
    }

    /// Stores that turned out not to be followable.
    async fn give_up_broken(&mut self) {
        let ended = self.followers.iter().filter(|(_, one)| one.0.is_finished());
        let ended: BTreeSet<u64> = ended.map(|(store, _)| *store).collect();
        for store in ended {
            if store != self.capture.store.id {
                self.leave(store, "cannot be captured from here").await;
                self.adoption.gave_up(store, Instant::now());
            }
        }
    }

    /// Ends what is tailed of a store; what its subscriptions have proven stays.
    async fn leave(&mut self, store: u64, why: &str) {
        let Some(mut follower) = self.followers.remove(&store) else {
            return;
        };
        follower.0.abort();
        // It hands nothing over any more after this.
        let _ = (&mut follower.0).await;
        for sub in self.blockers.forget(store, why) {
            if self
                .observer
                .send(SourceEvent::Ended { sub })
                .await
                .is_err()
            {
                break;
            }
        }
        self.page.forget(store);
    }

    /// Finds out who leads what holds the checkpoint, if nobody here does.
    async fn locate(&mut self, stores: &[StoreStatus]) {
        let interval = LOCATE_INTERVAL * self.capture.reports.board.interval_factor();
        let due = self.located.is_none_or(|at| at.elapsed() >= interval);
        let Some((range, _)) = self.frontier.lowest() else {
            return;
        };
        if !due || self.blockers.is_tailed(&range.start) {
            return;
        }
        self.located = Some(Instant::now());
        if let Ok(region) = self.capture.cluster.pd.region_of(&range.start).await {
            let store_id = region.leader_store();
            let store = stores.iter().find(|store| store.store_id == store_id);
            self.blockers.locate(Located {
                range: region.range(),
                region_id: region.meta.id,
                store_id,
                sidecar: store.and_then(|store| Some(store.sidecar.as_ref()?.address.clone())),
            });
        }
    }
}
