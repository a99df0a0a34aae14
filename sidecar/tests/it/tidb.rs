//! Clusters with TiDB, whose keys are written by hand.

use pitr_format::Ts;

use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage, wait_until};

/// Spelled out, so that they do not depend on the product's idea of them.
const SCHEMA_VERSION: &[u8] = b"mSchemaVe\xFFrsionKey\xFF\0\0\0\0\0\0\0\0\xF7\0\0\0\0\0\0\0s";
const DDL_JOB: &[u8] = b"t\x80\0\xFF\xFF\xFF\xFF\xFF\xFE_r\x80\0\0\0\0\0\0\x07";

fn start(lines: &str) -> (Cluster, Client, Storage, Sidecar) {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let client = Client::of(&cluster);
    client.put(SCHEMA_VERSION, b"1");
    let started = cluster
        .log_start_with(&archive.url(), &["--with-base"])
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
