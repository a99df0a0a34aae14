//! A counting proxy for PD and its etcd. Each client has a port of its own, which the lists of members name first.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1;
use pitr_proto::etcdserverpb::MemberListResponse;
use pitr_proto::pdpb::GetMembersResponse;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::sync::OnceCell;

use crate::cluster::Cluster;
use crate::counts::{self, Count};
use crate::wire::{self, Request, Response};
use crate::{Result, pd, restore};

pub async fn start(cluster: Arc<Cluster>, client: u64, port: u16) -> Result<()> {
    let accept = move || {
        cluster.counts.add_connection("pd", client);
        let connection = Arc::new(Connection {
            cluster: cluster.clone(),
            client,
            port,
            upstream: OnceCell::new(),
        });
        move |request| connection.clone().forward(request)
    };
    wire::listen(port, accept).await.map(drop)
}

struct Connection {
    cluster: Arc<Cluster>,
    client: u64,
    port: u16,
    upstream: OnceCell<pd::Channel>,
}

impl Connection {
    async fn forward(self: Arc<Self>, request: Request) -> Result<Response> {
        let is_etcd = request.uri().path().starts_with("/etcdserverpb.");
        let method = counts::method(&request);
        let count =
            self.cluster
                .counts
                .of(if is_etcd { "etcd" } else { "pd" }, self.client, &method);

        let response = match method.as_str() {
            "ScatterRegion" | "GetOperator" => {
                restore::schedule(&method, count.request(request)).await?
            }
            _ => self.send(count.request(request)).await?,
        };
        let is_inspected = matches!(
            method.as_str(),
            "GetMembers"
                | "MemberList"
                | "ScanRegions"
                | "BatchScanRegions"
                | "GetRegion"
                | "GetRegionByID"
        ) || method.starts_with("/pd/api/v1/region");
        if !is_inspected {
            return Ok(count.response(response));
        }

        let (head, body) = response.into_parts();
        if head.headers.contains_key("grpc-status") {
            return Ok(Response::from_parts(head, body));
        }
        let collected = body.collect().await?;
        let trailers = collected.trailers().cloned().map(Frame::trailers);
        let data = self.inspect(&method, collected.to_bytes(), &count)?;
        let frames = [Frame::data(data)].into_iter().chain(trailers).map(Ok);
        Ok(count.response(Response::from_parts(
            head,
            StreamBody::new(stream::iter(frames)).boxed_unsync(),
        )))
    }

    async fn send(&self, request: Request) -> Result<Response> {
        let port = self.cluster.config.pd_port;
        let response = if wire::is_grpc(&request) {
            let channel = self.upstream.get_or_try_init(|| pd::channel(port)).await?;
            channel.clone().send_request(request).await?
        } else {
            let (mut sender, connection) = http1::handshake(wire::connect(port).await?).await?;
            tokio::spawn(connection);
            sender.send_request(request).await?
        };
        Ok(response.map(wire::boxed))
    }

    /// Replaces the addresses of members, and counts regions.
    fn inspect(&self, method: &str, data: Bytes, count: &Count) -> Result<Bytes> {
        let Some(message) = data.get(wire::PREFIX_LEN..) else {
            return Ok(data);
        };
        let urls = [self.port, self.cluster.config.identity_port]
            .map(|port| format!("http://{}", wire::address(port)));

        let regions = match method {
            "GetMembers" => {
                let mut list = GetMembersResponse::decode(message)?;
                for member in list
                    .members
                    .iter_mut()
                    .chain(&mut list.leader)
                    .chain(&mut list.etcd_leader)
                {
                    member.client_urls = urls.to_vec();
                }
                return Ok(wire::encode(&list));
            }
            "MemberList" => {
                let mut list = MemberListResponse::decode(message)?;
                for member in &mut list.members {
                    member.client_ur_ls = urls.to_vec();
                }
                return Ok(wire::encode(&list));
            }
            _ if method.starts_with('/') => String::from_utf8_lossy(message)
                .matches("\"start_key\"")
                .count() as u64,
            _ => count_regions(message)?,
        };
        count.regions.fetch_add(regions, Relaxed);
        Ok(data)
    }
}

/// All responses with regions have them in field 2.
fn count_regions(mut message: &[u8]) -> Result<u64> {
    let mut regions = 0;
    while !message.is_empty() {
        let (field, kind) = decode_key(&mut message)?;
        skip_field(kind, field, &mut message, DecodeContext::default())?;
        regions += u64::from(field == 2);
    }
    Ok(regions)
}
