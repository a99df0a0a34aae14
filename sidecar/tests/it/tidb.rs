//! Clusters with TiDB, whose keys are written by hand.

use pitr_cluster::kv::KvClient;
use pitr_format::Ts;
use pitr_format::catalog::{CURRENT, Catalog};
use pitr_format::key::append_encoded;
use pitr_proto::backup::BackupMeta;
use prost::Message;
use serde_json::{Value, json};

use crate::command::{Ran, tikv_pitr};
use crate::pauses::Keys;
use crate::recorder::Recorder;
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// Spelled out, so that they do not depend on the product's idea of them.
const SCHEMA_VERSION: &[u8] = b"mSchemaVe\xFFrsionKey\xFF\0\0\0\0\0\0\0\0\xF7\0\0\0\0\0\0\0s";
const DDL_JOB: &[u8] = b"t\x80\0\xFF\xFF\xFF\xFF\xFF\xFE_r\x80\0\0\0\0\0\0\x07";

pub fn start(lines: &str) -> (Cluster, Client, Storage, Sidecar) {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(SCHEMA_VERSION, b"1");
    let started = cluster
        .log_start_with(&archive.url(), &["--with-snapshot"])
        .json();
    assert!(started["notes"].to_string().contains("TiDB data"));
    let sidecar = Sidecar::start_with(&cluster, lines);
    (cluster, client, archive, sidecar)
}

fn restore(archive: &Storage, at: Ts) -> Ran {
    let (url, at) = (archive.url(), at.to_string());
    Cluster::start().run(&["restore", "point", "-s", &url, "--restored-ts", &at])
}

#[test]
fn a_restore_is_not_verified_with_an_open_ddl_job_or_after_a_change_of_the_schema() {
    let (cluster, client, archive, sidecar) = start("unlogged-check-interval = \"0s\"\n");
    let unchanged = client.now();
    client.put(DDL_JOB, b"DROP TABLE");
    let queued = client.now();
    client.put(SCHEMA_VERSION, b"2");
    client.delete(DDL_JOB);
    let changed = client.now();
    cluster.wait_checkpoint(changed);
    assert!(cluster.run(&["check"]).stdout.contains("TiDB data"));
    sidecar.stop();

    let verified = restore(&archive, unchanged);
    assert!(
        verified.stdout.contains("verified:    yes"),
        "{}",
        verified.stdout
    );
    assert!(
        verified.stderr.contains("tikv_gc_safe_point"),
        "{}",
        verified.stderr
    );
    for (at, reason) in [
        (queued, "a TiDB DDL job"),
        (changed, "has changed since the snapshot"),
    ] {
        let ran = restore(&archive, at);
        ran.fails_with(23, &["PITR1529", reason]);
        assert!(ran.stdout.contains("verified:    no"), "{}", ran.stdout);
    }
}

/// Writes a field of a hash of TiDB's schema.
fn put_field(client: &Client, hash: &str, field: &[u8], value: &Value) {
    let mut key = b"m".to_vec();
    append_encoded(hash.as_bytes(), &mut key);
    key.extend(b"\0\0\0\0\0\0\0h");
    append_encoded(field, &mut key);
    client.put(&key, value.to_string().as_bytes());
}

/// Raises the version of the schema by a step of this type of job.
fn put_step(client: &Client, version: u64, kind: u8) {
    let mut key = b"m".to_vec();
    append_encoded(format!("Diff:{version}").as_bytes(), &mut key);
    key.extend(b"\0\0\0\0\0\0\0s");
    client.put(&key, json!({"type": kind}).to_string().as_bytes());
    client.put(SCHEMA_VERSION, version.to_string().as_bytes());
}

/// Finishes a job on the table `shop.t`, and returns a later time. A `reorg` of 2 ingests its index.
pub fn run_job(client: &Client, id: u64, kind: u8, reorg: u8) -> Ts {
    let name = |name: &str| json!({"O": name, "L": name});
    let table = json!({"id": 7, "name": name("t"), "state": 5,
        "cols": [{"id": 1, "name": name("n"), "state": 5, "type": {"Tp": 3, "Flen": 11}}],
        "index_info": [{"id": 1, "idx_name": name("by_n"), "state": 5, "index_type": 1, "idx_cols": [{"name": name("n"), "length": -1}]}]});
    let database = json!({"id": 2, "db_name": name("shop"), "state": 5});
    put_field(client, "DBs", b"DB:2", &database);
    put_field(client, "DB:2", b"Table:7", &table);

    put_step(client, id, kind);
    let job = json!({"id": id, "type": kind, "state": 6, "reorg_meta": {"reorg_tp": reorg},
            "binlog": {"FinishedTS": client.now().get(), "TableInfo": table}});
    put_field(client, "DDLJobHistory", &id.to_be_bytes(), &job);
    client.now()
}

#[test]
fn a_logged_job_is_verified_and_an_ingested_index_gets_its_sql() {
    let (cluster, client, archive, sidecar) = start("unlogged-check-interval = \"0s\"\n");
    let (logged, ingested) = (run_job(&client, 2, 3, 0), run_job(&client, 3, 7, 2));
    cluster.wait_checkpoint(ingested);
    sidecar.stop();

    let ran = restore(&archive, logged);
    assert!(ran.stdout.contains("verified:    yes"), "{}", ran.stderr);

    let drop_index = "ALTER TABLE `shop`.`t` DROP INDEX `by_n`;";
    let ran = restore(&archive, ingested);
    ran.fails_with(23, &["PITR1529", "`by_n` of `shop`.`t`"]);
    assert!(ran.stdout.contains(drop_index), "{}", ran.stdout);

    let url = archive.url();
    let dry_run = tikv_pitr(&["restore", "point", "-s", &url, "--dry-run", "--json"]);
    dry_run.fails_with(23, &["PITR1529"]);
    let plan: serde_json::Value = serde_json::from_str(&dry_run.stdout).unwrap();
    assert!(plan["tidb"]["repair_sql"].to_string().contains(drop_index));
}

#[test]
fn the_coordinator_records_only_jobs_that_may_bypass_the_log() {
    const ADD_COLUMN: u8 = 5;
    const ADD_INDEX: u8 = 7;
    let (cluster, client, archive, sidecar) = start("unlogged-check-interval = \"1s\"\n");
    let recorded = || {
        let bytes = std::fs::read(archive.dir().join(CURRENT)).unwrap();
        Catalog::decode(&bytes).unwrap().unlogged
    };
    let version = std::cell::Cell::new(1);
    let step = |kind| {
        version.set(version.get() + 1);
        put_step(&client, version.get(), kind);
        // The check precedes the checkpoint.
        cluster.wait_checkpoint(client.now());
    };

    // One before the first reading of the coordinator is not recorded.
    wait_until("an index is recorded", || {
        step(ADD_INDEX);
        !recorded().is_empty()
    });
    // The next reading may still see the last of these steps.
    step(ADD_COLUMN);
    let before = recorded();
    step(ADD_COLUMN);
    assert_eq!(recorded(), before);
    sidecar.stop();
}

#[test]
fn a_snapshot_follows_a_change_of_the_schema() {
    let (cluster, client, archive, sidecar) = start("unlogged-check-interval = \"1s\"\n");
    let warnings = || tikv_pitr(&["gaps", "--json", "-s", &archive.url()]).stdout;
    // One before the first reading of the coordinator is not recorded.
    wait_until("a change is recorded", || {
        client.put(SCHEMA_VERSION, b"2");
        warnings().contains("the schema of TiDB changed")
    });
    wait_until("a snapshot follows", || {
        let said = warnings();
        said.contains("has it") && !said.contains("take a snapshot")
    });
    let now = client.now();
    cluster.wait_checkpoint(now);
    sidecar.stop();
    let restored = restore(&archive, now);
    assert!(
        restored.stdout.contains("verified:    yes"),
        "{}",
        restored.stderr
    );
}

#[test]
fn rows_of_a_column_change_are_logged_whether_or_not_the_sidecar_runs_meanwhile() {
    const PROGRESS: &[u8] = b"t\x80\0\xFF\xFF\xFF\xFF\xFF\xFD_r\x80\0\0\0\0\0\0\x01";
    let (cluster, archive) = (Cluster::start(), Storage::new());
    Keys::of(&cluster).put("/tidb/ddl/global_schema_version".to_owned(), b"1".to_vec());
    let (client, mut backfill) = (Client::of(&cluster), Client::of(&cluster));
    backfill.txn_source = 1 << 8;
    cluster.log_start(&archive.url()).json();
    let rewrite = |table: u8, length| {
        let row = [b"t\x80\0\0\0\0\0\0", &[table][..], b"_r1"].concat();
        client.put(&row, b"old");
        client.put(
            PROGRESS,
            &[b"_col_", &row[..], &vec![b' '; length]].concat(),
        );
        backfill.put(&row, &vec![b'n'; length]);
    };
    rewrite(7, 1);
    rewrite(8, 300);
    client.delete(PROGRESS);
    let sidecar = Sidecar::start(&cluster);
    cluster.wait_checkpoint(client.now());
    rewrite(9, 300);
    let at = client.now();
    cluster.wait_checkpoint(at);
    sidecar.stop();
    let target = Cluster::start();
    target
        .run(&["restore", "point", "-s", &archive.url(), "--json"])
        .json();
    assert_eq!(target.scan_digest(at), cluster.scan_digest(at));
}

#[test]
fn the_search_for_column_changes_asks_pd_for_its_region_only_once() {
    let (mut cluster, archive) = (Cluster::start(), Storage::new());
    Keys::of(&cluster).put("/tidb/ddl/global_schema_version".to_owned(), b"1".to_vec());
    let client = Client::of(&cluster);
    let recorder = Recorder::before(&mut cluster);
    cluster.log_start(&archive.url()).json();
    let sidecar = Sidecar::start_with(&cluster, "unlogged-check-interval = \"0s\"\n");
    cluster.wait_checkpoint(client.now());

    // The checkpoint advances only as far as the last search.
    recorder.refuse("pdpb.PD/GetRegion");
    cluster.wait_checkpoint(client.now());
    recorder.mend();
    sidecar.stop();
}

#[test]
fn the_log_of_a_full_backup_is_retained_and_offered_up_to_a_gap() {
    let (cluster, client, archive, sidecar) = start("");
    let status =
        || serde_json::from_str::<Value>(&cluster.run(&["status", "--json"]).stdout).unwrap();
    wait_until("the warning", || {
        status()["notes"]
            .to_string()
            .contains("no full backup of BR is known")
    });
    sidecar.stop();
    let (backups, url) = (Storage::new(), archive.url());
    let start = || {
        Sidecar::start_with_args(
            &cluster,
            "unlogged-check-interval = \"1s\"\n",
            &["-s", &url, "--br-backups", &backups.url()],
        )
    };
    let sidecar = start();
    let window = || status()["tasks"][0]["br"].take();
    wait_until("the empty location is reported", || {
        window()["problem"]
            .to_string()
            .contains("has no full backup")
    });
    let back_up = |name: &str| {
        client.put(name.as_bytes(), b"1");
        cluster.run(&["snapshot", "create", "--json"]).json();
        let meta = BackupMeta {
            cluster_id: status()["cluster_id"].as_u64().unwrap(),
            end_version: client.now().get(),
            ..Default::default()
        };
        std::fs::create_dir(backups.dir().join(name)).unwrap();
        std::fs::write(
            backups.dir().join(name).join("backupmeta"),
            meta.encode_to_vec(),
        )
        .unwrap();
        meta.end_version
    };
    let (first, second) = (back_up("monday"), back_up("tuesday"));
    wait_until("both are offered", || {
        window()["periods"][1]["from"]["tso"] == second
    });
    let truncate = || {
        tikv_pitr(&[
            "log",
            "truncate",
            "-s",
            &url,
            "--until",
            &second.to_string(),
            "--yes",
            "--json",
        ])
        .json()["log_begins"]["tso"]
            .as_u64()
    };
    assert!(truncate() < Some(first));
    std::fs::remove_dir_all(backups.dir().join("monday")).unwrap();
    wait_until("the pin moves", || {
        window()["periods"][0]["from"]["tso"] == second
    });
    assert!((first..second).contains(&truncate().unwrap()));
    assert!(
        cluster
            .run(&["status", "--verbose"])
            .stdout
            .contains(&format!("--full-backup-storage {}/tuesday", backups.url()))
    );

    client
        .ask(async |pd| KvClient::new(pd).delete_range("t".into(), "u".into()).await)
        .unwrap();
    wait_until("the gap is excluded", || {
        window()["problem"]
            .to_string()
            .contains("must not restore the latest")
    });
    assert!(
        cluster
            .run(&["status", "--verbose"])
            .stdout
            .contains("BR must not restore from")
    );
    sidecar.stop();

    // The same would be seen after a rollback that has discarded the time of this backup.
    back_up("wednesday");
    let sidecar = start();
    wait_until("the backup is distrusted", || {
        window()["problem"]
            .to_string()
            .contains("wednesday is not offered")
    });
    assert!(!window()["periods"].to_string().contains("wednesday"));
    sidecar.stop();
}
