//! Real storage servers of a test's own: one bucket, a free loopback port and a temporary folder for each. They are
//! killed when the test ends, also by a panic.
#![allow(dead_code, reason = "each program that includes it uses its part")]

#[path = "../../harness/ports.rs"]
mod ports;
#[path = "program.rs"]
mod program;

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

/// The one bucket that there is.
pub const BUCKET: &str = "logs";
/// Both halves of MinIO's only credential.
pub const KEY: &str = "miniotestkey";
/// The account that Azurite has, and its key, which is the same everywhere.
pub const ACCOUNT: &str = "devstoreaccount1";
const ACCOUNT_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
/// Signed with that key once and for all: good until 2099, for containers and blobs.
pub const SIGNATURE: &str = "sv=2018-11-09&ss=b&srt=sco&sp=rwdlac&se=2099-01-01T00:00:00Z\
                         &sig=CPoOux8rQhR0b5pwICKRhVPCypVOv2XSgLfWcXpc32c%3D";

/// The same, until 2020.
pub const ENDED_SIGNATURE: &str = "sv=2018-11-09&ss=b&srt=sco&sp=rwdl&se=2020-01-01T00:00:00Z\
                                   &sig=y%2B%2FB4ecrt8k%2FKxIjKGcKThUpeD9RfanGAngNH2m6g5Q%3D";

/// Which server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// MinIO, for S3.
    Minio,
    /// fake-gcs-server, for Google Cloud Storage. It takes every token.
    Gcs,
    /// Azurite, for Azure Blob Storage.
    Azurite,
}

impl Peer {
    /// All of them.
    pub const ALL: [Peer; 3] = [Peer::Minio, Peer::Gcs, Peer::Azurite];

    /// Its name in `scripts/interop`.
    fn name(self) -> &'static str {
        match self {
            Peer::Minio => "minio",
            Peer::Gcs => "gcs",
            Peer::Azurite => "azurite",
        }
    }

    fn command(self, program: &Path, dir: &Path, port: u16) -> Command {
        let address = format!("127.0.0.1:{port}");
        let mut command = Command::new(program);
        match self {
            Peer::Minio => {
                // MinIO takes a folder of its drive for a bucket.
                std::fs::create_dir_all(dir.join("drive").join(BUCKET)).unwrap();
                command
                    .args(["server", "--address", &address])
                    .arg(dir.join("drive"))
                    .env("MINIO_ROOT_USER", KEY)
                    .env("MINIO_ROOT_PASSWORD", KEY)
                    .env("MINIO_BROWSER", "off")
                    .env("MINIO_UPDATE", "off")
                    .env("MINIO_CI_CD", "1")
            }
            Peer::Gcs => command.args(["-address", &address, "-bucket", BUCKET]),
            Peer::Azurite => command
                .args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()])
                .args(["--silent", "--skipApiVersionCheck", "--inMemoryPersistence"]),
        };
        command
    }

    /// A request that succeeds once the server serves. That to Azurite makes the container.
    fn greeting(self) -> String {
        match self {
            Peer::Minio => "GET /minio/health/cluster".to_owned(),
            Peer::Gcs => "GET /_internal/healthcheck".to_owned(),
            Peer::Azurite => format!("PUT /{ACCOUNT}/{BUCKET}?restype=container&{SIGNATURE}"),
        }
    }
}

/// See the module.
pub struct StorageServer {
    /// Which one it is.
    pub peer: Peer,
    /// Where it listens on 127.0.0.1.
    pub port: u16,
    child: Child,
    _dir: TempDir,
}

impl StorageServer {
    /// Starts it and waits until it serves; `None` without the program.
    pub fn start(peer: Peer) -> Option<Self> {
        let program = program::program(peer.name())?;
        let dir = tempfile::tempdir().unwrap();
        let port = ports::free_address().port();
        let log = File::create(dir.path().join("log")).unwrap();
        let child = peer
            .command(&program, dir.path(), port)
            .current_dir(dir.path())
            .stdout(log.try_clone().unwrap())
            .stderr(Stdio::from(log))
            .spawn()
            .unwrap();
        let server = Self {
            peer,
            port,
            child,
            _dir: dir,
        };
        let end = Instant::now() + PATIENCE;
        while !server.serves() {
            assert!(Instant::now() < end, "{peer:?} does not serve");
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(server)
    }

    /// URL of a place in the bucket, with the credentials in it but for those of [`Peer::Gcs`], which no URL can hold.
    pub fn url(&self, prefix: &str) -> String {
        self.url_through(self.port, prefix)
    }

    /// The same through a proxy that listens on another port.
    pub fn url_through(&self, port: u16, prefix: &str) -> String {
        let endpoint = format!("endpoint=http://127.0.0.1:{port}");
        match self.peer {
            Peer::Minio => format!(
                "s3://{BUCKET}/{prefix}?{endpoint}&region=us-east-1&access-key={KEY}&secret-access-key={KEY}"
            ),
            Peer::Gcs => format!("gcs://{BUCKET}/{prefix}?{endpoint}"),
            Peer::Azurite => format!(
                "azure://{BUCKET}/{prefix}?{endpoint}/{ACCOUNT}&account-name={ACCOUNT}&account-key={ACCOUNT_KEY}"
            ),
        }
    }

    /// URL of a place in Azurite's container with a shared access signature instead of the account's key.
    pub fn url_with_signature(&self, prefix: &str, signature: &str) -> String {
        let url = self.url(prefix);
        let without_key = url.split("&account-key").next().unwrap_or_default();
        let escaped = signature.replace('%', "%25").replace('&', "%26");
        format!("{without_key}&sas-token={escaped}")
    }

    fn serves(&self) -> bool {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) else {
            return false;
        };
        let request = format!(
            "{} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            self.peer.greeting()
        );
        let mut answer = String::new();
        stream.write_all(request.as_bytes()).is_ok()
            && stream.read_to_string(&mut answer).is_ok()
            && answer.starts_with("HTTP/1.1 20")
    }
}

impl Drop for StorageServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
