//! An archive whose disk is not mounted: nothing is written into the directory where it should be, because the disk would
//! hide it, and nobody is told that all is well.

use std::fs;
use std::path::Path;

use crate::command::tikv_pitr;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};

/// The directory of the archive is gone, or is the empty one on which the disk is usually mounted.
fn assert_untouched(archive: &Path) {
    let left = fs::read_dir(archive).map_or(0, Iterator::count);
    assert_eq!(left, 0, "something was written into {}", archive.display());
}

#[test]
fn a_running_log_and_every_check_leave_the_place_alone_and_the_log_continues_later() {
    let (cluster, disk) = (Cluster::start(), Storage::new());
    let (archive, away) = (disk.dir().join("mount"), disk.dir().join("away"));
    let url = format!("local://{}", archive.display());
    cluster.log_start(&url).json();
    let (client, sidecar) = (Client::of(&cluster), Sidecar::start(&cluster));
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());

    fs::rename(&archive, &away).unwrap();
    for is_mount_point in [false, true] {
        if is_mount_point {
            fs::create_dir(&archive).unwrap();
        }
        client.write(&load(2));
        wait_until("the sidecar says what is wrong", || {
            sidecar.page("/status.json").contains("is it mounted?")
        });
        let report = disk.dir().join(format!("report-{is_mount_point}.json"));
        let pd = cluster.pd();
        let verbs = [
            vec!["check", "-u", &pd, "--json"],
            vec!["diagnose", "-u", &pd, "-o", report.to_str().unwrap()],
            vec!["status", "-u", &pd, "--json"],
            vec!["gaps", "-s", &url, "--json"],
            vec!["keep", "-s", &url, "--json"],
        ];
        for verb in &verbs {
            tikv_pitr(verb);
            assert_untouched(&archive);
            assert_eq!(archive.exists(), is_mount_point, "{verb:?}");
        }
        let checked = tikv_pitr(&verbs[0]);
        assert_ne!(checked.code, 0);
        assert!(
            checked.stdout.contains("is it mounted?"),
            "{}",
            checked.stdout
        );
        assert!(
            !checked.stdout.contains("can be written"),
            "{}",
            checked.stdout
        );
    }

    fs::remove_dir(&archive).unwrap();
    fs::rename(&away, &archive).unwrap();
    client.write(&load(3));
    cluster.wait_checkpoint(client.now());
    sidecar.stop();
}

#[test]
fn a_log_that_begins_where_an_archive_was_says_that_it_is_gone() {
    let (cluster, disk) = (Cluster::start(), Storage::new());
    let archive = disk.dir().join("mount");
    let url = format!("local://{}", archive.display());
    let note = "which is gone";
    let started = cluster.log_start(&url).json();
    assert!(!started["notes"].to_string().contains(note), "{started}");
    let stop = ["log", "stop", "--wait", "0s", "--task-name", "t", "--json"];
    cluster.run(&stop).json();
    fs::rename(&archive, disk.dir().join("away")).unwrap();
    let started = cluster.log_start(&url).json();
    assert!(started["notes"].to_string().contains(note), "{started}");
}
