//! Real storage servers of a test's own, each with one bucket. Mark a test that uses them with their names:
//! `#[ignore = "needs minio, gcs, azurite"]`.

use crate::launcher::Launcher;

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
}

/// See the module.
pub struct StorageServer {
    /// Which one it is.
    pub peer: Peer,
    /// Where it listens on 127.0.0.1.
    pub port: u16,
    _launcher: Launcher,
}

impl StorageServer {
    /// Starts it and waits until it serves.
    pub fn start(peer: Peer) -> Self {
        let launcher = Launcher::start(peer.name(), |_| {});
        Self {
            peer,
            port: launcher.ports[0],
            _launcher: launcher,
        }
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
}
