//! Real PD servers of a test's own: one to three members, in plaintext or with TLS. Mark a test that uses them with
//! `#[ignore = "needs pd"]`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pitr_cluster::tls::TlsConfig;
use serde_json::Value;

use crate::launcher::Launcher;
use crate::tls_client;

const PATIENCE: Duration = Duration::from_secs(60);

/// See the module.
pub struct PdServers {
    launcher: Launcher,
    is_running: Vec<bool>,
    tls: Option<TlsConfig>,
}

impl PdServers {
    /// Starts a new cluster and waits until every member is healthy.
    pub fn start(count: usize) -> PdServers {
        Self::running(None, count, None)
    }

    /// [`PdServers::start`] with servers of another release.
    pub fn of(program: PathBuf, count: usize) -> PdServers {
        Self::running(Some(program), count, None)
    }

    /// [`PdServers::start`] with TLS for clients and between the members, which all have this triple:
    /// its own common name has to be the one that is allowed, if one is. PD can allow only one.
    pub fn with_tls(count: usize, tls: &TlsConfig) -> PdServers {
        Self::running(None, count, Some(tls.clone()))
    }

    fn running(program: Option<PathBuf>, count: usize, tls: Option<TlsConfig>) -> PdServers {
        let launcher = Launcher::start("pd", |command| {
            command
                .args(["--members", &count.to_string()])
                .envs(program.map(|program| ("PD_SERVER", program)));
            if let Some(tls) = &tls {
                command
                    .arg("--tls")
                    .args([&tls.ca_path, &tls.cert_path, &tls.key_path])
                    .arg("--allowed-cn")
                    .args(&tls.cert_allowed_cn);
            }
        });
        PdServers {
            launcher,
            is_running: vec![true; count],
            tls,
        }
    }

    /// Client URLs of all members.
    pub fn urls(&self) -> Vec<String> {
        let urls = self.launcher.ports.iter().map(|port| self.url(*port));
        urls.collect()
    }

    /// Index of the leader, as a living member knows it; waits for an election.
    pub fn leader(&self) -> usize {
        let found = || {
            let alive = self.is_running.iter().position(|is_running| *is_running)?;
            let leader = self.get(self.launcher.ports[alive], "/pd/api/v1/leader")?;
            let urls = self.urls();
            let at = urls
                .iter()
                .position(|url| leader["client_urls"][0] == *url)?;
            self.is_running[at].then_some(at)
        };
        wait("PD has a leader", found)
    }

    /// Ends a member by a signal (`-TERM`, `-KILL`) and waits until it is gone.
    pub fn end(&mut self, index: usize, signal: &str) {
        let signal = signal.trim_start_matches('-');
        self.launcher.command(&format!("end {index} {signal}"));
        self.is_running[index] = false;
    }

    /// Starts a member that was ended, and waits until all are healthy.
    pub fn restart(&mut self, index: usize) {
        self.launcher.command(&format!("restart {index}"));
        self.is_running[index] = true;
    }

    /// A page of PD's HTTP interface at the leader.
    pub fn page(&self, path: &str) -> Value {
        let leader = self.leader();
        self.get(self.launcher.ports[leader], path)
            .unwrap_or_default()
    }

    /// Sends JSON to a page of the leader, which has to obey.
    pub fn post(&self, path: &str, body: &Value) {
        let body = body.to_string();
        let head = format!(
            "POST {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        let port = self.launcher.ports[self.leader()];
        let answer = self.http(port, &format!("{head}\r\n\r\n{body}"));
        assert!(answer.is_some(), "PD refuses {body} at {path}");
    }

    /// Drops etcd's history before a revision, through its JSON gateway.
    pub fn compact(&self, revision: i64) {
        let body = format!("{{\"revision\": \"{revision}\", \"physical\": true}}");
        let head = format!(
            "POST /v3/kv/compaction HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        let port = self.launcher.ports[self.leader()];
        let answer = self.http(port, &format!("{head}\r\n\r\n{body}"));
        assert!(answer.is_some_and(|a| a["header"].is_object()));
    }

    fn url(&self, port: u16) -> String {
        let scheme = match self.tls {
            Some(_) => "https",
            None => "http",
        };
        format!("{scheme}://127.0.0.1:{port}")
    }

    fn get(&self, port: u16, path: &str) -> Option<Value> {
        self.http(port, &format!("GET {path} HTTP/1.0\r\n\r\n"))
    }

    /// The JSON of an answer with status 200. HTTP/1.0, so that the answer is one piece.
    fn http(&self, port: u16, request: &str) -> Option<Value> {
        let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(3))).ok()?;
        let answer = match &self.tls {
            Some(tls) => exchange(tls_client::blocking(tls, stream)?, request),
            None => exchange(stream, request),
        }?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        head.split(' ').nth(1).filter(|code| *code == "200")?;
        serde_json::from_str(body).ok()
    }
}

fn wait<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < end, "{what}: not within {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn exchange(mut stream: impl Read + Write, request: &str) -> Option<String> {
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}
