//! The calls of ImportSST, without a transport.

use std::error::Error;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use pitr_proto::import_sstpb::{
    self, ApplyRequest, ApplyResponse, ClearRequest, ClearResponse, DownloadRequest,
    DownloadResponse, IngestRequest, IngestResponse, MultiIngestRequest,
    SetDownloadSpeedLimitRequest, SetDownloadSpeedLimitResponse, SwitchModeRequest,
    SwitchModeResponse, UploadRequest, UploadResponse,
};

use super::destination::Destination;
use super::policy::Transfer;
use super::{apply, download, upload};
use crate::service::download::request::Form;
use crate::service::shared::Shared;

/// A failure for which the response has no field. TiKV sends these with the gRPC status `UNKNOWN`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CallError(String);

impl CallError {
    fn new(cause: impl ToString) -> Self {
        CallError(cause.to_string())
    }
}

/// The calls of an [`ImportService`](super::ImportService). Clones share its state.
///
/// The messages have the wire format of kvproto, so a host with other generated types converts them through their bytes.
pub struct ImportCalls<H>(pub(super) Arc<Shared<H>>);

impl<H> Clone for ImportCalls<H> {
    fn clone(&self) -> Self {
        ImportCalls(Arc::clone(&self.0))
    }
}

impl<H: Destination> ImportCalls<H> {
    /// Enters or leaves import mode.
    pub async fn switch_mode(
        &self,
        request: SwitchModeRequest,
    ) -> Result<SwitchModeResponse, CallError> {
        let import = request.mode == import_sstpb::SwitchMode::Import as i32;
        self.0.mode.switch(import, self.0.host.as_ref());
        self.0
            .blocking(move |host| host.mode_requested(import))
            .await
            .map_err(CallError::new)?;
        Ok(SwitchModeResponse::default())
    }

    /// Limits the rate of downloads.
    pub fn set_download_speed_limit(
        &self,
        request: SetDownloadSpeedLimitRequest,
    ) -> Result<SetDownloadSpeedLimitResponse, CallError> {
        self.0.speed.set(&request).map_err(CallError::new)?;
        Ok(SetDownloadSpeedLimitResponse::default())
    }

    /// Receives an SST file.
    pub async fn upload<E: Error + Send + Sync + 'static>(
        &self,
        chunks: impl Stream<Item = Result<UploadRequest, E>> + Unpin,
    ) -> Result<UploadResponse, CallError> {
        let chunks = chunks.map_err(std::io::Error::other);
        upload::upload(&self.0.env, self.0.policy.as_ref(), &self.0.dir, chunks)
            .await
            .map_err(CallError::new)?;
        Ok(UploadResponse::default())
    }

    /// Fetches an SST file and rewrites its keys.
    pub async fn download(&self, request: DownloadRequest) -> DownloadResponse {
        self.download_as(Form::Single, &request).await
    }

    /// Like [`ImportCalls::download`], for several files.
    pub async fn batch_download(&self, request: DownloadRequest) -> DownloadResponse {
        self.download_as(Form::Batch, &request).await
    }

    /// Ingests a file that was uploaded or downloaded.
    pub async fn ingest(&self, request: IngestRequest) -> Result<IngestResponse, CallError> {
        let (context, ssts) = (request.context, request.sst.into_iter().collect());
        self.multi_ingest(MultiIngestRequest { context, ssts })
            .await
    }

    /// Ingests several files into one region.
    pub async fn multi_ingest(
        &self,
        request: MultiIngestRequest,
    ) -> Result<IngestResponse, CallError> {
        let (policy, dir) = (Arc::clone(&self.0.policy), Arc::clone(&self.0.dir));
        let ingest = move |host: &H| {
            let size = |sst| Some(dir.path(sst).ok()?.metadata().ok()?.len());
            let bytes = request.ssts.iter().filter_map(size).sum();
            host.ingest_files(&dir, &request)
                .inspect(|()| policy.record(Transfer::Ingest, bytes))
        };
        let result = self.0.blocking(ingest).await.map_err(CallError::new)?;
        Ok(IngestResponse {
            error: result.err().map(|error| *error),
        })
    }

    /// Fetches slices of a log, rewrites their keys and writes the records.
    pub async fn apply(&self, request: ApplyRequest) -> ApplyResponse {
        match apply::apply(&self.0, &request).await {
            Ok(range) => ApplyResponse { range, error: None },
            Err(error) => ApplyResponse {
                range: None,
                error: Some(error.into_message()),
            },
        }
    }

    /// Deletes temporary files.
    pub async fn clear_files(&self, request: ClearRequest) -> Result<ClearResponse, CallError> {
        let dir = Arc::clone(&self.0.dir);
        let result = self
            .0
            .env
            .unblock(move || dir.remove(&request.prefix))
            .await
            .map_err(CallError::new)?;
        let error = result.err().map(|error| import_sstpb::Error {
            message: format!("failed to remove directory: {error}"),
            store_error: None,
        });
        Ok(ClearResponse { error })
    }

    async fn download_as(&self, form: Form, request: &DownloadRequest) -> DownloadResponse {
        download::download(&self.0, request, form)
            .await
            .unwrap_or_else(|error| DownloadResponse {
                error: Some(error.into_message()),
                ..DownloadResponse::default()
            })
    }
}
