//! Calls one region after the other, and asks PD for many of them at once.

use std::collections::VecDeque;

use pitr_format::EncodedKey;
use pitr_proto::kvrpcpb;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::error::KvError;
use super::region_call::RegionAnswer;
use super::scan::KvClient;
use crate::pd::{Region, contiguous_prefix};

/// Regions that are loaded when a reader crosses a boundary.
const REGIONS_AHEAD: usize = 64;

/// Caches the regions from the last key on. A store rejects a stale one, which is then looked up again.
#[derive(Default)]
pub(super) struct RegionCursor {
    ahead: VecDeque<Region>,
}

impl RegionCursor {
    /// A cursor whose first region is known.
    pub fn at(region: Region) -> Self {
        RegionCursor {
            ahead: VecDeque::from([region]),
        }
    }

    /// [`KvClient::call_over`] for raw keys that ascend towards `end`.
    pub async fn call<T, F, Fut>(
        &mut self,
        client: &KvClient,
        call: &'static str,
        (key, end): (&[u8], &[u8]),
        run: F,
    ) -> Result<(T, Region), KvError>
    where
        T: RegionAnswer,
        F: Fn(Channel, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.seek(client, key, end).await?;
        if let Some(region) = self.ahead.front() {
            if let Ok(answer) = client.attempt(call, region, &run).await? {
                return Ok((answer, region.clone()));
            }
        }
        self.ahead.clear();
        let (answer, region) = client.call_over(call, key, run).await?;
        self.ahead.push_back(region.clone());
        Ok((answer, region))
    }

    async fn seek(&mut self, client: &KvClient, key: &[u8], end: &[u8]) -> Result<(), KvError> {
        if self.ahead.is_empty() {
            return Ok(());
        }
        let key = EncodedKey::encode(key).into_bytes();
        while self
            .ahead
            .front()
            .is_some_and(|region| !region.range().contains(&key))
        {
            self.ahead.pop_front();
        }
        if self.ahead.is_empty() {
            let end = if end.is_empty() {
                Default::default()
            } else {
                EncodedKey::encode(end).into_bytes()
            };
            let regions = client.pd().scan_regions(&key, &end, REGIONS_AHEAD).await?;
            self.ahead = contiguous_prefix(regions, &key).into();
        }
        Ok(())
    }
}
