//! TiKV's own checksum of a range, which moves no value out of the store.
//!
//! Source: tikv/tikv `src/coprocessor/checksum.rs`; pingcap/kvproto `coprocessor.proto`; pingcap/tipb `checksum.proto`.

use std::ops::ControlFlow;

use bytes::Bytes;
use pitr_format::digest::PairChecksum;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::{errorpb, kvrpcpb};
use prost::Message;
use tonic::transport::Channel;

use super::error::KvError;
use super::region_call::{RegionAnswer, end_at, unary};
use super::scan::KvClient;
use super::visit::{RegionVisit, Visited};
use crate::pd::Region;
use crate::stores::LONG_CALL;

const CHECKSUM_CALL: &str = "Coprocessor";
const CHECKSUM_REQUEST_TYPE: i64 = 105;
/// A checksum reads all data of a region, and a restore checks many partitions at a time.
const CONCURRENT_REGIONS: usize = 4;
/// The coprocessor takes an empty end for the smallest key. This one is longer than TiKV's default `max-key-size`.
static LAST_KEY: [u8; 8193] = [0xFF; 8193];

/// `coprocessor.Request`. Without `data`, the algorithm is the XOR of CRC-64.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1")]
    context: Option<kvrpcpb::Context>,
    #[prost(int64, tag = "2")]
    tp: i64,
    #[prost(message, repeated, tag = "4")]
    ranges: Vec<KeyRange>,
    #[prost(uint64, tag = "7")]
    start_ts: u64,
}

/// `coprocessor.KeyRange`.
#[derive(Clone, PartialEq, Message)]
struct KeyRange {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
}

/// `coprocessor.Response`, with its `data` decoded.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(message, optional, tag = "1")]
    data: Option<ChecksumResponse>,
    #[prost(message, optional, boxed, tag = "2")]
    region_error: Option<Box<errorpb::Error>>,
    #[prost(message, optional, boxed, tag = "3")]
    locked: Option<Box<kvrpcpb::LockInfo>>,
    #[prost(string, tag = "4")]
    other_error: String,
}

/// `tipb.ChecksumResponse`.
#[derive(Clone, PartialEq, Message)]
struct ChecksumResponse {
    #[prost(uint64, tag = "1")]
    checksum: u64,
    #[prost(uint64, tag = "2")]
    total_kvs: u64,
    #[prost(uint64, tag = "3")]
    total_bytes: u64,
}

impl RegionAnswer for Response {
    fn region_error(&self) -> Option<&errorpb::Error> {
        self.region_error.as_deref()
    }
}

impl Response {
    fn into_checksum(self) -> Result<PairChecksum, KvError> {
        let refused = |text| KvError::Refused {
            call: CHECKSUM_CALL,
            text,
        };
        if let Some(lock) = self.locked {
            return Err(refused(format!(
                "key {} is locked",
                hex::encode_upper(&lock.key)
            )));
        }
        if !self.other_error.is_empty() {
            return Err(refused(self.other_error));
        }
        // TiKV encodes the three fields even if they are zero.
        let data = self
            .data
            .ok_or_else(|| refused("the response has no checksum".to_owned()))?;
        Ok(PairChecksum {
            crc64xor: data.checksum,
            pairs: data.total_kvs,
            bytes: data.total_bytes,
        })
    }
}

impl KvClient {
    /// The checksum of what is visible in the ranges at `ts` (raw keys, empty end = no bound). A lock is an error.
    pub async fn checksum(
        &self,
        ranges: &[(Bytes, Bytes)],
        ts: Ts,
    ) -> Result<PairChecksum, KvError> {
        let mut sum = PairChecksum::default();
        let visit = move |region: Region, part: EncodedRange| self.checksum_part(region, part, ts);
        let collect = |part: PairChecksum| {
            sum.merge(&part);
            ControlFlow::Continue(())
        };

        let mut regions = RegionVisit::new(EncodedRange::of_user_keys(ranges))
            .with_limits(CONCURRENT_REGIONS, CONCURRENT_REGIONS);
        regions
            .run(self.pd(), CHECKSUM_CALL, visit, collect)
            .await?;
        Ok(sum)
    }

    async fn checksum_part(
        &self,
        region: Region,
        part: EncodedRange,
        ts: Ts,
    ) -> Result<Visited<PairChecksum>, KvError> {
        let Some((start, end)) = part.user_keys() else {
            return Ok(Visited::Done(PairChecksum::default()));
        };
        let ask = |channel: Channel, context: kvrpcpb::Context, region: &Region| {
            let bound = Some(end_at(region, &end)).filter(|bound| !bound.is_empty());
            let request = Request {
                context: Some(kvrpcpb::Context {
                    not_fill_cache: true,
                    // By default, TiKV gives up after 60 s, including the time in its queue.
                    max_execution_duration_ms: LONG_CALL.as_millis() as u64,
                    ..context
                }),
                tp: CHECKSUM_REQUEST_TYPE,
                ranges: vec![KeyRange {
                    start: start.clone(),
                    end: bound.unwrap_or(Bytes::from_static(&LAST_KEY)),
                }],
                start_ts: ts.get(),
            };
            unary::<_, Response>(channel, "/tikvpb.Tikv/Coprocessor", request)
        };

        // TiKV completes a request that its client has abandoned, so an early retry would only add to its load.
        let attempt = self.attempt_within(LONG_CALL, CHECKSUM_CALL, &region, &ask);
        match attempt.await? {
            Ok(answer) => answer.into_checksum().map(Visited::Done),
            Err(reason) => Ok(Visited::Retry(reason)),
        }
    }
}
