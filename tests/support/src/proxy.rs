//! A proxy in front of a storage server that makes the line long and the server moody: latency, answers that ask for
//! patience, connections that are reset in the middle of a body.
//!
//! It counts requests, so that a run has its troubles at the same places, and a request that is sent again gets through.
//! A connection carries one request: the proxy reads the head of that and leaves the rest to flow.

use std::io;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

const CHUNK: usize = 64 << 10;
/// How many chunks are under way in one direction; a sender that writes little at a time makes small ones.
const UNDER_WAY: usize = 1024;

/// What the line does to requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct Line {
    /// For the way there and back.
    pub latency: Duration,
    /// Bytes a second, for each direction and all connections together.
    pub rate: Option<u64>,
    /// The status of an answer that asks for patience, and each how many requests get it.
    pub throttled: Option<(u16, u32)>,
    /// Each how many requests and answers with an object are broken off in the middle.
    pub cut: Option<u32>,
}

/// Runs until the runtime ends.
pub struct Proxy {
    /// Where it listens on 127.0.0.1.
    pub port: u16,
    troubles: Arc<Troubles>,
}

/// One direction of the line.
struct Way {
    delay: Duration,
    rate: Option<u64>,
    /// When it has sent what it took until now.
    free: Mutex<Instant>,
}

impl Way {
    fn of(line: Line) -> Arc<Self> {
        Arc::new(Self {
            delay: line.latency / 2,
            rate: line.rate,
            free: Mutex::new(Instant::now()),
        })
    }

    /// When bytes arrive that are handed over now.
    fn arrival(&self, bytes: usize) -> Instant {
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        *free = (*free).max(Instant::now());
        if let Some(rate) = self.rate {
            *free += Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
        *free + self.delay
    }
}

#[derive(Default)]
struct Troubles {
    requests: AtomicU32,
    bodies: AtomicU32,
    throttled: AtomicUsize,
    cut: AtomicUsize,
}

impl Proxy {
    /// In front of a server on another port.
    pub async fn start(server: u16, line: Line) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let troubles = Arc::new(Troubles::default());
        let shared = Arc::clone(&troubles);
        let ways = [Way::of(line), Way::of(line)];
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (troubles, ways) = (Arc::clone(&shared), ways.clone());
                // An end that is gone ends the other one too: that is all there is to tell.
                tokio::spawn(async move { serve(client, server, line, &ways, &troubles).await });
            }
        });
        Ok(Self { port, troubles })
    }

    /// How many requests were throttled, and how many bodies broken off.
    pub fn troubles(&self) -> (usize, usize) {
        let Troubles { throttled, cut, .. } = &*self.troubles;
        (throttled.load(Relaxed), cut.load(Relaxed))
    }
}

async fn serve(
    mut client: TcpStream,
    server: u16,
    line: Line,
    [to, back]: &[Arc<Way>; 2],
    troubles: &Troubles,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let Some(mut request) = Head::read(&mut client).await? else {
        return Ok(());
    };
    request.ask_for_close();
    let turn = |count: &AtomicU32, every: u32| count.fetch_add(1, Relaxed) % every == every - 1;
    if let Some((status, every)) = line.throttled
        && turn(&troubles.requests, every)
    {
        troubles.throttled.fetch_add(1, Relaxed);
        // Who answers before the end of the request and leaves resets the connection.
        let mut body = (&mut client).take(request.missing());
        tokio::io::copy(&mut body, &mut tokio::io::sink()).await?;
        let answer = "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
        let head = format!(
            "HTTP/1.1 {status} Slow Down\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            answer.len()
        );
        return client.write_all((head + answer).as_bytes()).await;
    }
    let cut = match line.cut {
        Some(every) if request.is_repeatable() => turn(&troubles.bodies, every),
        _ => false,
    };
    let mut upstream = TcpStream::connect(("127.0.0.1", server)).await?;
    upstream.set_nodelay(true)?;
    if cut && request.length > 1 {
        request.pass_half(&mut client, &mut upstream).await?;
        return troubles.reset(client, upstream);
    }
    if cut {
        upstream.write_all(&request.bytes).await?;
        let Some(answer) = Head::read(&mut upstream).await? else {
            return Ok(());
        };
        if answer.length > 1 && answer.bytes.starts_with(b"HTTP/1.1 2") {
            answer.pass_half(&mut upstream, &mut client).await?;
            return troubles.reset(client, upstream);
        }
        client.write_all(&answer.bytes).await?;
        tokio::io::copy(&mut upstream, &mut client).await?;
        return Ok(());
    }
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = upstream.split();
    let there = flow(request.bytes, from_client, to_server, to);
    let back = flow(Vec::new(), from_server, to_client, back);
    // The server closes when it has answered; the client may keep its half open.
    tokio::select! {
        done = back => done,
        Err(error) = there => Err(error),
    }
}

impl Troubles {
    fn reset(&self, client: TcpStream, server: TcpStream) -> io::Result<()> {
        self.cut.fetch_add(1, Relaxed);
        server.set_zero_linger()?;
        client.set_zero_linger()
    }
}

/// Passes on what was read already and what follows, as late as the way has it.
async fn flow(
    begin: Vec<u8>,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    way: &Way,
) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(UNDER_WAY);
    let reads = async move {
        let mut chunk = begin;
        loop {
            let arrival = way.arrival(chunk.len());
            if sender.send((arrival, chunk)).await.is_err() {
                return io::Result::Ok(());
            }
            chunk = Vec::with_capacity(CHUNK);
            if from.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
        }
    };
    let writes = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            tokio::time::sleep_until(due).await;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(reads, writes).map(drop)
}

/// The head of a request or an answer, and what of its body came with it.
pub struct Head {
    /// All that was read.
    pub bytes: Vec<u8>,
    /// Where the body begins.
    end: usize,
    /// Of the body.
    length: u64,
}

impl Head {
    /// `None` if the connection ends before.
    pub async fn read(from: &mut TcpStream) -> io::Result<Option<Self>> {
        let mut bytes = Vec::new();
        loop {
            if let Some(at) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
                let text = String::from_utf8_lossy(&bytes[..at]).to_lowercase();
                let length = text.split("\r\ncontent-length:").nth(1);
                let length = length.and_then(|rest| rest.lines().next());
                let length = length.and_then(|digits| digits.trim().parse().ok());
                return Ok(Some(Self {
                    bytes,
                    end: at + 4,
                    length: length.unwrap_or(0),
                }));
            }
            if from.read_buf(&mut bytes).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Bytes of the body that did not come yet.
    pub fn missing(&self) -> u64 {
        self.length
            .saturating_sub((self.bytes.len() - self.end) as u64)
    }

    /// Passes on all but the second half of the body.
    async fn pass_half(&self, from: &mut TcpStream, to: &mut TcpStream) -> io::Result<()> {
        let upto = self.end + (self.length / 2) as usize;
        to.write_all(&self.bytes[..upto.min(self.bytes.len())])
            .await?;
        let rest = upto.saturating_sub(self.bytes.len());
        tokio::io::copy(&mut from.take(rest as u64), to).await?;
        Ok(())
    }

    fn ask_for_close(&mut self) {
        let line = b"Connection: close\r\n";
        let at = self.end - 2;
        self.bytes.splice(at..at, line.iter().copied());
        self.end += line.len();
    }

    /// Whether a client may send it again without a look: no write under a condition, and no request that works
    /// on more than one object or on an upload.
    fn is_repeatable(&self) -> bool {
        let head = String::from_utf8_lossy(&self.bytes[..self.end]).to_lowercase();
        let conditional = ["\r\nif-match", "\r\nif-none-match", "-generation-match"];
        (head.starts_with("put ") || head.starts_with("get "))
            && !conditional.iter().any(|name| head.contains(name))
    }
}
