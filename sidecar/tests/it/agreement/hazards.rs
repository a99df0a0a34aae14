//! Stages the hazards. Each function takes a scene from the time `before` to the time `within`.

use std::fs;
use std::path::PathBuf;

use pitr_archive::open::StandingClaim;
use pitr_authority::claim::object;
use pitr_catalog::{catalog, ingest_notes};
use pitr_cluster::kv::KvClient;
use pitr_format::catalog::{Catalog, UnloggedChange, UnloggedKind};
use pitr_format::ingested::Ingested;
use pitr_proto::backup::Metadata;
use pitr_snapshots::request::{SNAPSHOT_DUE, require_snapshot};
use prost::Message;

use super::scene::{Scene, block_on, connect, open};
use crate::command::tikv_pitr;
use crate::gaps::{metas, remove};
use crate::modelled::flip_bit;
use crate::pauses::Keys;
use crate::r_keys::attribute_to_older_sidecar;
use crate::system::{Client, Cluster, Storage};
use crate::troubles::run_gc;

pub fn lose_meta(scene: &mut Scene) {
    remove(&first_new_file(scene, |scene| metas(&scene.archive)));
}

pub fn lose_log(scene: &mut Scene) {
    remove(&first_new_file(scene, |scene| scene.files("v1", ".log")));
}

pub fn damage_log(scene: &mut Scene) {
    flip_bit(&first_new_file(scene, |scene| scene.files("v1", ".log")));
}

pub fn lose_checkpoint(scene: &mut Scene) {
    scene.log_changes();
    remove(&scene.files("v1/global_checkpoint", ".ts")[0]);
}

pub fn damage_snapshot(scene: &mut Scene) {
    scene.log_changes();
    flip_bit(&scene.files("bases", ".sst")[0]);
}

pub fn lose_snapshot(scene: &mut Scene) {
    scene.log_changes();
    fs::remove_dir_all(scene.archive.dir().join("bases")).unwrap();
}

/// Leaves what the coordinator does when it notices a range delete: an entry in the catalog, and a request in PD.
pub fn delete_range(scene: &mut Scene) {
    let change = destroy_a(scene);
    scene.log_changes();
    record(scene, |catalog| catalog.put_unlogged(change));
    block_on(async {
        let (cluster, reason) = (connect(&scene.cluster).await, "a range delete".to_owned());
        require_snapshot(&cluster, &scene.archive.url(), change.to, reason)
            .await
            .unwrap();
    });
}

/// A snapshot of the time `before` is read after a range delete, so it lacks a key of that time.
pub fn delete_during_snapshot(scene: &mut Scene) {
    delete_range(scene);
    let (at, url) = (scene.before.at.to_string(), scene.archive.url());
    let folder = format!("{url}/bases/{at}");
    scene
        .cluster
        .run(&["backup", "txn", "--json", "--at", &at, "-s", &folder])
        .json();
    let adopted = block_on(async { catalog::reconcile(&open(&url).await).await }).unwrap();
    let mut entry = adopted.snapshots[1].clone();
    entry.read_until = scene.client.now();
    record(scene, |catalog| catalog.put_snapshot(entry.clone()));
}

pub fn note_import(scene: &mut Scene) {
    let UnloggedChange { from, to, .. } = destroy_a(scene);
    scene.log_changes();
    let note = Ingested {
        begin: from,
        end: Some(to),
        ranges: vec![("a".into(), "b".into())],
        restore: "import".to_owned(),
    };
    block_on(async {
        ingest_notes::note_once(open(&scene.archive.url()).await.storage(), note).await
    })
    .unwrap();
}

pub fn accept_gap(scene: &mut Scene) {
    scene
        .cluster
        .run(&["log", "pause", "--task-name", "t", "--json"])
        .json();
    scene.client.delete(b"a");
    scene.keys.remove("a");
    run_gc(&scene.cluster, scene.client.now());
    scene
        .cluster
        .run(&[
            "log",
            "resume",
            "--task-name",
            "t",
            "--accept-gaps",
            "--json",
        ])
        .json();
    // Before any check has run, and before the checkpoint of the archive has passed the gap.
    let task = &scene.cluster.log_status()["tasks"][0];
    assert_eq!(task["verdict"]["defect"]["grade"], "refused", "{task}");
    scene.log_changes();
}

pub fn log_with_older_sidecar(scene: &mut Scene) {
    scene.log_changes();
    attribute_to_older_sidecar(&scene.archive);
}

/// Gives the metas the form that TiKV writes, without a chain. Nobody has sealed them.
pub fn log_without_proof(scene: &mut Scene) {
    scene.log_changes();
    remove_chains(scene);
}

pub fn remove_chains(scene: &Scene) {
    for file in scene.files("v1/backupmeta", ".meta") {
        let mut meta = Metadata::decode(&fs::read(&file).unwrap()[..]).unwrap();
        meta.files.clear();
        let (name, _chain) = file.to_str().unwrap().rsplit_once('W').unwrap();
        fs::write(format!("{name}.meta"), meta.encode_to_vec()).unwrap();
        remove(&file);
    }
    // The index, if there is one by now, has the former metas.
    let _ = fs::remove_dir_all(scene.archive.dir().join("tikv-pitr/metas"));
}

pub fn find_difference(scene: &mut Scene) {
    let verify = |scene: &Scene, at: String| {
        scene.run(&["verify", "live", "--at", &at, "-u", &scene.cluster.pd()])
    };
    verify(scene, scene.before.at.to_string()).json();
    destroy_a(scene);
    scene.log_changes();
    verify(scene, scene.within.at.to_string())
        .fails_with(20, &["1 of the keys", "tikv-pitr history KEY"]);
    let status = scene.cluster.run(&["status", "--verbose"]).stdout;
    assert!(status.contains("verify live:    failed in "), "{status}");
    // Missing keys are known to be missing only from the comparison on. Without its request, no snapshot ends that meanwhile.
    let key = format!("{SNAPSHOT_DUE}{}", scene.archive.url());
    let (keys, request) = (
        Keys::of(&scene.cluster),
        Keys::of(&scene.cluster).get(&key).unwrap(),
    );
    keys.delete(&key);
    scene.log_changes();
    keys.put(key, request);
}

/// As `log start --take-over` leaves an archive from which it cannot remove the log of a clone.
pub fn close_history(scene: &mut Scene) {
    let end = scene.client.now();
    scene.log_changes();
    record(scene, |catalog| catalog.close(end));
    block_on(async {
        let storage = open(&scene.archive.url()).await.storage().clone();
        let claim = StandingClaim::read(storage.as_ref())
            .await
            .unwrap()
            .unwrap();
        object::close(&storage, &claim, end).await.unwrap();
    });
}

/// The disks of the cluster are rolled back. Whatever is then run against it must leave the archive, and a copy of it, exact.
pub fn roll_back_cluster(scene: &mut Scene) {
    let take_cluster = |scene: &mut Scene| std::mem::replace(&mut scene.cluster, Cluster::start());
    let disks;
    (scene.cluster, disks) = take_cluster(scene).copied();
    scene.client = Client::of(&scene.cluster);
    scene.log_changes();
    let copy = Storage::new();
    scene.run(&["archive", "copy", "--to", &copy.url()]).json();

    scene.cluster = take_cluster(scene).set_back(&disks);
    scene.client = Client::of(&scene.cluster);

    let at = scene.within.at.to_string();
    for url in [copy.url(), scene.archive.url()] {
        let ran = scene
            .cluster
            .run(&["verify", "live", "--at", &at, "-s", &url]);
        assert_eq!(ran.code, 20, "{}", ran.stderr);
        let verdict = tikv_pitr(&["gaps", "--json", "-s", &url]).json();
        assert_eq!(verdict["verdict"], "exact", "{verdict}");
        ran.fails_with(20, &["nothing was recorded in the archive"]);
    }
    scene
        .cluster
        .run(&["snapshot", "create"])
        .fails_with(11, &["PITR1412"]);
}

fn first_new_file(scene: &mut Scene, list: fn(&Scene) -> Vec<PathBuf>) -> PathBuf {
    let older = list(scene);
    scene.log_changes();
    list(scene)
        .into_iter()
        .find(|file| !older.contains(file))
        .unwrap()
}

pub fn destroy_a(scene: &mut Scene) -> UnloggedChange {
    let from = scene.client.now();
    let delete = |pd| async move { KvClient::new(pd).delete_range("a".into(), "b".into()).await };
    scene.client.ask(delete).unwrap();
    scene.keys.remove("a");
    UnloggedChange {
        kind: UnloggedKind::RangeDelete,
        from,
        to: scene.client.now(),
    }
}

pub fn record(scene: &Scene, change: impl Fn(&mut Catalog)) {
    block_on(async { catalog::record(&open(&scene.archive.url()).await, change).await }).unwrap();
}
