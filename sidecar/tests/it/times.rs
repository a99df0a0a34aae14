//! Points in time as users write them, on machines with and without a time zone; and as other programs spoil them.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::archives::GoldenArchive;
use crate::command::{Ran, tikv_pitr};
use crate::system::Cluster;

/// A moment of the archive `log-basic` by a clock in New York, and in UTC.
const LOCAL: &str = "2026-11-21 21:14:15";
const IN_UTC: &str = "2026-11-22T02:14:15.000Z";

/// The plan of a restore to `point` on a machine with these variables.
fn plan(archive: &GoldenArchive, point: &str, variables: &[(&str, &Path)]) -> Ran {
    let ran = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args([
            "restore",
            "point",
            "--dry-run",
            "--accept-doubts",
            "--json",
            "--log-only",
            "-s",
        ])
        .args([&archive.url(), "--restored-ts", point])
        .env_remove("TZ")
        .env_remove("TZDIR")
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    Ran {
        code: ran.status.code().unwrap_or(-1),
        stdout: String::from_utf8(ran.stdout).unwrap(),
        stderr: String::from_utf8(ran.stderr).unwrap(),
    }
}

/// A directory of time zones that has UTC alone, as small images do.
fn lean_zoneinfo() -> tempfile::TempDir {
    let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let header = [b"TZif2", &[0; 15][..], &counts].concat();
    let utc = [&[0; 6][..], b"UTC\0"].concat();
    let file = [&header[..], &utc, &header, &utc, b"\nUTC0\n"].concat();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("UTC"), file).unwrap();
    dir
}

#[test]
fn a_local_time_means_the_same_without_the_systems_time_zones() {
    let archive = GoldenArchive::with_head("log-basic");
    let lean = lean_zoneinfo();
    for zone in [
        "America/New_York",
        ":America/New_York",
        "/usr/share/zoneinfo/America/New_York",
        "US/Eastern",
        "EST5EDT,M3.2.0,M11.1.0",
    ] {
        let variables = [("TZ", Path::new(zone)), ("TZDIR", lean.path())];
        let plan = plan(&archive, LOCAL, &variables);
        assert_eq!(plan.json()["restored"]["utc"], IN_UTC, "{zone}");
        assert!(
            plan.stderr.contains("21:14:15.000-05:00"),
            "{}",
            plan.stderr
        );
    }
    // As for all other programs.
    let utc = plan(&archive, "2026-11-22 02:14:15", &[("TZ", Path::new(""))]);
    assert_eq!(utc.json()["restored"]["utc"], IN_UTC);
}

#[test]
fn a_misspelt_time_zone_refuses_local_times_and_names_the_variable() {
    let archive = GoldenArchive::with_head("log-basic");
    let variables = [("TZ", Path::new("America/New_Yrok"))];
    let refused = plan(&archive, LOCAL, &variables);
    refused.fails_with(2, &["PITR1002", "`TZ` is `America/New_Yrok`"]);
    assert_eq!(refused.stdout, "");
    // What names its offset is read, and nobody takes the UTC that is shown for the local time.
    let plan = plan(&archive, "2026-11-21 21:14:15-05:00", &variables);
    let restored = &plan.json()["restored"];
    assert_eq!(restored["utc"], IN_UTC);
    assert_eq!(restored["local"], "2026-11-22 02:14:15.000+00:00");
    assert!(
        plan.stderr.contains("times are shown in UTC"),
        "{}",
        plan.stderr
    );
    let daily = Command::new(env!("CARGO_BIN_EXE_tikv-pitr"))
        .args(["log", "truncate", "--keep-daily", "7", "-s", &archive.url()])
        .env("TZ", "America/New_Yrok")
        .output()
        .unwrap();
    assert_eq!(daily.status.code(), Some(2));
}

#[test]
fn a_timestamp_that_another_program_rounded_is_refused_beside_a_commit() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    // What jq 1.6 and JavaScript print for the TSO of this commit minus 1.
    let (commit, rounded) = ("470630701686849539", "470630701686849540");
    let plan = |point: &str| plan(&archive, point, &[]);
    let advised = "0470630701686849540";
    plan(rounded).fails_with(2, &["looks rounded", commit, advised]);
    // The last one has the same digits, but nothing was committed close by.
    for point in [advised, "470630701686849538", "470630703500000100"] {
        let restored = &plan(point).json()["restored"];
        assert_eq!(restored["tso_str"], point.trim_start_matches('0'));
    }
    plan("4.70630701686849E+17").fails_with(2, &["without its last digits"]);
}

#[test]
fn a_restore_to_a_rounded_timestamp_writes_nothing() {
    let archive = GoldenArchive::with_head("log-basic").proven_empty();
    let (url, target) = (archive.url(), Cluster::start());
    let restore = |at| {
        target.run(&[
            "restore",
            "point",
            "-s",
            &url,
            "--json",
            "--accept-doubts",
            "--at",
            at,
        ])
    };
    restore("470630701686849540").fails_with(2, &["looks rounded"]);
    // It would refuse a target that is not empty.
    let restored = &restore("0470630701686849540").json()["restored"];
    assert_eq!(restored["tso_str"], "470630701686849540");

    let pin = ["keep", "before", "-s", &url, "--at", "470630701686849540"];
    tikv_pitr(&pin).fails_with(2, &["looks rounded"]);
}

#[test]
fn unix_time_is_no_timestamp_of_1970() {
    let archive = GoldenArchive::with_head("log-basic");
    for point in ["1795313655", "1795313655000"] {
        let plan = plan(&archive, point, &[]);
        assert_eq!(plan.json()["restored"]["utc"], IN_UTC);
        assert!(plan.stderr.contains("is interpreted as"), "{}", plan.stderr);
    }
    let odd = plan(&archive, "17953136550", &[]);
    odd.fails_with(2, &["PITR1002", "neither a TSO"]);
}

#[test]
fn the_strings_beside_timestamps_have_all_digits() {
    let archive = GoldenArchive::with_head("log-basic");
    let url = archive.url();
    let meta = &archive.objects(".meta")[0];
    let key = "hex:6a6673676f6c64fd4106000000000000004466696c652e6d64746573742e312e37";
    for args in [
        &["archive", "cat", meta, "--json", "-s", &url][..],
        &["archive", "find", key, "--json", "-s", &url],
        &["archive", "ls", "--json", "-s", &url],
        &["archive", "stat", "--json", "-s", &url],
        &["log", "metadata", "--json", "-s", &url],
    ] {
        let ran = tikv_pitr(args);
        let mut found = 0;
        for document in serde_json::Deserializer::from_str(&ran.stdout).into_iter::<Value>() {
            found += count_strings(&document.unwrap());
        }
        assert!(found > 0, "{args:?}");
    }
}

/// How many timestamps are there as strings; each has to equal its number.
fn count_strings(document: &Value) -> usize {
    match document {
        Value::Array(list) => list.iter().map(count_strings).sum(),
        Value::Object(fields) => {
            let of_field = |(name, value): (&String, &Value)| {
                let Some(number) = value.as_u64().filter(|number| *number > 1 << 53) else {
                    return count_strings(value);
                };
                assert_eq!(fields[&format!("{name}_str")], number.to_string());
                1
            };
            fields.iter().map(of_field).sum()
        }
        _ => 0,
    }
}
