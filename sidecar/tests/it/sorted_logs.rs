//! `log compact`: a sorted log restores to the same, whatever happens to it.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pitr_format::backup_meta::{self, LogBackupMeta};
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::start_probe::{self, StartProbe};
use pitr_format::{Ts, object_name};
use pitr_proto::encryptionpb::FileEncryptionInfo;

use crate::archives::GoldenArchive;
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, copy_dir, load};

fn compact(url: &str) -> Ran {
    tikv_pitr(&["log", "compact", "-s", url, "--json"])
}

/// Restores into a new cluster, and compares what both show.
fn restores(source: &Cluster, url: &str, at: Ts) {
    let target = Cluster::start();
    let restored = [
        "restore",
        "point",
        "-s",
        url,
        "--restored-ts",
        &at.to_string(),
    ];
    target.run(&[&restored[..], &["--json"]].concat()).json();
    assert_eq!(target.scan_digest(at), source.scan_digest(at));
}

fn parts(archive: &Path) -> Vec<PathBuf> {
    let Ok(stores) = fs::read_dir(archive.join("tikv-pitr/sorted")) else {
        return Vec::new();
    };
    let parts = stores.flat_map(|store| fs::read_dir(store.unwrap().path()).unwrap());
    parts.map(|part| part.unwrap().path()).collect()
}

#[test]
fn a_sorted_log_restores_to_the_same_with_and_without_its_parts() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let url = archive.url();
    source.log_start(&url).json();
    let sidecar = Sidecar::start(&source);
    let client = Client::of(&source);
    let mut moments = Vec::new();
    for round in 0..3 {
        client.write(&load(round));
        let at = client.now();
        source.wait_checkpoint(at);
        moments.push(at);
    }
    sidecar.stop();

    let sorted = compact(&url).json();
    assert!(sorted["parts"].as_u64() > Some(0), "{sorted}");
    assert_eq!(sorted["parts"], parts(archive.dir()).len());
    assert_eq!(compact(&url).json()["parts"], 0, "all is sorted");
    tikv_pitr(&["verify", "data", "-s", &url, "--json"]).json();
    let cost = tikv_pitr(&["estimate", "-s", &url, "--json"]).json();
    assert!(cost["stored_bytes"]["indexes"].as_u64() >= sorted["stored_bytes"].as_u64());
    assert!(
        cost["monthly"]["write_requests"].as_u64() > Some(0),
        "{cost}"
    );
    for at in &moments {
        restores(&source, &url, *at);
    }

    for part in parts(archive.dir()) {
        let mut bytes = fs::read(&part).unwrap();
        bytes[20] ^= 1;
        fs::write(&part, bytes).unwrap();
    }
    let checked = tikv_pitr(&["verify", "data", "-s", &url, "--json"]).json();
    let warned = checked["warnings"].to_string();
    assert!(warned.contains("instead of this sorted part"), "{checked}");
    restores(&source, &url, moments[2]);
    for part in parts(archive.dir()) {
        fs::remove_file(part).unwrap();
    }
    restores(&source, &url, moments[2]);
}

/// TiKV's own log backup can encrypt a log. Its sorted parts and snapshots would not be encrypted.
#[test]
fn an_encrypted_log_is_not_written_again_in_plaintext() {
    let archive = Storage::new();
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/log-basic/archive");
    copy_dir(&recorded, archive.dir());
    for meta in fs::read_dir(archive.dir().join(object_name::META_DIR)).unwrap() {
        let path = meta.unwrap().path();
        let mut content = decode_metadata(&fs::read(&path).unwrap()).unwrap();
        let slices = content.file_groups.iter_mut();
        for slice in slices.flat_map(|group| &mut group.data_files_info) {
            slice.file_encryption_info = Some(FileEncryptionInfo::default());
        }
        fs::write(path, encode_metadata(&content)).unwrap();
    }
    let checkpoint = archive.dir().join(object_name::checkpoint_path(1));
    fs::create_dir_all(checkpoint.parent().unwrap()).unwrap();
    let end = Ts::compose(1_795_400_000_000, 0);
    fs::write(checkpoint, end.get().to_le_bytes()).unwrap();
    let url = archive.url();
    let head = backup_meta::encode(&LogBackupMeta {
        cluster_id: 1,
        cluster_version: String::new(),
        start_ts: Ts::new(1),
        backup_schema_version: backup_meta::SCHEMA_VERSION,
    });
    fs::write(archive.dir().join(object_name::BACKUP_META), head).unwrap();
    compact(&url).fails_with(11, &["PITR1408", "the archive is encrypted"]);
    assert!(parts(archive.dir()).is_empty());

    let probe = start_probe::encode(&StartProbe {
        task: "encrypted".to_owned(),
        start_ts: Ts::new(1),
        ranges: vec![(Bytes::new(), Bytes::new())],
        empty: true,
    });
    fs::create_dir_all(archive.dir().join("tikv-pitr")).unwrap();
    fs::write(archive.dir().join("tikv-pitr/start.json"), probe.unwrap()).unwrap();
    tikv_pitr(&["snapshot", "create", "--from-archive", "-s", &url, "--json"])
        .fails_with(11, &["encrypted"]);
    assert!(!archive.dir().join("bases").exists());
}

#[test]
fn a_log_that_is_truncated_while_it_is_sorted_is_not_called_damaged() {
    let archive = GoldenArchive::with_head("log-basic");
    archive.write("truncating.lock", b"{}");
    fs::remove_file(archive.file(&archive.objects(".log")[0])).unwrap();
    compact(&archive.url()).fails_with(11, &["PITR1415", "is being truncated"]);
}
