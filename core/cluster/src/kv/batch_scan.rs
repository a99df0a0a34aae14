//! Confirms with one request that many regions of a store have no records of transactions.
//!
//! `BatchCommands` carries the same `RawScan` requests that would otherwise be sent one by one. Only an empty result counts; after
//! any other, the caller reads the region in the ordinary way. The messages are declared here, because a new variant in the generated
//! enums would break the users of `pitr-proto`.

use pitr_proto::kvrpcpb::{Context, RawScanRequest, RawScanResponse};
use prost::Message;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::region_call::context_of;
use super::scan::KvClient;
use super::visit::Part;
use crate::stores::{CALL_TIMEOUT, MAX_MESSAGE};

const COLUMN_FAMILIES: [&str; 2] = ["lock", "write"];

/// `tikvpb.BatchCommandsRequest`.
#[derive(Clone, PartialEq, Message)]
struct BatchRequest {
    #[prost(message, repeated, tag = "1")]
    requests: Vec<Command>,
    #[prost(uint64, repeated, tag = "2")]
    request_ids: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Command {
    #[prost(message, optional, tag = "19")]
    raw_scan: Option<RawScanRequest>,
}

/// `tikvpb.BatchCommandsResponse`. A store answers in any order, and in any number of messages.
#[derive(Clone, PartialEq, Message)]
struct BatchResponse {
    #[prost(message, repeated, tag = "1")]
    responses: Vec<Reply>,
    #[prost(uint64, repeated, tag = "2")]
    request_ids: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct Reply {
    /// Absent if the server does not know the command.
    #[prost(message, optional, tag = "19")]
    raw_scan: Option<RawScanResponse>,
}

/// For each request ID, whether its scan has succeeded and found nothing.
struct EmptyScans(Vec<bool>);

impl EmptyScans {
    fn new(parts: usize) -> Self {
        EmptyScans(vec![false; parts * COLUMN_FAMILIES.len()])
    }

    fn add(&mut self, response: BatchResponse) {
        for (id, reply) in response.request_ids.into_iter().zip(response.responses) {
            if let (Some(is_empty), Some(scan)) = (self.0.get_mut(id as usize), reply.raw_scan) {
                *is_empty = scan.region_error.is_none() && scan.kvs.is_empty();
            }
        }
    }

    fn by_part(&self) -> Vec<bool> {
        let parts = self.0.chunks(COLUMN_FAMILIES.len());
        parts.map(|scans| !scans.contains(&false)).collect()
    }
}

impl KvClient {
    /// Returns for each part whether its leader has confirmed that it has no lock and no write record. All must have the same leader.
    pub(super) async fn confirm_empty(&self, parts: &[Part]) -> Vec<bool> {
        let mut scans = EmptyScans::new(parts.len());
        let store_id = parts.first().map_or(0, |part| part.region.leader_store());
        if let Ok(channel) = self.stores.of(store_id).await {
            let ended = timeout(CALL_TIMEOUT, send(channel, request(parts), &mut scans)).await;
            if !matches!(ended, Ok(Ok(()))) {
                tracing::debug!(store_id, ?ended, "a batch of scans has failed");
            }
        }
        scans.by_part()
    }
}

fn request(parts: &[Part]) -> BatchRequest {
    let mut requests = Vec::with_capacity(parts.len() * COLUMN_FAMILIES.len());
    for part in parts {
        for cf in COLUMN_FAMILIES {
            let raw_scan = Some(RawScanRequest {
                context: Some(Context {
                    not_fill_cache: true,
                    ..context_of(&part.region)
                }),
                start_key: part.range.start.clone(),
                end_key: part.range.end.clone(),
                limit: 1,
                key_only: true,
                cf: cf.to_owned(),
                ..Default::default()
            });
            requests.push(Command { raw_scan });
        }
    }
    BatchRequest {
        request_ids: (0..requests.len() as u64).collect(),
        requests,
    }
}

/// Sends one message and closes its side of the stream. The store closes the other after its last response.
async fn send(
    channel: Channel,
    request: BatchRequest,
    scans: &mut EmptyScans,
) -> Result<(), Status> {
    let mut client = Grpc::new(channel).max_decoding_message_size(MAX_MESSAGE);
    let not_ready = |error| Status::unknown(format!("the connection is not ready: {error}"));
    client.ready().await.map_err(not_ready)?;

    let path = PathAndQuery::from_static("/tikvpb.Tikv/BatchCommands");
    let codec = ProstCodec::<BatchRequest, BatchResponse>::default();
    let mut responses = client
        .server_streaming(Request::new(request), path, codec)
        .await?
        .into_inner();
    while let Some(response) = responses.message().await? {
        scans.add(response);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pitr_proto::kvrpcpb::KvPair;

    use super::*;

    #[test]
    fn a_part_is_empty_only_if_both_of_its_scans_have_succeeded_without_a_record() {
        let empty = || Some(RawScanResponse::default());
        let record = Some(RawScanResponse {
            kvs: vec![KvPair::default()],
            ..Default::default()
        });
        let moved = Some(RawScanResponse {
            region_error: Some(Default::default()),
            ..Default::default()
        });

        // The fourth part gets an unknown response, and the fifth only one.
        let messages = [
            vec![(9, empty()), (1, empty()), (2, empty()), (3, record)],
            vec![(4, moved), (5, empty()), (6, None), (7, empty())],
            vec![(0, empty()), (99, empty())],
        ];
        let mut scans = EmptyScans::new(5);
        for message in messages {
            let (request_ids, responses) = message
                .into_iter()
                .map(|(id, raw_scan): (u64, _)| (id, Reply { raw_scan }))
                .unzip();
            let response = BatchResponse {
                responses,
                request_ids,
            };
            scans.add(BatchResponse::decode(&response.encode_to_vec()[..]).unwrap());
        }
        assert_eq!(scans.by_part(), [true, false, false, false, false]);
    }
}
