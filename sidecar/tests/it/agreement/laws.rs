//! Laws that hold for every [cause](super::causes), kind of snapshot and [reader](super::readers), after every step of an archive's life.
//!
//! 1. All readers of a time agree, a promotion included.
//! 2. Truncating, copying, repairing or exporting never improves the grade of wrong data.
//! 3. A command that only asks never lowers the grade of sound data.
//! 4. Adding a flag that keeps never deletes more. `serve::jobs::settings` checks the same for another process.
//! 5. A name means the same time until it is released.
//! 6. Following an error's advice ends that error.
//!
//! The data is wrong where the test has destroyed a key past the log, and the expected grades are those in the table of the causes.

use std::collections::BTreeSet;

use pitr_archive::verdict::Grade::{self, Exact, Inexact, Refused, Unproven};
use pitr_catalog::catalog;
use pitr_catalog::states::names;
use pitr_format::Ts;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};

use super::causes::{self, CASES, Case, Scope};
use super::hazards::{destroy_a, record};
use super::readers::{Reader, fork, grade_of, listed};
use super::scene::{Scene, block_on, open};
use crate::command::tikv_pitr;
use crate::system::{Cluster, Storage};
use crate::tidb;

listed!(Kind: OfCluster, Derived, LongTerm, External);
listed!(Step: Staged, Asked, Copied, CopyTruncated, Repaired, Exported, Truncated, StatesRepaired);

const NAME: &str = "named";
const TRUNCATE: &[&str] = &["log", "truncate", "--keep-daily", "1", "--yes"];

/// An archive with a snapshot after the time `within`, and a standby at the time `before`.
struct Trial {
    scene: Scene,
    standby: Cluster,
    /// An export of the first snapshot.
    external: Storage,
    violations: Vec<String>,
}

impl Trial {
    fn start(is_wrong: bool) -> Self {
        let mut scene = Scene::start(true);
        let (standby, external) = (scene.standby(Some(scene.before.at)), Storage::new());
        scene
            .run(&["snapshot", "export", "--to", &external.url()])
            .json();
        for pin in scene.run(&["keep"]).json()["held"].as_array().unwrap() {
            scene
                .run(&["release", pin["name"].as_str().unwrap()])
                .json();
        }
        if is_wrong {
            destroy_a(&mut scene);
        }
        scene.log_changes();
        let within = scene.within.clone();
        scene.cluster.run(&["snapshot", "create", "--json"]).json();
        scene.log_changes();
        scene.within = within;
        // Otherwise the audit of a truncation would add its own finding to the staged one.
        let now = scene.client.now();
        record(&scene, |catalog| catalog.evidence.examined = now);
        Trial {
            scene,
            standby,
            external,
            violations: Vec::new(),
        }
    }

    fn create(&self, kind: Kind) {
        let command: &[&str] = match kind {
            Kind::OfCluster | Kind::External => return,
            Kind::Derived => &["snapshot", "create", "--from-archive"],
            Kind::LongTerm => &["keep", NAME, "--only"],
        };
        let at = self.scene.within.at.to_string();
        self.scene.run(&[command, &["--at", &at]].concat()).json();
    }

    fn run(&mut self, case: &Case, kind: Kind) {
        let expected = match (case.scope, kind) {
            (Scope::State, Kind::LongTerm) | (Scope::Derived, Kind::Derived) => case.grade,
            (Scope::State | Scope::Derived | Scope::Tidb, _) => return,
            // Its files exist, so it can be read.
            (Scope::Data, Kind::LongTerm) => case.grade.min(Inexact),
            (Scope::Log, Kind::Derived) => Exact,
            (Scope::Log, Kind::LongTerm) if case.grade == Refused => Exact,
            (Scope::Log, Kind::External) if case.name == "lost_snapshot" => Exact,
            (Scope::Data | Scope::Log, _) => case.grade,
        };
        let own = fork(&self.scene.archive);
        let original = std::mem::replace(&mut self.scene.archive, own);
        self.create(kind);
        let (copy, intact) = (Storage::new(), Storage::new());
        self.scene
            .run(&["archive", "copy", "--to", &intact.url()])
            .json();
        (case.stage)(&self.scene);
        for &step in Step::ALL {
            let label = format!("{}, {kind:?}, {step:?}", case.name);
            let found = self.take(step, (case, kind, expected), [&copy, &intact]);
            self.violations
                .extend(found.iter().map(|what| format!("{label}: {what}")));
        }
        self.scene.archive = original;
    }

    /// Returns the violations. `intact` is a copy from before the cause.
    fn take(
        &self,
        step: Step,
        (case, kind, expected): (&Case, Kind, Grade),
        [copy, intact]: [&Storage; 2],
    ) -> Vec<String> {
        let (scene, at) = (&self.scene, self.scene.within.at.to_string());
        let (is_wrong, has_state) = (case.scope != Scope::Log, kind == Kind::LongTerm);
        let mut archive = &scene.archive;
        let repair = |from: &Storage| scene.run(&["archive", "repair", "--from", &from.url()]);
        match step {
            Step::Staged => {}
            Step::Asked => {
                let ahead = Ts::compose(scene.within.at.physical_ms() + 8 * 3_600_000, 0);
                for time in [ahead.to_string(), "1".repeat(18), at.clone()] {
                    scene.run(&["gaps", "--at", &time]);
                    scene.run(&["verify", "restore", "--at", &time]);
                }

                let listing = archive.evidence().listing;
                if listing.is_some_and(|listing| listing.until == ahead.get()) {
                    return vec!["law 3: a time beyond the log was recorded".to_owned()];
                }
            }
            Step::Copied if is_wrong => {
                scene.run(&["archive", "copy", "--to", &copy.url()]).json();
                archive = copy;
            }
            Step::CopyTruncated if is_wrong && has_state => {
                tikv_pitr(&[TRUNCATE, &["--json", "-s", &copy.url()]].concat()).json();
                archive = copy;
            }
            Step::Repaired if is_wrong => drop(repair(intact)),
            Step::Repaired => {
                let ask = || scene.run(&["verify", "restore", "--at", &at]);
                let is_advised = ask().stderr.contains("archive repair");
                let output = repair(intact).stderr;
                let remains = is_advised && ask().code != 0;
                return Vec::from_iter(
                    remains.then(|| format!("law 6: the repair does not help: {output}")),
                );
            }
            Step::Exported if is_wrong && matches!(kind, Kind::Derived | Kind::LongTerm) => {
                let ran = scene.run(&[
                    "snapshot",
                    "export",
                    "--at",
                    &at,
                    "--to",
                    &Storage::new().url(),
                ]);
                let is_reported = ran.stderr.contains("may differ") && ran.code != 0;
                return Vec::from_iter((!is_reported).then(|| "law 2: it was exported".to_owned()));
            }
            Step::Truncated if is_wrong && has_state => drop(scene.run(TRUNCATE).json()),
            Step::StatesRepaired if is_wrong && has_state => {
                std::fs::remove_dir_all(archive.dir().join("tikv-pitr/states")).unwrap();
                repair(copy);
            }
            Step::Copied
            | Step::CopyTruncated
            | Step::Exported
            | Step::Truncated
            | Step::StatesRepaired => return Vec::new(),
        }
        // The others cost more, and have no say in these steps.
        let asks_all = matches!(step, Step::Staged | Step::Truncated);
        let readers = if asks_all {
            Reader::ALL
        } else {
            &[Reader::Gaps, Reader::VerifyRestore]
        };
        self.check(archive, kind, readers, expected)
    }

    fn check(
        &self,
        archive: &Storage,
        kind: Kind,
        readers: &[Reader],
        expected: Grade,
    ) -> Vec<String> {
        let at = self.scene.within.at;
        if kind == Kind::External {
            let (target, base) = (Storage::new(), self.external.url());
            let to = format!("rocksdb:{}/db", target.dir().display());
            let ran = tikv_pitr(&[
                "restore",
                "point",
                "--to",
                &to,
                "--snapshot",
                &base,
                "-s",
                &archive.url(),
                "--at",
                &at.to_string(),
            ]);
            return Vec::from_iter(
                (grade_of(&ran) != expected)
                    .then(|| format!("law 1 or 2: not {expected:?}: {}", ran.stderr)),
            );
        }
        let mut violations = Vec::new();
        for reader in readers {
            let (grades, output) = reader.ask(archive, at, Some(&self.standby));
            let is_right = grades.contains(&expected)
                || match reader {
                    // It retains the log, for which a state does not stand in.
                    Reader::Pin => kind == Kind::LongTerm && grades == [Refused],
                    // The standby has loaded its snapshot, and needs none from the archive.
                    Reader::Promotion => {
                        expected == Refused && output.contains("no snapshot before")
                    }
                    _ => false,
                };
            if !is_right {
                violations.push(format!(
                    "law 1 or 2: {reader:?} is {grades:?}, not {expected:?}: {output}"
                ));
            }
        }
        let named = block_on(async { names::resolve(&open(&archive.url()).await, NAME).await });
        if kind == Kind::LongTerm && named != Ok(Some(at)) {
            violations.push(format!("law 5: the name means {named:?}"));
        }
        violations
    }
}

fn assert_laws(is_wrong: bool, is_selected: fn(Kind) -> bool) {
    let mut trial = Trial::start(is_wrong);
    let sound = Case {
        name: "nothing",
        scope: Scope::Log,
        grade: Exact,
        stage: causes::nothing,
    };
    for &kind in Kind::ALL.iter().filter(|kind| is_selected(**kind)) {
        for case in CASES.iter().chain([&sound]) {
            if is_wrong == (case.scope != Scope::Log) {
                trial.run(case, kind);
            }
        }
    }
    assert!(
        trial.violations.is_empty(),
        "{}",
        trial.violations.join("\n")
    );
}

#[test]
fn with_wrong_data_in_a_long_term_state() {
    assert_laws(true, |kind| kind == Kind::LongTerm);
}

#[test]
fn with_wrong_data_in_other_snapshots() {
    assert_laws(true, |kind| kind != Kind::LongTerm);
}

#[test]
fn with_sound_data_in_a_long_term_state() {
    assert_laws(false, |kind| kind == Kind::LongTerm);
}

#[test]
fn with_sound_data_in_other_snapshots() {
    assert_laws(false, |kind| kind != Kind::LongTerm);
}

#[test]
fn with_ddl_jobs() {
    let (cluster, client, archive, sidecar) = tidb::start("unlogged-check-interval = \"0s\"\n");
    let start = client.now();
    let harmless = tidb::run_job(&client, 2, 3, 0);
    let ingested = tidb::run_job(&client, 3, 7, 2);
    cluster.wait_checkpoint(ingested);
    sidecar.stop();
    let (url, kind) = (archive.url(), UnloggedKind::SchemaChange);
    for (from, to) in [(start, harmless), (harmless, ingested)] {
        let change = UnloggedChange { kind, from, to };
        block_on(async { catalog::record(&open(&url).await, |it| it.put_unlogged(change)).await })
            .unwrap();
    }
    let assert_agreement = |readers: &[Reader]| {
        for (at, expected) in [(harmless, Exact), (ingested, Inexact)] {
            for reader in readers {
                let (grades, output) = reader.ask(&archive, at, None);
                assert!(
                    grades.contains(&expected),
                    "{reader:?} is {grades:?}: {output}"
                );
            }
        }
    };
    assert_agreement(&[
        Reader::Restore,
        Reader::VerifyRestore,
        Reader::Gaps,
        Reader::Pin,
        Reader::NewState,
    ]);

    // The others use the recorded result.
    let first_doubt =
        || cluster.log_status()["tasks"][0]["verdict"]["doubts"][0]["from"]["tso"].as_u64();
    assert_eq!(first_doubt(), Some(start.next().get()));
    let run = |args: &[&str], at: Ts| {
        tikv_pitr(&[args, &["--json", "-s", &url, "--at", &at.to_string()]].concat())
    };
    run(&["gaps"], harmless).json();
    assert_eq!(first_doubt(), Some(harmless.next().get()));
    assert_agreement(Reader::ALL);

    // A snapshot that is derived across the harmless job does not hide the other one.
    let derive = ["snapshot", "create", "--from-archive"];
    run(&derive, harmless).json();
    assert_ne!(run(&derive, ingested).code, 0);
    run(&["verify", "restore"], ingested).fails_with(23, &["`by_n` of `shop`.`t`"]);
}

#[test]
fn a_promotion_does_what_its_dry_run_and_its_advice_say() {
    let mut scene = Scene::start(true);
    let standbys = [(); 2].map(|()| scene.standby(Some(scene.before.at)));
    scene.log_changes();
    let promote =
        |standby: &Cluster, flags: &[&str]| standby.run(&[&["standby", "promote"], flags].concat());
    causes::blind_detector(&scene);
    let promoted = promote(&standbys[0], &[]);
    assert_eq!(grade_of(&promoted), Unproven, "{}", promoted.stderr);

    causes::dated_difference(&scene);
    let at = scene.within.at.to_string();
    promote(&standbys[1], &["--at", &at])
        .fails_with(11, &["`--at ", &format!("{at} --accept-doubts`")]);
    let accepted = promote(&standbys[1], &["--at", &at, "--accept-doubts"]);
    assert!([0, 23].contains(&accepted.code), "{}", accepted.stderr);
    for standby in &standbys {
        let now = crate::system::Client::of(standby).now();
        assert_eq!(standby.scan_digest(now).0, scene.within.digest());
    }
}

#[test]
fn another_flag_that_keeps_never_deletes_more() {
    let scene = Trial::start(false).scene;
    let [before, within] = [&scene.before, &scene.within].map(|point| point.at.to_string());
    scene
        .run(&["snapshot", "create", "--from-archive", "--at", &within])
        .json();
    let remaining = |flags: &[&str]| -> BTreeSet<String> {
        let archive = fork(&scene.archive);
        tikv_pitr(
            &[
                &["log", "truncate", "--yes", "--json", "-s", &archive.url()],
                flags,
            ]
            .concat(),
        )
        .json();
        let listed = tikv_pitr(&["archive", "ls", "--json", "-s", &archive.url()]).json();
        let paths = listed["objects"]
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it["path"].as_str().unwrap().to_owned());
        paths
            .filter(|path| path.ends_with(".log") || path.ends_with(".sst"))
            .collect()
    };
    let limits = [
        ["--until", &before],
        ["--until", &within],
        ["--until", "latest"],
        ["--keep-daily", "1"],
        ["--keep-daily", "2"],
    ];
    let mut sizes = BTreeSet::new();
    for first in limits {
        let alone = remaining(&first);
        sizes.insert(alone.len());
        for added in limits
            .iter()
            .chain([&["--keep-monthly", "12"]])
            .filter(|added| added[0] != first[0])
        {
            assert!(
                remaining(&[first, *added].concat()).is_superset(&alone),
                "law 4: {first:?} with {added:?}"
            );
        }
    }
    assert!(sizes.len() > 2, "the flags make no difference");
}
