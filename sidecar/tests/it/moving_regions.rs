//! Regions that split and change their leaders, and a sidecar that did not see it happen.

use std::time::Duration;

use serde_json::{Value, json};

use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::{assert_restores, run_gc, split};

fn tracking(sidecar: &Sidecar) -> Value {
    let answer = sidecar.page("/status.json");
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body);
    let page: Option<Value> = body.and_then(|body| serde_json::from_str(body).ok());
    page.map(|page| page["tasks"][0]["tracking"].clone())
        .unwrap_or_default()
}

#[test]
fn regions_that_split_and_leaders_that_come_back_leave_next_to_no_duplicates() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let archive = Storage::new();
    cluster.log_start(&archive.url()).json();
    let client = Client::of(&cluster);
    // A region that reaches keys with `r` also waits for its poll, which is rarer than the pauses below.
    split(&cluster, &["e"]);
    let elsewhere = cluster.playground.addresses()[1].id;
    for region in client.regions() {
        // Some are led there already.
        let _ = cluster.playground.transfer_leader(region, 1);
    }
    // Everything goes into the last flush: whatever is read again is there twice.
    let sidecar = Sidecar::start_flushing_every(&cluster, "10m");
    let regions = |state: &str| tracking(&sidecar)["regions"][state].as_u64();
    wait_until("every region is tailed", || {
        regions("live") > Some(0) && regions("waiting") == Some(0) && regions("scanning") == Some(0)
    });
    let before = regions("live").unwrap();
    for round in 1..6 {
        client.write(&load(round));
        // The store tells ten times a second how far it is.
        std::thread::sleep(Duration::from_millis(400));
        split(&cluster, &[&format!("demo/0{round}0")]);
        let live = before + round as u64;
        wait_until("the parts are tailed", || regions("live") == Some(live));
        let region = client.region_of(b"demo/000").meta.id;
        let move_to = |store| cluster.playground.transfer_leader(region, store).unwrap();
        move_to(elsewhere);
        wait_until("its leader is gone", || regions("live") == Some(live - 1));
        move_to(1);
        wait_until("its leader is back", || regions("live") == Some(live));
    }
    sidecar.stop();
    let target = Cluster::start();
    let restored = target.run(&["restore", "point", "-s", &archive.url(), "--json"]);
    let restored = restored.json();
    let count = |name: &str| restored[name].as_u64().unwrap();
    assert_eq!(restored["verified"], true);
    let (duplicates, records) = (count("duplicates"), count("records_read"));
    assert!(
        duplicates * 50 <= records,
        "{duplicates} of {records} records are duplicates"
    );
}

#[test]
fn a_sidecar_that_was_cut_off_goes_on_although_gc_has_followed_the_others() {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let archive = Storage::new();
    cluster.log_start(&archive.url()).json();
    let client = Client::of(&cluster);
    split(&cluster, &["demo/020"]);
    let second = &cluster.playground.addresses()[1];
    let region = client.region_of(b"demo/000").meta.id;
    cluster
        .playground
        .transfer_leader(region, second.id)
        .unwrap();
    let sidecar = Sidecar::start(&cluster);
    let cut_off = Sidecar::start_at(&cluster, second.store);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());

    cut_off.signal("-STOP");
    wait_until("the first tails its store", || {
        tracking(&sidecar)["stores"] == json!([1, second.id])
    });
    client.write(&load(2));
    let later = client.now();
    cluster.wait_checkpoint(later);
    run_gc(&cluster, later);
    // When it wakes up it has to read the region anew, and knows only where it was itself.
    for store in [1, second.id] {
        cluster.playground.transfer_leader(region, store).unwrap();
    }
    cut_off.signal("-CONT");
    wait_until("it tails its store itself again", || {
        tracking(&sidecar)["stores"] == json!([1])
    });
    client.write(&load(3));
    cluster.wait_checkpoint(client.now());
    assert!(
        !cut_off.said().contains("the task is broken"),
        "{}",
        cut_off.said()
    );
    cut_off.stop();
    sidecar.stop();
    assert_restores(&cluster, &archive, &Cluster::start());
}
