//! HTTP and gRPC without generated services, so that any call can be counted and forwarded, also one that `pitr-proto` lacks.

use std::future::Future;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::HeaderMap;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

use crate::{Error, Result};

pub type Body = UnsyncBoxBody<Bytes, Error>;
pub type Request = hyper::Request<Body>;
pub type Response = hyper::Response<Body>;

/// A flag and a length precede each gRPC message.
pub const PREFIX_LEN: usize = 5;
pub const GRPC: &str = "application/grpc";

pub fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub async fn connect(port: u16) -> Result<TokioIo<TcpStream>> {
    let socket = TcpStream::connect(address(port)).await?;
    socket.set_nodelay(true)?;
    Ok(TokioIo::new(socket))
}

/// Serves HTTP/1 and HTTP/2 with a handler that `accept` makes for each connection. Aborting closes all connections.
pub async fn listen<A, H, F>(port: u16, accept: A) -> Result<AbortHandle>
where
    A: Fn() -> H + Send + 'static,
    H: Fn(Request) -> F + Send + 'static,
    F: Future<Output = Result<Response>> + Send + 'static,
{
    let listener = TcpListener::bind(address(port)).await?;
    let serving = tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            let socket = match listener.accept().await {
                Ok((socket, _)) => socket,
                Err(error) => {
                    eprintln!("port {port} cannot accept a connection: {error}");
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                }
            };
            let _ = socket.set_nodelay(true);
            while connections.try_join_next().is_some() {}

            let handler = accept();
            let service = hyper::service::service_fn(move |request: hyper::Request<_>| {
                handler(request.map(boxed))
            });
            connections.spawn(async move {
                let mut builder = auto::Builder::new(TokioExecutor::new());
                builder.http2().max_concurrent_streams(1024);
                let _ = builder
                    .serve_connection(TokioIo::new(socket), service)
                    .await;
            });
        }
    });
    Ok(serving.abort_handle())
}

pub fn boxed(body: hyper::body::Incoming) -> Body {
    body.map_err(Error::from).boxed_unsync()
}

pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(Error::from).boxed_unsync()
}

pub fn page(status: u16, bytes: impl Into<Bytes>) -> Result<Response> {
    Ok(hyper::Response::builder()
        .status(status)
        .body(full(bytes))?)
}

pub fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

pub fn is_grpc(request: &Request) -> bool {
    header(request, "content-type").is_some_and(|kind| kind.starts_with(GRPC))
}

pub fn encode(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode_raw(&mut bytes);
    bytes.into()
}

/// The length of the first message with its prefix, if the prefix is complete.
pub fn framed_len(bytes: &[u8]) -> Option<usize> {
    Some(PREFIX_LEN + bytes.get(1..PREFIX_LEN)?.get_u32() as usize)
}

/// Reads the gRPC messages of a body.
pub struct Messages {
    body: Body,
    buffer: BytesMut,
}

impl Messages {
    pub fn new(body: Body) -> Self {
        Messages {
            body,
            buffer: BytesMut::new(),
        }
    }

    /// Can be cancelled without losing a message.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>> {
        loop {
            if let Some(length) =
                framed_len(&self.buffer).filter(|length| *length <= self.buffer.len())
            {
                return Ok(Some(M::decode(
                    self.buffer.split_to(length).freeze().slice(PREFIX_LEN..),
                )?));
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            if let Some(data) = frame?.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }
}

pub async fn read<M: Message + Default>(body: Body) -> Result<M> {
    Ok(Messages::new(body)
        .next()
        .await?
        .ok_or("the body has no message")?)
}

fn status(code: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-status", HeaderValue::from_static(code));
    headers
}

fn grpc_response(headers: HeaderMap, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    response
}

/// Answers with encoded messages.
pub fn reply_stream(messages: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let trailers = stream::iter([Frame::trailers(status("0"))]);
    let frames = messages.map(Frame::data).chain(trailers).map(Ok);
    grpc_response(HeaderMap::new(), StreamBody::new(frames).boxed_unsync())
}

/// Answers with the encoded messages of a channel, until its senders are gone.
pub fn reply_channel(mut messages: tokio::sync::mpsc::Receiver<Bytes>) -> Response {
    reply_stream(stream::poll_fn(move |context| messages.poll_recv(context)))
}

pub fn reply(message: &impl Message) -> Response {
    reply_stream(stream::iter([encode(message)]))
}

pub fn unimplemented() -> Response {
    grpc_response(status("12"), Body::default())
}
