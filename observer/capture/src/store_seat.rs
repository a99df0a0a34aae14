//! Takes the store for this process and keeps it. Also reads who serves the other stores, because all of that is in the same keys.

use std::sync::Arc;
use std::time::Duration;

use pitr_authority::StoreAuthority;
use pitr_authority::process::ProcessName;
use pitr_authority::seat::{self, Seat, SeatError};
use pitr_authority::store_authority::SEAT_TTL;
use pitr_cluster::etcd::WatchedKeys;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::members::{self, Member, StoreListing, StoreStatus};
use crate::reporter::Reporter;
use crate::{CaptureError, Clients};

/// How often etcd looks for ended leases, at least. A dead sidecar is gone after its lease and this.
const LEASE_EXPIRY_DELAY: Duration = Duration::from_secs(2);
/// Poll interval while waiting for the previous sidecar's lease to expire.
const SEAT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the seat is renewed, and how often the state of this process is published in a small cluster.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the stores of a small cluster are listed. In between, a watch reports the changes of their seats.
const STORE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A store counts as removed when it is missing from this many consecutive listings.
const MISSING_LISTINGS: u32 = 2;
/// How often the mark is written at least.
const MARK_INTERVAL: Duration = Duration::from_secs(10);
/// How long giving up the seat may take; the lease ends by itself.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The seat of the store that this process serves.
pub struct StoreSeat {
    authority: Arc<StoreAuthority>,
    cluster: Clients,
    me: Member,
    reporter: Arc<dyn Reporter>,
    /// The stores of the cluster and the sidecars that serve them.
    stores: watch::Sender<Arc<Vec<StoreStatus>>>,
    /// How many times in a row PD did not list the store.
    missing: watch::Sender<u32>,
}

impl StoreSeat {
    /// Takes the store, after waiting for the lease of a predecessor that died.
    pub async fn take(
        cluster: &Clients,
        store_id: u64,
        me: Member,
        reporter: Arc<dyn Reporter>,
    ) -> Result<Arc<Self>, CaptureError> {
        let until = Instant::now() + SEAT_TTL + LEASE_EXPIRY_DELAY;
        let mut buried = None;
        let mut waiting_for = String::new();
        loop {
            let taken = StoreAuthority::take(&cluster.etcd, store_id, me.encode().into()).await?;
            let holder = match taken {
                Ok(authority) => {
                    return Ok(Arc::new(StoreSeat {
                        authority,
                        cluster: cluster.clone(),
                        me,
                        reporter,
                        stores: watch::Sender::new(Arc::default()),
                        missing: watch::Sender::new(0),
                    }));
                }
                Err(holder) => holder,
            };
            let member = Member::decode(&holder);
            let is_dead = member.process.as_ref().is_some_and(ProcessName::is_dead);
            if is_dead && buried.as_ref() != Some(&holder) {
                tracing::info!("{member} is no longer running; revoking its lease");
                Seat::bury(&cluster.etcd, store_id, &holder).await?;
                buried = Some(holder);
                continue;
            }
            if Instant::now() >= until {
                return Err(CaptureError::StoreTaken {
                    store_id,
                    holder: Box::new(member),
                });
            }
            let what = format!("store {store_id}, which is held by {member}");
            if waiting_for != what {
                tracing::warn!(
                    "waiting for {what}: that process is still running, or its lease has not expired yet"
                );
                reporter.waiting_for(&what);
                waiting_for = what;
            }
            sleep(SEAT_POLL_INTERVAL).await;
        }
    }

    /// Issues the permits of this process for its store.
    pub(crate) fn authority(&self) -> &Arc<StoreAuthority> {
        &self.authority
    }

    /// Id of this process.
    pub fn daemon(&self) -> &str {
        &self.me.daemon
    }

    /// Returns the stores of the cluster and the sidecars that serve them, as last read from PD; empty
    /// before the first time.
    pub fn stores(&self) -> Arc<Vec<StoreStatus>> {
        self.stores.borrow().clone()
    }

    /// Waits until another sidecar has the store. Returns what this process ends with.
    pub(crate) async fn lost(&self) -> CaptureError {
        let by = self.authority.lost().await;
        SeatError::Taken {
            store_id: self.authority.store_id(),
            by,
        }
        .into()
    }

    /// Waits until the store is no longer one of the cluster. Returns what this process ends with.
    pub(crate) async fn removed(&self) -> CaptureError {
        let mut missing = self.missing.subscribe();
        // The sender lives as long as this.
        let _ = missing.wait_for(|times| *times >= MISSING_LISTINGS).await;
        CaptureError::StoreRemoved(self.authority.store_id())
    }

    /// PD lists neither tombstones nor stores that it has forgotten.
    fn look_for_own(&self, stores: &[StoreStatus]) {
        let own = self.authority.store_id();
        let is_listed =
            |store: &StoreStatus| store.store_id == own && !store.store_address.is_empty();
        let is_missing = !stores.iter().any(is_listed);
        self.missing
            .send_modify(|times| *times = if is_missing { *times + 1 } else { 0 });
    }

    /// Keeps the seat, and the list of all stores up to date, until another sidecar has the store.
    pub(crate) async fn keep(self: Arc<Self>) {
        let _guard = self.authority.guard_lease().await;
        tokio::select! {
            () = self.renew() => {}
            () = self.follow_stores() => {}
        }
    }

    async fn renew(&self) {
        let mut marked: Option<Instant> = None;
        let mut is_pd_away = false;
        let mut state = self.me.encode();
        let mut next_change = Instant::now();
        loop {
            // Every sidecar receives each change, and all of them report a checkpoint that is held back.
            if Instant::now() >= next_change {
                let current = self.reporter.complete(self.me.clone()).encode();
                if current != state {
                    let factor = members::interval_factor(&self.stores());
                    next_change = Instant::now() + RENEWAL_INTERVAL * factor;
                    state = current;
                }
            }

            match self.authority.renew(state.clone().into()).await {
                Ok(()) => {
                    if std::mem::take(&mut is_pd_away) {
                        self.reporter.waiting_for("");
                    }
                }
                Err(SeatError::Taken { .. }) => return,
                Err(error) if is_pd_away => tracing::debug!(%error, "the seat is not renewed"),
                Err(error) => {
                    is_pd_away = true;
                    self.reporter.waiting_for(&format!("PD: {error}"));
                    tracing::warn!(%error, "the seat of the store is not renewed; capture continues");
                }
            }
            if !is_pd_away && marked.is_none_or(|at| at.elapsed() >= MARK_INTERVAL) {
                match self.authority.renew_mark().await {
                    Ok(()) => marked = Some(Instant::now()),
                    Err(error) => tracing::debug!(%error, "cannot renew the store's mark"),
                }
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    async fn follow_stores(&self) {
        let mut seats = WatchedKeys::new(self.cluster.etcd.clone(), seat::HOLDERS);
        loop {
            if let Err(error) = self.list_and_watch(&mut seats).await {
                tracing::debug!(%error, "cannot list the other stores");
                sleep(STORE_POLL_INTERVAL).await;
            }
        }
    }

    /// Lists the stores, and follows their seats until the next listing is due.
    async fn list_and_watch(&self, seats: &mut WatchedKeys) -> Result<(), CaptureError> {
        let listing = StoreListing::read(&self.cluster).await?;
        seats.list().await?;
        let listed_at = Instant::now();

        let mut stores = listing.with_seats(seats.iter().filter_map(seat::holder_of));
        self.look_for_own(&stores);
        self.publish_stores(&stores);
        seats.watch().await;

        let unlisted = count_unlisted(&stores);
        loop {
            let is_outdated = !seats.is_watching()
                || count_unlisted(&stores) > unlisted
                || *self.missing.borrow() > 0;
            let interval = if is_outdated {
                STORE_POLL_INTERVAL
            } else {
                STORE_POLL_INTERVAL * members::interval_factor(&stores)
            };
            if timeout_at(listed_at + interval, seats.changed())
                .await
                .is_err()
            {
                return Ok(());
            }

            stores = listing.with_seats(seats.iter().filter_map(seat::holder_of));
            self.publish_stores(&stores);
        }
    }

    fn publish_stores(&self, stores: &[StoreStatus]) {
        self.reporter.stores_listed(stores);
        self.stores.send_replace(Arc::new(stores.to_vec()));
    }

    /// Gives the store up, so that a successor need not wait.
    pub async fn leave(&self) {
        match timeout(LEAVE_TIMEOUT, self.authority.leave()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(%error, "the store's key remains in PD until its lease expires")
            }
            Err(_) => tracing::info!("the store's key remains in PD until its lease expires"),
        }
    }
}

/// Counts the seats of stores that PD has not listed. A further one belongs to a new store.
fn count_unlisted(stores: &[StoreStatus]) -> usize {
    stores
        .iter()
        .filter(|store| store.store_address.is_empty())
        .count()
}
