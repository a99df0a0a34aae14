use std::collections::BTreeSet;

use pitr_catalog::states::KeepPolicy;
use serde_json::json;

use super::*;
use crate::conditions::holds;
use crate::kinds::protected_cluster::SecondCopy;
use crate::kinds::{ClusterAddress, Recoverable};
use crate::objects::pod::{MasterKeySource, StorageAccess};

fn object(change: impl FnOnce(&mut ProtectedCluster)) -> ProtectedCluster {
    let spec = ProtectedClusterSpec {
        cluster: ClusterAddress {
            pd_addresses: vec!["pd:2379".to_owned()],
            ..ClusterAddress::default()
        },
        storage: "backups".to_owned(),
        cert_allowed_cn: Vec::new(),
        retention: None,
        keep_weekly: None,
        keep_monthly: None,
        keep_yearly: None,
        keep_timezone: None,
        snapshot_interval: None,
        snapshot_rate_limit: None,
        job_workers: None,
        base_make_after: None,
        br_backups: None,
        sort_log: false,
        allow_unsafe_version: false,
        allow_plaintext: false,
        snapshot_schedule: None,
        time_zone: None,
        verification_interval: None,
        flush_interval: None,
        copy: None,
        paused: false,
    };
    let mut object = ProtectedCluster::new("main", spec);
    object.metadata.uid = Some("u".to_owned());
    change(&mut object);
    object
}

fn log() -> LogFacts {
    LogFacts {
        storage: "s3://b/p".to_owned(),
        paused: None,
        recoverable: Some(Recoverable {
            from: "a".to_owned(),
            to: "b".to_owned(),
            earlier: Vec::new(),
        }),
        sentence: "You can restore.".to_owned(),
        lag_seconds: 12.0,
        last_snapshot: None,
        last_verification: None,
        restore_seconds: Some(250),
        trouble: None,
        hazard: None,
        keep_policy: None,
    }
}

fn facts(writer: LogWriter, log: Option<LogFacts>, start: JobState) -> Facts {
    Facts {
        storage: Ok(Storage {
            url: "s3://b/p".to_owned(),
            access: StorageAccess {
                master_key: None,
                credentials: Some("keys".to_owned()),
                service_account: None,
            },
            has_keys: true,
            version: "v1".to_owned(),
            former_version: "f1".to_owned(),
        }),
        copy: None,
        cluster: Ok(ClusterFacts {
            stores: vec![1, 4],
            writer: Ok(writer),
            log,
            other_log: None,
        }),
        start,
        deployments: Vec::new(),
        has_retention_job: false,
        certificate_for_sidecars: Ok(()),
    }
}

fn planned(object: &ProtectedCluster, facts: &Facts) -> Plan {
    plan(object, "ns", "image", facts, Timestamp::UNIX_EPOCH)
}

/// Kinds and names of what is applied.
fn applied(plan: &Plan) -> Vec<String> {
    let show = |manifest: &Value| {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        format!(
            "{} {}",
            text(&manifest["kind"]),
            text(&manifest["metadata"]["name"])
        )
    };
    plan.apply.iter().map(show).collect()
}

fn args(plan: &Plan, kind: &str) -> String {
    let job = plan
        .apply
        .iter()
        .find(|manifest| manifest["kind"] == kind)
        .unwrap();
    let template = if kind == "CronJob" {
        "/spec/jobTemplate/spec/template"
    } else {
        "/spec/template"
    };
    let args = job
        .pointer(&format!("{template}/spec/containers/0/args"))
        .unwrap()
        .as_array()
        .unwrap();
    args.iter()
        .map(|arg| arg.as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn tikv_needs_one_process_and_sidecars_one_for_each_store() {
    let new = object(|_| {});
    let by_tikv = planned(&new, &facts(LogWriter::TiKV, None, JobState::Absent));
    assert_eq!(
        applied(&by_tikv),
        ["Deployment main-coordinator", "Job main-start-v1"]
    );
    assert!(args(&by_tikv, "Job").contains(
        "--task-name ns_main -s s3://b/p --source builtin --with-snapshot --send-credentials-to-tikv"
    ));
    let by_sidecars = planned(&new, &facts(LogWriter::Sidecars, None, JobState::Absent));
    assert_eq!(
        applied(&by_sidecars),
        [
            "Deployment main-store-1",
            "Deployment main-store-4",
            "Job main-start-v1"
        ]
    );
    assert!(args(&by_sidecars, "Job").contains("--source cdc"));
}

#[test]
fn a_log_that_was_started_is_not_started_again() {
    let running = facts(LogWriter::TiKV, Some(log()), JobState::Succeeded(json!({})));
    let first = planned(&object(|_| {}), &running);
    assert_eq!(applied(&first), ["Deployment main-coordinator"]);
    assert_eq!(first.status.started_with.as_deref(), Some("v1"));
    let later = object(|object| object.status = Some(first.status.clone()));
    let plan = planned(
        &later,
        &facts(LogWriter::TiKV, Some(log()), JobState::Absent),
    );
    assert_eq!(applied(&plan), ["Deployment main-coordinator"]);
    assert_eq!((plan.log, plan.is_settled), (None, true));
    assert!(
        holds(&plan.status.conditions, PROTECTED) && holds(&plan.status.conditions, RECOVERABLE)
    );
}

#[test]
fn a_log_that_somebody_stopped_is_started_again() {
    let plan = planned(
        &object(|_| {}),
        &facts(LogWriter::TiKV, None, JobState::Succeeded(json!({}))),
    );
    assert_eq!(plan.delete_jobs, ["main-start-v1"]);
    assert_eq!(applied(&plan), ["Deployment main-coordinator"]);
}

#[test]
fn new_credentials_reach_the_running_log_and_only_another_storage_stops_it() {
    let started = object(|object| {
        object.status = Some(ProtectedClusterStatus {
            started_with: Some("v0".to_owned()),
            ..ProtectedClusterStatus::default()
        });
    });
    for writer in [LogWriter::TiKV, LogWriter::Sidecars] {
        let plan = planned(&started, &facts(writer, Some(log()), JobState::Absent));
        assert_eq!(plan.log, None);
        assert!(applied(&plan).contains(&"Job main-start-v1".to_owned()));
    }

    let elsewhere = LogFacts {
        storage: "s3://old/p".to_owned(),
        ..log()
    };
    let moved = planned(
        &started,
        &facts(LogWriter::TiKV, Some(elsewhere), JobState::Absent),
    );
    assert_eq!(moved.log, Some(LogChange::Stop));
    assert!(!applied(&moved).contains(&"Job main-start-v1".to_owned()));
}

#[test]
fn only_a_pause_that_the_spec_asked_for_is_ended() {
    let started = |paused| {
        object(|object| {
            object.spec.paused = paused;
            object.status = Some(ProtectedClusterStatus {
                started_with: Some("v1".to_owned()),
                ..ProtectedClusterStatus::default()
            });
        })
    };
    let with_pause = |why: Option<&str>| {
        let log = LogFacts {
            paused: why.map(str::to_owned),
            ..log()
        };
        facts(LogWriter::TiKV, Some(log), JobState::Absent)
    };
    let change = |paused, why| planned(&started(paused), &with_pause(why)).log;
    assert_eq!(change(true, None), Some(LogChange::Pause));
    assert_eq!(change(true, Some(PAUSED_BY_SPEC)), None);
    assert_eq!(change(false, Some(PAUSED_BY_SPEC)), Some(LogChange::Resume));
    assert_eq!(change(false, Some("maintenance")), None);
    assert_eq!(change(false, None), None);
    let never_started = object(|object| object.spec.paused = true);
    let plan = planned(
        &never_started,
        &facts(LogWriter::TiKV, None, JobState::Absent),
    );
    assert_eq!(applied(&plan), ["Deployment main-coordinator"]);
}

#[test]
fn processes_of_removed_stores_and_an_unwanted_retention_go() {
    let mut found = facts(
        LogWriter::Sidecars,
        Some(log()),
        JobState::Succeeded(json!({})),
    );
    let deployed = |name: &str| Deployed {
        name: name.to_owned(),
        is_ready: true,
    };
    found.deployments = vec![deployed("main-store-1"), deployed("main-store-7")];
    found.has_retention_job = true;
    let plan = planned(&object(|_| {}), &found);
    assert_eq!(plan.delete_deployments, ["main-store-7"]);
    assert_eq!(plan.delete_cron_jobs, ["main-retention"]);
    let with_retention = object(|object| object.spec.retention = Some("7d".to_owned()));
    let plan = planned(&with_retention, &found);
    assert!(plan.delete_cron_jobs.is_empty());
    assert!(args(&plan, "CronJob").ends_with("log truncate -s s3://b/p --until=-7d --yes --json"));
}

#[test]
fn a_shorter_policy_is_reported_and_does_not_stop_the_truncation() {
    let planned_with = |zone: &str, keep_policy| {
        let object = object(|object| {
            object.spec.retention = Some("7d".to_owned());
            object.spec.keep_monthly = Some(3);
            object.spec.keep_yearly = Some(7);
            object.spec.keep_timezone = Some(zone.to_owned());
        });
        let log = LogFacts {
            keep_policy,
            ..log()
        };
        let start = JobState::Succeeded(json!({}));
        planned(&object, &facts(LogWriter::TiKV, Some(log), start))
    };

    let plan = planned_with("Europe/Berlin", None);
    let flags = "--yes --keep-monthly=3 --keep-yearly=7 --keep-timezone=Europe/Berlin --json";
    assert!(args(&plan, "CronJob").ends_with(flags));
    assert_eq!(plan.status.problem, None);

    let stored = KeepPolicy {
        monthly: 12,
        yearly: 7,
        ..KeepPolicy::default()
    };
    let plan = planned_with("UTC", Some(stored));
    assert!(args(&plan, "CronJob").ends_with("--yes --keep-yearly=7 --keep-timezone=UTC --json"));
    let next_step = plan.status.next_step.unwrap();
    assert!(next_step.contains("--keep-monthly=3 --shorten-policy"));

    let plan = planned_with("Mars", None);
    assert!(plan.apply.is_empty());
    assert!(plan.status.problem.unwrap().contains("Mars"));
}

#[test]
fn what_cannot_be_read_changes_nothing_and_hides_nothing() {
    let protected = planned(
        &object(|_| {}),
        &facts(LogWriter::TiKV, Some(log()), JobState::Succeeded(json!({}))),
    );
    let known = object(|object| object.status = Some(protected.status.clone()));
    let away = Problem::new("PD is away", "start PD");
    let without_cluster = Facts {
        cluster: Err(away.clone()),
        ..facts(LogWriter::TiKV, None, JobState::Absent)
    };
    let without_storage = Facts {
        storage: Err(away),
        ..facts(LogWriter::TiKV, Some(log()), JobState::Absent)
    };
    for facts in [without_cluster, without_storage] {
        let plan = planned(&known, &facts);
        assert_eq!(
            (applied(&plan), plan.log, plan.delete_jobs.len()),
            (Vec::new(), None, 0)
        );
        assert_eq!(plan.status.recoverable, protected.status.recoverable);
        let states: BTreeSet<_> = plan
            .status
            .conditions
            .iter()
            .map(|condition| &*condition.status)
            .collect();
        assert_eq!(states, BTreeSet::from(["Unknown"]));
        assert_eq!(plan.status.next_step.as_deref(), Some("start PD"));
    }
}

#[test]
fn a_silent_store_does_not_change_who_writes_a_running_log() {
    let known = object(|object| {
        object.status = Some(ProtectedClusterStatus {
            written_by: Some(LogWriter::Sidecars),
            ..ProtectedClusterStatus::default()
        });
    });
    let silent = |log| {
        let mut facts = facts(LogWriter::TiKV, log, JobState::Running(None));
        if let Ok(cluster) = &mut facts.cluster {
            cluster.writer = Err(Problem::new("store 4 is silent", "wait"));
        }
        facts
    };
    assert_eq!(applied(&planned(&known, &silent(Some(log())))).len(), 2);
    let plan = planned(&known, &silent(None));
    assert!(plan.apply.is_empty());
    assert_eq!(plan.status.problem.as_deref(), Some("store 4 is silent"));
}

#[test]
fn sidecars_with_tls_need_a_certificate_for_their_names() {
    let encrypted =
        object(|object| object.spec.cluster.tls_secret = Some("certificates".to_owned()));
    let found = facts(LogWriter::Sidecars, None, JobState::Absent);
    let plan = planned(&encrypted, &found);
    assert_eq!(applied(&plan).len(), 3);
    assert_eq!(plan.service.unwrap()["metadata"]["name"], "main-sidecars");
    let refused = Facts {
        certificate_for_sidecars: Err(Problem::new("no such name", "issue another one")),
        ..found
    };
    let plan = planned(&encrypted, &refused);
    assert!(plan.apply.is_empty());
    assert_eq!(plan.status.next_step.as_deref(), Some("issue another one"));
    // TiKV calls nobody.
    let by_tikv = Facts {
        cluster: facts(LogWriter::TiKV, None, JobState::Absent).cluster,
        ..refused
    };
    let plan = planned(&encrypted, &by_tikv);
    assert_eq!((applied(&plan).len(), plan.service.clone()), (2, None));
    assert!(args(&plan, "Job").contains("--ca /etc/tikv-pitr-tls/ca.crt"));
}

#[test]
fn job_workers_are_more_pods_without_a_schedule_of_their_own() {
    let large = |retention: &str| {
        object(|object| {
            object.spec.retention = Some(retention.to_owned());
            object.spec.snapshot_interval = Some("auto".to_owned());
            object.spec.snapshot_rate_limit = Some("64MiB".to_owned());
            object.spec.job_workers = Some(8);
        })
    };
    let found = facts(LogWriter::TiKV, Some(log()), JobState::Succeeded(json!({})));
    let plan = planned(&large("7d"), &found);
    let [coordinator, workers] = [0, 1].map(|position| plan.apply[position].to_string());

    assert!(coordinator.contains(r#"snapshot-interval = \"auto\""#));
    assert!(coordinator.contains(r#"snapshot-rate-limit = \"64MiB\""#));
    assert_eq!(applied(&plan)[1], "Deployment main-job-workers");
    assert_eq!(plan.apply[1]["spec"]["replicas"], 8);
    assert!(workers.contains("coordinator = false") && !workers.contains("snapshot-"));

    let short = planned(&large("3d"), &found).apply[0].to_string();
    assert!(short.contains(r#"snapshot-interval = \"3d\""#), "{short}");
}

#[test]
fn snapshots_follow_a_schedule_in_its_time_zone() {
    let scheduled = |zone: &str| {
        object(|object| {
            object.spec.snapshot_schedule = Some("0 3 * * *".to_owned());
            object.spec.time_zone = Some(zone.to_owned());
        })
    };
    let found = facts(LogWriter::TiKV, Some(log()), JobState::Succeeded(json!({})));
    let plan = planned(&scheduled("Asia/Tokyo"), &found);
    assert_eq!(
        plan.status.next_snapshot.as_deref(),
        Some("1970-01-01T18:00:00Z")
    );
    assert!(plan.apply[0].to_string().contains("0 3 * * * Asia/Tokyo"));
    let plan = planned(&scheduled("Asia/Tokio"), &found);
    assert!(plan.apply.is_empty());
    assert!(
        plan.status
            .problem
            .unwrap()
            .contains("no time zone \"Asia/Tokio\"")
    );
    let plan = planned(&object(|_| {}), &found);
    assert!(
        plan.apply[0]
            .to_string()
            .contains(r#"snapshot-interval = \"1d\""#)
    );
    assert_eq!(plan.status.next_snapshot, None);
    assert_eq!(plan.status.estimated_restore_time.as_deref(), Some("4m"));
}

#[test]
fn a_process_that_is_not_ready_explains_itself() {
    let mut found = facts(
        LogWriter::TiKV,
        Some(LogFacts {
            trouble: Some(Problem::new(
                "no process coordinates",
                "start `tikv-pitr serve`",
            )),
            ..log()
        }),
        JobState::Succeeded(json!({})),
    );
    found.deployments = vec![Deployed {
        name: "main-coordinator".to_owned(),
        is_ready: false,
    }];
    let status = planned(&object(|_| {}), &found).status;
    assert!(!holds(&status.conditions, PROTECTED));
    assert_eq!(
        status.next_step.as_deref(),
        Some("see `kubectl logs deployment/main-coordinator`")
    );
}

#[test]
fn the_lag_changes_rarely() {
    assert_eq!(rounded(0.4), "0s");
    assert_eq!(rounded(11.0), "20s");
    assert_eq!(rounded(119.0), "1m");
    assert_eq!(rounded(7_290.0), "2h 1m");
}

fn started_with(version: &str, is_paused: bool) -> ProtectedCluster {
    object(|object| {
        object.spec.paused = is_paused;
        object.status = Some(ProtectedClusterStatus {
            started_with: Some(version.to_owned()),
            ..ProtectedClusterStatus::default()
        });
    })
}

#[test]
fn a_log_is_not_stopped_by_an_upgrade_of_the_operator_or_while_it_is_paused() {
    let running = facts(LogWriter::TiKV, Some(log()), JobState::Absent);
    let upgraded = planned(&started_with("f1", false), &running);
    assert_eq!(
        (upgraded.log, upgraded.status.started_with.as_deref()),
        (None, Some("v1"))
    );
    assert_eq!(applied(&upgraded), ["Deployment main-coordinator"]);
    let paused = planned(&started_with("v0", true), &running);
    assert_eq!(paused.log, Some(LogChange::Pause));
}

#[test]
fn the_cron_job_of_a_long_name_is_short_enough() {
    let name = |length| {
        let long = object(|object| object.metadata.name = Some("n".repeat(length)));
        retention_job(&Owner::of(&long))
    };
    assert_eq!(name(42), format!("{}-retention", "n".repeat(42)));
    assert_eq!([name(43).len(), name(200).len()], [52, 52]);
    assert_ne!(name(43), name(44));
}

#[test]
fn a_second_object_for_a_cluster_gets_a_status_and_no_pod() {
    let mut facts = facts(LogWriter::Sidecars, None, JobState::Absent);
    facts.cluster.as_mut().unwrap().other_log = Some("ns_first".to_owned());
    facts.deployments = vec![Deployed {
        name: "main-store-1".to_owned(),
        is_ready: false,
    }];
    let plan = planned(&object(|_| {}), &facts);
    assert_eq!(
        (plan.apply.len(), &plan.delete_deployments[..]),
        (0, &["main-store-1".to_owned()][..])
    );
    assert!(plan.status.problem.unwrap().contains("ns_first"));
}

#[test]
fn the_copy_gets_its_own_credentials_and_no_master_key_and_its_lag_is_a_condition() {
    let object = object(|object| {
        object.spec.copy = Some(SecondCopy {
            storage: "vault".to_owned(),
            retention: Some("30d".to_owned()),
            rate_limit: None,
        })
    });
    let with_copy = |seconds_ago: Option<i64>| {
        let mut facts = facts(LogWriter::TiKV, Some(log()), JobState::Absent);
        facts.storage.as_mut().unwrap().access.master_key =
            Some(MasterKeySource::Secret("key".to_owned()));
        facts.copy = Some(Ok(CopyFacts {
            url: "gcs://v/p".to_owned(),
            access: StorageAccess {
                credentials: Some("vault-keys".to_owned()),
                ..StorageAccess::default()
            },
            latest: seconds_ago.map(|seconds| Timestamp::from_second(-seconds).unwrap()),
        }));
        planned(&object, &facts)
    };
    let plan = with_copy(Some(120));
    assert_eq!(
        applied(&plan),
        [
            "Deployment main-coordinator",
            "Deployment main-copy",
            "Job main-start-v1"
        ]
    );
    let has_key = |manifest: &Value| {
        [
            "local:///etc/tikv-pitr-key/master.key",
            r#""secretName":"key""#,
        ]
        .map(|text| manifest.to_string().contains(text))
    };
    assert_eq!(
        plan.apply.iter().map(has_key).collect::<Vec<_>>(),
        [[true; 2], [false; 2], [true; 2]]
    );
    let container = &plan.apply[1]["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(
        container["args"],
        json!([
            "archive",
            "copy",
            "-s",
            "s3://b/p",
            "--to",
            "gcs://v/p",
            "--follow",
            "--status-addr",
            "$(POD_IP):20190",
            "--retention",
            "30d"
        ])
    );
    assert_eq!(
        container["envFrom"][1],
        json!({"prefix": "TIKV_PITR_COPY_", "secretRef": {"name": "vault-keys"}})
    );
    assert_eq!(
        (
            plan.status.copy_lag.as_deref(),
            holds(&plan.status.conditions, COPIED),
            plan.status.problem
        ),
        (Some("2m"), true, None)
    );
    for behind in [with_copy(None), with_copy(Some(3600))] {
        assert!(
            !holds(&behind.status.conditions, COPIED)
                && holds(&behind.status.conditions, PROTECTED)
        );
        assert_eq!(
            behind.status.next_step.as_deref(),
            Some("see `kubectl logs deployment/main-copy`")
        );
    }
}

#[test]
fn an_unsafe_log_is_reported_and_keeps_running() {
    let log = LogFacts {
        hazard: Some(Problem::new("it can abort", "use sidecars")),
        ..log()
    };
    let found = facts(LogWriter::TiKV, Some(log), JobState::Succeeded(json!({})));
    let plan = planned(&object(|_| {}), &found);
    assert_eq!(plan.log, None);
    assert_eq!(plan.status.problem.as_deref(), Some("it can abort"));
    assert_eq!(plan.status.next_step.as_deref(), Some("use sidecars"));
}

#[test]
fn only_the_spec_allows_an_unsafe_start() {
    for is_allowed in [false, true] {
        let object = object(|object| object.spec.allow_unsafe_version = is_allowed);
        let plan = planned(&object, &facts(LogWriter::TiKV, None, JobState::Absent));
        let manifests = json!(plan.apply).to_string();
        assert_eq!(manifests.contains("--allow-unsafe-version"), is_allowed);
    }
}
