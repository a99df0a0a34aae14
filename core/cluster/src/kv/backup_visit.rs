//! A [`RegionVisit`] by the backup service, which takes one request for many regions and answers for each one that its store leads.
//!
//! The keys that remain, the limits and the deadline are those of the visit. Unlike its other passes, these list all regions before
//! the first request, so that the caller knows their number, and can refuse their bounds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{StreamExt, TryFutureExt};
use pitr_format::{EncodedRange, Ts};
use pitr_proto::backup::backup_client::BackupClient;
use pitr_proto::backup::error::Detail;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{BackupRequest, BackupResponse, CipherInfo, File, Noop, StorageBackend};
use pitr_proto::encryptionpb::EncryptionMethod;
use pitr_proto::kvrpcpb::{KeyError, KeyRange};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, Streaming};

use super::backup_plan::{BackupPlan, Piece, Planner, RequestSize};
use super::error::KvError;
use super::visit::RegionVisit;
use super::visit_pass::{Deadline, Pass};
use crate::net::describe;
use crate::pd::RegionListing;
use crate::stores::StoreChannels;

/// From 8.5.7 on, a store logs a warning and asks PD if the timestamp of a backup is newer than the one that it caches. By default, it
/// renews that every 15 s, so a timestamp of this age causes no warning.
pub const BACKUP_AGE: Duration = Duration::from_secs(20);
const READS_PER_YIELD: u64 = 1024;
/// A store answers only after it has uploaded its files, which hold up to 384 MiB by default, and the last key may exceed that.
const MAX_BYTES_PER_RESPONSE: u64 = 512 << 20;

/// How long a store may upload before it answers a request with this rate limit. Zero without a limit.
pub fn upload_time(bytes_per_second: u64) -> Duration {
    let seconds = MAX_BYTES_PER_RESPONSE.checked_div(bytes_per_second);
    Duration::from_secs(seconds.unwrap_or(0))
}

/// What a store has answered for a region.
#[derive(Debug)]
pub enum BackupReply {
    /// These keys are done, with these files. No key is reported twice.
    Done(EncodedRange, Vec<File>),
    /// A transaction has locked this raw key. The next pass repeats its region.
    Locked(Bytes),
    /// The store has failed, and not because the region has changed. The next pass repeats the region.
    Failed(String),
}

/// The next response, or why the request has failed; `None` at its end.
type Received = Option<Result<BackupResponse, String>>;

/// A running request.
struct Call {
    store_id: u64,
    hull: EncodedRange,
    responses: BoxStream<'static, Result<BackupResponse, String>>,
}

impl Call {
    fn receive(mut self) -> BoxFuture<'static, (Call, Received)> {
        Box::pin(async move {
            let received = self.responses.next().await;
            (self, received)
        })
    }
}

/// A backup in progress. Alternate between [`BackupVisit::next_pass`], and [`BackupVisit::next_reply`] until it returns `None`.
pub struct BackupVisit {
    stores: Arc<StoreChannels>,
    regions: RegionVisit,
    response_timeout: Duration,
    deadline: Deadline,
    /// That of the current pass; `None` before the first.
    size: Option<RequestSize>,
    pass: Pass<Piece>,
    running: FuturesUnordered<BoxFuture<'static, (Call, Received)>>,
    reads: u64,
}

impl BackupVisit {
    /// `response_timeout` is the time that a store may take for its next region, besides the [`upload_time`] of the request.
    pub fn new(
        stores: Arc<StoreChannels>,
        regions: RegionVisit,
        response_timeout: Duration,
    ) -> Self {
        BackupVisit {
            deadline: Deadline::new(regions.limits, stores.pd().cluster_id(), Instant::now()),
            pass: Pass::new(regions.limits),
            size: None,
            running: FuturesUnordered::new(),
            reads: 0,
            stores,
            regions,
            response_timeout,
        }
    }

    /// Lists the remaining regions, and sends nothing yet. Returns `None` once all keys are done. Fails with
    /// [`KvError::Exhausted`] at the stall limit of the visit.
    pub async fn next_pass(&mut self, size: RequestSize) -> Result<Option<BackupPlan>, KvError> {
        if self.regions.is_complete() {
            return Ok(None);
        }
        if self.size.replace(size).is_some() {
            let pause = self
                .regions
                .pause_after(&self.pass, &mut self.deadline, "Backup")?;
            sleep(pause).await;
        }

        self.running.clear();
        self.pass = Pass::new(self.regions.limits);
        let mut planner = Planner::new(size);
        let mut listing = RegionListing::new(self.regions.remaining());
        let pd = self.stores.pd().clone();
        while let Some(page) = listing.next_page(&pd).await? {
            self.pass.defer_unled(&page);
            for (region, part) in page.parts() {
                planner.add(region, part);
            }
        }

        let (plan, pieces) = planner.finish();
        for (store_id, piece) in pieces {
            self.pass.enqueue(store_id, piece);
        }
        Ok(Some(plan))
    }

    /// Accounts for [skipped keys](BackupPlan::skipped) that the caller has handled in another way.
    pub(super) fn complete(&mut self, skipped: EncodedRange) {
        self.pass.has_progressed |= self.regions.remove(skipped);
    }

    /// Sends the requests that the limits allow, and returns the next reply; `None` at the end of the pass. Each request is the
    /// `template` with its ranges.
    pub async fn next_reply(&mut self, template: &BackupRequest) -> Option<BackupReply> {
        loop {
            // Many stores can answer faster than this reads, and the same task may have to renew a lease.
            self.reads += 1;
            if self.reads % READS_PER_YIELD == 0 {
                yield_now().await;
            }

            self.send_requests(template);
            let (call, received) = self.running.next().await?;
            let store_id = call.store_id;
            match received {
                Some(Ok(response)) => {
                    let reply = self.record(store_id, &call.hull, response);
                    self.running.push(call.receive());
                    if reply.is_some() {
                        return reply;
                    }
                }
                Some(Err(cause)) => {
                    let reason = format!("{}: {cause}", self.stores.describe(store_id));
                    self.stores.forget(store_id);
                    self.pass.release(store_id);
                    self.pass.fail(store_id, reason);
                }
                None => self.pass.release(store_id),
            }
        }
    }

    fn send_requests(&mut self, template: &BackupRequest) {
        while let Some((store_id, pieces)) = self.pass.start_next(1) {
            let ranges: Vec<_> = pieces.into_iter().flat_map(|it| it.ranges).collect();
            let Some((hull, request)) = self.request_for(template, &ranges) else {
                self.pass.release(store_id);
                continue;
            };

            let stores = self.stores.clone();
            let limit = self.response_timeout + upload_time(request.rate_limit);
            let call = Call {
                store_id,
                hull,
                responses: send(stores, store_id, request, limit),
            };
            self.running.push(call.receive());
        }
    }

    /// Also returns the hull of the ranges.
    fn request_for(
        &self,
        template: &BackupRequest,
        ranges: &[EncodedRange],
    ) -> Option<(EncodedRange, BackupRequest)> {
        let keys = ranges.iter().filter_map(EncodedRange::user_keys);
        let sub_ranges = keys.map(|(start_key, end_key)| KeyRange { start_key, end_key });
        let mut request = with_ranges(template.clone(), sub_ranges.collect())?;
        if self.size != Some(RequestSize::WholeStore) {
            request.sub_ranges.clear();
        }

        let hull = EncodedRange::new(ranges.first()?.start.clone(), ranges.last()?.end.clone());
        Some((hull, request))
    }

    fn record(
        &mut self,
        store_id: u64,
        hull: &EncodedRange,
        response: BackupResponse,
    ) -> Option<BackupReply> {
        let Some(error) = response.error else {
            let answered = EncodedRange::of_user_keys(&[(response.start_key, response.end_key)]);
            let range = answered.first()?.intersect(hull)?;
            // Two stores answer for a region whose leader has moved. What remains of an overlapping answer is requested again.
            if !self.regions.remove(range.clone()) {
                return None;
            }
            self.pass.succeed(store_id);
            return Some(BackupReply::Done(range, response.files));
        };

        let (reason, reply) = match error.detail {
            Some(Detail::KvError(KeyError {
                locked: Some(lock), ..
            })) => (
                format!("a transaction holds a lock: {lock:?}"),
                Some(BackupReply::Locked(Bytes::copy_from_slice(&lock.key))),
            ),
            Some(Detail::RegionError(moved)) => {
                (format!("store {store_id}: {}", moved.message), None)
            }
            detail => {
                let reason = match detail {
                    Some(detail) if error.msg.is_empty() => format!("store {store_id}: {detail:?}"),
                    _ => format!("store {store_id}: {}", error.msg),
                };
                (reason.clone(), Some(BackupReply::Failed(reason)))
            }
        };
        self.pass.last_failure = reason;
        reply
    }
}

fn send(
    stores: Arc<StoreChannels>,
    store_id: u64,
    request: BackupRequest,
    limit: Duration,
) -> BoxStream<'static, Result<BackupResponse, String>> {
    let next = move |mut responses: Streaming<BackupResponse>| async move {
        let response = in_time(limit, responses.message()).await?;
        Ok::<_, String>(response.map(|response| (response, responses)))
    };
    let opening = async move {
        let channel = stores.of(store_id).await;
        let mut client = BackupClient::new(channel.map_err(|error| error.to_string())?);
        let responses = in_time(limit, client.backup(request)).await?.into_inner();
        Ok::<_, String>(stream::try_unfold(responses, next).boxed())
    };
    opening.try_flatten_stream().boxed()
}

async fn in_time<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, String> {
    match timeout(limit, call).await {
        Ok(result) => result.map_err(|status| describe(&status)),
        Err(_) => Err(format!(
            "no response for {} s; another snapshot may occupy its backup threads",
            limit.as_secs()
        )),
    }
}

/// The template of a request for the changes in `(after, until]` that discards them. `after` must not be zero, which omits deletions.
pub(crate) fn incremental_backup(cluster_id: u64, after: Ts, until: Ts) -> BackupRequest {
    BackupRequest {
        cluster_id,
        start_version: after.get(),
        end_version: until.get(),
        storage_backend: Some(StorageBackend {
            backend: Some(Backend::Noop(Noop {})),
        }),
        cipher_info: Some(CipherInfo {
            cipher_type: EncryptionMethod::Plaintext.into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Completes a request with ascending ranges. Returns `None` if there are none, because that would mean all keys.
pub(crate) fn with_ranges(
    template: BackupRequest,
    sub_ranges: Vec<KeyRange>,
) -> Option<BackupRequest> {
    Some(BackupRequest {
        start_key: sub_ranges.first()?.start_key.clone(),
        end_key: sub_ranges.last()?.end_key.clone(),
        sub_ranges,
        ..template
    })
}
