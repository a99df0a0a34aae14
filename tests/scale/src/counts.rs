//! Counts requests, bytes and connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde::Serialize;

use crate::wire::{self, Body, Request, Response};

#[derive(Default, Serialize)]
pub struct Count {
    /// Each message of a stream is one.
    pub requests: AtomicU64,
    /// Of the bodies, in both directions.
    pub bytes: AtomicU64,
    pub connections: AtomicU64,
    /// That PD has listed.
    pub regions: AtomicU64,
}

/// The server, the number of the client or of the store, and the method.
type Key = (&'static str, u64, String);

#[derive(Default)]
pub struct Counts(Mutex<BTreeMap<Key, Arc<Count>>>);

impl Counts {
    pub fn of(&self, server: &'static str, number: u64, method: &str) -> Arc<Count> {
        self.0
            .lock()
            .entry((server, number, method.to_owned()))
            .or_default()
            .clone()
    }

    pub fn add_connection(&self, server: &'static str, number: u64) {
        self.of(server, number, "")
            .connections
            .fetch_add(1, Relaxed);
    }

    pub fn to_json(&self) -> serde_json::Value {
        let counts = self.0.lock();
        counts
            .iter()
            .map(|(key, count)| serde_json::json!([key, **count]))
            .collect()
    }
}

impl Count {
    pub fn request(self: &Arc<Self>, request: Request) -> Request {
        if !wire::is_grpc(&request) {
            self.requests.fetch_add(1, Relaxed);
            return request.map(|body| self.observe(body, |_| {}));
        }

        let count = self.clone();
        let mut prefix = Vec::new();
        let mut remaining = 0;
        let count_messages = move |mut data: &[u8]| {
            while let Some(first) = data.first() {
                let skipped = data.len().min(remaining);
                remaining -= skipped;
                if skipped == 0 {
                    prefix.push(*first);
                }
                data = &data[skipped.max(1)..];

                if let Some(length) = wire::framed_len(&prefix) {
                    count.requests.fetch_add(1, Relaxed);
                    remaining = length - wire::PREFIX_LEN;
                    prefix.clear();
                }
            }
        };
        request.map(|body| self.observe(body, count_messages))
    }

    pub fn response(self: &Arc<Self>, response: Response) -> Response {
        response.map(|body| self.observe(body, |_| {}))
    }

    fn observe(
        self: &Arc<Self>,
        body: Body,
        mut inspect: impl FnMut(&[u8]) + Send + 'static,
    ) -> Body {
        let count = self.clone();
        let counted = body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                count.bytes.fetch_add(data.len() as u64, Relaxed);
                inspect(data);
            }
            frame
        });
        counted.boxed_unsync()
    }
}

/// The name of a gRPC method, or an HTTP path without its numbers.
pub fn method(request: &Request) -> String {
    let path = request.uri().path();
    if wire::is_grpc(request) {
        return path.rsplit('/').next().unwrap_or(path).to_owned();
    }
    let parts: Vec<_> = path
        .split('/')
        .filter(|part| part.parse::<u64>().is_err())
        .collect();
    parts.join("/")
}
