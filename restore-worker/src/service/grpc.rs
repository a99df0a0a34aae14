//! Serves the calls of ImportSST with tonic.

use async_trait::async_trait;
use pitr_proto::import_sstpb as pb;
use pitr_proto::import_sstpb::import_sst_server::{ImportSst, ImportSstServer};
use tonic::{Request, Response, Status, Streaming};

use super::ImportService;
use super::destination::Destination;
use crate::service::calls::CallError;

/// TiKV does not limit what it receives; senders of SST files use a few MiB a message.
const MAX_MESSAGE: usize = 64 << 20;

type Reply<T> = Result<Response<T>, Status>;

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        Status::unknown(error.to_string())
    }
}

impl<H: Destination> ImportService<H> {
    /// The tonic server, which takes data messages of up to 64 MiB.
    pub fn into_server(self) -> ImportSstServer<Self> {
        ImportSstServer::new(self).max_decoding_message_size(MAX_MESSAGE)
    }
}

#[async_trait]
impl<H: Destination> ImportSst for ImportService<H> {
    async fn switch_mode(
        &self,
        request: Request<pb::SwitchModeRequest>,
    ) -> Reply<pb::SwitchModeResponse> {
        Ok(self.calls().switch_mode(request.into_inner()).await?.into())
    }

    async fn set_download_speed_limit(
        &self,
        request: Request<pb::SetDownloadSpeedLimitRequest>,
    ) -> Reply<pb::SetDownloadSpeedLimitResponse> {
        Ok(self
            .calls()
            .set_download_speed_limit(request.into_inner())?
            .into())
    }

    async fn upload(
        &self,
        request: Request<Streaming<pb::UploadRequest>>,
    ) -> Reply<pb::UploadResponse> {
        Ok(self.calls().upload(request.into_inner()).await?.into())
    }

    async fn download(&self, request: Request<pb::DownloadRequest>) -> Reply<pb::DownloadResponse> {
        Ok(self.calls().download(request.into_inner()).await.into())
    }

    async fn batch_download(
        &self,
        request: Request<pb::DownloadRequest>,
    ) -> Reply<pb::DownloadResponse> {
        Ok(self
            .calls()
            .batch_download(request.into_inner())
            .await
            .into())
    }

    async fn ingest(&self, request: Request<pb::IngestRequest>) -> Reply<pb::IngestResponse> {
        Ok(self.calls().ingest(request.into_inner()).await?.into())
    }

    async fn multi_ingest(
        &self,
        request: Request<pb::MultiIngestRequest>,
    ) -> Reply<pb::IngestResponse> {
        Ok(self
            .calls()
            .multi_ingest(request.into_inner())
            .await?
            .into())
    }

    async fn apply(&self, request: Request<pb::ApplyRequest>) -> Reply<pb::ApplyResponse> {
        Ok(self.calls().apply(request.into_inner()).await.into())
    }

    async fn clear_files(&self, request: Request<pb::ClearRequest>) -> Reply<pb::ClearResponse> {
        Ok(self.calls().clear_files(request.into_inner()).await?.into())
    }
}
