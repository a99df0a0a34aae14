//! A playground cluster, a client that writes to it, and a sidecar beside it.

use std::io::{PipeReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use pitr_cluster::pd::{PdClient, PdOptions, Region};
use pitr_cluster::stores::StoreChannels;
use pitr_cluster::tls::{Security, TlsConfig};
use pitr_format::catalog::evidence::Evidence;
use pitr_format::catalog::{self, Catalog};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_proto::errorpb;
use pitr_proto::kvrpcpb::{
    CommitRequest, Context, LockInfo, Mutation, Op, PrewriteRequest, RawPutRequest, RawPutResponse,
    ScanLockRequest, SplitRegionRequest,
};
use pitr_proto::rawkv::tikv_client::TikvClient as RawClient;
use pitr_proto::tikvpb::tikv_client::TikvClient;
use pitr_test_support::ports::free_address;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::command::{Ran, kill, tikv_pitr};

/// How long anything may take before a test gives up.
const PATIENCE: Duration = Duration::from_secs(120);

/// A cluster that goes away with this.
pub struct Cluster {
    pub playground: Playground,
    /// URLs of the real PD, if the store is at one, or of what stands before PD.
    real_pd: Vec<String>,
    /// What stands before the store.
    store_front: Option<SocketAddr>,
    /// What its clients and sidecars show, where it has TLS.
    pub tls: Option<TlsConfig>,
    config: PlaygroundConfig,
    _dir: TempDir,
}

impl Cluster {
    pub fn start() -> Self {
        Self::start_with(|_| {})
    }

    /// A store that registers at a real PD.
    pub fn at(real_pd: Vec<String>) -> Self {
        Self::start_with(|config| config.real_pd = real_pd)
    }

    /// A cluster of another kind.
    pub fn start_with(change: impl FnOnce(&mut PlaygroundConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = PlaygroundConfig {
            resolved_ts_interval: Duration::from_millis(200),
            // For a restart at the same address: nobody else may get it meanwhile.
            pd_addr: free_address(),
            ..PlaygroundConfig::new(dir.path().join("data"))
        };
        change(&mut config);
        if config.stores == 1 && config.store_addr.port() == 0 {
            config.store_addr = free_address();
        }
        let real_pd = config.real_pd.clone();
        Cluster {
            playground: Playground::start(config.clone()).unwrap(),
            config,
            real_pd,
            store_front: None,
            tls: None,
            _dir: dir,
        }
    }

    /// The same data at the same addresses, served anew in another way.
    pub fn again_with(mut self, change: impl FnOnce(&mut PlaygroundConfig)) -> Self {
        self.config.pd_addr = self.playground.pd_addr();
        self.config.store_addr = self.playground.store_addr();
        change(&mut self.config);
        self.playground.shutdown();
        self.playground = Playground::start(self.config.clone()).unwrap();
        self
    }

    /// Copies the disks of PD and the stores while nothing runs.
    pub fn copied(self) -> (Self, TempDir) {
        let copy = tempfile::tempdir().unwrap();
        let to = copy.path().to_owned();
        (self.with_disks(|disks| copy_dir(disks, &to)), copy)
    }

    /// The same cluster with its disks as they were when they were copied.
    pub fn set_back(self, copy: &TempDir) -> Self {
        let discarded = Client::of(&self).now();
        let cluster = self.with_disks(|disks| {
            std::fs::remove_dir_all(disks).unwrap();
            copy_dir(copy.path(), disks);
        });

        // For up to three seconds after the copy, the rolled-back PD repeats the timestamps of the discarded history.
        let client = Client::of(&cluster);
        wait_until("the clock has passed the discarded history", || {
            client.now() > discarded
        });
        cluster
    }

    /// Another cluster that begins with copied disks.
    pub fn clone_from(copy: &TempDir) -> Self {
        Self::start_with(|config| copy_dir(copy.path(), &config.data_dir))
    }

    fn with_disks(mut self, work: impl FnOnce(&Path)) -> Self {
        self.config.pd_addr = self.playground.pd_addr();
        self.config.store_addr = self.playground.store_addr();
        self.playground.shutdown();
        work(&self.config.data_dir);
        self.playground = Playground::start(self.config.clone()).unwrap();
        self
    }

    /// Verbs and sidecars know only what stands before PD and the store from now on.
    pub fn put_behind(&mut self, pd: SocketAddr, store: SocketAddr) {
        (self.real_pd, self.store_front) = (vec![pd.to_string()], Some(store));
    }

    /// Every end point of PD.
    pub fn pds(&self) -> Vec<String> {
        match &self.real_pd[..] {
            [] => vec![self.playground.pd_addr().to_string()],
            urls => urls.to_vec(),
        }
    }

    pub fn pd(&self) -> String {
        self.pds().join(",")
    }

    /// Runs a verb that takes `-u`.
    pub fn run(&self, args: &[&str]) -> Ran {
        let pd = self.pd();
        let files = self.tls.iter().flat_map(|tls| {
            let show = |path: &Path| path.display().to_string();
            [
                ("--ca", show(&tls.ca_path)),
                ("--cert", show(&tls.cert_path)),
                ("--key", show(&tls.key_path)),
            ]
        });
        let files: Vec<_> = files.collect();
        let mut all = args.to_vec();
        all.extend(["-u", &pd]);
        all.extend(files.iter().flat_map(|(flag, path)| [*flag, path]));
        tikv_pitr(&all)
    }

    /// How its clients connect.
    pub fn security(&self) -> Security {
        let loaded = self.tls.clone().map(Security::load);
        loaded.transpose().unwrap().unwrap_or_default()
    }

    pub fn log_start(&self, archive: &str) -> Ran {
        self.log_start_with(archive, &[])
    }

    pub fn log_start_with(&self, archive: &str, more: &[&str]) -> Ran {
        let start = ["log", "start", "--task-name", "t", "-s", archive, "--json"];
        // The sidecars and commands of the tests have no credentials of their own.
        let has_credentials = archive.contains("secret-access-key=");
        let share = has_credentials.then_some("--send-credentials-to-tikv");
        self.run(&[&start[..], share.as_slice(), more].concat())
    }

    pub fn log_status(&self) -> serde_json::Value {
        self.run(&["log", "status", "--json"]).shown()
    }

    /// Waits until the archive can be restored to `ts`.
    pub fn wait_checkpoint(&self, ts: Ts) {
        // It takes a flush, so frequent polls would only use up the processors.
        wait_polling_every(Duration::from_millis(500), "the checkpoint passes", || {
            self.log_status()["tasks"][0]["checkpoint"]
                .as_u64()
                .unwrap()
                >= ts.get()
        });
    }

    pub fn scan_digest(&self, at: Ts) -> (String, u64) {
        let report = self
            .run(&["verify", "scan", "--at", &at.to_string(), "--json"])
            .json();
        (
            report["digest"].as_str().unwrap().to_owned(),
            report["keys"].as_u64().unwrap(),
        )
    }
}

pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let (entry, to) = (entry.unwrap(), to.to_owned());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &to.join(entry.file_name())),
            false => drop(std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

/// Polls until the condition holds.
#[track_caller]
pub fn wait_until(what: &str, holds: impl FnMut() -> bool) {
    wait_polling_every(Duration::from_millis(100), what, holds);
}

#[track_caller]
fn wait_polling_every(shortest_pause: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    let end = began + PATIENCE;
    loop {
        let asked = Instant::now();
        if holds() {
            return;
        }
        assert!(asked < end, "{what}: not within {PATIENCE:?}");
        // Many conditions start the program. Polling them at a fixed rate would take most of the processor time of all tests.
        let pause = (5 * asked.elapsed()).max(began.elapsed() / 4);
        std::thread::sleep(pause.clamp(shortest_pause, Duration::from_secs(1)));
    }
}

/// Writes transactions as a client of TiKV does: prewrite, then commit.
pub struct Client {
    pd: Arc<PdClient>,
    runtime: tokio::runtime::Runtime,
    stores: Arc<StoreChannels>,
    /// Marks its transactions.
    pub txn_source: u64,
}

impl Client {
    pub fn of(cluster: &Cluster) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        // Longer than any election: a client that writes through one must not give up.
        let options = PdOptions {
            deadline: PATIENCE,
            security: cluster.security(),
            ..PdOptions::default()
        };
        let pd = runtime
            .block_on(PdClient::connect_with(&cluster.pds(), options))
            .unwrap();
        Client {
            stores: StoreChannels::new(pd.clone()),
            txn_source: 0,
            pd,
            runtime,
        }
    }

    /// The region of a key, as PD has it.
    pub fn region_of(&self, key: &[u8]) -> Region {
        let encoded = EncodedKey::encode(key);
        let region = self.pd.region_of(encoded.as_bytes());
        self.runtime.block_on(region).unwrap()
    }

    /// Waits for a question to PD.
    pub fn ask<T, F: Future<Output = T>>(&self, question: impl FnOnce(Arc<PdClient>) -> F) -> T {
        self.runtime.block_on(question(self.pd.clone()))
    }

    pub fn now(&self) -> Ts {
        self.runtime.block_on(self.pd.tso()).unwrap()
    }

    /// Locks a key for an hour and never lets it go, as a client that hangs.
    pub fn lock(&self, key: &str) -> Ts {
        self.lock_for(key, Duration::from_secs(3600))
    }

    /// Locks a key for some time and never lets it go, as a client that died; its start ts.
    pub fn lock_for(&self, key: &str, ttl: Duration) -> Ts {
        let start = self.now();
        self.lock_at(key, start, ttl);
        start
    }

    /// Locks a key for a transaction that began at `start`.
    pub fn lock_at(&self, key: &str, start: Ts, ttl: Duration) {
        self.runtime.block_on(async {
            let encoded = EncodedKey::encode(key.as_bytes());
            let region = self.region(encoded.as_bytes()).await;
            let mut stub = self.stub(&region).await;
            let key = Bytes::copy_from_slice(key.as_bytes());
            let prewrite = PrewriteRequest {
                context: Some(context(&region)),
                mutations: vec![Mutation {
                    op: Op::Put as i32,
                    key: key.clone(),
                    value: Bytes::from_static(b"v"),
                    ..Mutation::default()
                }],
                primary_lock: key,
                start_version: start.get(),
                lock_ttl: ttl.as_millis() as u64,
                ..PrewriteRequest::default()
            };
            let answer = stub.kv_prewrite(prewrite).await.unwrap().into_inner();
            assert_eq!((answer.region_error, answer.errors.len()), (None, 0));
        });
    }

    /// The locks of the region of the first key.
    pub fn scan_locks(&self, mut request: ScanLockRequest) -> Vec<LockInfo> {
        self.runtime.block_on(async {
            let region = self.region(EncodedKey::encode(b"a").as_bytes()).await;
            let mut stub = self.stub(&region).await;
            request.context = Some(context(&region));
            let answer = stub.kv_scan_lock(request).await.unwrap().into_inner();
            answer.locks
        })
    }

    /// Puts (`Some`) or deletes (`None`) keys, each in a transaction of its own.
    pub fn write(&self, pairs: &[(String, Option<Vec<u8>>)]) {
        self.runtime.block_on(async {
            for (key, value) in pairs {
                self.one(key.as_bytes(), value.as_deref()).await;
            }
        });
    }

    /// Puts a key of any bytes.
    pub fn put(&self, key: &[u8], value: &[u8]) {
        self.runtime.block_on(self.one(key, Some(value)));
    }

    /// Deletes such a key.
    pub fn delete(&self, key: &[u8]) {
        self.runtime.block_on(self.one(key, None));
    }

    /// Puts a raw key, which is stored as it comes.
    pub fn put_raw(&self, key: &[u8]) {
        self.runtime.block_on(async {
            let region = self.region(key).await;
            let channel = self.stores.of(region.leader_store()).await.unwrap();
            let put = RawPutRequest {
                context: Some(context(&region)),
                key: Bytes::copy_from_slice(key),
                value: Bytes::from_static(b"raw"),
                ..RawPutRequest::default()
            };
            let answer = RawClient::new(channel).raw_put(put).await.unwrap();
            assert_eq!(answer.into_inner(), RawPutResponse::default());
        });
    }

    /// Splits the region of a raw key there.
    pub fn split_at_raw(&self, key: &[u8]) {
        self.runtime.block_on(async {
            let region = self.region(key).await;
            let split = SplitRegionRequest {
                context: Some(context(&region)),
                split_keys: vec![Bytes::copy_from_slice(key)],
                is_raw_kv: true,
                ..SplitRegionRequest::default()
            };
            let answer = self.stub(&region).await.split_region(split).await.unwrap();
            assert_eq!(answer.into_inner().region_error, None);
            // PD is told a little later.
            let retries = Retries::default();
            while self.region(key).await.meta.start_key != key {
                retries.wait(None).await;
            }
        });
    }

    /// Ids of all regions, by key.
    pub fn regions(&self) -> Vec<u64> {
        let all = async { self.pd.regions_in(&EncodedRange::ALL).await };
        let (regions, _) = self.runtime.block_on(all).unwrap();
        regions.iter().map(|region| region.meta.id).collect()
    }

    /// The store that leads a region.
    async fn stub(&self, region: &Region) -> TikvClient<Channel> {
        TikvClient::new(self.stores.of(region.leader_store()).await.unwrap())
    }

    /// The region of a key; a PD that has just started knows no leader of it for a while.
    async fn region(&self, key: &[u8]) -> Region {
        let end = Instant::now() + PATIENCE;
        loop {
            match self.pd.region_of(key).await {
                Ok(region) if region.leader.is_some() => return region,
                other => assert!(Instant::now() < end, "{other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Deletes keys of one region in one transaction.
    pub fn delete_together(&self, keys: &[Vec<u8>]) {
        let writes: Vec<_> = keys.iter().map(|key| (&key[..], None)).collect();
        self.runtime.block_on(self.transaction(&writes));
    }

    /// Puts (`Some`) or deletes (`None`) keys of one region in one transaction.
    pub fn write_together(&self, writes: &[(&[u8], Option<&[u8]>)]) {
        self.runtime.block_on(self.transaction(writes));
    }

    async fn one(&self, key: &[u8], value: Option<&[u8]>) {
        self.transaction(&[(key, value)]).await;
    }

    /// Writes keys of one region.
    async fn transaction(&self, writes: &[(&[u8], Option<&[u8]>)]) {
        let encoded = EncodedKey::encode(writes[0].0);
        let start = self.pd.tso().await.unwrap();
        let mutations = writes.iter().map(|(key, value)| Mutation {
            op: if value.is_some() { Op::Put } else { Op::Del } as i32,
            key: Bytes::copy_from_slice(key),
            value: value.map(Bytes::copy_from_slice).unwrap_or_default(),
            ..Mutation::default()
        });
        let mutations: Vec<_> = mutations.collect();
        let keys: Vec<_> = mutations.iter().map(|it| it.key.clone()).collect();
        let mut prewrite = PrewriteRequest {
            mutations,
            primary_lock: keys[0].clone(),
            start_version: start.get(),
            // A client that lives renews its locks, also while PD gives no timestamps; this one
            // locks for long enough.
            lock_ttl: PATIENCE.as_millis() as u64,
            ..PrewriteRequest::default()
        };
        let retries = Retries::default();
        let mut region = self.region(encoded.as_bytes()).await;
        loop {
            prewrite.context = Some(Context {
                txn_source: self.txn_source,
                ..context(&region)
            });
            let mut stub = self.stub(&region).await;
            let answer = stub.kv_prewrite(prewrite.clone()).await.unwrap();
            let answer = answer.into_inner();
            assert_eq!(answer.errors.len(), 0, "{:?}", answer.errors);
            if answer.region_error.is_none() {
                break;
            }
            retries.wait(answer.region_error).await;
            region = self.region(encoded.as_bytes()).await;
        }
        let mut commit = CommitRequest {
            keys,
            start_version: start.get(),
            commit_version: self.pd.tso().await.unwrap().get(),
            ..CommitRequest::default()
        };
        loop {
            commit.context = Some(context(&region));
            let mut stub = self.stub(&region).await;
            let answer = stub.kv_commit(commit.clone()).await.unwrap().into_inner();
            assert_eq!(answer.error, None);
            if answer.region_error.is_none() {
                break;
            }
            retries.wait(answer.region_error).await;
            region = self.region(encoded.as_bytes()).await;
        }
    }
}

/// A region that split is asked for again, until PD knows of the split.
struct Retries(Instant);

impl Default for Retries {
    fn default() -> Self {
        Retries(Instant::now() + PATIENCE)
    }
}

impl Retries {
    async fn wait(&self, error: Option<errorpb::Error>) {
        assert!(Instant::now() < self.0, "{error:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Puts of short and long values, updates and deletes; `round` makes them differ.
pub fn load(round: usize) -> Vec<(String, Option<Vec<u8>>)> {
    let value = |i: usize| vec![(i + round) as u8; 1 + i * i * 7 % 1200];
    let mut writes: Vec<_> = (0..60)
        .map(|i| (format!("demo/{i:03}"), Some(value(i))))
        .collect();
    writes.extend(
        (0..60)
            .step_by(3)
            .map(|i| (format!("demo/{i:03}"), Some(value(i + 1)))),
    );
    writes.extend((0..60).step_by(7).map(|i| (format!("demo/{i:03}"), None)));
    writes.push((format!("step/{round}"), Some(Vec::from("r"))));
    writes
}

fn context(region: &Region) -> Context {
    Context {
        region_id: region.meta.id,
        region_epoch: region.meta.region_epoch,
        peer: region.leader,
        ..Context::default()
    }
}

/// The table of a configuration that names certificates.
pub fn section(tls: &TlsConfig) -> String {
    format!(
        "[security]\nca-path = {:?}\ncert-path = {:?}\nkey-path = {:?}\ncert-allowed-cn = {:?}\n",
        tls.ca_path, tls.cert_path, tls.key_path, tls.cert_allowed_cn
    )
}

/// Where a sidecar's stderr goes, beside its configuration.
const LOG: &str = "stderr.log";

/// `tikv-pitr serve` as a process of its own.
pub struct Sidecar {
    child: Child,
    status_addr: String,
    dir: TempDir,
}

impl Sidecar {
    pub fn start(cluster: &Cluster) -> Self {
        Self::start_with(cluster, "")
    }

    /// A sidecar with more top-level lines in its configuration.
    pub fn start_with(cluster: &Cluster, lines: &str) -> Self {
        Self::start_with_args(cluster, lines, &[])
    }

    /// A sidecar with more lines and more arguments.
    pub fn start_with_args(cluster: &Cluster, lines: &str, args: &[&str]) -> Self {
        Self::spawn(cluster, lines, args, "info", "1s")
    }

    /// A sidecar that flushes at this interval.
    pub fn start_flushing_every(cluster: &Cluster, interval: &str) -> Self {
        Self::spawn(cluster, "", &[], "info", interval)
    }

    /// A sidecar that flushes at this interval, with more top-level lines in its configuration.
    pub fn start_flushing_with(cluster: &Cluster, lines: &str, interval: &str) -> Self {
        Self::spawn(cluster, lines, &[], "info", interval)
    }

    /// A sidecar that logs everything there is to log, into a file: a pipe would fill up.
    pub fn start_loud(cluster: &Cluster) -> Self {
        // The traces of HTTP/2's flow control take so long that on a busy machine no request to PD ends in time.
        Self::spawn(cluster, "", &[], "trace,h2=debug", "1s")
    }

    /// A sidecar that logs everything there is to log into a pipe, and the end of it that nobody reads.
    pub fn start_unread(cluster: &Cluster) -> (PipeReader, Self) {
        let (reader, writer) = std::io::pipe().unwrap();
        let writer = std::cell::Cell::new(Some(writer));
        let log = |dir: &Path| {
            // The tests read it at the end.
            std::fs::write(dir.join(LOG), "").unwrap();
            Stdio::from(writer.take().unwrap())
        };
        let store = Some(cluster.playground.store_addr());
        let sidecar = Self::spawn_logging(cluster, store, "", &[], ("trace", &log), "1s");
        (reader, sidecar)
    }

    /// A daemon without a store, which coordinates TiKV's own log backup.
    pub fn start_builtin(cluster: &Cluster, lines: &str) -> Self {
        let source = format!("source = \"builtin\"\n{lines}");
        Self::spawn_at(cluster, None, &source, &[], "info", "1s")
    }

    /// A sidecar whose lines say which store it has.
    pub fn start_without_address(cluster: &Cluster, lines: &str) -> Self {
        Self::spawn_at(cluster, None, lines, &[], "info", "1s")
    }

    /// The sidecar of another store than the first one.
    pub fn start_at(cluster: &Cluster, store: SocketAddr) -> Self {
        Self::spawn_at(cluster, Some(store), "", &[], "info", "1s")
    }

    fn spawn(cluster: &Cluster, lines: &str, args: &[&str], level: &str, every: &str) -> Self {
        let own = cluster.playground.store_addr();
        let store = cluster.store_front.unwrap_or(own);
        Self::spawn_at(cluster, Some(store), lines, args, level, every)
    }

    pub fn spawn_at(
        cluster: &Cluster,
        store: Option<SocketAddr>,
        lines: &str,
        args: &[&str],
        level: &str,
        every: &str,
    ) -> Self {
        let log = |dir: &Path| Stdio::from(std::fs::File::create(dir.join(LOG)).unwrap());
        Self::spawn_logging(cluster, store, lines, args, (level, &log), every)
    }

    fn spawn_logging(
        cluster: &Cluster,
        store: Option<SocketAddr>,
        lines: &str,
        args: &[&str],
        (level, log): (&str, &dyn Fn(&Path) -> Stdio),
        every: &str,
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let free = free_address();
        let config = dir.path().join("sidecar.toml");
        let store = store.map_or(String::new(), |at| format!("store-address = \"{at}\"\n"));
        let text = format!(
            "pd-endpoints = {:?}\n{store}status-addr = \"{free}\"\nclaim-renewal = \"2s\"\n\
             {lines}\n[log-backup]\nmax-flush-interval = \"{every}\"\n{}",
            cluster.pds(),
            cluster.tls.as_ref().map(section).unwrap_or_default(),
        );
        std::fs::write(&config, text).unwrap();
        Sidecar {
            child: spawn(&config, args, level, log(dir.path())),
            status_addr: free.to_string(),
            dir,
        }
    }

    /// Where its admin pages are.
    pub fn address(&self) -> &str {
        &self.status_addr
    }

    /// One page of the admin server; empty while it does not answer.
    pub fn page(&self, path: &str) -> String {
        self.send("GET", path, "")
    }

    /// Sends a request to the admin server.
    pub fn send(&self, method: &str, path: &str, body: &str) -> String {
        let mut answer = String::new();
        if let Ok(mut stream) = TcpStream::connect(&self.status_addr) {
            let request = format!(
                "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
                 content-length: {}\r\n\r\n{body}",
                body.len()
            );
            // A page that breaks off is looked at again by the caller.
            let _ = stream.write_all(request.as_bytes());
            let _ = stream.read_to_string(&mut answer);
        }
        answer
    }

    /// Its arguments, as every user of the machine sees them.
    pub fn command_line(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/cmdline", self.child.id())).unwrap()
    }

    /// What it has logged so far.
    pub fn said(&self) -> String {
        std::fs::read_to_string(self.dir.path().join(LOG)).unwrap()
    }

    /// Waits until the status page contains the text.
    #[track_caller]
    pub fn wait_status(&self, text: &str) {
        wait_until(text, || self.page("/status.json").contains(text));
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        let id = self.child.id().to_string();
        let sent = kill().args([name, &id]).status().unwrap();
        assert!(sent.success());
    }

    /// Waits for the end; exit code (-1 for a signal) and what it said.
    pub fn wait(mut self) -> (i32, String) {
        let code = self.child.wait().unwrap().code().unwrap_or(-1);
        let said = std::fs::read_to_string(self.dir.path().join(LOG)).unwrap();
        (code, said)
    }

    /// [`Sidecar::wait`] for one that must end by itself soon.
    #[track_caller]
    pub fn wait_at_most(mut self, patience: Duration) -> (i32, String) {
        let end = Instant::now() + patience;
        while self.child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < end, "it runs after {patience:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
        self.wait()
    }

    /// SIGTERM, then the exit code must be 0.
    #[track_caller]
    pub fn stop(self) {
        // A test may get here before the program has started, and the signal would then kill it.
        wait_until("the sidecar handles SIGTERM", || self.is_past_startup());
        self.signal("-TERM");
        let (code, said) = self.wait();
        assert_eq!(code, 0, "{said}");
    }

    /// Whether it has a handler for SIGTERM, or has ended.
    fn is_past_startup(&self) -> bool {
        const SIGTERM_BIT: u64 = 1 << 14;
        let path = format!("/proc/{}/status", self.child.id());
        let Ok(status) = std::fs::read_to_string(path) else {
            return true;
        };
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let mask = u64::from_str_radix(caught.unwrap().trim(), 16).unwrap();
        mask & SIGTERM_BIT != 0 || status.contains("State:\tZ")
    }
}

impl Drop for Sidecar {
    fn drop(&mut self) {
        // It has ended already in most tests.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join(LOG)).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(30)..];
            eprintln!("the end of the sidecar's log:\n{}", last.join("\n"));
        }
    }
}

fn spawn(config: &PathBuf, args: &[&str], level: &str, log: Stdio) -> Child {
    Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(["serve", "--config"])
        .arg(config)
        .args(args)
        .env("TIKV_PITR_LOG", level)
        .env("NO_COLOR", "1")
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .stderr(log)
        .spawn()
        .unwrap()
}

/// An empty directory as a storage.
pub struct Storage(TempDir);

impl Storage {
    /// What the checks have recorded in the catalog.
    pub fn evidence(&self) -> Evidence {
        let stored = std::fs::read(self.dir().join(catalog::CURRENT)).unwrap_or_default();
        Catalog::decode(&stored).unwrap_or_default().evidence
    }

    pub fn new() -> Self {
        Storage(tempfile::tempdir().unwrap())
    }

    pub fn url(&self) -> String {
        format!("local://{}", self.0.path().display())
    }

    pub fn dir(&self) -> &std::path::Path {
        self.0.path()
    }
}
