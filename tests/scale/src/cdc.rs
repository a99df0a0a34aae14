//! The change stream: empty initial scans, the writes of clients, and a resolved ts each second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_proto::cdcpb::change_data_request::Request;
use pitr_proto::cdcpb::event::{self, Entries, LogType, Row};
use pitr_proto::cdcpb::{self, ChangeDataEvent, ChangeDataRequest, Event, ResolvedTs};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::Result;
use crate::cluster::{Cluster, VALUE};
use crate::store::unix_seconds;
use crate::wire::{self, Body, Messages, Response};

pub fn feed(cluster: Arc<Cluster>, store: u64, requests: Body) -> Response {
    let (events, receiver) = mpsc::channel(1024);
    let feed = Feed {
        cluster,
        store,
        events,
        subscribed: HashMap::new(),
    };
    // It fails when the sidecar disconnects.
    tokio::spawn(feed.run(Messages::new(requests)));
    wire::reply_channel(receiver)
}

struct Feed {
    cluster: Arc<Cluster>,
    store: u64,
    events: mpsc::Sender<Bytes>,
    /// The IDs of the requests, by region.
    subscribed: HashMap<u64, Vec<u64>>,
}

fn rows(entries: Vec<Row>) -> event::Event {
    event::Event::Entries(Entries { entries })
}

impl Feed {
    async fn run(mut self, mut requests: Messages) -> Result<()> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                request = requests.next() => match request? {
                    Some(request) => self.handle(request).await?,
                    None => return Ok(()),
                },
                _ = ticks.tick() => self.advance().await?,
            }
        }
    }

    async fn send(&self, region_id: u64, request_id: u64, event: event::Event) -> Result<()> {
        let events = vec![Event {
            region_id,
            request_id,
            index: 0,
            event: Some(event),
        }];
        Ok(self
            .events
            .send(wire::encode(&ChangeDataEvent {
                events,
                resolved_ts: None,
            }))
            .await?)
    }

    async fn handle(&mut self, request: ChangeDataRequest) -> Result<()> {
        let requests = self.subscribed.entry(request.region_id).or_default();
        requests.retain(|id| *id != request.request_id);
        if let Some(Request::Deregister(_)) = request.request {
            return Ok(());
        }

        let version = request.region_epoch.unwrap_or_default().version;
        let checked = self
            .cluster
            .regions
            .read()
            .check(self.store, request.region_id, version);
        let event = match checked {
            Ok(_) => {
                requests.push(request.request_id);
                rows(vec![Row {
                    r#type: LogType::Initialized.into(),
                    ..Default::default()
                }])
            }
            Err(error) => event::Event::Error(cdcpb::Error {
                not_leader: error.not_leader,
                region_not_found: error.region_not_found,
                epoch_not_match: error.epoch_not_match,
                ..Default::default()
            }),
        };
        self.send(request.region_id, request.request_id, event)
            .await
    }

    async fn advance(&self) -> Result<()> {
        let ts = self.cluster.pd.tso().await?;
        for region in self.cluster.written_regions(self.store, unix_seconds()) {
            for request_id in self.subscribed.get(&region.id).into_iter().flatten() {
                let row = Row {
                    start_ts: ts - 1,
                    commit_ts: ts,
                    r#type: LogType::Committed.into(),
                    op_type: event::row::OpType::Put.into(),
                    key: region.key(),
                    value: VALUE.clone(),
                    ..Default::default()
                };
                self.send(region.id, *request_id, rows(vec![row])).await?;
            }
        }

        let mut by_request = HashMap::<u64, Vec<u64>>::new();
        for (region_id, requests) in &self.subscribed {
            for request_id in requests {
                by_request.entry(*request_id).or_default().push(*region_id);
            }
        }
        for (request_id, regions) in by_request {
            let resolved_ts = Some(ResolvedTs {
                regions,
                ts,
                request_id,
            });
            self.events
                .send(wire::encode(&ChangeDataEvent {
                    events: Vec::new(),
                    resolved_ts,
                }))
                .await?;
        }
        Ok(())
    }
}
