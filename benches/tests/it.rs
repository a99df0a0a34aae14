//! The bench from outside: every benchmark runs at a tiny size, its lines parse, and its ratios follow from its own
//! figures. Each benchmark checks its own work. Nothing here depends on how fast the machine is.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Output};

/// Declares one test for each benchmark, and `TESTED` with their names.
macro_rules! benchmarks {
    ($($test:ident: $name:literal => $check:expr,)*) => {
        const TESTED: &[&str] = &[$($name),*];
        $(#[test]
        fn $test() {
            $check($name);
        })*
    };
}

benchmarks! {
    capture_short: "capture-short" => composed_of(CAPTURE),
    capture_long: "capture-long" => composed_of(CAPTURE),
    capture_grpc_short: "capture-grpc-short" => composed_of(CAPTURE_GRPC),
    capture_grpc_long: "capture-grpc-long" => composed_of(CAPTURE_GRPC),
    restore_sst_short: "restore-sst-short" => composed_of(RESTORE_SST),
    restore_sst_long: "restore-sst-long" => composed_of(RESTORE_SST),
    restore_apply_short: "restore-apply-short" => composed_of(RESTORE_APPLY),
    restore_apply_long: "restore-apply-long" => composed_of(RESTORE_APPLY),
    restore_base_short: "restore-base-short" => composed_of(RESTORE_BASE),
    restore_base_long: "restore-base-long" => composed_of(RESTORE_BASE),
    backup_scan_short: "backup-scan-short" => composed_of("store"),
    backup_scan_long: "backup-scan-long" => composed_of("store"),
    sorting_short: "sorting-short" => composed_of(SORTING),
    sorting_long: "sorting-long" => composed_of(SORTING),
    encrypted_capture_short: "encrypted-capture-short" => composed_of("plain"),
    encrypted_capture_long: "encrypted-capture-long" => composed_of("plain"),
    encrypted_restore_short: "encrypted-restore-short" => composed_of("plain"),
    encrypted_restore_long: "encrypted-restore-long" => composed_of("plain"),
    encrypted_snapshot_short: "encrypted-snapshot-short" => composed_of("plain"),
    encrypted_snapshot_long: "encrypted-snapshot-long" => composed_of("plain"),
    copy: "copy" => prints(&["copy slow=source 12 MB", "copy slow=copy 12 MB", "copy slow=source 36 MB", "copy slow=copy 36 MB"]),
    growth: "growth" => check_growth,
    pause: "pause" => check_pause,
    gaps: "gaps" => prints(&["gaps first metas=300 ", "gaps second metas=300 "]),
    month: "month" => prints(&[
        "month metas: 300 objects",
        "month index of metas: ",
        "month sorted log: 3 objects",
        "month log: ",
        "month days=",
        "month sorted restore: ",
        "month unsorted restore: ",
        "month new snapshot: ",
    ]),
    opening_does_not_read_or_list_the_days_before_the_snapshot: "opening" => check_opening,
    planning: "planning" => prints(&["planning metas=300 slices=30000 "]),
    first_read: "first-read" => prints(&["first-read chained metas=300 ", "first-read sealed metas=300 "]),
    retained: "retained" => prints(&[["retained sealed "; 6], ["retained chained "; 6]].concat()),
    flush_pace: "flush-pace" => prints(&["flush-pace every=180 metas=9 ", "flush-pace every=5 metas=324 "]),
    workers: "workers" => prints(&["workers count=1 ", "workers count=8 "]),
    parallel: "parallel" => prints(&[
        "parallel processors=1 ",
        "parallel processors=2 ",
        "parallel processes=1 ",
        "parallel processes=16 ",
    ]),
    sorting_limited: "sorting-limited" => prints(&["sorting-limited to 25 %: "]),
    history: "history" => prints(&["history flushes=10 ", "history flushes=100 "]),
    latency: "latency" => check_latency,
}

// The bare calls that each path cannot do without.
const CAPTURE: &str = "copy crc64 sha256 zstd-1";
const CAPTURE_GRPC: &str = "copy crc64 sha256 zstd-1 receive-decode";
const RESTORE_SST: &str = "copy unzstd sha256 crc64 sort sst-lz4 ingest";
const RESTORE_APPLY: &str = "copy unzstd sha256 sort memtable";
const RESTORE_BASE: &str = "copy files-sha256 files-write scan crc64 sst-lz4 ingest";
const SORTING: &str = "copy sort zstd-1 unzstd sha256 crc64 sha256 crc64";

#[test]
fn every_benchmark_has_a_test() {
    let listed = lines(&["--list"]).concat();
    let listed: BTreeSet<_> = listed.iter().map(String::as_str).collect();
    let tested: BTreeSet<_> = TESTED.iter().copied().collect();
    assert_eq!(listed, tested, "add the benchmark to `benchmarks!`");
}

fn bench(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tikv-pitr-bench"))
        .args(["--seconds", "0", "--megabytes", "1", "--regions", "100"])
        .args(["--metas", "300", "--days", "20"])
        .args(args)
        .output()
        .unwrap()
}

fn lines(args: &[&str]) -> Vec<Vec<String>> {
    let output = bench(args);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {errors}");
    let text = String::from_utf8(output.stdout).unwrap();
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    text.lines().map(words).collect()
}

fn number(word: &str) -> f64 {
    let value: f64 = word
        .parse()
        .unwrap_or_else(|_| panic!("not a number: {word}"));
    assert!(value.is_finite() && value >= 0.0, "{word}");
    value
}

/// The smallest and the largest value that are printed as `word`. On a busy machine figures can be so small that rounding matters.
fn unrounded(word: &str) -> (f64, f64) {
    let decimals = word.split_once('.').map_or(0, |(_, digits)| digits.len());
    let error = 0.51 / 10f64.powi(decimals as i32);
    ((number(word) - error).max(0.0), number(word) + error)
}

fn assert_within(word: &str, low: f64, high: f64) {
    let (least, most) = unrounded(word);
    assert!(
        low <= most && least <= high,
        "{word} is not in {low}..{high}"
    );
}

fn assert_quotient(dividend: &str, divisor: &str, quotient: &str) {
    let (dividend, divisor) = (unrounded(dividend), unrounded(divisor));
    assert_within(quotient, dividend.0 / divisor.1, dividend.1 / divisor.0);
}

/// Checks that a benchmark prints one line for each of these beginnings.
fn prints(beginnings: &[&str]) -> impl Fn(&str) {
    move |name| {
        let lines = lines(&["--filter", name]);
        assert_eq!(lines.len(), beginnings.len(), "{lines:?}");
        for (line, beginning) in lines.iter().zip(beginnings) {
            assert!(line.join(" ").starts_with(beginning), "{lines:?}");
        }
    }
}

/// Checks that the limit of a path is composed of `calls`, and that each ratio follows from its rate and limit.
fn composed_of(calls: &str) -> impl Fn(&str) {
    move |path| {
        let (mut limits, mut printed_calls, mut benches) =
            (BTreeMap::new(), Vec::new(), Vec::new());
        let (mut shortest, mut longest) = (0.0, 0.0);
        let lines = lines(&["--filter", path]);
        for line in &lines {
            match &line[..] {
                [kind, name, rate] if kind == "limit" => {
                    limits.insert(name.as_str(), rate);
                    let call = name.split_once('/').map_or("", |(_, call)| call);
                    if calls.split(' ').any(|needed| needed == call) {
                        printed_calls.push(call);
                        shortest += 1.0 / unrounded(rate).1;
                        longest += 1.0 / unrounded(rate).0;
                    }
                }
                [kind, name, rate, ratio] if kind == "bench" => {
                    assert_quotient(rate, limits[name.as_str()], ratio);
                    benches.push(name.as_str());
                }
                other => panic!("unexpected line {other:?}"),
            }
        }
        assert!(benches.contains(&path), "{lines:?}");
        let mut calls: Vec<_> = calls.split(' ').collect();
        calls.sort_unstable();
        printed_calls.sort_unstable();
        assert_eq!(printed_calls, calls);
        assert_within(limits[path], 1.0 / longest, 1.0 / shortest);
    }
}

fn check_growth(name: &str) {
    let mut series: BTreeMap<String, Vec<(u64, String)>> = BTreeMap::new();
    for line in lines(&["--filter", name]) {
        let [kind, name, x, cost, unit, ratio] = &line[..] else {
            panic!("{line:?}");
        };
        assert_eq!((&kind[..], &unit[..]), ("growth", "ns/event"));
        let x = x.strip_prefix("x=").unwrap().parse().unwrap();
        let of = series.entry(name.clone()).or_default();
        of.push((x, cost.clone()));
        assert_quotient(cost, &of[0].1, ratio);
    }
    for name in ["capture-regions", "capture-slices", "restore-versions"] {
        let xs: Vec<_> = series[name].iter().map(|(x, _)| *x).collect();
        assert!(
            xs[0] == 1 && xs.len() >= 2 && xs.is_sorted(),
            "{name}: {xs:?}"
        );
    }
}

fn check_pause(name: &str) {
    let pause = lines(&["--filter", name]);
    let [kind, name, p50, p99, max] = &pause[0][..] else {
        panic!("{pause:?}");
    };
    assert_eq!((&kind[..], &name[..]), ("pause", "seal-100-regions"));
    let of = |word: &str, key: &str| number(word.strip_prefix(key).unwrap());
    let (p50, p99, max) = (of(p50, "p50="), of(p99, "p99="), of(max, "max="));
    assert!(p50 <= p99 && p99 <= max);
}

fn check_latency(name: &str) {
    let lines = lines(&["--filter", name]);
    let named = lines.iter().map(|line| line[1..3].join(" "));
    let named: Vec<_> = named.collect();
    assert_eq!(named, ["put ms=0", "get ms=0", "put ms=50", "get ms=50"]);
    for at in [0, 1] {
        assert_quotient(&lines[at + 2][3], &lines[at][3], &lines[at + 2][4]);
    }
}

/// Counts, which do not depend on the machine.
fn check_opening(name: &str) {
    let lines = lines(&["--filter", name]);
    let [_, short, long] = &lines[..] else {
        panic!("{lines:?}");
    };
    assert_eq!([&short[1], &long[1]], ["days=2", "days=20"]);
    let more = |word: usize| number(&long[word]) - number(&short[word]);
    // The index has the last day in more or fewer objects.
    assert!(more(2) <= 4.0 && more(4) <= 0.0, "{lines:?}");
    // Version `f2dccb1b` needed as many listings.
    assert!(number(&long[4]) <= 22.0, "{lines:?}");
    // A day has 72 metas and as many log files. Only the few objects of its snapshot are listed.
    assert!(more(6) <= 18.0 * 10.0, "{lines:?}");
}

#[test]
fn a_benchmark_that_fails_is_named_and_fails_the_run() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_tikv-pitr-bench"))
        .args(["--filter", "planning", "--metas", "3"])
        .env("TMPDIR", dir.path().join("missing"))
        .output()
        .unwrap();
    assert!(!output.status.success());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("bench failed: planning"), "{errors}");
}

#[test]
fn a_name_that_no_bench_has_is_an_error_and_help_says_what_is_measured() {
    for filter in ["capture-shrot", "planning-typo"] {
        let output = bench(&["--filter", filter]);
        assert!(!output.status.success());
        assert!(String::from_utf8_lossy(&output.stderr).contains(filter));
    }
    let help = bench(&["--help"]);
    let text = String::from_utf8_lossy(&help.stdout);
    assert!(
        text.contains("CPU second") && text.contains("busy machine"),
        "{text}"
    );
}
