//! The shell of the tracker: PD and the change stream on one side, the user's `next_event` on the
//! other.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_format::{EncodedRange, Ts};
use tokio::sync::{broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, sleep_until, timeout};

use super::core::{Action, Core, Listed, LoadFailed, Loaded};
use super::hints::{Hint, Hints};
use super::lookup::{failed, list, load, load_region};
use super::stalls::{Looked, STALL};
use super::store_list::StoreRegionsFn;
use super::{Holder, TrackerEvent, TrackerOptions, TrackerStats};
use crate::cdc::{Address, CdcClient, CdcError, CdcEvents, CdcStats, EndReason, SubId};
use crate::kv::{KvClient, KvError, LockMode, resolve_locks};
use crate::pd::PdClient;
use crate::poll::{Poller, column_changes};
use crate::stores::StoreChannels;

/// How long PD may take to tell where the store is.
const ASK_PD: Duration = Duration::from_secs(3);

/// Follows the leader regions of one store. Driven by [`RegionTracker::next_event`]: what the user
/// does not take waits in the stream's bounded queue, not here.
pub struct RegionTracker {
    pd: Arc<PdClient>,
    stores: Arc<StoreChannels>,
    cdc: CdcClient,
    stream: CdcEvents,
    poller: Poller,
    column_changes: mpsc::Receiver<column_changes::Reading>,
    core: Core,
    store_regions: Option<StoreRegionsFn>,
    answers: JoinSet<Answer>,
    /// Held so that the inbox stays open.
    _hints: Hints,
    hinted: broadcast::Receiver<Hint>,
}

enum Answer {
    Loaded(EncodedRange, Result<Loaded, LoadFailed>),
    TooLarge,
    Listed(Result<Listed, LoadFailed>),
    Hinted(Result<Loaded, LoadFailed>),
    SafePoint(Result<Ts, LoadFailed>),
    Looked(SubId, Ts, Looked),
}

impl RegionTracker {
    /// Prepares tracking; no region is subscribed before the first `next_event`. Needs a tokio runtime.
    pub fn new(pd: Arc<PdClient>, options: TrackerOptions) -> Self {
        let address = address(pd.clone(), &options);
        let (cdc, stream) = CdcClient::start(pd.cluster_id(), address, options.cdc.clone());
        let stores = StoreChannels::new(pd.clone());
        let core = Core::new(&options, Instant::now());
        let (readings, column_changes) = mpsc::channel(1);
        if let Some(etcd) = options.etcd.filter(|_| core.rewrites.is_needed()) {
            tokio::spawn(column_changes::watch(
                etcd,
                KvClient::with_stores(stores.clone()),
                options.poll_interval,
                options.hints.flushes(),
                readings,
            ));
        }
        RegionTracker {
            core,
            store_regions: None,
            column_changes,
            poller: Poller::new(
                stores.clone(),
                options.store_id,
                options.poll_interval,
                options.hints.flushes(),
                options.cdc.budget.clone(),
            ),
            stores,
            pd,
            cdc,
            stream,
            answers: JoinSet::new(),
            hinted: options.hints.listen(),
            _hints: options.hints,
        }
    }

    /// Sets where the audits of a large task get the regions of the store. Without this, they list all regions of the task.
    pub fn with_store_regions(mut self, store_regions: StoreRegionsFn) -> Self {
        self.store_regions = Some(store_regions);
        self
    }

    /// The next event. `None` after [`TrackerEvent::Failed`]. Cancel-safe.
    pub async fn next_event(&mut self) -> Option<TrackerEvent> {
        loop {
            self.core.tick(Instant::now());
            self.act();
            if let Some(event) = self.core.events.pop_front() {
                return Some(event);
            }
            if self.core.failed {
                return None;
            }
            let wake = self.core.next_wake();
            tokio::select! {
                event = self.stream.next() => {
                    self.core.on_cdc(event?, Instant::now());
                }
                Some((sub, event)) = self.poller.next() => {
                    if let Some((sub, event)) = self.core.rewrites.on_poll(sub, event) {
                        self.core.on_poll(sub, event, Instant::now());
                    }
                }
                Some(reading) = self.column_changes.recv() => self.core.rewrites.on_reading(reading),
                Some(answer) = self.answers.join_next() => match answer {
                    Ok(Answer::Loaded(range, answer)) => {
                        self.core.on_loaded(range, answer, Instant::now());
                    }
                    Ok(Answer::TooLarge) => self.core.on_too_large(Instant::now()),
                    Ok(Answer::Listed(answer)) => self.core.on_listed(answer, Instant::now()),
                    Ok(Answer::Hinted(answer)) => self.core.on_hinted(answer, Instant::now()),
                    Ok(Answer::SafePoint(answer)) => {
                        self.core.on_safe_point(answer, Instant::now());
                    }
                    Ok(Answer::Looked(sub, resolved, looked)) => {
                        self.core.on_looked(sub, resolved, looked, Instant::now());
                    }
                    // Only a runtime that shuts down ends these tasks early.
                    Err(_) => return None,
                },
                // Those that were dropped are found by the next audit; the rest must be read without delay.
                hint = self.hinted.recv() => {
                    if let Ok(hint) = hint {
                        self.core.on_hint(hint, Instant::now());
                    }
                }
                () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            }
        }
    }

    /// Gauges.
    pub fn stats(&self) -> TrackerStats {
        self.core.stats()
    }

    /// Why the last subscription ended that did.
    pub fn last_end(&self) -> Option<&EndReason> {
        self.core.last_end.as_ref()
    }

    /// Why the regions of the store cannot be listed at present. Some that it leads may then have no subscription.
    pub fn listing_failure(&self) -> Option<&str> {
        self.core.listing_failure.as_deref()
    }

    /// What holds back which subscriptions, as far as it was looked.
    pub fn holds(&self) -> Vec<(SubId, Holder)> {
        let polls = self
            .core
            .blocked_polls
            .iter()
            .map(|(sub, holder)| (*sub, holder));
        let holds = polls
            .chain(self.core.rewrites.holds())
            .chain(self.core.stalls.holds());
        holds.map(|(sub, holder)| (sub, holder.clone())).collect()
    }

    /// Gauges of the stream.
    pub fn cdc_stats(&self) -> CdcStats {
        self.cdc.stats()
    }

    fn act(&mut self) {
        let mut actions: VecDeque<Action> = std::mem::take(&mut self.core.actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Load(range) => {
                    let pd = self.pd.clone();
                    self.answers.spawn(async move {
                        match load(&pd, &range).await.transpose() {
                            Some(answer) => Answer::Loaded(range, answer.map_err(failed)),
                            None => Answer::TooLarge,
                        }
                    });
                }
                Action::List { may_scan } => {
                    let pd = self.pd.clone();
                    let source = self.store_regions.clone();
                    let store_id = self.core.store_id;
                    let wanted = self.core.wanted.clone();
                    self.answers.spawn(async move {
                        Answer::Listed(list(&pd, source, store_id, wanted, may_scan).await)
                    });
                }
                Action::LoadRegion(id) => {
                    let pd = self.pd.clone();
                    self.answers.spawn(async move {
                        Answer::Hinted(load_region(&pd, id).await.map_err(failed))
                    });
                }
                Action::ReadSafePoint => {
                    let pd = self.pd.clone();
                    self.answers.spawn(async move {
                        Answer::SafePoint(pd.gc_safe_point().await.map_err(failed))
                    });
                }
                Action::LookAtLocks {
                    sub,
                    range,
                    resolved,
                } => {
                    let stores = self.stores.clone();
                    self.answers.spawn(async move {
                        let looked = look(&stores, range, resolved).await;
                        let failed = |error: KvError| Looked::Failed(error.to_string());
                        Answer::Looked(sub, resolved, looked.unwrap_or_else(failed))
                    });
                }
                Action::Subscribe(subscription) => {
                    let id = subscription.id;
                    if let Err(error) = self.cdc.subscribe(subscription) {
                        self.core.on_refused(id, error.to_string(), Instant::now());
                    }
                }
                Action::StartPolling(request) => self.poller.start(request),
                Action::StopPolling(sub) => self.poller.stop(sub),
                Action::Isolate(region) => self.poller.isolate(&region),
                Action::Unsubscribe(sub) => {
                    // It must go out some time, or the store sends rows that nobody takes.
                    if let Err(CdcError::Busy) = self.cdc.unsubscribe(sub) {
                        self.core.actions.push_back(Action::Unsubscribe(sub));
                    }
                }
            }
        }
    }
}

/// Where PD says that the store is; where it was known to be while PD does not answer.
fn address(pd: Arc<PdClient>, options: &TrackerOptions) -> Address {
    let store_id = options.store_id;
    let last = Arc::new(Mutex::new(options.store_address.clone()));
    Address::asked(move || {
        let (pd, last) = (pd.clone(), last.clone());
        async move {
            match timeout(ASK_PD, pd.stores()).await {
                Ok(Ok(stores)) => {
                    let store = stores.into_iter().find(|store| store.id == store_id);
                    if let Some(store) = store.filter(|store| !store.address.is_empty()) {
                        *last.lock() = store.address;
                    }
                }
                Ok(Err(error)) => tracing::debug!(%error, "cannot get the store's address from PD"),
                Err(_) => tracing::debug!("cannot get the store's address from PD"),
            }
            last.lock().clone()
        }
    })
}

/// Resolves what holds a range back that stands at `resolved`, up to a little above it and never
/// above PD's time.
async fn look(
    stores: &Arc<StoreChannels>,
    range: EncodedRange,
    resolved: Ts,
) -> Result<Looked, KvError> {
    let now = stores.pd().tso().await?;
    let behind = Ts::compose(resolved.physical_ms() + STALL.as_millis() as u64, 0);
    if now < behind {
        return Ok(Looked::NotBehind);
    }
    let report = resolve_locks(stores, range, behind, LockMode::LeaveAlive).await?;
    Ok(Looked::Locks(report, now))
}
