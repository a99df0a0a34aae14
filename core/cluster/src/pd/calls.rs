//! The calls of PD that we use, one method each.

use bytes::Bytes;
use pitr_format::Ts;
use pitr_proto::{metapb, pdpb};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::client::{PdClient, has_header};
use super::{PdError, Region};

/// Regions that are scattered under one name are spread evenly among themselves.
const SCATTER_GROUP: &str = "tikv-pitr";
/// How often PD tries to scatter a region that is not ready yet.
const SCATTER_ATTEMPTS: u64 = 3;

has_header!(
    GetAllStoresResponse,
    GetStoreResponse,
    GetOperatorResponse,
    GetRegionResponse,
    ScatterRegionResponse,
    TsoResponse,
);

impl PdClient {
    /// A fresh timestamp, larger than every one handed out before.
    pub async fn tso(&self) -> Result<Ts, PdError> {
        let answer = self
            .call("Tso", |mut stub| async move {
                // The sender lives until the answer is here: a half-closed stream may be ended
                // before the answer.
                let (requests, stream) = tokio::sync::mpsc::channel(1);
                let request = pdpb::TsoRequest {
                    header: self.header(),
                    count: 1,
                    dc_location: String::new(),
                };
                if requests.send(request).await.is_err() {
                    return Err(Status::cancelled("request stream is closed"));
                }
                let mut answers = stub.tso(ReceiverStream::new(stream)).await?.into_inner();
                let answer = answers.message().await?;
                drop(requests);
                answer
                    .map(Response::new)
                    .ok_or_else(|| Status::unavailable("the TSO stream ended without an answer"))
            })
            .await?;
        // The logical part is the largest of the batch, and the batch is one.
        match answer.timestamp {
            Some(ts) if ts.physical > 0 && ts.logical >= 0 => {
                Ok(Ts::compose(ts.physical as u64, ts.logical as u64))
            }
            _ => Err(PdError::Malformed {
                call: "Tso",
                what: "no timestamp",
            }),
        }
    }

    /// The region that holds an encoded key.
    pub async fn region_of(&self, key: &[u8]) -> Result<Region, PdError> {
        let key = Bytes::copy_from_slice(key);
        let answer = self
            .call("GetRegion", |mut stub| {
                let request = pdpb::GetRegionRequest {
                    header: self.header(),
                    region_key: key.clone(),
                    need_buckets: false,
                };
                async move { stub.get_region(request).await }
            })
            .await?;
        known(answer, || {
            format!("encoded key {}", hex::encode_upper(&key))
        })
    }

    /// A region by its id.
    pub async fn region_by_id(&self, id: u64) -> Result<Region, PdError> {
        let answer = self
            .call("GetRegionByID", |mut stub| {
                let request = pdpb::GetRegionByIdRequest {
                    header: self.header(),
                    region_id: id,
                    need_buckets: false,
                };
                async move { stub.get_region_by_id(request).await }
            })
            .await?;
        known(answer, || format!("region {id}"))
    }

    /// Spreads regions and their leaders over the stores. PD moves them in the background, see [`PdClient::is_moving`]. False if
    /// some have not all their replicas yet: PD moves those only later.
    pub async fn scatter(&self, region_ids: &[u64]) -> Result<bool, PdError> {
        let answer = self.call("ScatterRegion", |mut stub| {
            let request = pdpb::ScatterRegionRequest {
                header: self.header(),
                regions_id: region_ids.to_vec(),
                group: SCATTER_GROUP.to_owned(),
                retry_limit: SCATTER_ATTEMPTS,
                // It keeps stores from copying much at a time, and these regions are empty.
                skip_store_limit: true,
                ..Default::default()
            };
            async move { stub.scatter_region(request).await }
        });
        Ok(answer.await?.finished_percentage >= 100)
    }

    /// Whether PD is moving replicas or the leader of a region.
    pub async fn is_moving(&self, region_id: u64) -> Result<bool, PdError> {
        let answer = self.call("GetOperator", |mut stub| {
            let request = pdpb::GetOperatorRequest {
                header: self.header(),
                region_id,
            };
            async move { stub.get_operator(request).await }
        });
        match answer.await {
            Ok(answer) => {
                Ok(answer.region_id != 0 && answer.status == pdpb::OperatorStatus::Running as i32)
            }
            // PD has none for the region, or the region is gone.
            Err(PdError::Rejected { .. } | PdError::RegionNotFound { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// All stores that are not tombstones.
    pub async fn stores(&self) -> Result<Vec<metapb::Store>, PdError> {
        self.all_stores(true).await
    }

    /// What a store said of itself last: its disk, for example.
    pub async fn store_stats(&self, store_id: u64) -> Result<pdpb::StoreStats, PdError> {
        let answer = self
            .call("GetStore", |mut stub| {
                let request = pdpb::GetStoreRequest {
                    header: self.header(),
                    store_id,
                };
                async move { stub.get_store(request).await }
            })
            .await?;
        Ok(answer.stats.unwrap_or_default())
    }

    /// Whether a store is gone for good: PD has a tombstone of it.
    pub async fn is_tombstone(&self, store_id: u64) -> Result<bool, PdError> {
        let stores = self.all_stores(false).await?;
        let found = stores.iter().find(|store| store.id == store_id);
        Ok(found.is_some_and(|store| store.state == metapb::StoreState::Tombstone as i32))
    }

    async fn all_stores(
        &self,
        exclude_tombstone_stores: bool,
    ) -> Result<Vec<metapb::Store>, PdError> {
        let answer = self
            .call("GetAllStores", |mut stub| {
                let request = pdpb::GetAllStoresRequest {
                    header: self.header(),
                    exclude_tombstone_stores,
                };
                async move { stub.get_all_stores(request).await }
            })
            .await?;
        Ok(answer.stores)
    }
}

/// The leader answers an unknown region with an empty message and no error.
fn known(answer: pdpb::GetRegionResponse, what: impl Fn() -> String) -> Result<Region, PdError> {
    match answer.region {
        Some(meta) if meta.id != 0 => Ok(Region::new(meta, answer.leader)),
        _ => Err(PdError::RegionNotFound { what: what() }),
    }
}
