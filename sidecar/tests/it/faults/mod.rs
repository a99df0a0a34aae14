//! Faults that operators meet, staged in both modes, and what every place says about them. docs/faults.md has the same texts, and how
//! long each takes.

mod clusters;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::system::Client;
use crate::troubles::run_gc;

use clusters::{
    Flushes, OwnLog, Staged, dead_coordinator, dead_sidecar, failing_snapshots, give_up, own_log,
    pd_away_from_coordinator, pd_away_from_sidecar, sidecar, unlogged_volume,
    unlogged_volume_of_own_log,
};

/// Clusters that run at the same time. More would slow down the tests beside this one.
const CLUSTERS: usize = 5;
/// A fault is reported as protected for one flush interval and a minute at most. Busy machines get more.
const LIMIT: Duration = Duration::from_secs(150);

/// A fault in one mode, with a part of what each place says. An empty part: the place does not know of it, or is gone.
struct Fault {
    fault: &'static str,
    mode: &'static str,
    stage: fn() -> Staged,
    /// `status`, which ends with this code.
    status: (&'static str, i32),
    check: &'static str,
    /// The admin page of a process that still runs.
    page: &'static str,
    health: &'static str,
    /// The alert, and the begin of the series with which it fires.
    alert: (&'static str, &'static str),
}

const SIDECARS: &str = "sidecars";
const BUILTIN: &str = "builtin";

static FAULTS: [Fault; 17] = [
    Fault {
        fault: "a sidecar is dead",
        mode: SIDECARS,
        stage: dead_sidecar,
        status: ("no sidecar runs for store", 21),
        check: "no sidecar runs for store",
        page: "no sidecar runs for store",
        health: "",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"no_sidecar\"",
        ),
    },
    Fault {
        fault: "the coordinator is dead",
        mode: BUILTIN,
        stage: dead_coordinator,
        status: ("no process coordinates it", 21),
        check: "no process coordinates it",
        page: "no answer",
        health: "no answer",
        alert: ("TikvPitrNobody", ""),
    },
    Fault {
        fault: "the storage rejects writes",
        mode: SIDECARS,
        stage: || sidecar(|staged| staged.bucket.fail("PUT", "", 403)),
        status: ("permission denied", 21),
        check: "permission denied",
        page: "permission denied",
        health: "permission denied",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "the storage rejects writes",
        mode: BUILTIN,
        stage: || own_log(|staged| staged.bucket.fail("PUT", "", 403), Flushes::Fail),
        status: ("permission denied", 21),
        check: "permission denied",
        page: "permission denied",
        health: "permission denied",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "the storage hangs",
        mode: SIDECARS,
        stage: || sidecar(|staged| staged.bucket.hold("PUT", "")),
        status: ("the storage takes longer than 10s", 21),
        check: "the storage takes longer than 10s",
        page: "the storage takes longer than 10s",
        health: "the storage takes longer than 10s",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "the storage hangs",
        mode: BUILTIN,
        stage: || own_log(|staged| staged.bucket.hold("PUT", ""), Flushes::Hang),
        status: ("the storage did not answer", 21),
        check: "the storage did not answer",
        page: "the storage did not answer",
        health: "the storage did not answer",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "the storage is full",
        mode: SIDECARS,
        stage: || sidecar(|staged| staged.bucket.fail("PUT", "", 507)),
        status: ("no space left", 21),
        check: "no space left",
        page: "no space left",
        health: "no space left",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "PD cannot be reached",
        mode: SIDECARS,
        stage: pd_away_from_sidecar,
        status: ("PD is unreachable", 75),
        check: "PD is unreachable",
        page: "This process is waiting for PD",
        health: "waiting for PD",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "PD cannot be reached",
        mode: BUILTIN,
        stage: pd_away_from_coordinator,
        status: ("PD is unreachable", 75),
        check: "PD is unreachable",
        page: "This process is waiting for PD",
        health: "waiting for PD",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"failing\"",
        ),
    },
    Fault {
        fault: "GC removed history that a paused log needs",
        mode: SIDECARS,
        stage: || {
            sidecar(|staged| {
                let paused = staged.cluster.run(&["log", "pause", "--task-name", "t"]);
                assert_eq!(paused.code, 0, "{}", paused.stderr);
                // Until the sidecar has stopped, its last flush could pass the safepoint, and nothing would be lost.
                staged.sidecar.wait_status("\"state\":\"paused\"");
                run_gc(&staged.cluster, Client::of(&staged.cluster).now());
            })
        },
        status: ("GC removed history", 22),
        check: "GC removed history",
        page: "GC removed history",
        health: "GC removed history",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"history_lost\"",
        ),
    },
    Fault {
        fault: "GC removed history that a paused log needs",
        mode: BUILTIN,
        stage: || {
            own_log(
                |staged| {
                    let cluster = &staged.world.cluster;
                    let paused = cluster.run(&["log", "pause", "--task-name", "t"]);
                    assert_eq!(paused.code, 0, "{}", paused.stderr);
                    run_gc(cluster, staged.world.client.now());
                },
                Flushes::Hang,
            )
        },
        status: ("GC removed history", 22),
        check: "GC removed history",
        page: "GC removed history",
        health: "GC removed history",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"history_lost\"",
        ),
    },
    Fault {
        fault: "the log was given up after an error",
        mode: SIDECARS,
        stage: || sidecar(|staged| give_up(&Keys::of(&staged.cluster))),
        status: ("the log is paused", 21),
        check: "the log is paused",
        page: "the log is paused",
        health: "the log is paused",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"abandoned\"",
        ),
    },
    Fault {
        fault: "TiKV paused the log after an error",
        mode: BUILTIN,
        stage: || own_log(|staged| give_up(&staged.world.keys), Flushes::Hang),
        status: ("the log is paused", 21),
        check: "the log is paused",
        page: "the log is paused",
        health: "the log is paused",
        alert: (
            "TikvPitrNotProtected",
            "tikv_pitr_protected{cause=\"abandoned\"",
        ),
    },
    Fault {
        fault: "a JuiceFS volume is in no log",
        mode: SIDECARS,
        stage: unlogged_volume,
        status: ("not in any log: JuiceFS volume \"new\"", 0),
        check: "no log covers it",
        page: "",
        health: "",
        alert: ("", ""),
    },
    Fault {
        fault: "a JuiceFS volume is in no log",
        mode: BUILTIN,
        stage: unlogged_volume_of_own_log,
        status: ("not in any log: JuiceFS volume \"new\"", 0),
        check: "no log covers it",
        page: "",
        health: "",
        alert: ("", ""),
    },
    Fault {
        fault: "snapshots fail",
        mode: BUILTIN,
        stage: || {
            let staged = OwnLog::start("snapshot-interval = \"4s\"", Flushes::Work, &[]);
            staged.bucket.fail("PUT", "/bases/", 403);
            staged.staged()
        },
        status: ("no new snapshot can be taken", 0),
        check: "permission denied",
        page: "no new snapshot can be taken",
        health: "",
        alert: (
            "TikvPitrNeedsAttention",
            "tikv_pitr_warning{cause=\"snapshot_fails\"",
        ),
    },
    Fault {
        fault: "snapshots fail",
        mode: SIDECARS,
        stage: failing_snapshots,
        status: ("no new snapshot can be taken", 0),
        check: "permission denied",
        page: "no new snapshot can be taken",
        health: "",
        alert: (
            "TikvPitrNeedsAttention",
            "tikv_pitr_warning{cause=\"snapshot_fails\"",
        ),
    },
];

/// Waits until every place says what it should. Returns after how long `status` did.
fn observe(fault: &Fault, staged: &Staged) -> Result<Duration, String> {
    let began = Instant::now();
    let wait = |place: &str, part: &str, read: &dyn Fn() -> String| {
        let deadline = Instant::now() + LIMIT;
        loop {
            let text = read();
            if text.contains(part) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let (fault, mode) = (fault.fault, fault.mode);
                return Err(format!(
                    "{fault} ({mode}): {place} does not say {part:?}: {text}"
                ));
            }
            sleep(Duration::from_secs(1));
        }
    };
    let (part, code) = fault.status;
    wait("status", part, &|| {
        let status = tikv_pitr(&["status", "-u", &staged.pd]);
        match status.code == code {
            true => status.stdout + &status.stderr,
            false => format!("it ended with {}", status.code),
        }
    })?;
    let elapsed = began.elapsed();
    if let Some(admin) = &staged.admin {
        wait("the page", fault.page, &|| admin.page("/"))?;
        wait("health", fault.health, &|| admin.page("/healthz"))?;
        let series = fault.alert.1;
        wait("the metrics", series, &|| {
            let metrics = admin.page("/metrics");
            let name = series.split('{').next().unwrap_or_default();
            let lines = metrics.lines().filter(|line| line.starts_with(name));
            lines.collect::<Vec<_>>().join("\n")
        })?;
    }
    wait("check", fault.check, &|| {
        let check = tikv_pitr(&["check", "-u", &staged.pd]);
        check.stdout + &check.stderr
    })?;
    Ok(elapsed)
}

fn page() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/faults.md")
}

const HEAD: &str = "\
# What you see when something fails

The table quotes a part of each message, and shows how soon `status` reports the fault with a flush interval of 10 s. `status` and `check` are run with `-u PD`. The status page
and `/healthz` are those of a process that is still running. A test causes every fault and compares the texts. None of them loses data while GC is blocked.

If the disk of `temp-path` is full, all of these places say so within 10 s too, and `TikvPitrProcess` fires.

| Fault | Who writes the log | `status` | `check` | Status page | `/healthz` | [Alert](alerts.md) | After |
|---|---|---|---|---|---|---|--:|
";

/// The row of a fault in the manual, without its end.
fn row(fault: &Fault) -> String {
    let or = |text: &str, none: &str| match text {
        "" => none.to_owned(),
        text => text.replace('|', "\\|"),
    };
    let writer = match fault.mode {
        BUILTIN => "TiKV",
        mode => mode,
    };
    format!(
        "| {} | {writer} | {} | {} | {} | {} | {} |",
        fault.fault,
        fault.status.0,
        fault.check,
        or(fault.page, "–"),
        or(fault.health, "ok"),
        or(fault.alert.0, "–"),
    )
}

#[test]
fn every_fault_is_reported_everywhere_as_the_manual_says() {
    // Each has a cluster of its own, and mostly waits.
    let next = AtomicUsize::new(0);
    let observe_some = || {
        let take = || {
            FAULTS
                .iter()
                .enumerate()
                .nth(next.fetch_add(1, Ordering::Relaxed))
        };
        let observe_one = |(at, fault): (usize, &Fault)| (at, observe(fault, &(fault.stage)()));
        std::iter::from_fn(take)
            .map(observe_one)
            .collect::<Vec<_>>()
    };
    let mut observed: Vec<_> = scope(|threads| {
        let workers: Vec<_> = (0..CLUSTERS).map(|_| threads.spawn(observe_some)).collect();
        let results = workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap());
        results.collect()
    });
    observed.sort_by_key(|(at, _)| *at);
    let observed: Vec<_> = observed.into_iter().map(|(_, result)| result).collect();
    let wrong: Vec<_> = observed
        .iter()
        .filter_map(|one| one.as_ref().err())
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    if std::env::var_os("PITR_UPDATE_DOCS").is_some() {
        let rows = FAULTS.iter().zip(observed).map(|(fault, elapsed)| {
            // Rounded up, because it depends on the moment of the fault.
            let seconds = (elapsed.unwrap().as_secs() / 10 + 1) * 10;
            format!("{} {seconds} s |\n", row(fault))
        });
        std::fs::write(page(), HEAD.to_owned() + &rows.collect::<String>()).unwrap();
    }
    let written = std::fs::read_to_string(page()).unwrap();
    assert!(
        written.starts_with(HEAD),
        "the head of {}",
        page().display()
    );
    for fault in FAULTS.iter() {
        let row = row(fault);
        assert!(written.contains(&row), "docs/faults.md lacks {row}");
    }
}
