//! Runs every consumer of the verdict against every hazard. The expected answers are in the table below, and the expected data is what the
//! test has written.
//!
//! ```text
//! a, snapshot, b │ c, d │ snapshot, e │ snapshot, truncation
//!           before     within        after
//!                  hazard
//! ```

mod causes;
mod consumers;
mod hazards;
mod laws;
mod readers;
mod scene;

use parking_lot::Mutex;
use pitr_archive::verdict::Grade::{self, Exact, Inexact, Refused, Unproven};

use self::consumers::Answer;
use self::hazards::*;
use self::scene::{Point, Scene};
use crate::system::{Cluster, Storage, wait_until};

/// What makes later points in time exact.
#[derive(Clone, Copy, PartialEq)]
enum Remedy {
    /// `serve` takes a snapshot.
    Automatic,
    /// `serve` takes none, but the user can.
    Manual,
    /// `serve` takes one after its next check of the log, unless the user is faster.
    Eventual,
    /// `serve` repairs the archive when it starts.
    Repair,
    /// The log cannot continue.
    Impossible,
}

struct Hazard {
    name: &'static str,
    stage: fn(&mut Scene),
    /// The answers for the times `before` and `within`, and for `latest`.
    grades: [Grade; 3],
    remedy: Remedy,
}

/// Declares one test for each row, so that each has its own time limit.
macro_rules! hazards {
    ($($name:ident: $stage:expr, $grades:expr, $remedy:ident;)*) => {$(
        #[test]
        fn $name() {
            assert_agreement(&Hazard { name: stringify!($name), stage: $stage, grades: $grades, remedy: Remedy::$remedy });
        }
    )*};
}

hazards! {
    no_hazard:                Scene::log_changes,      [Exact,    Exact,    Exact],    Manual;
    lost_meta:                lose_meta,               [Exact,    Refused,  Refused],  Automatic;
    lost_log_file:            lose_log,                [Exact,    Refused,  Refused],  Automatic;
    damaged_log_file:         damage_log,              [Exact,    Refused,  Refused],  Automatic;
    lost_checkpoint:          lose_checkpoint,         [Refused,  Refused,  Refused],  Repair;
    damaged_snapshot:         damage_snapshot,         [Refused,  Refused,  Refused],  Automatic;
    lost_snapshot:            lose_snapshot,           [Refused,  Refused,  Refused],  Automatic;
    no_snapshot:              Scene::log_changes,      [Refused,  Refused,  Refused],  Automatic;
    range_delete:             delete_range,            [Exact,    Inexact,  Inexact],  Automatic;
    delete_during_a_snapshot: delete_during_snapshot,  [Exact,    Inexact,  Inexact],  Automatic;
    import:                   note_import,             [Exact,    Refused,  Refused],  Automatic;
    gap_after_gc:             accept_gap,              [Exact,    Refused,  Refused],  Automatic;
    uncaptured_r_keys:        log_with_older_sidecar,  [Unproven, Unproven, Unproven], Automatic;
    unsealed_log:             log_without_proof,       [Unproven, Unproven, Unproven], Eventual;
    verify_live_differs:      find_difference,         [Exact,    Inexact,  Inexact],  Automatic;
    closed_history:           close_history,           [Exact,    Refused,  Exact],    Impossible;
    rolled_back_cluster:      roll_back_cluster,       [Exact,    Exact,    Exact],    Impossible;
}

/// A log that was started without a snapshot is incomplete, but its objects and its process are intact.
const NO_SNAPSHOT: &str = "no_snapshot";

/// Stages a hazard, and passes each answer to `compare`, with the question and the expected grade.
fn examine(hazard: &Hazard, compare: impl Fn(&str, Grade, Vec<Answer>)) {
    let [before, within, latest] = hazard.grades;
    let has_snapshot = hazard.name != NO_SNAPSHOT;
    let mut scene = Scene::start(has_snapshot);
    // A standby that has loaded a snapshot does not need it again, so its answer would rightly be better.
    let standby = (before != Refused).then(|| scene.standby(Some(scene.before.at)));
    (hazard.stage)(&mut scene);
    let url = scene.archive.url();
    let probes = [
        ("before", before, &scene.before),
        ("within", within, &scene.within),
    ];
    let newest = if hazard.remedy == Remedy::Impossible && within == Refused {
        &scene.before
    } else {
        &scene.within
    };

    // Readers need no earlier check. The others do not read the log, and rely on one.
    compare(
        "latest",
        latest,
        vec![consumers::restore(&url, "latest", newest)],
    );
    compare("latest", latest, consumers::checks_of_objects(&url));
    let of_objects = if has_snapshot { latest } else { Exact };
    compare("latest", of_objects, vec![consumers::library_verify(&url)]);
    compare("latest", latest, consumers::of_latest(&url, newest));
    let listings = consumers::Listings::read(&scene);
    let copy = Storage::new();
    scene.run(&["archive", "copy", "--to", &copy.url()]);
    for (name, grade, point) in probes {
        compare(name, grade, consumers::readers(&url, point));
        compare(name, grade, listings.answers(point));
        compare(
            &format!("{name}, in the copy"),
            grade,
            vec![consumers::verify_restore(
                &copy.url(),
                &point.at.to_string(),
                point,
            )],
        );
        compare(name, grade, vec![consumers::keep(&url, name, point)]);
    }
    let standby = standby.unwrap_or_else(|| scene.standby(None));
    compare("latest", latest, vec![consumers::promote(&standby, newest)]);

    let present = match hazard.remedy {
        Remedy::Impossible => Refused,
        Remedy::Repair => {
            let sidecar = scene.serve_without_jobs();
            wait_until("the archive is repaired", || scene.run(&["gaps"]).code == 0);
            sidecar.stop();
            Exact
        }
        Remedy::Automatic | Remedy::Manual | Remedy::Eventual => latest,
    };
    let sidecar = scene.serve_without_jobs();
    compare(
        "new writes",
        present,
        consumers::monitors(&scene, &sidecar, has_snapshot),
    );
    sidecar.stop();
    if hazard.remedy == Remedy::Impossible {
        return;
    }

    let after = scene.recover(hazard.remedy);
    compare(
        "after",
        Exact,
        vec![consumers::restore(&url, "latest", &after)],
    );
    compare(
        "after",
        Exact,
        consumers::Listings::read(&scene).answers(&after),
    );
    let sidecar = scene.serve_without_jobs();
    compare(
        "new writes after the snapshot",
        Exact,
        consumers::monitors(&scene, &sidecar, true),
    );
    sidecar.stop();

    scene
        .run(&["log", "truncate", "--keep-daily", "1", "--yes"])
        .json();
    let retained: [(Grade, &Point); 3] = [
        (before, &scene.before),
        (within, &scene.within),
        (Exact, &after),
    ];
    for (grade, point) in retained.into_iter().filter(|(grade, _)| *grade != Refused) {
        compare(
            "a retained time",
            grade,
            vec![consumers::verify_restore(
                &url,
                &point.at.to_string(),
                point,
            )],
        );
    }
}

fn assert_agreement(hazard: &Hazard) {
    let wrong = Mutex::new(Vec::new());
    examine(hazard, |question, expected, answers| {
        for Answer {
            consumer,
            grades,
            output,
        } in answers
        {
            if !grades.contains(&expected) {
                wrong.lock().push(format!(
                    "{consumer} of {question} is {grades:?}, not {expected:?}: {output}"
                ));
            }
        }
    });
    assert_eq!(wrong.into_inner(), [""; 0]);
}

#[test]
fn the_pin_of_a_stopped_standby_is_reported_with_its_cost_until_it_is_released() {
    let mut scene = Scene::start(true);
    scene.standby(Some(scene.before.at));
    scene.log_changes();
    let size = |files: Vec<std::path::PathBuf>| {
        files
            .iter()
            .map(|file| file.metadata().unwrap().len())
            .sum::<u64>()
    };
    let bytes = size(scene.files("bases", "")) + size(scene.files("v1", ".log"));
    scene.recover(Remedy::Manual);
    let pinned = || scene.cluster.log_status()["tasks"][0]["pinned"].clone();
    assert!(pinned().is_null(), "it has retained nothing yet");
    scene
        .run(&["log", "truncate", "--keep-daily", "1", "--yes"])
        .json();

    let (sidecar, found) = (scene.serve_without_jobs(), pinned());
    let pin = found["pin"].as_str().unwrap();
    assert!(
        pin.starts_with("standby-") && found["bytes"] == bytes,
        "{found}, {bytes}"
    );
    for command in ["status", "check"] {
        let ran = scene.cluster.run(&[command]);
        let parts = [
            "KiB outside the retention period",
            &format!("tikv-pitr release {pin}"),
        ];
        assert!(
            ran.code == 0 && parts.iter().all(|part| ran.stdout.contains(part)),
            "{}",
            ran.stdout
        );
    }
    let series = format!("tikv_pitr_pinned_bytes{{pin=\"{pin}\",task=\"t\"}} {bytes}\n");
    assert!(sidecar.page("/metrics").contains(&series));
    scene.run(&["release", pin]).json();
    assert!(pinned().is_null());
}

#[test]
fn an_unreadable_archive_and_a_stopped_log_are_reported_before_a_flush_fails() {
    let scene = Scene::start(true);
    let sidecar = scene.serve_without_jobs();
    scene.cluster.run(&["status", "--json"]).json();
    // Suspended, it cannot report anything itself.
    sidecar.signal("-STOP");
    let elsewhere = Storage::new();
    std::fs::rename(scene.archive.dir(), elsewhere.dir()).unwrap();
    let status = scene.cluster.log_status();
    assert!(
        status["protected"] == false && status["tasks"][0]["archive_problem"].is_string(),
        "{status}"
    );
    std::fs::rename(elsewhere.dir(), scene.archive.dir()).unwrap();
    sidecar.signal("-CONT");

    scene
        .cluster
        .run(&["log", "stop", "--wait", "0s", "--task-name", "t", "--json"])
        .json();
    wait_until("/healthz fails", || {
        let health = sidecar.page("/healthz");
        health.starts_with("HTTP/1.1 503") && health.contains("the log was stopped")
    });
    assert!(sidecar.page("/readyz").starts_with("HTTP/1.1 200"));
}

#[test]
fn a_snapshot_with_a_later_range_delete_is_not_exact_as_a_base_or_as_an_export() {
    let mut scene = Scene::start(true);
    delete_during_snapshot(&mut scene);
    let (url, at) = (scene.archive.url(), scene.before.at.to_string());
    let base = format!("{url}/bases/{at}");
    let restore = [
        "restore",
        "point",
        "-s",
        &url,
        "--at",
        &at,
        "--snapshot",
        &base,
    ];
    Cluster::start()
        .run(&restore)
        .fails_with(23, &["a range of keys was deleted"]);
    let export = scene.run(&["snapshot", "export", "--to", &Storage::new().url()]);
    assert!(
        export.code != 0 && export.stderr.contains("a range of keys was deleted"),
        "{}{}",
        export.stdout,
        export.stderr
    );
}

#[test]
fn only_a_check_of_every_byte_clears_damaged_records() {
    let mut scene = Scene::start(true);
    scene.log_changes();
    let file = &scene.files("v1", ".log")[0];
    let intact = std::fs::read(file).unwrap();
    crate::modelled::flip_bit(file);
    assert_eq!(scene.run(&["verify", "data"]).code, 20);
    std::fs::write(file, intact).unwrap();
    for _ in 0..2 {
        assert_ne!(scene.run(&["gaps"]).code, 0);
    }
    scene.run(&["verify", "data"]).json();
    scene.run(&["gaps"]).json();
}
