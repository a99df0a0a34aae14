//! One call to the leader of the region that holds a key, repeated until the region and its leader
//! are found.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::EncodedKey;
use pitr_format::key::first_user_key;
use pitr_proto::tikvpb::tikv_client::TikvClient;
use pitr_proto::{errorpb, kvrpcpb};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

use super::error::{KvError, region_error_text};
use super::scan::KvClient;
use crate::backoff::Backoff;
use crate::net::describe;
use crate::pd::Region;
use crate::stores::{CALL_TIMEOUT, LONG_CALL, MAX_MESSAGE};

/// About 30 s with the region backoff.
const ATTEMPTS: u32 = 20;

pub(super) type Stub = TikvClient<Channel>;

/// Answers that may carry a region error.
pub(crate) trait RegionAnswer {
    fn region_error(&self) -> Option<&errorpb::Error>;
}

macro_rules! region_answer {
    ($($answer:ident),* $(,)?) => {$(
        impl RegionAnswer for kvrpcpb::$answer {
            fn region_error(&self) -> Option<&errorpb::Error> {
                self.region_error.as_ref()
            }
        }
    )*};
}

region_answer!(
    ScanResponse,
    ScanLockResponse,
    CheckTxnStatusResponse,
    CheckSecondaryLocksResponse,
    ResolveLockResponse,
    PessimisticRollbackResponse,
    RawGetResponse,
    RawScanResponse,
    RawBatchPutResponse,
    BatchGetResponse,
    PrewriteResponse,
    CommitResponse,
    BatchRollbackResponse,
    DeleteRangeResponse,
    SplitRegionResponse,
);

impl KvClient {
    /// Runs `run` with the context of the region of `key` (raw) until it answers without a region
    /// error. The region that answered is returned too: what the answer means depends on it.
    pub(super) async fn call<T, F, Fut>(
        &self,
        call: &'static str,
        key: &[u8],
        run: F,
    ) -> Result<(T, Region), KvError>
    where
        T: RegionAnswer,
        F: Fn(Stub, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let run = |channel, context, region: &Region| {
            let stub = Stub::new(channel).max_decoding_message_size(MAX_MESSAGE);
            run(stub, context, region)
        };
        self.call_over(call, key, run).await
    }

    /// [`KvClient::call`] for the calls that are not in [`Stub`]: `run` is given the channel.
    pub(super) async fn call_over<T, F, Fut>(
        &self,
        call: &'static str,
        key: &[u8],
        run: F,
    ) -> Result<(T, Region), KvError>
    where
        T: RegionAnswer,
        F: Fn(Channel, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let encoded = EncodedKey::encode(key);
        let mut backoff = Backoff::for_regions(key.len() as u64);
        let mut last = String::new();
        let mut time_limit = CALL_TIMEOUT;
        while backoff.attempts() < ATTEMPTS {
            let cache = self.last_region.as_ref();
            let cached = cache
                .filter(|_| backoff.attempts() == 0)
                .and_then(|cache| cache.lock().clone());
            let region = match cached {
                Some(region) if region.range().contains(encoded.as_bytes()) => region,
                _ => self.pd().region_of(encoded.as_bytes()).await?,
            };
            let began = Instant::now();
            last = match self.attempt_within(time_limit, call, &region, &run).await? {
                Ok(answer) => {
                    if let Some(cache) = cache {
                        *cache.lock() = Some(region.clone());
                    }
                    return Ok((answer, region));
                }
                Err(text) => text,
            };
            let delay = backoff.next_delay();

            // Even one page may take a pass over the whole region, if its keys are deleted. Each attempt starts from the beginning, so
            // the same limit would expire again.
            if began.elapsed() >= time_limit {
                if time_limit == LONG_CALL {
                    break;
                }
                time_limit = LONG_CALL.min(2 * time_limit);
            }
            tracing::debug!(call, region = region.meta.id, reason = %last, "trying again");
            sleep(delay).await;
        }
        Err(KvError::Exhausted {
            call,
            key: hex::encode_upper(key),
            attempts: backoff.attempts(),
            last,
        })
    }

    /// Runs `run` once, with a channel to the region's leader. Outer error: give up. Inner error: find
    /// the region again.
    pub(super) async fn attempt<T, F, Fut>(
        &self,
        call: &'static str,
        region: &Region,
        run: &F,
    ) -> Result<Result<T, String>, KvError>
    where
        T: RegionAnswer,
        F: Fn(Channel, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.attempt_within(CALL_TIMEOUT, call, region, run).await
    }

    /// [`KvClient::attempt`] with another time limit.
    pub(super) async fn attempt_within<T, F, Fut>(
        &self,
        time_limit: Duration,
        call: &'static str,
        region: &Region,
        run: &F,
    ) -> Result<Result<T, String>, KvError>
    where
        T: RegionAnswer,
        F: Fn(Channel, kvrpcpb::Context, &Region) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let Some(leader) = region.leader else {
            return Ok(Err("the region has no leader".to_owned()));
        };
        let store_id = leader.store_id;
        let channel = self.stores.of(store_id).await?;
        match timeout(time_limit, run(channel, context_of(region), region)).await {
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                Ok(match answer.region_error() {
                    None => Ok(answer),
                    Some(error) => Err(region_error_text(error)),
                })
            }
            Ok(Err(status)) if is_refused(&status) => Err(KvError::Refused {
                call,
                text: describe(&status),
            }),
            Ok(Err(status)) if is_too_large(&status) => Err(KvError::TooLarge {
                call,
                text: describe(&status),
            }),
            Ok(Err(status)) => {
                let place = self.stores.describe(store_id);
                self.stores.forget(store_id);
                Ok(Err(format!("{place}: {}", describe(&status))))
            }
            Err(_) => {
                let place = self.stores.describe(store_id);
                self.stores.forget(store_id);
                Ok(Err(format!("{place} did not answer in time")))
            }
        }
    }
}

/// Addresses a request to the leader of a region.
pub(super) fn context_of(region: &Region) -> kvrpcpb::Context {
    kvrpcpb::Context {
        region_id: region.meta.id,
        region_epoch: region.meta.region_epoch,
        peer: region.leader,
        ..Default::default()
    }
}

/// A call whose messages are not the generated ones.
pub(super) async fn unary<Q: Message + 'static, A: Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: Q,
) -> Result<Response<A>, Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(MAX_MESSAGE);
    let not_ready = |error| Status::unknown(format!("the connection is not ready: {error}"));
    client.ready().await.map_err(not_ready)?;
    let (path, codec) = (
        PathAndQuery::from_static(path),
        ProstCodec::<Q, A>::default(),
    );
    client.unary(Request::new(request), path, codec).await
}

/// The end of a request at this region, which asks for what lies before `end`: TiKV refuses a range that
/// reaches beyond the region (`InvalidReqRange`). Raw keys; empty = no bound, which TiKV takes for the
/// region's. A region that ends at a RawKV key has no raw key for its end: the encodings before the end
/// have no last one, and those behind it lie in other regions.
pub(crate) fn end_at(region: &Region, end: &Bytes) -> Bytes {
    let bound = &region.meta.end_key;
    let before = !end.is_empty() && EncodedKey::encode(end).as_bytes() <= &bound[..];
    match EncodedKey::from_encoded(bound.clone()).decode() {
        _ if bound.is_empty() || before => end.clone(),
        Ok(bound) => bound.into(),
        Err(_) => Bytes::new(),
    }
}

/// Where a range that ends before `end` goes on behind this region; `None` if it is done. Regions without
/// any encoded key, between two RawKV keys, are passed over. No version of a key before the bound lies
/// behind it: TiKV never splits between them.
pub(super) fn start_behind(region: &Region, end: &Bytes) -> Option<Bytes> {
    let bound = &region.meta.end_key;
    let next = Bytes::from(first_user_key(bound));
    let done = bound.is_empty() || (!end.is_empty() && next >= *end);
    (!done).then_some(next)
}

/// The store has no such call, or does not serve us: TiKV answers `UNAUTHENTICATED` when our common
/// name is not in its `cert-allowed-cn`.
fn is_refused(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied
    )
}

/// A message above the limit of either side: grpc servers say the first, tonic's decoder the
/// second.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), Code::ResourceExhausted | Code::OutOfRange)
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;

    use super::*;

    fn region_until(end: &[u8]) -> Region {
        let meta = metapb::Region {
            end_key: Bytes::copy_from_slice(end),
            ..metapb::Region::default()
        };
        Region::new(meta, None)
    }

    #[test]
    fn a_request_ends_where_its_region_ends_or_before() {
        let region = region_until(EncodedKey::encode(b"r\0\0\0").as_bytes());
        let end_of = |end: &'static [u8]| end_at(&region, &Bytes::from_static(end));
        assert_eq!(end_of(b""), &b"r\0\0\0"[..]);
        assert_eq!(end_of(b"s"), &b"r\0\0\0"[..]);
        assert_eq!(end_of(b"r"), &b"r"[..]);
        let last = region_until(b"");
        assert_eq!(end_at(&last, &Bytes::from_static(b"s")), &b"s"[..]);
        assert_eq!(end_at(&last, &Bytes::new()), Bytes::new());
    }

    #[test]
    fn a_region_that_ends_at_a_raw_key_is_read_to_its_end_and_the_next_key_is_looked_for_behind() {
        let region = region_until(b"k1");
        let of = |end: &'static [u8]| {
            let end = Bytes::from_static(end);
            (end_at(&region, &end), start_behind(&region, &end))
        };
        let key = Bytes::from_static;
        // `k1` itself is encoded behind the bound.
        assert_eq!(of(b""), (key(b""), Some(key(b"k1"))));
        assert_eq!(of(b"k2"), (key(b""), Some(key(b"k1"))));
        assert_eq!(of(b"k1"), (key(b""), None));
        assert_eq!(of(b"k0"), (key(b"k0"), None));
        assert_eq!(start_behind(&region_until(b""), &key(b"")), None);
    }
}
