//! Asks all stores to flush at the same time, so that the checkpoint rises once in a round, to a recent time.
//!
//! TiKV reports success for a requested flush whose upload has failed, and pauses the task at its 31st failure in a row. So a TiKV is
//! asked again only after its counters show a successful flush, apart from a few retries. Its own interval remains as the fallback.
//!
//! A report of TiKV counts only after [a later flush](crate::spans::SpanMap::confirmed), so each reported flush is followed by a second
//! one, whether or not it was part of a round. TiKV reports only successful flushes, so this adds at most one failure to an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use pitr_authority::request_metadata::FLUSHED_TASK;
use pitr_cluster::tasks::Task;
use pitr_format::Ts;
use pitr_proto::logbackup::FlushNowRequest;
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use crate::directory::Endpoint;
use crate::flush_guard::Reading;
use crate::idleness::{Idleness, MAX_IDLE_LAG, Survey};
use crate::leadership::Leadership;
use crate::own_log::read_counters;
use crate::streams::client;
use crate::witness::Witness;

/// The store ID under which the coordinator writes the checkpoint of TiKV's own log. No store has it.
pub const COORDINATOR_ID: u64 = 0;

/// The flushes of a TiKV in one round: the second confirms the first.
pub const TIKV_FLUSHES_PER_ROUND: u64 = 2;

/// How long a store may take for a requested flush.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a rise waits for a slow store, which may lead no region.
const ROUND_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for further reports to arrive. They use other connections than the replies.
const REPORT_DELAY: Duration = Duration::from_millis(300);
/// The pauses before a TiKV without a successful flush is asked again. By default, its own retries begin after 144 s.
const RETRY_SECONDS: [u64; 3] = [10, 25, 60];
/// A report within this time after a confirming flush is taken to be its result. Otherwise flushes would cause each other for ever.
const CONFIRMATION_PAUSE: Duration = Duration::from_secs(5);
const PACE_LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// How often the stores are asked to flush a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The time between two rounds.
    pub interval: Duration,
    /// Whether the wait before a search for locks follows that interval.
    pub shortens_standstill: bool,
    /// Whether rounds may be skipped while nothing changes. An interval that the user has set is a maximum.
    pub slows_when_idle: bool,
}

/// What the coordinator needs from a process that knows the archives.
pub trait PacedArchives: Send + Sync {
    /// Returns the pace of a task; `None` if the stores flush only by their own interval.
    fn pace<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Option<Pace>, String>>;

    /// Returns the writer of the task's checkpoint under [`COORDINATOR_ID`].
    fn checkpoint_writer(&self, task: &Task) -> Box<dyn CheckpointWriter>;
}

/// Writes checkpoints that PD has accepted into an archive.
pub trait CheckpointWriter: Send {
    /// Returns whether the archive has it now.
    fn write(&mut self, checkpoint: Ts) -> BoxFuture<'_, bool>;
}

/// Writes each checkpoint of TiKV's own log at once. The stores write the same value, but up to five seconds later.
pub(crate) async fn write_checkpoints(
    shared: Arc<Leadership>,
    task: Task,
    registered: i64,
    mut checkpoints: watch::Receiver<Ts>,
) {
    let Some(archives) = &shared.archives else {
        return;
    };
    let mut writer = archives.checkpoint_writer(&task);
    while checkpoints.changed().await.is_ok() {
        let checkpoint = *checkpoints.borrow_and_update();
        if !writer.write(checkpoint).await {
            continue;
        }
        let recording = async {
            let permit = shared.authority.permit(&task.name, registered).await?;
            permit
                .set_storage(&shared.tasks, COORDINATOR_ID, checkpoint)
                .await
        };
        if let Err(error) = recording.await {
            tracing::debug!(task = task.name, %error, "the checkpoint of the archive is not recorded");
        }
    }
}

async fn follow_pace(
    archives: Arc<dyn PacedArchives>,
    task: Task,
    known: watch::Sender<Option<Pace>>,
) {
    loop {
        match archives.pace(&task).await {
            Ok(pace) => {
                known.send_if_modified(|known| std::mem::replace(known, pace) != pace);
            }
            Err(reason) => {
                tracing::debug!(task = task.name, reason, "the flush interval is not known")
            }
        }
        sleep(PACE_LOOKUP_INTERVAL).await;
    }
}

pub(crate) fn flush_request(task: Option<&str>) -> tonic::Request<FlushNowRequest> {
    let mut request = tonic::Request::new(FlushNowRequest {});
    if let Some(task) = task {
        request
            .metadata_mut()
            .insert_bin(FLUSHED_TASK, MetadataValue::from_bytes(task.as_bytes()));
    }
    request
}

/// What the task coordinator has to do.
pub(crate) enum Event {
    /// Call [`Pacer::start_round`], unless the log is not running.
    RoundDue,
    /// Raise the checkpoint.
    ReportsCollected { was_requested: bool },
}

/// The state of the second flush of a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Confirmation {
    /// It follows the reply to the first request. TiKV would answer two concurrent requests with one flush.
    Queued,
    Running,
    Ended(Instant),
}

/// The rounds of one task.
pub(crate) struct Pacer {
    shared: Arc<Leadership>,
    task: String,
    pace: watch::Receiver<Option<Pace>>,
    last_round: Option<Instant>,
    /// The checkpoint waits for more reports until then.
    collects_until: Option<Instant>,
    /// Confirmations do not prolong that wait beyond this time.
    collection_deadline: Option<Instant>,
    is_in_round: bool,
    confirmations: BTreeMap<u64, Confirmation>,
    /// `None` while a request to the store is running.
    stores: BTreeMap<u64, Option<PacedStore>>,
    requests: JoinSet<PacedStore>,
    /// The stores that have not replied in this round.
    awaited: BTreeSet<u64>,
    idleness: Idleness,
    /// At most one survey. The rounds of an idle cluster wait for it.
    surveying: JoinSet<Option<Survey>>,
    /// The time of the first of the rounds that were skipped since the last one.
    skipping_since: Option<Instant>,
}

impl Pacer {
    pub fn new(shared: &Arc<Leadership>, task: &Task, background: &mut JoinSet<()>) -> Self {
        let (known, pace) = watch::channel(None);
        if let Some(archives) = &shared.archives {
            background.spawn(follow_pace(archives.clone(), task.clone(), known));
        }
        Pacer {
            shared: shared.clone(),
            task: task.name.clone(),
            pace,
            last_round: None,
            collects_until: None,
            collection_deadline: None,
            is_in_round: false,
            confirmations: BTreeMap::new(),
            stores: BTreeMap::new(),
            requests: JoinSet::new(),
            awaited: BTreeSet::new(),
            idleness: Idleness::default(),
            surveying: JoinSet::new(),
            skipping_since: None,
        }
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next(&mut self, checkpoint: Ts) -> Event {
        loop {
            let pace = *self.pace.borrow_and_update();
            let next_round = pace.filter(|_| self.surveying.is_empty()).map(|pace| {
                self.last_round
                    .map_or_else(Instant::now, |at| at + pace.interval)
            });
            let due = self.collects_until.or(next_round);
            tokio::select! {
                biased;
                Some(Ok(store)) = self.requests.join_next() => self.add_reply(store),
                Some(survey) = self.surveying.join_next() => {
                    if self.add_survey(survey.ok().flatten(), checkpoint) {
                        return Event::RoundDue;
                    }
                }
                Ok(()) = self.pace.changed() => self.idleness = Idleness::default(),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    if self.collects_until.take().is_some() {
                        break;
                    }
                    self.last_round = Some(Instant::now());
                    self.start_survey(pace);
                    if !self.idleness.is_idle() {
                        self.skipping_since = None;
                        return Event::RoundDue;
                    }
                }
                else => std::future::pending().await,
            }
        }

        self.awaited.clear();
        self.collection_deadline = None;
        Event::ReportsCollected {
            was_requested: std::mem::take(&mut self.is_in_round),
        }
    }

    fn start_survey(&mut self, pace: Option<Pace>) {
        if !pace.is_some_and(|it| it.slows_when_idle && it.interval < MAX_IDLE_LAG) {
            self.idleness = Idleness::default();
        } else if self.idleness.is_survey_due(Instant::now()) {
            self.surveying.spawn(Survey::read(self.shared.clone()));
        }
    }

    /// Returns whether a round has waited for this survey, and is needed.
    fn add_survey(&mut self, survey: Option<Survey>, checkpoint: Ts) -> bool {
        let now = Instant::now();
        let task = &self.task;
        let was_idle = self.idleness.is_idle();
        let is_needless = self.idleness.add(survey, checkpoint, now);
        match (was_idle, self.idleness.is_idle()) {
            (false, true) => {
                tracing::info!(task, "the cluster is idle, so it is flushed less often")
            }
            (true, false) => tracing::info!(task, "the cluster is no longer idle"),
            _ => {}
        }

        // PD's time stands still for a while after its machine's clock was set back.
        let since = self.skipping_since.unwrap_or(now);
        let skips = was_idle && is_needless && now < since + MAX_IDLE_LAG;
        self.skipping_since = skips.then_some(since);
        was_idle && !skips
    }

    fn add_reply(&mut self, store: PacedStore) {
        let id = store.endpoint.store_id;
        match self.confirmations.get_mut(&id) {
            Some(Confirmation::Queued) => return self.start_confirmation(store),
            Some(state @ Confirmation::Running) => *state = Confirmation::Ended(Instant::now()),
            _ => {}
        }

        self.stores.insert(id, Some(store));
        if self.awaited.remove(&id) && self.awaited.is_empty() {
            self.collects_until = Some(Instant::now() + REPORT_DELAY);
        }
    }

    /// A TiKV has reported a flush. Requests a second one, unless this report is the result of such a request.
    pub fn confirm(&mut self, id: u64) {
        self.confirmations.retain(|_, state| match state {
            Confirmation::Ended(at) => at.elapsed() < CONFIRMATION_PAUSE,
            Confirmation::Queued | Confirmation::Running => true,
        });
        if self.confirmations.contains_key(&id) {
            return;
        }
        let endpoints = self.shared.endpoints.borrow().clone();
        let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.store_id == id) else {
            return;
        };

        match self.stores.insert(id, None) {
            Some(None) => {
                self.confirmations.insert(id, Confirmation::Queued);
            }
            Some(Some(store)) if store.endpoint == *endpoint => self.start_confirmation(store),
            _ => self.start_confirmation(PacedStore::new(endpoint.clone())),
        }
        self.awaited.insert(id);
        let deadline = self
            .collection_deadline
            .get_or_insert_with(|| Instant::now() + ROUND_TIMEOUT);
        self.collects_until = Some(*deadline);
    }

    fn start_confirmation(&mut self, store: PacedStore) {
        self.confirmations
            .insert(store.endpoint.store_id, Confirmation::Running);
        self.requests
            .spawn(store.confirm(self.shared.clone(), self.task.clone()));
    }

    /// Asks every store that is not busy with an earlier request. There is a witness if TiKV writes the log.
    pub fn start_round(&mut self, witness: Option<&Witness>) {
        let endpoints = self.shared.endpoints.borrow().clone();
        let mut previous = std::mem::take(&mut self.stores);
        for endpoint in endpoints.iter() {
            // The sidecar of another store logs this one.
            if witness.is_none() && endpoint.own_status_address.is_some() {
                continue;
            }
            let id = endpoint.store_id;
            self.stores.insert(id, None);
            let store = match previous.remove(&id) {
                Some(None) => continue,
                Some(Some(store)) if store.endpoint == *endpoint => store,
                _ => PacedStore::new(endpoint.clone()),
            };
            self.confirmations.remove(&id);
            let reading = witness.and_then(|witness| witness.last_reading_of(id));
            self.requests
                .spawn(store.flush(self.shared.clone(), self.task.clone(), reading));
            self.awaited.insert(id);
        }

        self.is_in_round = !self.awaited.is_empty();
        self.collects_until = self.is_in_round.then(|| Instant::now() + ROUND_TIMEOUT);
        self.collection_deadline = self.collects_until;
    }

    /// A store has reported a flush. If a command has requested it, the reports of the others follow at once.
    pub fn expect_reports(&mut self) {
        self.collects_until
            .get_or_insert_with(|| Instant::now() + REPORT_DELAY);
    }

    /// See [`Idleness::is_idle`].
    pub fn is_idle(&self) -> bool {
        self.idleness.is_idle()
    }

    /// Whether a rise should wait for more reports.
    pub fn is_collecting(&self) -> bool {
        self.collects_until.is_some()
    }

    /// Returns the pace if all stores follow it. Only then is a region that lags worth a search.
    pub fn achieved(&self) -> Option<Pace> {
        let follows =
            |store: &Option<PacedStore>| store.as_ref().is_some_and(|store| store.has_flushed);
        let pace = *self.pace.borrow();
        let mut pace =
            pace.filter(|_| !self.stores.is_empty() && self.stores.values().all(follows))?;
        if self.skipping_since.is_some() {
            pace.interval = MAX_IDLE_LAG;
        }
        Some(pace)
    }

    /// The stores have loaded the task again, which resets their counts of failures.
    pub fn restart(&mut self) {
        self.stores.retain(|_, store| store.is_none());
    }
}

struct PacedStore {
    endpoint: Endpoint,
    client: Option<LogBackupClient<Channel>>,
    attempts: Attempts,
    /// Whether it has flushed in the last round, as far as known.
    has_flushed: bool,
}

impl PacedStore {
    fn new(endpoint: Endpoint) -> Self {
        PacedStore {
            endpoint,
            client: None,
            attempts: Attempts::default(),
            has_flushed: false,
        }
    }

    /// `recent` is the last reading of the witness, which usually saves another one.
    async fn flush(
        mut self,
        shared: Arc<Leadership>,
        task: String,
        recent: Option<Reading>,
    ) -> Self {
        self.has_flushed = false;
        if let Some(address) = self.endpoint.own_status_address.clone() {
            let reading = match recent.filter(|recent| self.attempts.is_confirmed_by(recent)) {
                None => (shared.options.metrics)(address)
                    .await
                    .ok()
                    .map(|page| read_counters(&page)),
                recent => recent,
            };
            if !self.attempts.start(reading, Instant::now()) {
                return self;
            }
        }

        match self.request(&shared, &task).await {
            Ok(()) => self.has_flushed = self.attempts.unconfirmed <= 1,
            // A store reports its failing flushes itself.
            Err(reason) => tracing::debug!(
                task,
                store = self.endpoint.store_id,
                reason,
                "a requested flush failed"
            ),
        }
        self
    }

    /// The next flush of the store confirms its report too, so a failure only costs time.
    async fn confirm(mut self, shared: Arc<Leadership>, task: String) -> Self {
        if let Err(reason) = self.request(&shared, &task).await {
            let store = self.endpoint.store_id;
            tracing::debug!(task, store, reason, "a confirming flush failed");
        }
        self
    }

    async fn request(&mut self, shared: &Leadership, task: &str) -> Result<(), String> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => client(shared.pd.security(), &self.endpoint.address)
                .map_err(|error| error.to_string())?,
        };
        let reply = timeout(FLUSH_TIMEOUT, client.flush_now(flush_request(Some(task))))
            .await
            .map_err(|error| error.to_string())?
            .map_err(|status| status.to_string())?;
        self.client = Some(client);

        match reply
            .into_inner()
            .results
            .into_iter()
            .find(|result| result.task_name == task)
        {
            Some(result) if result.success => Ok(()),
            Some(result) => Err(result.error_message),
            None => {
                // Nothing has failed there.
                self.attempts.unconfirmed = 0;
                Err("the store has not loaded the task".to_owned())
            }
        }
    }
}

/// Limits the requests that may count toward TiKV's pause. No I/O.
#[derive(Default)]
struct Attempts {
    reading: Option<Reading>,
    /// The requests since the counters last showed a successful flush.
    unconfirmed: usize,
    last: Option<Instant>,
}

impl Attempts {
    fn is_confirmed_by(&self, reading: &Reading) -> bool {
        self.reading
            .is_some_and(|before| reading.follows(&before) && reading.flushes > before.flushes)
    }

    /// Returns whether a request may be sent now, and counts it.
    fn start(&mut self, reading: Option<Reading>, now: Instant) -> bool {
        if let Some(reading) = reading {
            let has_restarted = self.reading.is_none_or(|before| !reading.follows(&before));
            if has_restarted || self.is_confirmed_by(&reading) {
                self.unconfirmed = 0;
            }
            self.reading = Some(reading);
        }

        let is_allowed =
            self.unconfirmed
                .checked_sub(1)
                .zip(self.last)
                .is_none_or(|(retry, last)| {
                    RETRY_SECONDS
                        .get(retry)
                        .is_some_and(|seconds| now >= last + Duration::from_secs(*seconds))
                });
        if is_allowed {
            (self.unconfirmed, self.last) = (self.unconfirmed + 1, Some(now));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::seal::Counters;

    use super::*;

    /// Returns the seconds of the requests, given the process and the successful flushes that the store shows at each second.
    fn requests(until: u64, shown: impl Fn(u64) -> Option<(u64, u64)>) -> Vec<u64> {
        let (began, mut attempts) = (Instant::now(), Attempts::default());
        let reading = |(started, flushes)| Reading {
            counters: Counters {
                started,
                ..Counters::default()
            },
            flushes,
        };
        (0..=until)
            .step_by(5)
            .filter(|second| {
                attempts.start(
                    shown(*second).map(reading),
                    began + Duration::from_secs(*second),
                )
            })
            .collect()
    }

    #[test]
    fn a_store_that_flushes_is_asked_in_every_round() {
        assert_eq!(requests(20, |second| Some((1, second))), [0, 5, 10, 15, 20]);
    }

    #[test]
    fn an_outage_of_any_length_costs_four_requests() {
        assert_eq!(requests(3600, |_| Some((1, 7))), [0, 10, 35, 95]);
        assert_eq!(requests(3600, |_| None), [0, 10, 35, 95]);
        let flapping_metrics = |second| (second % 10 == 0).then_some((1, 7));
        assert_eq!(requests(3600, flapping_metrics), [0, 10, 35, 95]);
    }

    #[test]
    fn a_success_or_a_restart_ends_the_backoff() {
        for later in [(1, 8), (2, 0)] {
            let shown = |second| Some(if second < 200 { (1, 7) } else { later });
            assert_eq!(requests(200, shown), [0, 10, 35, 95, 200]);
        }
    }
}
