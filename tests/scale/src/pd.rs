//! The calls of the stores at PD and its etcd. They bypass the fronts, so they are not counted.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http2;
use hyper_util::rt::TokioExecutor;
use pitr_format::key::prefix_end;
use pitr_proto::{etcdserverpb as etcd, metapb, mvccpb, pdpb};
use prost::Message;

use crate::Result;
use crate::regions::Region;
use crate::store::unix_seconds;
use crate::wire::{self, Body};

pub type Channel = http2::SendRequest<Body>;

/// PD only has to see free space.
const CAPACITY: u64 = 1 << 44;

pub async fn channel(port: u16) -> Result<Channel> {
    let (sender, connection) =
        http2::handshake(TokioExecutor::new(), wire::connect(port).await?).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// The start of every response of PD.
#[derive(Message)]
struct Acknowledgement {
    #[prost(message, optional, tag = "1")]
    header: Option<pdpb::ResponseHeader>,
}

pub struct Pd {
    channel: Channel,
    port: u16,
    cluster_id: u64,
}

impl Pd {
    pub async fn connect(port: u16) -> Result<Self> {
        let mut pd = Pd {
            channel: channel(port).await?,
            port,
            cluster_id: 0,
        };
        let members: pdpb::GetMembersResponse = pd
            .call("pdpb.PD/GetMembers", &pdpb::GetMembersRequest::default())
            .await?;
        pd.cluster_id = members.header.unwrap_or_default().cluster_id;
        Ok(pd)
    }

    fn header(&self) -> Option<pdpb::RequestHeader> {
        Some(pdpb::RequestHeader {
            cluster_id: self.cluster_id,
            ..Default::default()
        })
    }

    async fn send(&self, method: &str, body: Body) -> Result<Body> {
        let request = hyper::Request::post(format!("http://{}/{method}", wire::address(self.port)))
            .header("content-type", wire::GRPC)
            .header("te", "trailers")
            .body(body)?;
        let response = self.channel.clone().send_request(request).await?;
        match response.headers().get("grpc-message") {
            // PD reports the end of a stream of heartbeats as an error.
            Some(message) if !message.is_empty() && message != "EOF" => {
                Err(format!("{method} failed: {message:?}").into())
            }
            _ => Ok(wire::boxed(response.into_body())),
        }
    }

    pub async fn call<M: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M> {
        let body = self.send(method, wire::full(wire::encode(request))).await?;
        // Reading to the end avoids a reset of the stream.
        wire::read(wire::full(body.collect().await?.to_bytes())).await
    }

    async fn submit(&self, method: &str, request: &impl Message) -> Result<()> {
        let response: Acknowledgement = self.call(method, request).await?;
        match response.header.and_then(|header| header.error) {
            Some(error) => Err(format!("{method} failed: {}", error.message).into()),
            None => Ok(()),
        }
    }

    pub async fn tso(&self) -> Result<u64> {
        let request = pdpb::TsoRequest {
            header: self.header(),
            count: 1,
            ..Default::default()
        };
        let response: pdpb::TsoResponse = self.call("pdpb.PD/Tso", &request).await?;
        let time = response.timestamp.ok_or("PD returned no timestamp")?;
        Ok(((time.physical << 18) + time.logical) as u64)
    }

    pub async fn bootstrap(&self, store: metapb::Store, first: &Region) -> Result<()> {
        let region = metapb::Region {
            id: first.id,
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            peers: vec![first.leader_peer()],
            ..Default::default()
        };
        let request = pdpb::BootstrapRequest {
            header: self.header(),
            store: Some(store),
            region: Some(region),
        };
        self.submit("pdpb.PD/Bootstrap", &request).await
    }

    pub async fn put_store(&self, store: metapb::Store) -> Result<()> {
        let request = pdpb::PutStoreRequest {
            header: self.header(),
            store: Some(store),
        };
        self.submit("pdpb.PD/PutStore", &request).await
    }

    pub async fn store_heartbeat(
        &self,
        store_id: u64,
        started: u64,
        region_count: u32,
    ) -> Result<()> {
        let now = unix_seconds();
        let stats = pdpb::StoreStats {
            store_id,
            capacity: CAPACITY,
            available: CAPACITY,
            region_count,
            start_time: started as u32,
            interval: Some(pdpb::TimeInterval {
                start_timestamp: now - 10,
                end_timestamp: now,
            }),
            ..Default::default()
        };
        let request = pdpb::StoreHeartbeatRequest {
            header: self.header(),
            stats: Some(stats),
        };
        self.submit("pdpb.PD/StoreHeartbeat", &request).await
    }

    /// Returns when PD has read all heartbeats.
    pub async fn region_heartbeats(&self, regions: Vec<Arc<Region>>) -> Result<()> {
        let header = self.header();
        let heartbeats = stream::iter(regions).map(move |region| {
            let heartbeat = pdpb::RegionHeartbeatRequest {
                header: header.clone(),
                region: Some(region.meta()),
                leader: Some(region.leader_peer()),
                approximate_size: 96 << 20,
                approximate_keys: 960_000,
                term: region.term,
                ..Default::default()
            };
            wire::encode(&heartbeat)
        });
        let frames = heartbeats
            .chunks(256)
            .map(|batch| Ok(Frame::data(Bytes::from(batch.concat()))));

        let responses = self
            .send(
                "pdpb.PD/RegionHeartbeat",
                StreamBody::new(frames).boxed_unsync(),
            )
            .await?;
        responses.collect().await.map(drop)
    }

    pub async fn list(&self, prefix: &str) -> Result<Vec<mvccpb::KeyValue>> {
        let range_end = prefix_end(prefix.as_bytes()).unwrap_or_default().into();
        self.range(prefix, range_end).await
    }

    pub async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        Ok(self
            .range(key, Bytes::new())
            .await?
            .pop()
            .map(|found| found.value))
    }

    async fn range(&self, key: &str, range_end: Bytes) -> Result<Vec<mvccpb::KeyValue>> {
        let request = etcd::RangeRequest {
            key: key.to_owned().into(),
            range_end,
            ..Default::default()
        };
        let response: etcd::RangeResponse = self.call("etcdserverpb.KV/Range", &request).await?;
        Ok(response.kvs)
    }

    pub async fn put(&self, key: String, value: Bytes, lease: i64) -> Result<()> {
        let request = etcd::PutRequest {
            key: key.into(),
            value,
            lease,
            prev_kv: false,
        };
        self.call("etcdserverpb.KV/Put", &request).await
    }
}
