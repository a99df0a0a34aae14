//! A lease that this process holds, with what is known of its end.
//!
//! Its holder renews it. A renewal passes through several tasks of the holder's runtime and through the connection that all calls to PD
//! share, so a burst of other work can delay it for longer than a short lease lasts. A [`LeaseGuard`] renews the lease then, on a thread
//! and a connection of its own. It sends nothing while the holder is on time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::renewals::{GuardStep, Renewals};
use super::{EtcdClient, EtcdError};

/// The pause of a guard after a renewal that has failed.
const GUARD_RETRY: Duration = Duration::from_millis(200);

/// See the module. A lease that has ended is not replaced here: only its user knows whether others may have come in between.
#[derive(Clone)]
pub struct Lease {
    etcd: Arc<EtcdClient>,
    renewals: Arc<Mutex<Renewals>>,
}

/// Renews a lease whenever its holder is late, until it is dropped.
#[must_use]
pub struct LeaseGuard {
    _running: oneshot::Sender<()>,
}

impl Lease {
    /// Asks for a new one.
    pub async fn grant(etcd: Arc<EtcdClient>, ttl: Duration) -> Result<Self, EtcdError> {
        let renewed = Instant::now();
        let id = etcd.grant_lease(ttl).await?;
        Ok(Lease::existing(etcd, id, ttl, renewed))
    }

    /// One that was granted or renewed by a request which was sent at `renewed` or later.
    pub fn existing(etcd: Arc<EtcdClient>, id: i64, ttl: Duration, renewed: Instant) -> Self {
        let renewals = Arc::new(Mutex::new(Renewals::new(id, ttl, renewed)));
        Lease { etcd, renewals }
    }

    /// Continues with another lease of the same length, as does its guard.
    pub fn replace(&mut self, id: i64, renewed: Instant) {
        self.renewals.lock().restart(id, renewed);
    }

    /// Its id, for the keys that end with it.
    pub fn id(&self) -> i64 {
        self.renewals.lock().id()
    }

    /// Lets it last for its whole time from now on; false if it has ended.
    pub async fn renew(&mut self) -> Result<bool, EtcdError> {
        let is_alive = self.renew_through(&self.etcd).await?;
        if is_alive {
            self.renewals.lock().note_holder(Instant::now());
        }
        Ok(is_alive)
    }

    /// Renews it at an interval, and returns when PD reports that it has ended. A renewal that fails proves nothing.
    pub async fn keep_alive(mut self, interval: Duration) {
        loop {
            sleep(interval).await;
            match self.renew().await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "cannot renew a lease"),
            }
        }
    }

    pub(super) fn etcd(&self) -> &EtcdClient {
        &self.etcd
    }

    async fn renew_through(&self, etcd: &EtcdClient) -> Result<bool, EtcdError> {
        let sent = Instant::now();
        let id = self.renewals.lock().note_request(sent);
        let result = etcd.keep_lease(id).await;
        let outcome = result.as_ref().copied().map_err(EtcdError::to_string);
        self.renewals.lock().note_result(id, sent, outcome);
        result
    }

    /// Whether it was not renewed for its whole time.
    pub fn may_have_expired(&self) -> bool {
        self.renewals.lock().may_have_expired(Instant::now())
    }

    /// Describes its last renewal and the attempts since, for the log line about its loss.
    pub fn history(&self) -> String {
        self.renewals.lock().describe(Instant::now())
    }

    /// Ends it, and removes its keys. False if etcd did not confirm that in time: then it expires by itself.
    pub async fn end(&self, limit: Duration) -> bool {
        let ended = timeout(limit, self.etcd.end_lease(self.id())).await;
        if let Ok(Err(error)) = &ended {
            tracing::debug!(%error, "cannot revoke a lease; it will expire");
        }
        matches!(ended, Ok(Ok(())))
    }

    /// Starts a guard. It does nothing if etcd is simulated, because the thread would not follow the simulated time.
    pub fn guard(&self) -> LeaseGuard {
        let (running, dropped) = oneshot::channel();
        if self.etcd.is_remote() {
            let started = self.clone().spawn_guard(dropped);
            started.unwrap_or_else(|error| warn_of_no_guard(&error));
        }
        LeaseGuard { _running: running }
    }

    fn spawn_guard(self, dropped: oneshot::Receiver<()>) -> std::io::Result<()> {
        let run = move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            match builder.enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    tokio::select! {
                        _ = dropped => {}
                        () = self.renew_when_late() => {}
                    }
                }),
                Err(error) => warn_of_no_guard(&error),
            }
        };
        let thread = std::thread::Builder::new().name("pitr-lease".to_owned());
        thread.spawn(run).map(drop)
    }

    async fn renew_when_late(&self) {
        // Exists only while the holder is late. It starts with the members that the holder knows then.
        let mut separate: Option<Arc<EtcdClient>> = None;
        loop {
            let step = self.renewals.lock().guard_step(Instant::now());
            match step {
                GuardStep::Rest(until) => {
                    separate = None;
                    sleep_until(until).await;
                }
                GuardStep::Wait(until) => sleep_until(until).await,
                GuardStep::Renew => {
                    let etcd = separate.get_or_insert_with(|| {
                        let lease = self.history();
                        tracing::info!(
                            lease,
                            "a renewal is late because this process or PD is slow; trying another connection"
                        );
                        self.etcd.with_own_connections()
                    });
                    if !matches!(self.renew_through(etcd).await, Ok(true)) {
                        sleep(GUARD_RETRY).await;
                    }
                }
            }
        }
    }
}

fn warn_of_no_guard(error: &std::io::Error) {
    tracing::warn!(%error, "cannot start a thread for a lease, which may now expire under load; raise the limits of threads and open files");
}
