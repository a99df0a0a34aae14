//! The call between `restore point` and a worker: one gRPC stream in each direction, which lasts as long as the worker takes part.
//!
//! The partitions are taken in PD. The call carries only what PD must not have or cannot know: credentials, progress and failures. An incompatible change needs a new [`METHOD`].

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::{Buf, BufMut};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use pitr_cluster::net::{describe, store_channel};
use pitr_cluster::tls::Security;
use pitr_failure::chain;
use pitr_format::digest::ScanDigest;
use pitr_reader::CheckedState;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use crate::ledger::Done;
use crate::proof::Method;
use crate::stalls::Stall;

pub(super) const SERVICE: &str = "tikv_pitr.RestoreWorker";
pub(super) const METHOD: &str = "/tikv_pitr.RestoreWorker/Help";
/// The messages that wait for the connection before their sender has to.
const QUEUED_MESSAGES: usize = 32;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The partitions of a worker stay taken for this long if both sides die.
pub(super) const LEASE_TTL: Duration = Duration::from_secs(60);
/// A peer that sends nothing for this long counts as dead.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

/// What a worker needs besides the plan in PD. It has no `Debug`, because it contains credentials.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The name under which the command is registered in PD.
    pub registration: String,
    /// The archive, as an encoded `StorageBackend`.
    pub backend: Vec<u8>,
    /// Whether the stores can fetch the files of the snapshot themselves.
    pub stores_fetch: bool,
    /// The encoded `CipherInfo` with which they do.
    pub snapshot_cipher: Option<Vec<u8>>,
    /// The result of [`fingerprint`].
    pub fingerprint: String,
    pub accept_gaps: bool,
    pub accept_destroyed: bool,
    pub verification: Method,
    pub region_bytes: Option<u64>,
    /// The limit of the whole restore when it began, which determines the size of batches.
    pub rate_limit: u64,
    /// The lease under which the worker takes partitions. The worker renews it, and both sides end it with the call.
    pub lease: i64,
    /// The most partitions that it takes at once. Otherwise the first worker would take all of a small restore.
    pub max_taken: usize,
    /// The partitions of an earlier run that it reads back.
    pub verifies: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToWorker {
    Start(Box<Start>),
    /// With the worker's share of the rate limit.
    Heartbeat {
        rate: u64,
    },
    /// The reply to [`FromWorker::Ready`].
    MayWrite,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum FromWorker {
    Hello {
        cluster_id: u64,
    },
    /// With the warnings about stores that block its writes, by subject.
    Heartbeat {
        stalls: BTreeMap<String, Stall>,
    },
    /// The target no longer has this partition of an earlier run, so it is in the backlog again.
    Reopened(usize),
    /// It has taken these partitions, or found none free. The first such message follows all of [`Start::verifies`].
    Took(Vec<usize>),
    /// It has read its first partitions, and waits before it writes.
    Ready,
    /// The partition was written, read back without a difference, and recorded in PD.
    Proven {
        partition: usize,
        done: Box<Done>,
        has_r_keys: bool,
    },
    /// The backlog is empty.
    Finished,
    /// With `is_about_data`, other workers would fail in the same way.
    Failed {
        reason: String,
        is_about_data: bool,
    },
}

/// Identifies the data that a plan reads. The same URL can lead to other objects on another machine, or after a compaction.
pub(super) fn fingerprint(plan: &CheckedState) -> String {
    let mut digest = ScanDigest::default();
    for slice in plan.slices.reads.iter().flat_map(|read| read.slices) {
        digest.add(slice.object.as_bytes(), &slice.info.sha256);
    }
    for file in plan.base.iter().flat_map(|base| base.files.iter()) {
        digest.add(file.name.as_bytes(), &file.sha256);
    }
    hex::encode(digest.to_bytes())
}

/// A stream of the sent messages and of heartbeats. It ends when the sender is dropped.
pub(super) fn outbound<T: Send + 'static>(
    heartbeat: impl Fn() -> T + Send + 'static,
) -> (mpsc::Sender<T>, BoxStream<'static, T>) {
    let (sender, mut receiver) = mpsc::channel(QUEUED_MESSAGES);
    let mut ticks = interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let messages = stream::poll_fn(move |context| {
        let message = receiver.poll_recv(context);
        if message.is_ready() {
            return message;
        }
        ticks.poll_tick(context).map(|_| Some(heartbeat()))
    });
    (sender, messages.boxed())
}

/// The next message, or why there will be none.
pub(super) async fn receive<T>(inbound: &mut Streaming<T>) -> Result<T, String> {
    let message = in_time(inbound.message()).await?;
    message.ok_or_else(|| "the connection was closed".to_owned())
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, String> {
    match timeout(PEER_TIMEOUT, call).await {
        Ok(result) => result.map_err(|status| describe(&status)),
        Err(_) => Err(format!("no response within {PEER_TIMEOUT:?}")),
    }
}

/// Calls a worker when the result is first polled. Its last item is an error.
pub(super) fn call(
    security: &Security,
    address: &str,
    outbound: BoxStream<'static, ToWorker>,
) -> BoxStream<'static, Result<FromWorker, String>> {
    let channel = store_channel(security, address);
    stream::once(connect(channel.map_err(|error| chain(&error)), outbound))
        .map_ok(|inbound| {
            stream::try_unfold(inbound, |mut inbound| async move {
                Ok(Some((receive(&mut inbound).await?, inbound)))
            })
        })
        .try_flatten()
        .boxed()
}

fn connect(
    channel: Result<Channel, String>,
    outbound: impl Stream<Item = ToWorker> + Send + 'static,
) -> BoxFuture<'static, Result<Streaming<FromWorker>, String>> {
    Box::pin(async move {
        let mut client = tonic::client::Grpc::new(channel?);
        client.ready().await.map_err(|error| chain(&error))?;
        let path = PathAndQuery::from_static(METHOD);
        let response = client.streaming(Request::new(outbound), path, Json::new());
        Ok(in_time(response).await?.into_inner())
    })
}

/// The codec of a peer that sends `Out` and receives `In`.
pub(super) struct Json<Out, In>(PhantomData<fn(Out) -> In>);

impl<Out, In> Json<Out, In> {
    pub fn new() -> Self {
        Json(PhantomData)
    }
}

impl<Out: Serialize + Send + 'static, In: DeserializeOwned + Send + 'static> Codec
    for Json<Out, In>
{
    type Encode = Out;
    type Decode = In;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::new()
    }

    fn decoder(&mut self) -> Self {
        Self::new()
    }
}

impl<Out: Serialize, In> Encoder for Json<Out, In> {
    type Item = Out;
    type Error = Status;

    fn encode(&mut self, item: Out, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        serde_json::to_writer(buffer.writer(), &item)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

impl<Out, In: DeserializeOwned> Decoder for Json<Out, In> {
    type Item = In;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<In>, Status> {
        let message = serde_json::from_slice(&buffer.copy_to_bytes(buffer.remaining()));
        message.map(Some).map_err(|_| {
            Status::invalid_argument(
                "unknown message; run the same version of tikv-pitr on both sides",
            )
        })
    }
}
