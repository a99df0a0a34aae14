//! Asks each consumer, and translates its output into the grades for which that output is right.

use std::sync::Arc;

use pitr_archive::verdict::Grade::{self, Exact, Inexact, Refused, Unproven};
use pitr_archive::verify::{VerifyOptions, verify};
use pitr_catalog::Timeline;
use pitr_format::Ts;
use pitr_operator::protected_cluster::facts::ClusterFacts;
use pitr_operator::storage_location::decide;
use pitr_recovery_window::ArchiveFacts;
use pitr_restore_worker::State;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::sst::Tables;
use pitr_restore_worker::target::EngineTarget;
use serde_json::Value;

use super::readers::is_only_unproven;
use super::scene::{Point, Scene, block_on, connect, open};
use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar};

const OFFERED: &[Grade] = &[Exact, Unproven];
const NOT_OFFERED: &[Grade] = &[Inexact, Refused];
/// Wrong data without a warning, a crash or an unexpected error.
const NEVER_RIGHT: &[Grade] = &[];

pub struct Answer {
    pub consumer: &'static str,
    pub grades: Vec<Grade>,
    pub output: String,
}

fn answer(consumer: &'static str, grades: &[Grade], output: impl ToString) -> Answer {
    let output = output
        .to_string()
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ");
    Answer {
        consumer,
        grades: grades.to_vec(),
        output,
    }
}

/// The answer of a command, which is `on_success` if it exits with 0.
fn of_command(consumer: &'static str, ran: &Ran, on_success: &[Grade]) -> Answer {
    let grades = match ran.code {
        0 => on_success,
        23 if is_only_unproven(ran) => &[Unproven],
        23 => &[Inexact],
        2 | 10 | 11 | 20 | 22 => &[Refused],
        _ => NEVER_RIGHT,
    };
    answer(
        consumer,
        grades,
        format!("exit {}: {}{}", ran.code, ran.stderr, ran.stdout),
    )
}

fn has_warning(ran: &Ran) -> bool {
    ran.stderr.contains("WARN")
}

/// No hazard that leaves a time unproven changes its data, so a reader has to deliver that too.
fn of_data(consumer: &'static str, ran: &Ran, is_equal: impl FnOnce() -> bool) -> Answer {
    let is_delivered = ran.code == 0 || (ran.code == 23 && is_only_unproven(ran));
    let says_verified = ran.stdout.contains("\"verified\": true");
    let is_wrong = is_delivered && !is_equal();
    if is_wrong || (says_verified && ran.code != 0) {
        return answer(
            consumer,
            NEVER_RIGHT,
            format!("{}{}", ran.stderr, ran.stdout),
        );
    }
    of_command(consumer, ran, &[Exact])
}

fn has_data(cluster: &Cluster, point: &Point) -> bool {
    cluster.scan_digest(Client::of(cluster).now()).0 == point.digest()
}

pub fn restore(url: &str, at: &str, point: &Point) -> Answer {
    let target = Cluster::start();
    let ran = target.run(&["restore", "point", "--json", "-s", url, "--at", at]);
    of_data("restore point", &ran, || has_data(&target, point))
}

pub fn verify_restore(url: &str, at: &str, point: &Point) -> Answer {
    let ran = tikv_pitr(&["verify", "restore", "--json", "-s", url, "--at", at]);
    of_data("verify restore", &ran, || {
        ran.stdout.contains(&point.digest())
    })
}

fn scan(url: &str, at: &str, point: &Point) -> Answer {
    let ran = tikv_pitr(&["scan", "-s", url, "--at", at]);
    let keys = ran.stdout.lines().filter_map(|line| line.split(' ').next());
    let is_equal = keys
        .map(|key| key.trim_matches('"'))
        .eq(point.keys.iter().copied());
    of_data("scan", &ran, || is_equal)
}

/// The restore that `pitr-restore-worker` documents.
pub fn library(url: &str, at: Option<Ts>) -> Answer {
    let temp = tempfile::tempdir().unwrap();
    let restored = block_on(async {
        let archive = open(url).await;
        let state = match at {
            Some(at) => State::at(&archive, at, temp.path()).await?,
            None => State::latest(&archive, temp.path()).await?,
        };
        let engine = Arc::new(RocksEngine::open(&temp.path().join("db")).unwrap());
        let target = EngineTarget::new(engine, archive.env().spawner.clone());
        state.restore_into(&target, Tables::rocks().writer).await?;
        Ok::<_, Box<dyn std::error::Error>>(state.verdict().grade)
    });
    let consumer = "the library's restore";
    match restored {
        Ok(grade) if OFFERED.contains(&grade) => answer(consumer, &[grade], "restored"),
        Ok(grade) => answer(
            consumer,
            NEVER_RIGHT,
            format!("restored, although {grade:?}"),
        ),
        Err(error) => answer(consumer, NOT_OFFERED, error),
    }
}

pub fn readers(url: &str, point: &Point) -> Vec<Answer> {
    let at = point.at.to_string();
    vec![
        restore(url, &at, point),
        verify_restore(url, &at, point),
        scan(url, &at, point),
        library(url, Some(point.at)),
    ]
}

/// Those who resolve `latest`. The operator passes its result to a reader.
pub fn of_latest(url: &str, point: &Point) -> Vec<Answer> {
    let facts = block_on(async { ArchiveFacts::read(&Timeline::of(open(url).await).await?).await })
        .unwrap();
    let view = match decide::latest(&facts.window()) {
        Ok(at) => {
            // It may go back to the whole second, but no further.
            let time = pitr_notation::time::Point::parse(&at)
                .unwrap()
                .resolve(Ts::MAX, None)
                .unwrap();
            let is_recent = time.physical_ms() / 1000 >= point.at.physical_ms() / 1000;
            let ran = tikv_pitr(&["verify", "restore", "-s", url, "--at", &at]);
            of_command(
                "PastView",
                &ran,
                if is_recent { &[Exact] } else { NEVER_RIGHT },
            )
        }
        Err(problem) => answer("PastView", &[Refused], problem.what),
    };
    vec![scan(url, "latest", point), library(url, None), view]
}

pub fn checks_of_objects(url: &str) -> Vec<Answer> {
    let command = |consumer: &'static str| {
        let args: Vec<_> = consumer.split(' ').chain(["--json", "-s", url]).collect();
        let ran = tikv_pitr(&args);
        let report: Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
        let grade = report
            .pointer("/completeness/verdict")
            .or(report.get("verdict"))
            .map(|grade| serde_json::from_value(grade.clone()).unwrap());
        of_command(consumer, &ran, grade.as_slice())
    };
    vec![command("verify data"), command("gaps")]
}

pub fn library_verify(url: &str) -> Answer {
    let report =
        block_on(async { verify(&open(url).await, &VerifyOptions::default()).await }).unwrap();
    let grades = match (report.is_sound(), report.warnings.is_empty()) {
        (false, _) => &[Refused],
        (true, false) => &[Inexact],
        (true, true) => OFFERED,
    };
    answer(
        "the library's verify",
        grades,
        format!(
            "{:?} {:?} {:?}",
            report.problems, report.gap, report.warnings
        ),
    )
}

/// The restorable periods that commands list.
pub struct Listings {
    periods: [(&'static str, Value); 3],
    doubts: Value,
}

impl Listings {
    pub fn read(scene: &Scene) -> Self {
        let list = |args| {
            serde_json::from_str::<Value>(&scene.run(args).stdout).unwrap_or_default()["restorable"]
                .clone()
        };
        let task = &scene.cluster.log_status()["tasks"][0];
        Listings {
            periods: [
                ("status", task["restorable"].clone()),
                ("gaps", list(&["gaps"])),
                ("log metadata", list(&["log", "metadata"])),
            ],
            doubts: task["verdict"]["doubts"].clone(),
        }
    }

    pub fn answers(&self, point: &Point) -> Vec<Answer> {
        let contains = |period: &&Value| {
            (period["from"]["tso"].as_u64()..=period["to"]["tso"].as_u64())
                .contains(&Some(point.at.get()))
        };
        let find = |periods: &Value| periods.as_array()?.iter().find(contains).cloned();
        let doubt = find(&self.doubts).map_or(vec![Exact, Refused], |doubt| {
            vec![serde_json::from_value(doubt["grade"].clone()).unwrap()]
        });
        let listed = self.periods.iter().map(|(consumer, periods)| {
            answer(
                consumer,
                offered(find(periods).is_some()),
                format!("{} in {periods}", point.at),
            )
        });
        listed
            .chain([answer("the doubts of status", &doubt, &self.doubts)])
            .collect()
    }
}

pub fn keep(url: &str, name: &str, point: &Point) -> Answer {
    let ran = tikv_pitr(&["keep", name, "-s", url, "--at", &point.at.to_string()]);
    of_command(
        "keep",
        &ran,
        if ran.stderr.contains("needs an external snapshot") {
            &[Refused]
        } else if has_warning(&ran) {
            &[Unproven, Inexact]
        } else {
            OFFERED
        },
    )
}

pub fn promote(standby: &Cluster, point: &Point) -> Answer {
    let ran = standby.run(&["standby", "promote", "--json"]);
    // A promotion cannot be undone, so it also refuses what a restore reports afterwards.
    if ran.code == 11 {
        return answer("standby promote", NOT_OFFERED, ran.stderr);
    }
    of_data("standby promote", &ran, || has_data(standby, point))
}

fn offered(is_offered: bool) -> &'static [Grade] {
    if is_offered { OFFERED } else { NOT_OFFERED }
}

/// Whether new writes are protected. `is_fault`: whether `/healthz` has to fail if they are not.
pub fn monitors(scene: &Scene, sidecar: &Sidecar, is_fault: bool) -> Vec<Answer> {
    let of_text = |consumer, is_protected: bool, text: &str| {
        let grade = if text.contains("is unproven") || text.contains("\"unproven\"") {
            Unproven
        } else if is_protected {
            Exact
        } else if text.contains("would differ") || text.contains("\"inexact\"") {
            Inexact
        } else {
            Refused
        };
        answer(consumer, &[grade], text)
    };
    let command = |name| {
        let ran = scene.cluster.run(&[name]);
        assert_eq!(
            ran.code == 0,
            ran.stdout.contains("protected: yes"),
            "{}",
            ran.stdout
        );
        of_text(name, ran.code == 0, &ran.stdout)
    };
    let [page, health, metrics] = ["/", "/healthz", "/metrics"].map(|path| sidecar.page(path));
    let page = page.split_once("<h2>").unwrap().1;
    let series = metrics
        .lines()
        .find(|line| line.starts_with("tikv_pitr_protected{"))
        .unwrap();
    // A doubt that is not being settled is a fault.
    let status = scene.cluster.run(&["status"]);
    let is_unsettled = status.code != 0 && status.stdout.contains("is unproven");
    let of_protection = |is_protected| match (is_unsettled, is_protected) {
        (true, true) => NEVER_RIGHT,
        (true, false) => &[Unproven][..],
        (false, _) => offered(is_protected),
    };
    let of_health = if health.ends_with("\r\n\r\nok\n") {
        of_protection(true)
    } else if health.starts_with("HTTP/1.1 503") == is_fault {
        of_protection(false)
    } else {
        NEVER_RIGHT
    };
    let facts = block_on(async {
        ClusterFacts::read(&connect(&scene.cluster).await, "t", &Default::default()).await
    });
    let trouble = facts.unwrap().log.unwrap().trouble;
    vec![
        command("status"),
        command("check"),
        of_text("the page", !page.contains("verdict act"), page),
        of_text("the metric", series.ends_with(" 1"), series),
        answer("/healthz", of_health, health),
        answer(
            "the operator",
            of_protection(trouble.is_none()),
            format!("{trouble:?}"),
        ),
    ]
}
