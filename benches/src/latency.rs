//! What a long way to the storage costs: throughput of large objects on a line with 50 ms there and back, against the
//! same line without.
//!
//! The line is a proxy with the rate of a gigabit. Behind it a server speaks as much of S3's protocol as this needs and
//! keeps nothing, so that the line is what limits. Several objects are under way at a time, as in a flush. Rates are
//! those of the clock: waiting is what is measured.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use pitr_storage::{SharedStorage, open_url};
use pitr_test_support::proxy::{Head, Line, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Result;
use crate::capture::runtime;
use crate::check::expect_count;

const WAYS: [Duration; 2] = [Duration::ZERO, Duration::from_millis(50)];
/// Bytes a second.
const RATE: u64 = 100_000_000;
const AT_A_TIME: usize = 4;

/// Prints MB/s and the ratio to the line without latency, for writes and for reads of objects of `size` bytes.
pub fn run(size: usize) -> Result<()> {
    runtime()?.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let server = listener.local_addr()?.port();
        let uploaded = Arc::new(AtomicU64::new(0));
        let counter = uploaded.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(answer(client, size, counter.clone()));
            }
        });
        let mut without = None;
        for latency in WAYS {
            let line = Line {
                latency,
                rate: Some(RATE),
                ..Line::default()
            };
            let port = Proxy::start(server, line).await?.port;
            let url = format!(
                "s3://bucket?endpoint=http://127.0.0.1:{port}&access-key=a&secret-access-key=b"
            );
            let (put, get) = measure(&open_url(&url)?, size).await?;
            let bytes = (AT_A_TIME * size) as u64;
            expect_count("bytes uploaded", uploaded.swap(0, Relaxed), bytes)?;
            let (put_before, get_before) = *without.get_or_insert((put, get));
            for (call, rate, before) in [("put", put, put_before), ("get", get, get_before)] {
                let ms = latency.as_millis();
                println!("latency {call} ms={ms} {rate:.1} {:.2}", rate / before);
            }
        }
        Ok(())
    })
}

/// MB/s of writes and of reads.
async fn measure(storage: &SharedStorage, size: usize) -> Result<(f64, f64)> {
    let data = Bytes::from(vec![7; size]);
    let names: Vec<_> = (0..AT_A_TIME).map(|n| format!("{n}.log")).collect();
    let rate = |began: Instant| (AT_A_TIME * size) as f64 / 1e6 / began.elapsed().as_secs_f64();
    let began = Instant::now();
    let writes = names
        .iter()
        .map(|name| storage.put(name, data.clone().into()));
    try_join_all(writes).await?;
    let put = rate(began);
    let began = Instant::now();
    let read = try_join_all(names.iter().map(|name| storage.get(name))).await?;
    let get = rate(began);
    match read.iter().all(|read| read.len() == size) {
        true => Ok((put, get)),
        false => Err("an object came back shorter".into()),
    }
}

/// Takes every write, and gives every object the same size. Adds the bytes of objects that arrive to `uploaded`.
async fn answer(mut client: TcpStream, size: usize, uploaded: Arc<AtomicU64>) -> io::Result<()> {
    let Some(request) = Head::read(&mut client).await? else {
        return Ok(());
    };
    let mut body = (&mut client).take(request.missing());
    let rest = tokio::io::copy(&mut body, &mut tokio::io::sink()).await?;
    if request.bytes.starts_with(b"PUT ") {
        // The start of the body may have been read together with the head.
        let head_end = request.bytes.windows(4).position(|end| end == b"\r\n\r\n");
        let start = head_end.map_or(0, |end| request.bytes.len() - end - 4);
        uploaded.fetch_add(start as u64 + rest, Relaxed);
    }
    let reads = request.bytes.starts_with(b"GET ");
    let text = match request.bytes.starts_with(b"POST ") {
        // The first answer to an upload needs the one element, the last the other.
        true => "<Upload><UploadId>1</UploadId><ETag>1</ETag></Upload>",
        false => "",
    };
    let length = if reads { size } else { text.len() };
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nETag: \"1\"\r\n\
         Last-Modified: Sun, 22 Nov 2026 02:00:00 GMT\r\nConnection: close\r\n\r\n{text}"
    );
    client.write_all(head.as_bytes()).await?;
    if reads {
        let mut zeros = tokio::io::repeat(0).take(size as u64);
        tokio::io::copy(&mut zeros, &mut client).await?;
    }
    client.shutdown().await
}
