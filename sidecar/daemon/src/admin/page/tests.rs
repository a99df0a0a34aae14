use pitr_catalog::states::{StateReport, StatesReport};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_recovery_window::{ArchiveState, RecoverableReport};
use pitr_recovery_window::{Hole, LastProof};
use pitr_tasks::log::condition::TaskCondition;
use pitr_tikv::cluster::members::{Member, StoreStatus};
use pitr_tikv::cluster::task_state::{HeldBy, MemberTask, TaskState};

use super::*;

const NOW: u64 = 1_800_000_000_000;

fn ago(seconds: u64) -> time::Shown {
    time::show(Ts::compose(NOW - seconds * 1000, 0))
}

fn task(name: &str, state: TaskState) -> TaskStatus {
    TaskStatus {
        checkpoint: Some(ago(20)),
        lag_seconds: Some(20.0),
        has_flushed: Some(true),
        condition: TaskCondition {
            archive: ArchiveState {
                recoverable: Some(RecoverableReport {
                    from: ago(90_000),
                    to: ago(20),
                    needs_full_copy: false,
                }),
                ..ArchiveState::default()
            },
            ..TaskCondition::default()
        },
        ..TaskStatus::new(name, ago(90_000).tso, state)
    }
}

fn store(store_id: u64, task: Option<&str>) -> StoreStatus {
    let tasks = task.map(|name| MemberTask {
        name: name.to_owned(),
        state: TaskState::Running,
        held_by: None,
        stores: Vec::new(),
        tikv_logs: Vec::new(),
        snapshot_problem: None,
        settings_problem: None,
    });
    let sidecar = Member {
        tasks: tasks.into_iter().collect(),
        ..Member::default()
    };
    StoreStatus {
        store_id,
        store_address: format!("10.0.0.{store_id}:20160"),
        sidecar: task.is_some().then_some(sidecar),
        tikv_logs: BTreeMap::new(),
    }
}

fn shown(tasks: Vec<TaskStatus>, stores: Vec<StoreStatus>) -> String {
    shown_at(tasks, stores, None)
}

fn shown_at(tasks: Vec<TaskStatus>, stores: Vec<StoreStatus>, picked: Option<&str>) -> String {
    let status = SidecarStatus {
        tasks: tasks
            .into_iter()
            .map(|task| (task.name.clone(), task))
            .collect(),
        stores,
        ..SidecarStatus::default()
    };
    let history = History::default();
    for minute in 0..60 {
        history.sample(&status, NOW - (60 - minute) * 60_000);
    }
    render(&Overview {
        status: &status,
        sidecars: &BTreeMap::new(),
        history: &history,
        now_ms: NOW,
        lag_limit: Duration::from_secs(600),
        picked,
        arguments: &KnownArguments::of("serve", None, |flag| {
            (flag == "pd").then(|| "pd:1".to_owned())
        }),
    })
}

#[test]
fn a_long_term_state_is_listed_and_can_be_picked_by_name_or_time() {
    let at = ago(9_000_000);
    let mut task = task("t", TaskState::Running);
    task.long_term.long_term = Some(StatesReport {
        states: vec![StateReport {
            at: at.clone(),
            kept_by: vec!["monthly-2026-09".to_owned()],
            bytes: 0,
            new_bytes: 0,
            verified: ago(60),
            damaged: false,
            problem: None,
            notes: Vec::new(),
        }],
        ..StatesReport::default()
    });
    let page = |picked: Option<&str>| shown_at(vec![task.clone()], Vec::new(), picked);
    let line = format!("{}: monthly-2026-09", at.local);
    assert!(page(None).contains(&line));

    let has_command = |picked: &str| page(Some(picked)).contains("<pre>tikv-pitr restore point");
    assert!(has_command("monthly-2026-09"));
    assert!(has_command(&at.tso.to_string()));
    assert!(!has_command(&ago(8_000_000).tso.to_string()));
}

#[test]
fn the_first_sentence_says_to_when_one_can_restore() {
    let page = shown(
        vec![task("t", TaskState::Running)],
        vec![store(1, Some("t"))],
    );
    let sentence = format!(
        "You can restore to any second from {} to {}.",
        ago(90_000).to_second(),
        ago(20).to_second()
    );
    assert!(page.contains(&sentence), "{page}");
    assert!(page.contains("class=\"verdict good\""), "{page}");
}

#[test]
fn an_archive_with_a_hole_is_never_said_to_be_restorable_to_any_second() {
    for state in [TaskState::Running, TaskState::Paused, TaskState::Finished] {
        let mut task = task("t", state);
        task.archive.last_proof = Some(LastProof {
            verb: "gaps".to_owned(),
            at: ago(60),
            until: ago(70),
            outcome: "gaps".to_owned(),
            holes: Vec::new(),
        });
        let page = shown(vec![task], vec![store(1, Some("t"))]);
        assert!(page.contains("Not every second can be restored."), "{page}");
        assert!(!page.contains("You can restore"), "{page}");
    }
}

#[test]
fn what_prevents_a_restore_is_named_with_the_next_step() {
    let mut gaps = task("t", TaskState::Running);
    gaps.storage = "s3://b/p".to_owned();
    gaps.archive.last_proof = Some(LastProof {
        verb: "gaps".to_owned(),
        at: ago(60),
        until: ago(70),
        outcome: "gaps".to_owned(),
        holes: Vec::new(),
    });
    let mut late = task("t", TaskState::Running);
    late.lag_seconds = Some(4000.0);
    let lost_history = TaskState::Failing {
        reason: "GC removed history".to_owned(),
        since: "today".to_owned(),
        attempts: 1,
        gap: true,
    };
    let all_served = || vec![store(1, Some("t"))];
    for (tasks, stores, class, step) in [
        (vec![], all_served(), "act", "tikv-pitr log start"),
        (
            vec![task("t", TaskState::Paused)],
            all_served(),
            "act",
            "<code>tikv-pitr log resume -u pd:1</code>",
        ),
        (
            vec![gaps],
            all_served(),
            "act",
            "tikv-pitr gaps -s s3://b/p",
        ),
        (vec![late], all_served(), "act", "the log lags by 4000 s"),
        (
            vec![task("t", lost_history)],
            all_served(),
            "act",
            "if it does not continue within minutes",
        ),
        (
            vec![task("t", TaskState::Running)],
            vec![store(1, Some("t")), store(4, None)],
            "act",
            "no sidecar runs for store 4",
        ),
    ] {
        let page = shown(tasks, stores);
        assert!(
            page.contains(&format!("class=\"verdict {class}\"")),
            "{step}: {page}"
        );
        assert!(page.contains(step), "{step}: {page}");
    }
}

#[test]
fn no_text_from_outside_becomes_markup() {
    const EVIL: &str = "<script>alert(1)</script>\"'&";
    let failing = TaskState::Failing {
        reason: EVIL.to_owned(),
        since: EVIL.to_owned(),
        attempts: 1,
        gap: false,
    };
    let mut evil = task(EVIL, failing);
    evil.storage = EVIL.to_owned();
    let mut stores = vec![store(1, Some(EVIL))];
    stores[0].store_address = EVIL.to_owned();
    let page = shown_at(vec![evil], stores, Some(EVIL));
    assert!(
        !page.contains("<script") && !page.contains("alert(1)</"),
        "{page}"
    );
    assert!(page.contains("&lt;script&gt;alert(1)&lt;/script&gt;&quot;'&amp;"));
}

#[test]
fn only_a_restorable_time_gets_a_command() {
    let page = |picked| {
        shown_at(
            vec![task("t", TaskState::Running)],
            Vec::new(),
            Some(picked),
        )
    };
    let (earlier, at) = (
        page("-1h"),
        format!("--at '{}'</pre>", ago(3600).to_second()),
    );
    assert!(
        earlier.contains(&at) && !earlier.contains("http-equiv"),
        "{earlier}"
    );
    for picked in ["-5s", "-2d", "noon-ish"] {
        assert!(!page(picked).contains("<pre>"), "{picked}");
    }
}

fn without_storage() -> String {
    let reason = "PITR1201: the storage failed (the call may be repeated): Connection refused; nothing was written; check the network".to_owned();
    let mut task = task(
        "t",
        TaskState::Failing {
            reason,
            since: String::new(),
            attempts: 3,
            gap: false,
        },
    );
    task.archive_problem = Some("Connection refused".to_owned());
    shown(vec![task], vec![store(1, Some("t"))])
}

#[test]
fn a_stopped_storage_is_the_headline_and_no_restore_is_offered() {
    let page = without_storage();
    assert!(
        page.contains("headline\">Not protected since ")
            && page.contains(": the storage is unreachable (Connection refused)</p>"),
        "{page}"
    );
    assert!(
        !page.contains("You can restore") && !page.contains("<pre>"),
        "{page}"
    );
}

fn is_root() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.contains("\nUid:\t0\t")
}

fn every_state() -> Vec<(&'static str, String)> {
    let served = || {
        vec![
            store(1, Some("t")),
            store(4, Some("t")),
            store(5, Some("t")),
        ]
    };
    let mut checked = task("t", TaskState::Running);
    checked.storage = "s3://backups/production".to_owned();
    checked.archive.snapshots = vec![ago(60_000), ago(20_000)];
    let proof = |outcome: &str| {
        Some(LastProof {
            verb: "gaps".to_owned(),
            at: ago(3_000),
            until: ago(3_010),
            outcome: outcome.to_owned(),
            holes: Vec::new(),
        })
    };
    checked.archive.last_proof = proof("proven");
    let mut hole = checked.clone();
    hole.archive.last_proof = proof("gaps").map(|proof| LastProof {
        holes: vec![Hole {
            from: ago(50_000),
            to: ago(49_000),
        }],
        ..proof
    });
    let mut late = checked.clone();
    late.checkpoint = Some(ago(4_000));
    late.lag_seconds = Some(4_000.0);
    late.held_by = Some(HeldBy {
        store_id: Some(4),
        region_id: Some(44),
        range: "[61, 62)".to_owned(),
        ts: ago(4_000),
        reason: "transaction 471282005522513921 holds a lock on key 6B".to_owned(),
        lock: None,
    });
    let many = (1..=300).map(|id| store(id, (id % 97 != 0).then_some("t")));
    vec![
        ("healthy", shown(vec![checked.clone()], served())),
        ("no-storage", without_storage()),
        ("lagging", shown(vec![late], served())),
        ("hole", shown(vec![hole], served())),
        ("no-task", shown(vec![], vec![store(1, Some("t"))])),
        (
            "no-sidecar",
            shown(
                vec![checked.clone()],
                [served(), vec![store(6, None)]].concat(),
            ),
        ),
        ("many-stores", shown(vec![checked], many.collect())),
    ]
}

/// Screenshots stay in the folder `PITR_SCREENSHOTS`, if it is given.
#[test]
#[ignore = "needs chromium"]
fn a_browser_draws_every_state_without_a_word_in_the_way() {
    let folder = tempfile::tempdir().unwrap();
    let kept = std::env::var_os("PITR_SCREENSHOTS").map_or(folder.path().to_owned(), Into::into);
    for (name, page) in every_state() {
        let file = folder.path().join(format!("{name}.html"));
        std::fs::write(&file, page).unwrap();
        for (screen, size) in [("", "1100,900"), ("-phone", "390,1000")] {
            let picture = kept.join(format!("{name}{screen}.png"));
            let drawn = std::process::Command::new("timeout")
                .args([
                    "60",
                    "chromium",
                    "--headless",
                    "--disable-gpu",
                    "--disable-quic",
                    "--disable-dev-shm-usage",
                    "--no-first-run",
                ])
                .args([
                    "--disable-background-networking",
                    "--disable-component-update",
                    "--disable-sync",
                ])
                // Chromium refuses to run as root otherwise. The page is ours.
                .args(is_root().then_some("--no-sandbox"))
                .arg(format!(
                    "--user-data-dir={}",
                    folder.path().join("profile").display()
                ))
                .arg(format!("--window-size={size}"))
                .arg(format!("--screenshot={}", picture.display()))
                .arg(&file)
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&drawn.stderr);
            // An empty page of this size takes less.
            let bytes = std::fs::metadata(&picture).map_or(0, |picture| picture.len());
            assert!(bytes > 10_000, "{name}{screen}: {bytes} bytes, {said}");
        }
    }
}

#[test]
fn stores_with_trouble_come_first_and_three_hundred_are_one_short_page() {
    let stores = (1..=300).map(|id| store(id, (id != 299).then_some("t")));
    let page = shown(vec![task("t", TaskState::Running)], stores.collect());
    let at = |store: &str| page.find(store).unwrap();
    assert!(at("Store 299<") < at("Store 1<"));
    assert!(page.len() < 100_000, "{} bytes", page.len());
}
