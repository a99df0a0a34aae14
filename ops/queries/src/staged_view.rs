//! A read-only cluster that has only the keys that its owner stages. It reads no archive.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use pitr_cluster::tls::Security;
use pitr_endpoint::past_cluster::PastCluster;
use pitr_endpoint::store::PastStore;
use pitr_endpoint::store::service::{Held, Past};
use pitr_failure::{Code, Failure};
use pitr_format::key::data_key;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, Ts};
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};
use tokio::task::JoinHandle;

/// The commit time of every key. It is before every timestamp that a client gets.
const COMMITTED: Ts = Ts::new(1);

/// The cluster, which is served on 127.0.0.1 until this is dropped.
pub struct StagedView {
    store: Arc<PastStore>,
    address: SocketAddr,
    server: JoinHandle<Result<(), String>>,
}

impl StagedView {
    /// Starts it without keys, in an empty directory.
    pub fn start(dir: &Path, security: Security) -> Result<Self, Failure> {
        let cluster = PastCluster::open(dir, &dir.to_string_lossy(), COMMITTED, &[])
            .map_err(|error| Failure::of_path(Code::BadTempDir, dir, error))?;
        let cannot_listen = |error: std::io::Error| Failure::from_error(Code::CannotListen, &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(cannot_listen)?;
        listener.set_nonblocking(true).map_err(cannot_listen)?;
        Ok(StagedView {
            store: cluster.store().clone(),
            address: listener.local_addr().map_err(cannot_listen)?,
            server: tokio::spawn(async move {
                let past: Arc<dyn Past> = Arc::new(AlwaysPresent);
                cluster.serve(listener, None, &security, past).await
            }),
        })
    }

    /// The address of its PD.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Adds user keys and their values.
    pub fn stage(&self, pairs: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Failure> {
        let record = WriteRecord::put(COMMITTED, None).to_bytes();
        let mut puts = Vec::with_capacity(2 * pairs.len());
        for (key, value) in pairs {
            for (cf, value) in [
                (EngineCf::Default, value.clone()),
                (EngineCf::Write, record.to_vec()),
            ] {
                let key = stored_key(key);
                puts.push(EngineOp::Put { cf, key, value });
            }
        }
        self.write(&puts)
    }

    /// Removes what [`StagedView::stage`] has added.
    pub fn unstage(&self, pairs: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Failure> {
        let deletions = pairs.iter().flat_map(|(key, _)| {
            [EngineCf::Default, EngineCf::Write].map(|cf| EngineOp::Delete {
                cf,
                key: stored_key(key),
            })
        });
        self.write(&deletions.collect::<Vec<_>>())
    }

    fn write(&self, changes: &[EngineOp]) -> Result<(), Failure> {
        if self.server.is_finished() {
            let what = "the local metadata server for JuiceFS has stopped";
            return Err(Failure::new(Code::Internal, what));
        }
        self.store
            .engine()
            .write(changes)
            .map_err(|error| Failure::from_error(Code::BadTempDir, &error))
    }
}

impl Drop for StagedView {
    fn drop(&mut self) {
        self.server.abort();
    }
}

fn stored_key(key: &[u8]) -> Vec<u8> {
    data_key(EncodedKey::encode(key).at(COMMITTED).as_bytes())
}

/// Nothing has to be fetched.
struct AlwaysPresent;

#[async_trait]
impl Past for AlwaysPresent {
    async fn hold(&self, _: u64) -> Result<Held, String> {
        Ok(Box::new(()))
    }

    fn moment(&self) -> Ts {
        COMMITTED
    }

    fn refusal(&self) -> String {
        "this cluster is read-only".to_owned()
    }
}
