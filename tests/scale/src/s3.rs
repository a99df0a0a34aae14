//! One bucket of S3 in memory. It counts requests by access key, which is the number of the client, and checks no signature.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::http::request::Parts;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;

use crate::Result;
use crate::cluster::Cluster;
use crate::wire::{self, Request, Response};

const PAGE_KEYS: usize = 1000;

type Query = HashMap<String, String>;

#[derive(Clone)]
struct Object {
    data: Bytes,
    etag: String,
    modified: jiff::Timestamp,
}

#[derive(Default)]
pub struct Bucket {
    objects: Mutex<BTreeMap<String, Object>>,
    /// The parts of unfinished uploads, by key and number.
    uploads: Mutex<HashMap<String, BTreeMap<u32, Bytes>>>,
    versions: AtomicU64,
}

pub async fn start(cluster: Arc<Cluster>) -> Result<()> {
    let port = cluster.config.storage_port;
    let accept = move || {
        let cluster = cluster.clone();
        let is_counted = AtomicBool::new(false);
        move |request: Request| {
            let credential = wire::header(&request, "authorization")
                .and_then(|value| between(value, "Credential=", "/").next());
            let client = credential.and_then(|key| key.parse().ok()).unwrap_or(1);
            if !is_counted.swap(true, Relaxed) {
                cluster.counts.add_connection("storage", client);
            }
            serve(cluster.clone(), client, request)
        }
    };
    wire::listen(port, accept).await.map(drop)
}

fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start)
        .skip(1)
        .filter_map(move |rest| Some(rest.split_once(end)?.0))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn error(status: u16, code: &str) -> Result<Response> {
    wire::page(status, format!("<Error><Code>{code}</Code></Error>"))
}

fn tagged(etag: &str, body: &'static str) -> Result<Response> {
    Ok(hyper::Response::builder()
        .header("etag", etag)
        .body(wire::full(body))?)
}

async fn serve(cluster: Arc<Cluster>, client: u64, request: Request) -> Result<Response> {
    let pairs = request
        .uri()
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.is_empty());
    let query: Query = pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (name.to_owned(), decode(value)))
        .collect();
    let method = if query.contains_key("list-type") {
        "LIST"
    } else {
        request.method().as_str()
    };
    let count = cluster.counts.of("storage", client, method);

    let (head, body) = count.request(request).into_parts();
    let data = body.collect().await?.to_bytes();
    cluster.delay().await;
    Ok(count.response(cluster.bucket.respond(&head, &query, data)?))
}

impl Bucket {
    fn new_object(&self, data: Bytes) -> Object {
        let etag = format!("\"{:x}\"", self.versions.fetch_add(1, Relaxed));
        Object {
            data,
            etag,
            modified: jiff::Timestamp::now(),
        }
    }

    pub fn put(&self, key: String, data: Bytes) {
        self.objects.lock().insert(key, self.new_object(data));
    }

    fn respond(&self, head: &Parts, query: &Query, data: Bytes) -> Result<Response> {
        let key = decode(head.uri.path().splitn(3, '/').nth(2).unwrap_or_default());
        match head.method.as_str() {
            "GET" if query.contains_key("list-type") => self.list(query),
            "GET" | "HEAD" if !key.is_empty() => self.get(head, &key),
            "PUT" if query.contains_key("partNumber") => {
                self.uploads
                    .lock()
                    .entry(key)
                    .or_default()
                    .insert(query["partNumber"].parse()?, data);
                tagged("\"part\"", "")
            }
            "PUT" if !head.headers.contains_key("x-amz-copy-source") => {
                self.put_if(head, key, data, "")
            }
            "POST" if query.contains_key("uploads") => {
                wire::page(200, "<Result><UploadId>1</UploadId></Result>")
            }
            "POST" if query.contains_key("uploadId") => {
                let parts: Vec<_> = self
                    .uploads
                    .lock()
                    .remove(&key)
                    .unwrap_or_default()
                    .into_values()
                    .collect();
                self.put_if(
                    head,
                    key,
                    parts.concat().into(),
                    "<Result><ETag>\"whole\"</ETag></Result>",
                )
            }
            "POST" if query.contains_key("delete") => {
                let mut deleted = String::new();
                for key in between(std::str::from_utf8(&data)?, "<Key>", "</Key>") {
                    self.objects.lock().remove(key);
                    write!(deleted, "<Deleted><Key>{key}</Key></Deleted>")?;
                }
                wire::page(200, format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            "DELETE" => {
                self.objects.lock().remove(&key);
                wire::page(204, "")
            }
            // The settings of the bucket.
            _ => error(403, "AccessDenied"),
        }
    }

    fn put_if(
        &self,
        head: &Parts,
        key: String,
        data: Bytes,
        body: &'static str,
    ) -> Result<Response> {
        let mut objects = self.objects.lock();
        let current = objects.get(&key).map(|object| object.etag.as_bytes());
        let is_taken = head.headers.contains_key("if-none-match") && current.is_some();
        let has_changed = head
            .headers
            .get("if-match")
            .is_some_and(|etag| Some(etag.as_bytes()) != current);
        if is_taken || has_changed {
            return error(412, "PreconditionFailed");
        }

        let object = self.new_object(data);
        let response = tagged(&object.etag, body);
        objects.insert(key, object);
        response
    }

    fn get(&self, head: &Parts, key: &str) -> Result<Response> {
        let Some(Object {
            mut data,
            etag,
            modified,
        }) = self.objects.lock().get(key).cloned()
        else {
            return error(404, "NoSuchKey");
        };
        let modified = modified.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
        let mut response = hyper::Response::builder()
            .header("etag", etag)
            .header("last-modified", modified);

        if let Some(range) = head.headers.get("range") {
            let size = data.len();
            let (start, end) = match range
                .to_str()?
                .trim_start_matches("bytes=")
                .split_once('-')
                .ok_or("invalid range")?
            {
                ("", suffix) => (size.saturating_sub(suffix.parse()?), size),
                (start, "") => (start.parse()?, size),
                (start, last) => (
                    start.parse()?,
                    size.min(last.parse::<usize>()?.saturating_add(1)),
                ),
            };
            if start >= end {
                return error(416, "InvalidRange");
            }
            response = response
                .status(206)
                .header("content-range", format!("bytes {start}-{}/{size}", end - 1));
            data = data.slice(start..end);
        }
        Ok(response
            .header("content-length", data.len())
            .body(wire::full(data))?)
    }

    fn list(&self, query: &Query) -> Result<Response> {
        let parameter = |name: &str| query.get(name).map(String::as_str);
        let prefix = parameter("prefix").unwrap_or_default();
        let limit = parameter("max-keys")
            .map_or(Ok(PAGE_KEYS), str::parse)?
            .min(PAGE_KEYS);
        let mut after = parameter("continuation-token")
            .or(parameter("start-after"))
            .unwrap_or_default()
            .to_owned();

        let objects = self.objects.lock();
        let mut entries = String::new();
        for listed in 0.. {
            let start = if after.as_str() < prefix {
                Bound::Included(prefix)
            } else {
                Bound::Excluded(after.as_str())
            };
            let next = objects.range::<str, _>((start, Bound::Unbounded)).next();
            let Some((key, object)) = next.filter(|(key, _)| key.starts_with(prefix)) else {
                break;
            };
            if listed == limit {
                write!(
                    entries,
                    "<IsTruncated>true</IsTruncated><NextContinuationToken>{after}</NextContinuationToken>"
                )?;
                break;
            }

            if let Some(slash) = key[prefix.len()..]
                .find('/')
                .filter(|_| parameter("delimiter").is_some())
            {
                let folder = &key[..=prefix.len() + slash];
                write!(
                    entries,
                    "<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"
                )?;
                after = format!("{folder}\u{ff}");
            } else {
                let Object {
                    data,
                    etag,
                    modified,
                } = object;
                let size = data.len();
                write!(
                    entries,
                    "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>{etag}</ETag><LastModified>{modified}</LastModified></Contents>"
                )?;
                after.clone_from(key);
            }
        }
        wire::page(
            200,
            format!("<ListBucketResult>{entries}</ListBucketResult>"),
        )
    }
}
