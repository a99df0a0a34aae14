//! The gRPC side of log backup.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use pitr_authority::request_metadata::{
    CHANGES, FLUSHED_TASK, REGISTRATION, read_claim, write_moment,
};
use pitr_cluster::regions::Hint;
use pitr_observer::Metrics;
use pitr_proto::logbackup::log_backup_server::{LogBackup, LogBackupServer};
use pitr_proto::logbackup::{
    FlushNowRequest, FlushNowResponse, FlushResult, GetLastFlushTsOfRegionRequest,
    GetLastFlushTsOfRegionResponse, RegionCheckpoint, SubscribeFlushEventRequest,
    SubscribeFlushEventResponse,
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::ServiceState;

/// A requested flush waits this long, so that it usually covers the time of the request. TiKV resolves its change stream once a second.
const RESOLVE_DELAY: Duration = Duration::from_millis(1300);

/// Serves the tables, passes orders on and notes claims.
pub struct LogBackupService {
    /// The store that is captured.
    pub store_id: u64,
    /// What it answers with, and where it passes things on.
    pub state: ServiceState,
    /// Counts the captured changes.
    pub metrics: Arc<Metrics>,
}

impl LogBackupService {
    /// The service for a server.
    pub fn into_server(self) -> LogBackupServer<Self> {
        LogBackupServer::new(self)
    }

    /// Gives the source time to deliver the changes up to now, including those of polled keys.
    async fn catch_up(&self) {
        if self.state.hints.announce_flush() {
            sleep(RESOLVE_DELAY).await;
        }
    }

    /// Whoever asks for a region that is not known here believes that the store leads it.
    fn take_hints(&self, answers: &[RegionCheckpoint]) {
        let unknown = answers.iter().filter(|answer| answer.err.is_some());
        for region in unknown.filter_map(|answer| answer.region.as_ref()) {
            self.state.hints.tell(Hint::Leads {
                store_id: self.store_id,
                region_id: region.id,
            });
        }
    }
}

/// The registration that a request is about, if it names one.
fn registration<T>(request: &Request<T>) -> Result<Option<i64>, Status> {
    let Some(value) = request.metadata().get(REGISTRATION) else {
        return Ok(None);
    };
    let parsed = value.to_str().ok().and_then(|text| text.parse().ok());
    let refused = || Status::invalid_argument(format!("{REGISTRATION} is not a revision"));
    parsed.map(Some).ok_or_else(refused)
}

#[tonic::async_trait]
impl LogBackup for LogBackupService {
    async fn get_last_flush_ts_of_region(
        &self,
        request: Request<GetLastFlushTsOfRegionRequest>,
    ) -> Result<Response<GetLastFlushTsOfRegionResponse>, Status> {
        let registered = registration(&request)?;
        let claim = read_claim(request.metadata());
        let needs_changes = request.metadata().contains_key(CHANGES);
        if let (Some(registered), Some(Some(grant))) = (registered, &claim) {
            self.state.grants.take(registered, grant, Instant::now());
        }
        let checkpoints = self
            .state
            .tables
            .last_flush(request.into_inner().regions, registered);
        self.take_hints(&checkpoints);
        let mut response = Response::new(GetLastFlushTsOfRegionResponse { checkpoints });
        if claim.is_some() {
            write_moment(
                response.metadata_mut(),
                &self.state.grants.moment(Instant::now()),
            );
        }
        if needs_changes {
            self.catch_up().await;
            let changes = self.metrics.handle_kv_batch.get_sample_sum() as u64;
            response.metadata_mut().insert(CHANGES, changes.into());
        }
        Ok(response)
    }

    type SubscribeFlushEventStream =
        Pin<Box<dyn Stream<Item = Result<SubscribeFlushEventResponse, Status>> + Send>>;

    async fn subscribe_flush_event(
        &self,
        request: Request<SubscribeFlushEventRequest>,
    ) -> Result<Response<Self::SubscribeFlushEventStream>, Status> {
        let registered = registration(&request)?;
        let client = request.into_inner().client_id;
        tracing::debug!(client, "a client subscribed to flush events");
        let told = futures::stream::unfold(
            self.state.tables.subscribe(registered),
            |mut subscription| async move { Some((Ok(subscription.next().await), subscription)) },
        );
        Ok(Response::new(Box::pin(told)))
    }

    async fn flush_now(
        &self,
        request: Request<FlushNowRequest>,
    ) -> Result<Response<FlushNowResponse>, Status> {
        let task = request
            .metadata()
            .get_bin(FLUSHED_TASK)
            .and_then(|name| name.to_bytes().ok());
        self.catch_up().await;
        let flushed = self.state.orders.flush(task.as_deref()).await.into_iter();
        let results = flushed.map(|(task_name, result)| FlushResult {
            task_name,
            success: result.is_ok(),
            error_message: result.err().unwrap_or_default(),
        });
        Ok(Response::new(FlushNowResponse {
            results: results.collect(),
        }))
    }
}
