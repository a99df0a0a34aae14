//! Reads a list of regions from a response of PD without holding it in memory, and decides whether a failure is transient.

use std::error::Error;
use std::io::{self, Read};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Response, StatusCode};
use flate2::read::MultiGzDecoder;
use futures::StreamExt;
use pitr_cluster::regions::ListError;
use pitr_failure::chain;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::pages::is_gzip;

/// PD builds the whole list before it responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Includes the parsing, which sets the pace.
const BODY_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits for the response, and runs `parse` on its decompressed body.
pub(super) async fn read<T: Send + 'static, E: Error + 'static>(
    response: impl Future<Output = Result<Response<Body>, E>>,
    parse: impl FnOnce(&mut dyn Read) -> Result<T, ListError> + Send + 'static,
) -> Result<T, ListError> {
    let response = timeout(RESPONSE_TIMEOUT, response)
        .await
        .map_err(|_| timed_out("no response", RESPONSE_TIMEOUT))?
        .map_err(|error| of_request(&error))?;
    check_head(&response)?;
    let is_compressed = is_gzip(response.headers()).map_err(ListError::Unsupported)?;

    let (sender, chunks) = mpsc::channel(1);
    let parsing = spawn_blocking(move || {
        let mut body = ChunkReader {
            chunks,
            current: Bytes::new(),
        };
        if is_compressed {
            parse(&mut MultiGzDecoder::new(body))
        } else {
            parse(&mut body)
        }
    });
    // If this fails or is dropped, the parser sees the end of its input, and its result is ignored.
    timeout(BODY_TIMEOUT, forward(response.into_body(), sender))
        .await
        .map_err(|_| timed_out("no complete response", BODY_TIMEOUT))??;
    parsing
        .await
        .map_err(|error| ListError::Transient(error.to_string()))?
}

fn timed_out(what: &str, limit: Duration) -> ListError {
    ListError::Transient(format!("{what} within {} s", limit.as_secs()))
}

/// A proxy that passes only gRPC responds with something other than HTTP/1.
fn of_request(error: &(dyn Error + 'static)) -> ListError {
    let cause = error.source().and_then(|cause| cause.downcast_ref());
    if cause.is_some_and(hyper::Error::is_parse) {
        ListError::Unsupported(chain(error))
    } else {
        ListError::Transient(chain(error))
    }
}

fn check_head(response: &Response<Body>) -> Result<(), ListError> {
    let status = response.status();
    let content_type = response.headers().get(CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|name| name.as_bytes().starts_with(b"application/grpc"));
    let why = format!("status {status}");
    match status {
        // gRPC responds to an unknown path with this status.
        StatusCode::OK if is_grpc => Err(ListError::Unsupported(
            "the address serves only gRPC".to_owned(),
        )),
        StatusCode::OK => Ok(()),
        StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED => {
            Err(ListError::Unsupported(why))
        }
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
            Err(ListError::Transient(why))
        }
        _ if status.is_server_error() => Err(ListError::Transient(why)),
        _ => Err(ListError::Unsupported(why)),
    }
}

/// Returns at the end of the body, or when the parser has stopped.
async fn forward(body: Body, parser: mpsc::Sender<Bytes>) -> Result<(), ListError> {
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ListError::Transient(chain(&error)))?;
        if parser.send(chunk).await.is_err() {
            break;
        }
    }
    Ok(())
}

struct ChunkReader {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.current.len());
        buffer[..count].copy_from_slice(&self.current.split_to(count));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::http::header::CONTENT_ENCODING;
    use axum::http::response::Builder;
    use futures::stream;

    use super::*;

    fn count_bytes(body: &mut dyn Read) -> Result<u64, ListError> {
        io::copy(body, &mut io::sink()).map_err(|error| ListError::Transient(error.to_string()))
    }

    fn respond(head: Builder, body: Body) -> impl Future<Output = io::Result<Response<Body>>> {
        ready(Ok(head.body(body).unwrap()))
    }

    #[tokio::test]
    async fn only_a_definite_refusal_is_unsupported() {
        let with_status = async |status: u16| {
            let response = respond(Response::builder().status(status), Body::empty());
            read(response, count_bytes).await.unwrap_err()
        };
        for status in [408, 429, 500, 502, 503, 504] {
            let error = with_status(status).await;
            assert!(matches!(error, ListError::Transient(_)), "{error}");
        }
        for status in [302, 401, 403, 404, 415, 501] {
            let error = with_status(status).await;
            assert!(matches!(error, ListError::Unsupported(_)), "{error}");
        }

        let grpc = Response::builder().header(CONTENT_TYPE, "application/grpc");
        let result = read(respond(grpc, Body::empty()), count_bytes).await;
        assert!(matches!(result, Err(ListError::Unsupported(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_and_a_broken_connection_are_transient() {
        let silent = read(pending::<io::Result<Response<Body>>>(), count_bytes).await;
        assert_eq!(silent, Err(timed_out("no response", RESPONSE_TIMEOUT)));

        let reset = || io::Error::from(io::ErrorKind::ConnectionReset);
        let unanswered = read(ready(Err::<Response<Body>, _>(reset())), count_bytes).await;
        assert!(matches!(unanswered, Err(ListError::Transient(_))));

        let body = Body::from_stream(stream::iter([Ok("{"), Err(reset())]));
        let cut = read(respond(Response::builder(), body), count_bytes).await;
        assert!(matches!(cut, Err(ListError::Transient(_))));
    }

    #[tokio::test]
    async fn a_body_of_any_size_is_received_only_as_fast_as_it_is_parsed() {
        const CHUNKS: usize = 200;
        const MIB: usize = 1 << 20;
        let received = Arc::new(AtomicUsize::new(0));
        let (counter, chunk) = (received.clone(), Bytes::from(vec![0u8; MIB]));
        let chunks = stream::iter(0..CHUNKS).map(move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
            Ok::<_, io::Error>(chunk.clone())
        });

        let response = respond(Response::builder(), Body::from_stream(chunks));
        let most_ahead = read(response, move |body| {
            let mut buffer = vec![0; MIB];
            let ahead = (1..=CHUNKS).map(|parsed| {
                body.read_exact(&mut buffer).unwrap();
                received.load(Ordering::SeqCst) - parsed
            });
            Ok(ahead.max().unwrap())
        });
        assert!(most_ahead.await.unwrap() <= 2);
    }

    #[tokio::test]
    async fn a_compressed_body_must_be_complete() {
        let mut compressed = Vec::new();
        flate2::read::GzEncoder::new(&[b' '; 1000][..], flate2::Compression::fast())
            .read_to_end(&mut compressed)
            .unwrap();
        let gzip = |body: Vec<u8>| {
            let head = Response::builder().header(CONTENT_ENCODING, "gzip");
            read(respond(head, body.into()), count_bytes)
        };

        assert_eq!(gzip(compressed.clone()).await, Ok(1000));
        compressed.pop();
        assert!(gzip(compressed).await.is_err());
    }
}
