//! An archive that is served as a read-only cluster of a moment.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use pitr_cluster::pd::PdClient;
use pitr_cluster::stores::StoreChannels;
use pitr_cluster::tls::TlsConfig;
use pitr_format::{EncodedKey, Ts};
use pitr_lifecycle::Step;
use pitr_playground::certificates::Authority;
use pitr_proto::kvrpcpb::{Context, Mutation, Op, PrewriteRequest};
use pitr_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::archives::GoldenArchive;
use crate::command::{Ran, cache_home, fits, kill, tikv_pitr};
use crate::modelled::Modelled;
use crate::system::{Client, Cluster, Sidecar, Storage, load, section};
use crate::tls::Site;

/// A `view` that runs as long as this lives.
pub struct View {
    child: Child,
    address: String,
    stderr: NamedTempFile,
}

impl View {
    fn start(archive: &Storage, more: &[&str]) -> Self {
        View::start_at(&archive.url(), more)
    }

    fn start_at(url: &str, more: &[&str]) -> Self {
        View::try_start(url, more).unwrap_or_else(|ran| panic!("{}", ran.stderr))
    }

    /// The error is the run of a view that has ended instead.
    fn try_start(url: &str, more: &[&str]) -> Result<Self, Ran> {
        let stderr = NamedTempFile::new().unwrap();
        let mut child = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
            .args(["view", "--json", "--listen", "127.0.0.1:0", "-s", url])
            .args(more)
            .env("XDG_CACHE_HOME", cache_home())
            .stdout(Stdio::piped())
            .stderr(stderr.reopen().unwrap())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let lines = lines.map(Result::unwrap);
        let mut document = String::new();
        for line in lines {
            document += &line;
            if line == "}" {
                break;
            }
        }
        if document.is_empty() {
            return Err(Ran {
                code: child.wait().unwrap().code().unwrap(),
                stdout: document,
                stderr: std::fs::read_to_string(stderr).unwrap(),
            });
        }
        fits("view", &document);
        let report: Value = serde_json::from_str(&document).unwrap();
        let address = report["address"].as_str().unwrap().to_owned();
        Ok(View {
            child,
            address,
            stderr,
        })
    }

    /// Scans a new view of a time. The result has the messages of both programs.
    pub fn scan_once(url: &str, at: &str) -> Ran {
        let scan = |view: View| {
            let mut ran = view.scan(&[]);
            ran.stderr += &view.stop();
            ran
        };
        View::try_start(url, &["--at", at]).map_or_else(|ended| ended, scan)
    }

    /// Stops the view and returns its log. A thread of its own writes the log, so that of a running view may be incomplete.
    fn stop(mut self) -> String {
        let id = self.child.id().to_string();
        assert!(kill().args(["-TERM", &id]).status().unwrap().success());
        self.child.wait().unwrap();
        std::fs::read_to_string(&self.stderr).unwrap()
    }

    fn scan(&self, more: &[&str]) -> Ran {
        tikv_pitr(&[&["verify", "scan", "--json", "-u", &self.address][..], more].concat())
    }

    fn digest(&self, more: &[&str]) -> (String, u64) {
        let report = self.scan(more).json();
        let digest = report["digest"].as_str().unwrap().to_owned();
        (digest, report["keys"].as_u64().unwrap())
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A cluster with a snapshot and a log, and two moments of it.
pub fn source() -> (Cluster, Storage, [Ts; 2]) {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    client.write(&load(1));
    let started = source.log_start_with(&archive.url(), &["--with-snapshot"]);
    started.json();
    let sidecar = Sidecar::start(&source);
    let early = client.now();
    client.write(&load(2));
    client.put(b"long", &[7; 5000]);
    let late = client.now();
    client.write(&load(3));
    client.delete(b"long");
    source.wait_checkpoint(client.now());
    sidecar.stop();
    (source, archive, [early, late])
}

#[test]
fn clients_see_the_cluster_as_it_was_whatever_is_kept_of_it() {
    let (source, archive, moments) = source();
    for at in moments {
        let expected = source.scan_digest(at);
        let at = at.to_string();
        for cache in ["10GiB", "1KiB"] {
            let view = View::start(&archive, &["--at", &at, "--cache-size", cache]);
            assert_eq!(view.digest(&[]), expected);
            assert_eq!(view.digest(&[]), expected);
            let earlier = moments[0].prev().to_string();
            let refused = view.scan(&["--at", &earlier]);
            refused.fails_with(1, &["cannot be read at"]);
        }
    }
}

#[tokio::test]
async fn whoever_writes_gets_an_error_that_nobody_repeats() {
    let (_source, archive, _) = tokio::task::spawn_blocking(source).await.unwrap();
    let view = View::start(&archive, &[]);
    let pd = PdClient::connect(std::slice::from_ref(&view.address))
        .await
        .unwrap();
    let region = pd
        .region_of(EncodedKey::encode(b"a").as_bytes())
        .await
        .unwrap();
    let stores = StoreChannels::new(pd.clone());
    let channel = stores.of(region.leader_store()).await.unwrap();
    let prewrite = PrewriteRequest {
        context: Some(Context {
            region_id: region.meta.id,
            region_epoch: region.meta.region_epoch,
            peer: region.leader,
            ..Context::default()
        }),
        mutations: vec![Mutation {
            op: Op::Put as i32,
            key: Bytes::from_static(b"a"),
            ..Mutation::default()
        }],
        primary_lock: Bytes::from_static(b"a"),
        start_version: pd.tso().await.unwrap().get(),
        ..PrewriteRequest::default()
    };
    let answer = TikvClient::new(channel)
        .kv_prewrite(prewrite)
        .await
        .unwrap();
    let answer = answer.into_inner();
    assert_eq!(answer.region_error, None);
    assert!(answer.errors[0].abort.contains("--read-only"), "{answer:?}");
}

#[test]
fn an_object_that_disappears_is_named_to_the_client_and_others_still_read() {
    let (source, archive, [early, _]) = source();
    // Otherwise it reads its only partition at once, to check the volumes.
    let view = View::start(&archive, &["--accept-destroyed"]);
    let logs = walk(archive.dir(), "log");
    let (lost, kept) = (&logs[0], archive.dir().join("kept"));
    std::fs::rename(lost, &kept).unwrap();
    view.scan(&[])
        .fails_with(1, &["the archive cannot be read"]);
    std::fs::rename(&kept, lost).unwrap();
    let now = Client::of(&source).now();
    assert_eq!(view.digest(&[]), source.scan_digest(now));
    assert!(early < now);
}

#[test]
fn a_second_view_of_a_moment_reads_no_metadata_of_the_log() {
    let (source, archive, [early, late]) = source();
    let at = late.to_string();
    let first = View::start(&archive, &["--at", &at]);
    let expected = source.scan_digest(late);
    assert_eq!(first.digest(&[]), expected);
    drop(first);
    // Their names and sizes identify the cached index.
    for meta in walk(&archive.dir().join("v1/backupmeta"), "meta") {
        let size = std::fs::read(&meta).unwrap().len();
        std::fs::write(meta, vec![0xFF; size]).unwrap();
    }
    let second = View::start(&archive, &["--at", &at]);
    assert_eq!(second.digest(&[]), expected);
    drop(second);
    // The same without a snapshot.
    let golden = GoldenArchive::with_head("log-basic")
        .proven_empty()
        .sealed();
    let [uncached, cached] = [(); 2].map(|()| {
        let ran = tikv_pitr(&["scan", "--limit", "1", "-s", &golden.url()]);
        assert_eq!((ran.code, ran.stdout.lines().count()), (0, 1));
        View::start_at(&golden.url(), &[]).digest(&[])
    });
    assert_eq!(cached, uncached);
    // The view adds three keys that guard the JuiceFS volume.
    assert_eq!(cached.1, golden.scan_digest("scan-end.tsv.gz").1 + 3);
    // Another moment has no index yet.
    let url = archive.url();
    let other = tikv_pitr(&["view", "-s", &url, "--at", &early.to_string()]);
    assert_ne!(other.code, 0, "{}", other.stdout);
}

pub fn walk(dir: &std::path::Path, extension: &str) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(walk(&path, extension));
        } else if path.extension().is_some_and(|of| of == extension) {
            found.push(path);
        }
    }
    found
}

#[test]
fn other_machines_need_certificates() {
    let (source, archive, [at, _]) = source();
    let url = archive.url();
    tikv_pitr(&["view", "-s", &url, "--listen", "0.0.0.0:0"]).fails_with(2, &["--insecure"]);
    let site = Site::new(&Authority::new().unwrap());
    let files = |who: &str| {
        let config = site.config(who);
        let files = [config.ca_path, config.cert_path, config.key_path];
        files.map(|path| path.display().to_string())
    };
    let [ca, cert, key] = files("cluster");
    let at_text = at.to_string();
    let config = NamedTempFile::new().unwrap();
    let security = section(&TlsConfig {
        cert_allowed_cn: vec!["person".to_owned()],
        ..site.config("cluster")
    });
    let pd = source.pds();
    std::fs::write(&config, format!("pd-endpoints = {pd:?}\n{security}")).unwrap();
    let config = config.path().to_str().unwrap();
    let view = View::start(
        &archive,
        &[
            "--at", &at_text, "--ca", &ca, "--cert", &cert, "--key", &key, "--config", config,
        ],
    );
    let [ca, cert, key] = files("person");
    let shown = view.digest(&["--ca", &ca, "--cert", &cert, "--key", &key]);
    assert_eq!(shown, source.scan_digest(at));
    assert_ne!(view.scan(&[]).code, 0);
    let [ca, cert, key] = files("sidecar");
    let other_name = view.scan(&["--ca", &ca, "--cert", &cert, "--key", &key]);
    assert_ne!(other_name.code, 0);
}

#[test]
fn a_view_whose_time_was_truncated_names_the_truncation() {
    let mut archive = Modelled::from_empty();
    let early = archive.put(b"a1", b"1").to_string();
    archive.steps(&[Step::Snapshot]);
    archive.put(b"a1", b"2");
    // Without the check for destroyed volumes, it reads no records before a client asks.
    let view = View::start(&archive.storage, &["--at", &early, "--accept-destroyed"]);
    archive
        .run(&["log", "truncate", "--keep-daily", "1", "--yes"])
        .json();
    let ran = view.scan(&[]);
    let logged = view.stop();
    assert_ne!(ran.code, 0, "{}", ran.stdout);
    for message in [ran.stderr, logged] {
        assert!(message.contains("was truncated meanwhile"), "{message}");
    }
}

#[test]
fn the_result_of_an_earlier_run_is_not_taken_for_that_of_a_view_that_has_not_started() {
    let result = NamedTempFile::new().unwrap();
    std::fs::write(&result, r#"{"address": "earlier"}"#).unwrap();
    let ran = tikv_pitr(&[
        "--result-file",
        result.path().to_str().unwrap(),
        "view",
        "-s",
        &Storage::new().url(),
        "--listen",
        "127.0.0.1:0",
    ]);
    assert_ne!(ran.code, 0);
    assert!(!std::fs::read_to_string(result).unwrap().contains("earlier"));
}
