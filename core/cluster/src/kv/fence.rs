//! Makes the stores reject requests that are still on their way. A split changes the epoch of a region, which every request names.

use std::ops::ControlFlow;

use bytes::Bytes;
use pitr_format::key::first_user_key;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::kvrpcpb;
use tonic::transport::Channel;

use super::error::{KvError, refused};
use super::region_call::Stub;
use super::scan::KvClient;
use super::split::SPLIT_CALL;
use super::visit::{RegionVisit, Visited};
use crate::pd::Region;

impl KvClient {
    /// [`KvClient::fence_ranges`] for all keys.
    pub async fn fence(&self) -> Result<(), KvError> {
        self.fence_ranges(vec![EncodedRange::ALL]).await
    }

    /// Makes the stores reject every earlier request for a key in these ranges, however late it arrives. It splits each of their
    /// regions, and PD merges the empty parts later.
    pub async fn fence_ranges(&self, ranges: Vec<EncodedRange>) -> Result<(), KvError> {
        let mut visit = RegionVisit::new(ranges);
        let split = |region: Region, _: EncodedRange| self.change_epoch(region);

        visit
            .run(self.pd(), SPLIT_CALL, split, |()| ControlFlow::Continue(()))
            .await
    }

    async fn change_epoch(&self, region: Region) -> Result<Visited<()>, KvError> {
        let Some(key) = key_near_start(&region) else {
            return Ok(Visited::Done(()));
        };
        let split = |channel: Channel, context: kvrpcpb::Context, _: &Region| {
            let request = kvrpcpb::SplitRegionRequest {
                context: Some(context),
                split_keys: vec![key.clone()],
                ..Default::default()
            };
            async move { Stub::new(channel).split_region(request).await }
        };

        match self.attempt(SPLIT_CALL, &region, &split).await? {
            Err(reason) => Ok(Visited::Retry(reason)),
            Ok(response) => match response.errors.first() {
                Some(error) => Err(refused(SPLIT_CALL, error)),
                None => Ok(Visited::Done(())),
            },
        }
    }
}

/// Returns `None` for a region of one key, which cannot be split.
fn key_near_start(region: &Region) -> Option<Bytes> {
    let near = [&first_user_key(&region.meta.start_key)[..], &[0]].concat();
    let far = [&near[..], &[0x80]].concat();
    let is_inside = |key: &Vec<u8>| region.range().contains(EncodedKey::encode(key).as_bytes());

    [far, near].into_iter().find(is_inside).map(Bytes::from)
}
