//! Archives into which BR wrote beside the log, because it restored into the same cluster.

use pitr_format::{Ts, tidb_keys};
use pitr_proto::backup::{File, IngestedSsTs, Migration, RewrittenTableId};
use prost::Message;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, load};

/// A table that BR brought back under a new id.
const TABLE: i64 = 112;

fn write(archive: &Storage, path: &str, bytes: &[u8]) {
    let path = archive.dir().join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, bytes).unwrap();
}

/// What `br restore table` leaves that ran from `begin` to `end`; that was cut off if there is no end.
fn br_restored(archive: &Storage, begin: Ts, end: Option<Ts>) {
    let meta = format!("v1/ext_backups/backup-{:016X}/extbackupmeta", begin.get());
    let migration = Migration {
        creator: "br;commit=x;branch=y".to_owned(),
        version: 2,
        ingested_sst_paths: vec![meta.clone()],
        ..Migration::default()
    };
    let path = "v1/migrations/00000001_0123456789ABCDEF.mgrt";
    write(archive, path, &migration.encode_to_vec());
    let ssts = IngestedSsTs {
        rewritten_tables: vec![RewrittenTableId {
            ancestor_upstream: 7,
            upstream: TABLE,
        }],
        files: vec![File {
            start_key: tidb_keys::table(7).0,
            ..File::default()
        }],
        as_if_ts: end.map_or(0, Ts::get),
        finished: end.is_some(),
        backup_uuid: vec![1; 16].into(),
        ..IngestedSsTs::default()
    };
    write(archive, &meta, &ssts.encode_to_vec());
}

fn gaps(archive: &Storage) -> Ran {
    tikv_pitr(&["gaps", "-s", &archive.url(), "--json"])
}

fn restore(archive: &Storage, more: &[&str]) -> Ran {
    let (target, url) = (Cluster::start(), archive.url());
    target.run(&[&["restore", "point", "-s", &url, "--json"][..], more].concat())
}

fn range_of_the_table() -> String {
    let (start, end) = tidb_keys::table(TABLE);
    format!("[{}, {})", hex::encode_upper(start), hex::encode_upper(end))
}

#[test]
fn a_table_that_br_restored_is_no_concern_of_a_log_of_other_keys() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    let url = archive.url();
    source.log_start_with(&url, &["--prefix", "vol"]).json();
    let sidecar = Sidecar::start(&source);
    client.put(b"vol\xFDA1I", b"an inode of JuiceFS");
    let begin = client.now();
    client.put(b"vol\xFDA2I", b"another one");
    let end = client.now();
    client.put(b"vol\xFDA3I", b"a third one");
    source.wait_checkpoint(client.now());
    br_restored(&archive, begin, Some(end));
    assert_eq!(gaps(&archive).json()["completeness"], "proven");
    let restored = restore(&archive, &[]).json();
    assert_eq!(
        (&restored["verified"], &restored["keys"]),
        (&true.into(), &3.into())
    );
    let until = begin.to_string();
    tikv_pitr(&["log", "truncate", "-s", &url, "--until", &until, "--json"]).json();
    sidecar.stop();
}

#[test]
fn a_table_that_br_restored_is_missing_from_its_log_until_the_next_snapshot() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    client.write(&load(1));
    let begin = client.now();
    client.write(&load(2));
    let end = client.now();
    client.write(&load(3));
    source.wait_checkpoint(client.now());
    assert_eq!(gaps(&archive).json()["completeness"], "proven");

    br_restored(&archive, begin, Some(end));
    // At once, without a look at the metas.
    let task = source.run(&["status", "--json"]).shown()["tasks"][0].clone();
    let hole = &task["bypasses"][0];
    let times = |gap: &Value| (gap["from"]["tso"].as_u64(), gap["to"]["tso"].as_u64());
    assert_eq!(times(hole), (Some(begin.get()), Some(end.get())), "{task}");
    let ran = gaps(&archive);
    ran.fails_with(22, &["PITR1414"]);
    let found: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(found["gaps"].as_array().unwrap().len(), 1, "{found}");
    let gap = &found["gaps"][0];
    assert_eq!(times(gap), (Some(begin.get()), Some(end.get())), "{found}");
    assert_eq!(gap["ranges"], serde_json::json!([range_of_the_table()]));
    restore(&archive, &[]).fails_with(22, &["PITR1414", "next snapshot"]);
    let before = restore(&archive, &["--restored-ts", &begin.to_string()]).json();
    assert_eq!(before["verified"], true, "{before}");

    // One that was cut off may have touched any table.
    br_restored(&archive, begin, None);
    let cut_off: Value = serde_json::from_str(&gaps(&archive).stdout).unwrap();
    assert_eq!(
        cut_off["gaps"][0]["ranges"],
        serde_json::json!(["[7480, 7481)"])
    );
    br_restored(&archive, begin, Some(end));

    source
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    source.wait_checkpoint(client.now());
    let after = restore(&archive, &[]).json();
    assert_eq!(after["verified"], true, "{after}");
    sidecar.stop();
}

#[test]
fn tables_that_br_lists_as_not_covered_are_not_restored_empty() {
    let (source, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&source);
    source.log_start(&archive.url()).json();
    let sidecar = Sidecar::start(&source);
    client.write(&load(1));
    let begin = client.now();
    let end = client.now();
    client.write(&load(2));
    source.wait_checkpoint(client.now());

    let numbers = [end.get(), begin.get(), 0, TABLE as u64];
    let checksum = Sha256::digest(numbers.map(u64::to_le_bytes).concat());
    let list = [
        &[0x08][..],
        &varint(end.get()),
        &[0x1A, 1, TABLE as u8, 0x22, 32],
        &checksum,
        &[0x38],
        &varint(begin.get()),
    ];
    let path = format!(
        "v1/log_restore_tables_blocklists/R{:016X}_S{:016X}.meta",
        end.get(),
        begin.get()
    );
    write(&archive, &path, &list.concat());
    let ran = gaps(&archive);
    ran.fails_with(22, &["PITR1414"]);
    let found: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(
        found["gaps"][0]["ranges"],
        serde_json::json!([range_of_the_table()])
    );
    restore(&archive, &[]).fails_with(22, &["PITR1414"]);
    // BR does not refuse a restore to a moment before its own began.
    let before = begin.prev().to_string();
    assert_eq!(
        restore(&archive, &["--restored-ts", &before]).json()["verified"],
        true
    );
    sidecar.stop();
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number, &mut bytes);
    bytes
}
