//! Reads pages over HTTP: the status of a running sidecar, for the verb `status`, and a store's
//! configuration.
//!
//! Whatever answers at the address may be anything: time and size are bounded, and what is not the
//! page that was asked for is a failure.

pub mod store_security;

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::uri::InvalidUri;
use axum::http::{HeaderMap, Method, Request, Response, StatusCode};
use flate2::bufread::MultiGzDecoder;
use hyper_util::client::legacy::{Client, Error as ClientError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use pitr_cluster::net::normalize;
use pitr_cluster::regions::ListError;
use pitr_cluster::tls::{Connector, Security};
use pitr_failure::{Code, Failure};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cluster::{Cluster, streamed_list};

/// Longest time for the whole exchange.
const PATIENCE: Duration = Duration::from_secs(3);
/// Largest answer that is read; a page has some hundred bytes a task.
const LARGEST: usize = 1 << 20;
/// Largest metrics of a store that are read: a TiKV has thousands of series.
const LARGEST_METRICS: usize = 64 << 20;
/// An overloaded store renders them slowly, and a seal proves nothing without them.
const METRICS_TIMEOUT: Duration = Duration::from_secs(30);
/// The pages that a client processes at a time. A new coordinator reads those of all stores at once, and a thread for each would take
/// the processors from the rest of the process.
const PROCESSING_THREADS: usize = 4;
/// How long a persistent client keeps an unused connection: far longer than between two audits of a store's regions.
const PERSISTENT_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The encoding of a compressed page.
pub(super) const GZIP: &str = "gzip";
/// The encoding of a page that is not compressed.
pub(super) const IDENTITY: &str = "identity";

/// Asks the sidecar at `address` (`host:port`) for its page.
pub async fn status<T: DeserializeOwned>(security: &Security, address: &str) -> Result<T, Failure> {
    let silent = |why: String| {
        Failure::new(
            Code::SidecarSilent,
            format!("the sidecar does not respond: {why}"),
        )
        .at(address)
    };
    let page = get(security, address, "/status.json").await;
    parse(&page.map_err(silent)?).map_err(silent)
}

/// The body of the page at `path`; else why there is none.
pub async fn get(security: &Security, address: &str, path: &str) -> Result<Bytes, String> {
    let client = PageClient::new(security);
    client.get((LARGEST, PATIENCE), address, path, GZIP).await
}

/// The metrics of the store with this status address; else why there are none.
pub async fn store_metrics(security: &Security, address: &str) -> Result<Bytes, String> {
    PageClient::new(security).store_metrics(address, GZIP).await
}

/// A JSON page of PD's API; `None` if PD does not give it.
pub async fn get_from_pd<T: DeserializeOwned>(cluster: &Cluster, path: &str) -> Option<T> {
    let address = cluster.pd.urls().into_iter().next()?;
    let page = get(cluster.pd.security(), &address, path).await.ok()?;
    serde_json::from_slice(&page).ok()
}

/// Changes something through PD's API. Its requests share their connections.
pub struct PdApi<'a> {
    cluster: &'a Cluster,
    client: PageClient,
}

impl<'a> PdApi<'a> {
    /// Connects with the first request.
    pub fn new(cluster: &'a Cluster) -> Self {
        let client = PageClient::new(cluster.pd.security());
        PdApi { cluster, client }
    }

    /// Sends a JSON document.
    pub async fn post(&self, path: &str, document: &Value) -> Result<Bytes, String> {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        self.send(request.body(document.to_string().into())).await
    }

    /// Any member of PD passes a request on to the leader.
    async fn send(&self, request: axum::http::Result<Request<Body>>) -> Result<Bytes, String> {
        let pd = &self.cluster.pd;
        let address = pd.urls().into_iter().next().unwrap_or_default();
        let answer = exchange(LARGEST, &self.client, &address, request);
        limited(PATIENCE, answer).await
    }
}

/// Passes a page of PD's API that lists regions to `parse` while it arrives. That runs on a blocking thread.
pub async fn region_list<T: Send + 'static>(
    cluster: &Cluster,
    path: &str,
    parse: impl FnOnce(&mut dyn Read) -> Result<T, ListError> + Send + 'static,
) -> Result<T, ListError> {
    let address = cluster.pd.urls().into_iter().next().unwrap_or_default();
    let client = &cluster.region_lists;
    let request = Request::get(path)
        .header(ACCEPT_ENCODING, GZIP)
        .body(Body::empty());
    let request = addressed(client, &address, request).map_err(ListError::Transient)?;
    streamed_list::read(client.request(request), parse).await
}

/// Sends a JSON document to PD's API.
pub async fn post_to_pd(cluster: &Cluster, path: &str, document: &Value) -> Result<Bytes, String> {
    PdApi::new(cluster).post(path, document).await
}

/// Deletes what is at `path` of PD's API.
pub async fn delete_in_pd(cluster: &Cluster, path: &str) -> Result<Bytes, String> {
    let request = Request::delete(path).body(Body::empty());
    PdApi::new(cluster).send(request).await
}

/// Reuses its connections. Clones share them.
#[derive(Clone)]
pub(super) struct PageClient {
    security: Security,
    http: Client<Connector, Body>,
    threads: Arc<Semaphore>,
    is_persistent: bool,
}

impl PageClient {
    pub fn new(security: &Security) -> Self {
        PageClient {
            security: security.clone(),
            http: Client::builder(TokioExecutor::new()).build(security.http(PATIENCE)),
            threads: Arc::new(Semaphore::new(PROCESSING_THREADS)),
            is_persistent: false,
        }
    }

    /// A client for reads that are minutes apart.
    pub fn persistent(security: &Security) -> Self {
        PageClient {
            http: Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(PERSISTENT_IDLE_TIMEOUT)
                .pool_max_idle_per_host(1)
                .build(security.http(PATIENCE)),
            is_persistent: true,
            ..Self::new(security)
        }
    }

    /// The only idle connection of a persistent client may have broken unnoticed. So a read that gets no response is repeated once.
    async fn request(&self, request: Request<Body>) -> Result<Response<Body>, ClientError> {
        let (head, body) = request.into_parts();
        let repetition = (self.is_persistent && head.method == Method::GET)
            .then(|| Request::from_parts(head.clone(), Body::empty()));
        let first = self.http.request(Request::from_parts(head, body)).await;
        let response = match (first, repetition) {
            (Err(error), Some(request)) if !error.is_connect() => self.http.request(request).await,
            (first, _) => first,
        };
        Ok(response?.map(Body::new))
    }

    /// Runs `work` outside of the runtime, whose threads the pages of a large cluster would occupy for seconds.
    pub async fn process<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let turn = self.threads.clone().acquire_owned().await;
        let running = spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        running.await.map_err(|error| error.to_string())
    }

    pub async fn store_metrics(&self, address: &str, encoding: &str) -> Result<Bytes, String> {
        let limits = (LARGEST_METRICS, METRICS_TIMEOUT);
        self.get(limits, address, "/metrics", encoding).await
    }

    async fn get(
        &self,
        (largest, limit): (usize, Duration),
        address: &str,
        path: &str,
        encoding: &str,
    ) -> Result<Bytes, String> {
        if address.is_empty() {
            return Err("it advertises no status address, or only a local one".to_owned());
        }
        let request = Request::get(path)
            .header(ACCEPT_ENCODING, encoding)
            .body(Body::empty());
        limited(limit, exchange(largest, self, address, request)).await
    }
}

async fn limited<F>(limit: Duration, answer: F) -> Result<Bytes, String>
where
    F: Future<Output = Result<Bytes, String>>,
{
    let late = |_| format!("no response within {} s", limit.as_secs());
    timeout(limit, answer).await.map_err(late)?
}

fn addressed(
    client: &PageClient,
    address: &str,
    request: Result<Request<Body>, axum::http::Error>,
) -> Result<Request<Body>, String> {
    let host = normalize(&client.security, address).map_err(|error| error.to_string())?;
    let mut request = request.map_err(|error| error.to_string())?;
    let url = format!("{host}{}", request.uri());
    *request.uri_mut() = url.parse().map_err(|error: InvalidUri| error.to_string())?;
    Ok(request)
}

async fn exchange(
    largest: usize,
    client: &PageClient,
    address: &str,
    request: Result<Request<Body>, axum::http::Error>,
) -> Result<Bytes, String> {
    let request = addressed(client, address, request)?;
    let answer = client.request(request).await;
    let answer = answer.map_err(|error| pitr_failure::chain(&error))?;
    if answer.status() != StatusCode::OK {
        return Err(format!("status {}", answer.status()));
    }
    let is_compressed = is_gzip(answer.headers());
    let body = to_bytes(answer.into_body(), largest).await;
    let body = body.map_err(|error| pitr_failure::chain(&error))?;
    if is_compressed? {
        client.process(move || gunzip(&body, largest)).await?
    } else {
        Ok(body)
    }
}

/// Whether a body is compressed. Fails if it has another encoding.
pub(super) fn is_gzip(headers: &HeaderMap) -> Result<bool, String> {
    let encoding = headers
        .get(CONTENT_ENCODING)
        .map(|name| name.as_bytes().to_ascii_lowercase());
    match encoding.as_deref() {
        None | Some(b"" | b"identity") => Ok(false),
        Some(b"gzip" | b"x-gzip") => Ok(true),
        // Read as text, it would look like a page whose counters are all zero.
        Some(other) => Err(format!(
            "the response has the unsupported encoding {}",
            other.escape_ascii()
        )),
    }
}

fn gunzip(body: &[u8], largest: usize) -> Result<Bytes, String> {
    let mut page = Vec::new();
    MultiGzDecoder::new(body)
        .take(largest as u64 + 1)
        .read_to_end(&mut page)
        .map_err(|error| format!("cannot decompress the response: {error}"))?;
    if page.len() > largest {
        return Err(format!("the decompressed response exceeds {largest} bytes"));
    }
    Ok(page.into())
}

fn parse<T: DeserializeOwned>(page: &[u8]) -> Result<T, String> {
    serde_json::from_slice(page)
        .map_err(|error| format!("the response is not a sidecar status page: {error}"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use pitr_tasks::status::sidecar_status::SidecarStatus;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// What is made of an answer that arrives as these bytes.
    async fn told(answer: Vec<u8>) -> Result<SidecarStatus, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = [0; 1024];
            let _ = stream.read(&mut asked).await;
            // Whoever has read enough may hang up.
            let _ = stream.write_all(&answer).await;
            let _ = stream.shutdown().await;
        });
        let told = status::<SidecarStatus>(&Security::default(), &address).await;
        server.abort();
        told
    }

    #[tokio::test]
    async fn only_a_whole_page_of_a_sidecar_is_taken() {
        let page = serde_json::to_string(&SidecarStatus::default()).unwrap();
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", page.len());
        let good = format!("{head}{page}");
        assert_eq!(
            told(good.clone().into()).await.unwrap(),
            SidecarStatus::default()
        );
        for wrong in [
            "",
            "HTTP/1.1 200 OK\r\n",
            "HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n{}",
            "SSH-2.0-OpenSSH_9\r\n\r\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
            "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n[1]",
            &good[..good.len() - 1],
        ] {
            let failure = told(wrong.into()).await.unwrap_err();
            assert_eq!(failure.code, Code::SidecarSilent, "{wrong:?}");
        }
        let endless = [b"HTTP/1.1 200 OK\r\n\r\n".to_vec(), vec![b' '; LARGEST + 1]].concat();
        assert!(told(endless).await.is_err());
        assert!(parse::<SidecarStatus>(b"\xFF\xFE").is_err());
    }

    #[tokio::test]
    async fn a_compressed_page_must_be_complete_and_within_the_limit() {
        let gzip = |page: &[u8]| {
            let mut compressed = Vec::new();
            flate2::read::GzEncoder::new(page, flate2::Compression::fast())
                .read_to_end(&mut compressed)
                .unwrap();
            compressed
        };
        let served = |encoding: &str, body: &[u8]| {
            let head = format!("HTTP/1.1 200 OK\r\ncontent-encoding: {encoding}\r\n\r\n");
            told([head.as_bytes(), body].concat())
        };
        let mut page = serde_json::to_vec(&SidecarStatus::default()).unwrap();
        page.resize(LARGEST, b' ');
        let whole = gzip(&page);
        assert_eq!(
            served("GZIP", &whole).await.unwrap(),
            SidecarStatus::default()
        );
        page.push(b' ');
        for (encoding, body, cause) in [
            ("gzip", &gzip(&page)[..], "exceeds"),
            ("gzip", &whole[..whole.len() - 1], "cannot decompress"),
            ("gzip", &[], "cannot decompress"),
            ("br", &whole[..], "unsupported encoding br"),
        ] {
            let failure = served(encoding, body).await.unwrap_err();
            assert!(failure.what.contains(cause), "{failure}");
        }
    }

    /// Reads three pages, five minutes apart, from a server that closes a connection at the request after `max_answers`. Returns how
    /// many reads succeeded, and how many connections they opened.
    async fn read_rarely(max_answers: usize) -> (usize, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connections = Arc::new(AtomicUsize::new(0));
        let accepted = connections.clone();
        let server = tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                accepted.fetch_add(1, Ordering::SeqCst);
                tokio::spawn(async move {
                    let (mut line, mut answers) = (String::new(), 0);
                    while stream.read_line(&mut line).await.unwrap_or(0) > 0 {
                        if std::mem::take(&mut line) != "\r\n" {
                            continue;
                        }
                        if answers == max_answers {
                            return;
                        }
                        answers += 1;
                        let ok = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
                        stream.write_all(ok).await.unwrap();
                    }
                });
            }
        });

        let client = PageClient::persistent(&Security::default());
        let mut pages = 0;
        for _ in 0..3 {
            let page = client
                .get((LARGEST, METRICS_TIMEOUT), &address, "/", GZIP)
                .await;
            pages += usize::from(page.is_ok());
            tokio::time::pause();
            tokio::time::sleep(Duration::from_secs(300)).await;
            tokio::time::resume();
        }
        server.abort();
        (pages, connections.load(Ordering::SeqCst))
    }

    #[tokio::test]
    async fn rare_reads_share_one_connection() {
        assert_eq!(read_rarely(usize::MAX).await, (3, 1));
    }

    #[tokio::test]
    async fn a_read_on_a_stale_connection_is_repeated_once() {
        assert_eq!(read_rarely(1).await, (3, 3));
        assert_eq!(read_rarely(0).await, (0, 6));
    }

    #[tokio::test]
    async fn the_pages_of_many_stores_take_only_a_few_threads() {
        let client = PageClient::new(&Security::default());
        let running = Arc::new(AtomicUsize::new(0));
        let pages = (0..40).map(|_| {
            let running = running.clone();
            client.process(move || {
                let count = running.fetch_add(1, Ordering::SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(5));
                running.fetch_sub(1, Ordering::SeqCst);
                count
            })
        });
        for count in futures::future::join_all(pages).await {
            assert!(count.unwrap() <= PROCESSING_THREADS);
        }
    }

    #[tokio::test]
    async fn nobody_there_and_one_that_hangs_are_both_told() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        // Accepted by the system, never answered.
        let hangs = status::<SidecarStatus>(&Security::default(), &address)
            .await
            .unwrap_err();
        assert_eq!(hangs.code, Code::SidecarSilent);
        assert!(hangs.what.contains("within 3 s"), "{hangs}");
        // Bound, so that nobody else gets the address, but not listening.
        let nobody = TcpSocket::new_v4().unwrap();
        nobody.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = nobody.local_addr().unwrap().to_string();
        let gone = status::<SidecarStatus>(&Security::default(), &address)
            .await
            .unwrap_err();
        assert_eq!((gone.code, gone.place), (Code::SidecarSilent, address));
    }
}
