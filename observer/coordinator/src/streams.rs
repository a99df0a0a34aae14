//! The flush events of one store, followed for one task: subscribed, read, and subscribed again
//! after every end, until dropped. A store without the service is remembered as such.
//!
//! Events are bytes from outside: bounds that are no encoded keys are left out with a warning, as
//! the stock advancer does. What is left out costs time, not truth: polling asks for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_authority::request_metadata::REGISTRATION;
use pitr_cluster::backoff::Backoff;
use pitr_cluster::net::{AddressError, store_channel};
use pitr_cluster::pd::PdClient;
use pitr_cluster::tls::Security;
use pitr_format::{EncodedRange, Ts, key};
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use pitr_proto::logbackup::{FlushEvent, SubscribeFlushEventRequest};
use tokio::sync::mpsc::{self, error::SendError};
use tokio::task::yield_now;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::directory::Endpoint;
use crate::own_log::{MetricsPage, Registration, SETTLED, speaks_since};
use crate::status::StoreHealth;

/// How long a sidecar may take to accept a subscription.
const SIDECAR_OPEN_TIMEOUT: Duration = Duration::from_secs(8);
/// A TiKV accepts a subscription silently, and responds with its first flush. If it has not refused within this time, it accepted.
const TIKV_REFUSAL_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a stock store is asked at first whether it logs the task.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The same once the registration has [settled](SETTLED).
const ASK_AGAIN_LATER: Duration = Duration::from_secs(5);
/// Longest answer that is taken: 1024 events with keys of some kilobytes.
const MAX_MESSAGE: usize = 64 << 20;

/// What a store says.
#[derive(Debug)]
pub enum Heard {
    /// The store, and ranges and up to where they are durable there.
    Flushed(u64, Vec<(EncodedRange, Ts)>),
    /// Whether a stock store speaks of this registration ([`crate::own_log`]).
    Speaks {
        /// The store.
        store_id: u64,
        /// Behind which ts it does, or why it does not.
        since: Result<Ts, String>,
    },
    /// Whether it tells of its flushes.
    Health {
        /// The store.
        store_id: u64,
        /// How it is.
        health: StoreHealth,
    },
}

/// Names the task that a request is about.
pub fn for_task<T>(message: T, registered: i64) -> Request<T> {
    let mut request = Request::new(message);
    let value = MetadataValue::from(registered);
    request.metadata_mut().insert(REGISTRATION, value);
    request
}

/// A client of a store's log backup service; dials at the first call.
pub fn client(
    security: &Security,
    address: &str,
) -> Result<LogBackupClient<Channel>, AddressError> {
    let channel = store_channel(security, address)?;
    Ok(LogBackupClient::new(channel).max_decoding_message_size(MAX_MESSAGE))
}

/// Follows a store until nobody listens.
pub async fn follow(
    pd: Arc<PdClient>,
    metrics: MetricsPage,
    endpoint: Endpoint,
    registration: Registration,
    heard: mpsc::Sender<Heard>,
) {
    let store_id = endpoint.store_id;
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5), store_id);
    let mut follower = Follower {
        // A sidecar answers for the registration that is asked for.
        since: endpoint.own_status_address.is_none().then_some(Ts::ZERO),
        pd,
        metrics,
        endpoint,
        registration,
        heard,
    };
    loop {
        let health = match follower.read(&mut backoff).await {
            Ok(()) => return,
            Err(status) if status.code() == Code::Unimplemented => StoreHealth::Unsupported,
            Err(status) => StoreHealth::Failing {
                reason: format!("{:?}: {}", status.code(), status.message()),
            },
        };
        let final_word = health == StoreHealth::Unsupported;
        let told = follower.heard.send(Heard::Health { store_id, health });
        if told.await.is_err() || final_word {
            return;
        }
        sleep(backoff.next_delay()).await;
    }
}

struct Follower {
    pd: Arc<PdClient>,
    metrics: MetricsPage,
    endpoint: Endpoint,
    registration: Registration,
    heard: mpsc::Sender<Heard>,
    /// What the store says of this ts or an earlier one is about a task before this; unknown at first.
    since: Option<Ts>,
}

impl Follower {
    /// One stream; `Ok` when nobody listens any more.
    async fn read(&mut self, backoff: &mut Backoff) -> Result<(), Status> {
        let mut client = client(self.pd.security(), &self.endpoint.address)
            .map_err(|e| Status::invalid_argument(e.to_string()))?;
        let revision = self.registration.revision;
        let request = SubscribeFlushEventRequest {
            client_id: format!("tikv-pitr-{revision}"),
        };
        let opening = client.subscribe_flush_event(for_task(request, revision));
        let mut asking = interval(ASK_AGAIN);
        asking.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let opened = if self.endpoint.own_status_address.is_some() {
            self.open_at_tikv(opening, &mut asking).await?
        } else {
            let opened = timeout(SIDECAR_OPEN_TIMEOUT, opening).await;
            let timed_out = |_| Status::deadline_exceeded("no answer to the subscription");
            Some(opened.map_err(timed_out)??)
        };
        let Some(opened) = opened else {
            return Ok(());
        };
        let mut stream = opened.into_inner();
        if self.report_subscribed().await.is_err() {
            return Ok(());
        }
        backoff.reset();
        loop {
            // Events are read also while they do not count: a listener that stops reading holds up the
            // others of the store.
            let heard = tokio::select! {
                message = stream.message() => match message? {
                    Some(message) => self.flushed(message.events),
                    None => return Err(Status::unavailable("the store ended the stream")),
                },
                _ = asking.tick(), if self.since.is_none() => self.ask(&mut asking).await,
            };
            if self.heard.send(heard).await.is_err() {
                return Ok(());
            }
            // At a subscription, all stores send all their regions at once.
            yield_now().await;
        }
    }

    /// Waits until a TiKV responds to the subscription, minutes later if nothing was flushed yet. Meanwhile it is asked whether
    /// it logs this registration, so that its first flush counts. Returns nothing when nobody listens any more.
    async fn open_at_tikv<T>(
        &mut self,
        opening: impl Future<Output = Result<T, Status>>,
        asking: &mut Interval,
    ) -> Result<Option<T>, Status> {
        let mut opening = std::pin::pin!(opening);
        let mut accepted = std::pin::pin!(sleep(TIKV_REFUSAL_TIMEOUT));
        let mut is_accepted = false;
        loop {
            let sent = tokio::select! {
                opened = &mut opening => return opened.map(Some),
                () = &mut accepted, if !is_accepted => {
                    is_accepted = true;
                    self.report_subscribed().await
                }
                _ = asking.tick(), if self.since.is_none() => {
                    let heard = self.ask(asking).await;
                    self.heard.send(heard).await
                }
            };
            if sent.is_err() {
                return Ok(None);
            }
        }
    }

    async fn report_subscribed(&self) -> Result<(), SendError<Heard>> {
        let store_id = self.endpoint.store_id;
        let health = StoreHealth::Subscribed;
        self.heard.send(Heard::Health { store_id, health }).await
    }

    /// What events say of this registration.
    fn flushed(&self, events: Vec<FlushEvent>) -> Heard {
        let store_id = self.endpoint.store_id;
        let told = events
            .into_iter()
            .filter_map(|event| told_by(event, store_id));
        let counts = |(_, ts): &(EncodedRange, Ts)| self.since.is_some_and(|since| *ts > since);
        Heard::Flushed(store_id, told.filter(counts).collect())
    }

    /// Asks a stock store whether it logs this registration.
    async fn ask(&mut self, asking: &mut Interval) -> Heard {
        asking.reset_after(ask_delay(self.registration.known_since.elapsed()));

        let address = self.endpoint.own_status_address.as_deref();
        let address = address.unwrap_or_default();
        let since = speaks_since(&self.pd, &self.metrics, &self.registration, address).await;
        self.since = since.as_ref().ok().copied();
        let store_id = self.endpoint.store_id;
        Heard::Speaks { store_id, since }
    }
}

/// A store renders all its metrics for each request, so the delay doubles. The answer for a task that was running before changes only
/// when the registration has settled.
fn ask_delay(known_for: Duration) -> Duration {
    match SETTLED.checked_sub(known_for) {
        Some(remaining) if !remaining.is_zero() => known_for.max(ASK_AGAIN).min(remaining),
        _ => ASK_AGAIN_LATER,
    }
}

/// What an event says, if it says anything.
fn told_by(event: FlushEvent, store_id: u64) -> Option<(EncodedRange, Ts)> {
    let whole = |bound: &Bytes| bound.is_empty() || key::check_prefix(bound) == Ok(bound.len());
    let range = EncodedRange::new(event.start_key, event.end_key);
    if !whole(&range.start) || !whole(&range.end) || range.is_empty() {
        tracing::warn!(
            store_id,
            ?range,
            "ignoring a flush event without usable bounds"
        );
        return None;
    }
    (event.checkpoint > 0).then(|| (range, Ts::new(event.checkpoint)))
}

#[cfg(test)]
mod tests {
    use pitr_format::EncodedKey;

    use super::*;

    #[test]
    fn a_store_is_asked_at_doubling_intervals_and_as_soon_as_the_registration_has_settled() {
        let times = std::iter::successors(Some(Duration::ZERO), |at| Some(*at + ask_delay(*at)));
        let seconds: Vec<u64> = times.take(8).map(|at| at.as_secs()).collect();
        assert_eq!(seconds, [0, 1, 2, 4, 8, 16, 30, 35]);
    }

    fn event(start_key: &[u8], end_key: &[u8], checkpoint: u64) -> FlushEvent {
        FlushEvent {
            start_key: Bytes::copy_from_slice(start_key),
            end_key: Bytes::copy_from_slice(end_key),
            checkpoint,
        }
    }

    #[test]
    fn an_event_of_a_stock_store_is_taken_with_its_bounds_as_they_are() {
        let start = b"r\0\0\0\0\0\0\0\xFB";
        let told = told_by(event(start, b"", 470_631_147_464_556_546), 1);
        let range = EncodedRange::new(&start[..], "");
        assert_eq!(told, Some((range, Ts::new(470_631_147_464_556_546))));
    }

    #[test]
    fn bounds_that_are_no_encoded_keys_and_checkpoints_of_nothing_are_left_out() {
        let key = EncodedKey::encode(b"k").into_bytes();
        let later = EncodedKey::encode(b"l").into_bytes();
        assert!(told_by(event(&key, &later, 5), 1).is_some());
        for wrong in [
            event(b"k", &later, 5),
            event(&key, b"l", 5),
            event(&key[..8], b"", 5),
            event(&[&key[..], b"x"].concat(), b"", 5),
            event(&later, &key, 5),
            event(&key, &later, 0),
        ] {
            assert_eq!(told_by(wrong.clone(), 1), None, "{wrong:?}");
        }
    }
}
