//! Limits, queues and counts the requests to the import service.

use std::sync::Arc;

use async_trait::async_trait;
use pitr_proto::errorpb;
use pitr_proto::import_sstpb as pb;
use pitr_proto::import_sstpb::import_sst_server::{ImportSst, ImportSstServer};
use prost::Message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::{Request, Response, Status, Streaming};

use super::limits::{self, Memory};
use crate::admin::import_metrics::ImportMetrics;

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct Admission<S> {
    service: Arc<S>,
    memory: Memory,
    metrics: ImportMetrics,
    accepted: Semaphore,
    running: Arc<Semaphore>,
}

impl<S: ImportSst> Admission<S> {
    pub fn server(service: S, memory: Memory, metrics: ImportMetrics) -> ImportSstServer<Self> {
        let admission = Admission {
            service: Arc::new(service),
            memory,
            metrics,
            accepted: Semaphore::new(limits::REQUESTS),
            running: Arc::new(Semaphore::new(memory.running_requests())),
        };
        ImportSstServer::new(admission).max_decoding_message_size(limits::MESSAGE_BYTES)
    }

    fn accept(&self) -> Result<SemaphorePermit<'_>, Status> {
        let full = |_| {
            Status::resource_exhausted(format!(
                "the worker has {} requests in progress; retry later",
                limits::REQUESTS
            ))
        };
        self.accepted.try_acquire().map_err(full)
    }

    /// Runs a request without a turn. An upload that waited would block its whole connection.
    async fn immediate<T>(
        &self,
        name: &'static str,
        work: impl Future<Output = Reply<T>>,
    ) -> Reply<T> {
        let call = self.metrics.begin(name);
        let reply = match self.accept() {
            Ok(_accepted) => work.await,
            Err(full) => Err(full),
        };
        call.end(reply.is_ok());
        reply
    }

    async fn queued<T: Outcome>(
        &self,
        name: &'static str,
        checked: Result<(), Status>,
        work: impl Future<Output = Reply<T>> + Send + 'static,
    ) -> Reply<T> {
        let run = async {
            checked?;
            let turn = Arc::clone(&self.running).acquire_owned().await;
            // Blocking work cannot be cancelled, so the turn must outlast a caller that disconnects.
            let running = tokio::spawn(async move {
                let _turn = turn;
                work.await
            });
            running
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?
        };
        let response = self.immediate(name, run).await?;
        if let Some((reason, region_error)) = response.get_ref().error() {
            tracing::debug!(request = name, reason, "an import request failed");
            self.metrics.count_error(name, region_error);
        }
        Ok(response)
    }

    fn check_apply(&self, request: &pb::ApplyRequest) -> Result<(), Status> {
        at_most("bytes", request.encoded_len(), limits::REQUEST_BYTES)?;
        at_most(
            "log slices",
            request.metas.len(),
            limits::SLICES_PER_REQUEST,
        )?;
        for meta in request.metas.iter().chain(&request.meta) {
            let stored = if meta.range_length == 0 {
                meta.length
            } else {
                meta.range_length
            };
            let (needed, limit) = (
                stored.saturating_mul(2).saturating_add(meta.length),
                self.memory.slice(),
            );
            if needed > limit {
                return Err(Status::invalid_argument(format!(
                    "a log slice needs {needed} bytes of memory, and the limit is {limit}; raise `restore.memory-budget`"
                )));
            }
        }
        Ok(())
    }
}

fn check_files(request: &impl Message, files: usize) -> Result<(), Status> {
    at_most("bytes", request.encoded_len(), limits::REQUEST_BYTES)?;
    at_most("files", files, limits::FILES_PER_REQUEST)
}

fn at_most(unit: &str, count: usize, limit: usize) -> Result<(), Status> {
    if count <= limit {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the request has {count} {unit}, and the limit is {limit}; split it"
    )))
}

/// A response that can carry an error.
trait Outcome: Send + 'static {
    fn error(&self) -> Option<(&str, Option<&errorpb::Error>)>;
}

impl Outcome for pb::ApplyResponse {
    fn error(&self) -> Option<(&str, Option<&errorpb::Error>)> {
        self.error
            .as_ref()
            .map(|error| (&*error.message, error.store_error.as_ref()))
    }
}

impl Outcome for pb::DownloadResponse {
    fn error(&self) -> Option<(&str, Option<&errorpb::Error>)> {
        self.error
            .as_ref()
            .map(|error| (&*error.message, error.store_error.as_ref()))
    }
}

impl Outcome for pb::IngestResponse {
    fn error(&self) -> Option<(&str, Option<&errorpb::Error>)> {
        self.error
            .as_ref()
            .map(|error| (&*error.message, Some(error)))
    }
}

#[async_trait]
impl<S: ImportSst> ImportSst for Admission<S> {
    async fn apply(&self, request: Request<pb::ApplyRequest>) -> Reply<pb::ApplyResponse> {
        let checked = self.check_apply(request.get_ref());
        let service = Arc::clone(&self.service);
        self.queued(
            "apply",
            checked,
            async move { service.apply(request).await },
        )
        .await
    }

    async fn download(&self, request: Request<pb::DownloadRequest>) -> Reply<pb::DownloadResponse> {
        let checked = check_files(request.get_ref(), 1);
        let service = Arc::clone(&self.service);
        self.queued("download", checked, async move {
            service.download(request).await
        })
        .await
    }

    async fn batch_download(
        &self,
        request: Request<pb::DownloadRequest>,
    ) -> Reply<pb::DownloadResponse> {
        let checked = check_files(request.get_ref(), request.get_ref().ssts.len());
        let service = Arc::clone(&self.service);
        self.queued("batch_download", checked, async move {
            service.batch_download(request).await
        })
        .await
    }

    async fn ingest(&self, request: Request<pb::IngestRequest>) -> Reply<pb::IngestResponse> {
        let checked = check_files(request.get_ref(), 1);
        let service = Arc::clone(&self.service);
        self.queued(
            "ingest",
            checked,
            async move { service.ingest(request).await },
        )
        .await
    }

    async fn multi_ingest(
        &self,
        request: Request<pb::MultiIngestRequest>,
    ) -> Reply<pb::IngestResponse> {
        let checked = check_files(request.get_ref(), request.get_ref().ssts.len());
        let service = Arc::clone(&self.service);
        self.queued("multi-ingest", checked, async move {
            service.multi_ingest(request).await
        })
        .await
    }

    async fn upload(
        &self,
        request: Request<Streaming<pb::UploadRequest>>,
    ) -> Reply<pb::UploadResponse> {
        self.immediate("upload", self.service.upload(request)).await
    }

    async fn switch_mode(
        &self,
        request: Request<pb::SwitchModeRequest>,
    ) -> Reply<pb::SwitchModeResponse> {
        self.immediate("switch_mode", self.service.switch_mode(request))
            .await
    }

    async fn set_download_speed_limit(
        &self,
        request: Request<pb::SetDownloadSpeedLimitRequest>,
    ) -> Reply<pb::SetDownloadSpeedLimitResponse> {
        self.immediate(
            "set_download_speed_limit",
            self.service.set_download_speed_limit(request),
        )
        .await
    }

    async fn clear_files(&self, request: Request<pb::ClearRequest>) -> Reply<pb::ClearResponse> {
        self.immediate("clear_files", self.service.clear_files(request))
            .await
    }
}
