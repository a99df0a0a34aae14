//! Reads the contents of files through `juicefs webdav`, which needs neither FUSE nor root, and leaves no mount behind.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{Method, Request, StatusCode};
use http_body::Body as _;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client as HttpClient, ResponseFuture};
use hyper_util::rt::TokioExecutor;
use pitr_failure::{Code, Failure, chain};
use pitr_tikv::juicefs::MetadataUrls;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

/// Runs its arguments, and kills them when its standard input ends. So the program also ends if this process is killed.
const SUPERVISED: &str =
    r#"exec 3<&0; (read -r _ <&3; kill -KILL $$) >/dev/null 2>&1 & exec "$@" </dev/null 3<&-"#;
/// Each file is read once, so a cache would only take memory.
const FLAGS: &str = "--read-only --no-bgjob --no-usage-report --metrics 127.0.0.1:0 --cache-dir memory --cache-size 0 --prefetch 0 \
                     --io-retries 3";
/// The longest wait for the start, and for the next bytes of a file.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);
const START_POLL: Duration = Duration::from_millis(20);

/// The process, which ends when this is dropped.
pub(super) struct Client {
    child: Child,
    log: PathBuf,
    pub connection: Arc<Connection>,
}

/// Sends requests to it.
pub(super) struct Connection {
    http: HttpClient<HttpConnector, String>,
    address: SocketAddr,
    authorization: String,
    runtime: Handle,
}

impl Client {
    /// Starts the program for a volume of the view at `view`, and waits until it answers. Its log goes into `scratch`.
    pub async fn start(
        program: &OsStr,
        view: SocketAddr,
        volume: &str,
        tls: Vec<(&'static str, String)>,
        scratch: &Path,
    ) -> Result<Self, Failure> {
        let failed =
            |error: io::Error| Failure::of_path(Code::JuicefsFailed, Path::new(program), error);
        let reservation = reserve_port().map_err(failed)?;
        let address = reservation.local_addr().map_err(failed)?;
        let (log, password) = (
            scratch.join("juicefs.log"),
            Uuid::new_v4().simple().to_string(),
        );
        let url = MetadataUrls::new(&[view.to_string()], tls)
            .of(volume)
            .trim_matches('\'')
            .to_owned();
        let child = Command::new("/bin/sh")
            .args(["-c", SUPERVISED, "tikv-pitr"])
            .arg(program)
            .args(["--no-agent", "--no-color", "webdav"])
            .args(FLAGS.split_whitespace())
            .args([url, address.to_string()])
            .envs([("WEBDAV_USER", "tikv-pitr"), ("WEBDAV_PASSWORD", &password)])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(&log).map_err(failed)?)
            .spawn()
            .map_err(failed)?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let connection = Arc::new(Connection {
            http: HttpClient::builder(TokioExecutor::new()).build(connector),
            address,
            authorization: format!(
                "Basic {}",
                BASE64_STANDARD.encode(format!("tikv-pitr:{password}"))
            ),
            runtime: Handle::current(),
        });
        let mut client = Client {
            child,
            log,
            connection,
        };
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let asked = client
                .connection
                .send(Method::OPTIONS, "", None)
                .map_err(failed)?;
            let is_ready = matches!(timeout(RESPONSE_TIMEOUT, asked).await, Ok(Ok(response)) if response.status() == StatusCode::OK);
            let late = || (Instant::now() > deadline).then(|| "it does not respond".to_owned());
            match client.why_ended().or_else(late) {
                Some(why) => {
                    return Err(failed(io::Error::other(format!(
                        "cannot start juicefs: {why}"
                    ))));
                }
                None if is_ready => return Ok(client),
                None => sleep(START_POLL).await,
            }
        }
    }

    /// Its exit status and its last message, if it has ended.
    pub fn why_ended(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        Some(format!(
            "{} ({status})",
            log.lines()
                .last()
                .unwrap_or_default()
                .replace(char::is_control, " ")
        ))
    }
}

/// JuiceFS needs a port number in advance. While this socket exists, Linux assigns its port to no other socket. JuiceFS can
/// still listen there, because both set `SO_REUSEADDR` and this one does not listen.
fn reserve_port() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    Ok(socket)
}

impl Drop for Client {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.child.wait();
    }
}

impl Connection {
    /// Passes a range of a file in the root folder to `write`. It blocks, so it must not be called by a task.
    pub fn read(
        &self,
        name: &str,
        range: &Range<u64>,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let unreadable = |why: String| io::Error::other(format!("JuiceFS cannot read it: {why}"));
        // WebDAV answers POST like GET. For GET, JuiceFS looks the name up twice.
        self.runtime.block_on(async {
            let response = timeout(
                RESPONSE_TIMEOUT,
                self.send(Method::POST, name, Some(range))?,
            )
            .await?
            .map_err(|error| unreadable(chain(&error)))?;
            if response.status() != StatusCode::PARTIAL_CONTENT {
                return Err(unreadable(response.status().to_string()));
            }
            let mut body = response.into_body();
            while let Some(frame) = timeout(
                RESPONSE_TIMEOUT,
                poll_fn(|context| Pin::new(&mut body).poll_frame(context)),
            )
            .await?
            {
                if let Some(bytes) = frame.map_err(|error| unreadable(chain(&error)))?.data_ref() {
                    write(bytes)?;
                }
            }
            Ok(())
        })
    }

    fn send(
        &self,
        method: Method,
        name: &str,
        range: Option<&Range<u64>>,
    ) -> io::Result<ResponseFuture> {
        let mut request = Request::builder();
        if let Some(range) = range {
            request = request.header(
                http::header::RANGE,
                format!("bytes={}-{}", range.start, range.end - 1),
            );
        }
        let request = request
            .method(method)
            .uri(format!("http://{}/{name}", self.address))
            .header(http::header::AUTHORIZATION, &self.authorization)
            .body(String::new());
        Ok(self.http.request(request.map_err(io::Error::other)?))
    }
}
