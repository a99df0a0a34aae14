//! Making a store fetch a file itself, from a storage that it reaches.

use pitr_proto::import_sstpb as pb;
use tokio::time::timeout;

use super::{ImportClient, ImportError};
use crate::stores::LONG_CALL;

impl ImportClient {
    /// One store fetches the object that the request names, and writes what the request selects of it into the file that
    /// `MultiIngest` knows by `request.sst`. Answers the first and the last key of that file; `None` = nothing was left,
    /// and there is no file.
    pub async fn download(
        &self,
        store_id: u64,
        request: pb::DownloadRequest,
    ) -> Result<Option<pb::Range>, ImportError> {
        let sst = request.sst.as_ref();
        let region_id = sst.map_or(0, |sst| sst.region_id);
        let length = sst.map_or(0, |sst| sst.length);
        self.throttle(store_id, length).await;
        let mut stub = self.stub(store_id).await?;
        let answer = match timeout(LONG_CALL, stub.download(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => return Err(self.failed("Download", store_id, &status)),
            Err(_) => return Err(self.late("Download", store_id)),
        };
        let Some(error) = answer.error else {
            return Ok(answer.range.filter(|_| !answer.is_empty));
        };
        Err(match error.store_error {
            Some(store_error) => ImportError::Region {
                call: "Download",
                store_id,
                region_id,
                error: Box::new(store_error),
            },
            None => ImportError::NotFetched {
                store_id,
                text: error.message,
            },
        })
    }
}
