//! The coordinator inside of the sidecars: who leads, what happens when that one dies or is a
//! stranger, and what the log backup service of a store tells.

use std::time::{Duration, Instant};

use pitr_format::frontier::FrontierMap;
use pitr_format::{EncodedRange, Ts};
use pitr_proto::errorpb::NotLeader;
use pitr_proto::logbackup::log_backup_client::LogBackupClient;
use pitr_proto::logbackup::{
    FlushNowRequest, FlushResult, GetLastFlushTsOfRegionRequest, RegionIdentity,
    SubscribeFlushEventRequest,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use crate::command::tikv_pitr;
use crate::pauses::Keys;
use crate::system::{Client, Cluster, Sidecar, Storage, load, wait_until};
use crate::troubles::assert_restores;

/// How soon another candidate leads after the leader was killed.
const HAND_OVER: Duration = Duration::from_secs(15);

pub fn page(sidecar: &Sidecar) -> Value {
    let page = sidecar.page("/status.json");
    let body = page.split("\r\n\r\n").nth(1).unwrap_or_default();
    serde_json::from_str(body).unwrap_or_default()
}

pub fn leads(sidecar: &Sidecar) -> bool {
    page(sidecar)["coordinator"]["leads"] == json!(true)
}

/// Two stores, the second of which leads one of two regions.
fn two_stores() -> Cluster {
    let cluster = Cluster::start_with(|config| config.stores = 2);
    let client = Client::of(&cluster);
    let store = cluster.playground.store();
    store.split_at_user_keys(&[b"step/"]).unwrap();
    let right = client.region_of(b"step/");
    let second = cluster.playground.addresses()[1].id;
    cluster
        .playground
        .transfer_leader(right.meta.id, second)
        .unwrap();
    wait_until("a leader moved", || {
        client.region_of(b"step/").leader_store() == second
    });
    cluster
}

fn sidecar_of(cluster: &Cluster, store: usize) -> Sidecar {
    Sidecar::start_at(cluster, cluster.playground.addresses()[store].store)
}

#[test]
fn one_checkpoint_is_made_of_two_stores_and_survives_the_death_of_the_one_that_leads() {
    let (cluster, archive) = (two_stores(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let client = Client::of(&cluster);
    let first = sidecar_of(&cluster, 0);
    wait_until("the only candidate leads", || leads(&first));
    let other = cluster.playground.addresses()[1].id.to_string();
    wait_until(
        "it hears its own store, and the other one has no service",
        || {
            let stores = &page(&first)["coordinator"]["tasks"]["t"]["stores"];
            stores["1"]["flush_events"] == "subscribed"
                && stores[&other]["flush_events"] == "unsupported"
                && stores[&other]["not_counted"]
                    .as_str()
                    .is_some_and(|why| why.contains("no sidecar runs"))
        },
    );

    let second = sidecar_of(&cluster, 1);
    client.write(&load(0));
    cluster.wait_checkpoint(client.now());
    assert!(leads(&first) && !leads(&second), "the first one goes on");
    assert_eq!(
        page(&second)["coordinator"]["leader"],
        page(&first)["daemon"]
    );
    assert_eq!(
        page(&first)["coordinator"]["tasks"]["t"]["stores"][&other]["flush_events"],
        "subscribed"
    );

    let killed = Instant::now();
    first.signal("-KILL");
    first.wait();
    wait_until("the other one leads", || leads(&second));
    assert!(killed.elapsed() < HAND_OVER, "{:?}", killed.elapsed());
    // It takes over the dead one's store, and its regions are read from the checkpoint on.
    let again = sidecar_of(&cluster, 0);
    client.write(&load(1));
    cluster.wait_checkpoint(client.now());
    again.stop();
    second.stop();
    assert_restores(&cluster, &archive, &Cluster::start());
}

#[test]
fn two_sidecars_write_each_checkpoint_and_the_third_steps_in() {
    let (cluster, archive) = (
        Cluster::start_with(|config| config.stores = 3),
        Storage::new(),
    );
    cluster.log_start(&archive.url()).json();
    let (client, stores) = (Client::of(&cluster), cluster.playground.addresses());
    let start = |index: usize| {
        Sidecar::spawn_at(&cluster, Some(stores[index].store), "", &[], "info", "10m")
    };
    let third = start(2);
    wait_until("the only candidate leads", || leads(&third));
    let (first, second) = (start(0), start(1));
    let flush = || cluster.run(&["log", "flush", "--json"]).json();
    let stored = |index: usize| {
        let path = archive
            .dir()
            .join(format!("v1/global_checkpoint/{}.ts", stores[index].id));
        std::fs::read(path).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
    };

    // On a busy machine, the third one may rightly step in.
    wait_until(
        "the third sidecar shows a checkpoint that it has not written",
        || {
            client.write(&load(0));
            let now = client.now().get();
            flush();
            wait_until("it shows the checkpoint", || {
                page(&third)["tasks"][0]["checkpoint"]["tso"].as_u64() >= Some(now)
            });
            stored(2) < now && now <= stored(0).min(stored(1))
        },
    );

    let records = || {
        tikv_pitr(&["verify", "data", "--json", "-s", &archive.url()]).json()["records"]
            .as_u64()
            .unwrap()
    };
    let before = records();
    for region in client.regions() {
        cluster
            .playground
            .transfer_leader(region, stores[2].id)
            .unwrap();
    }
    flush();
    assert_eq!(records(), before, "a new leader scans from the checkpoint");

    first.signal("-KILL");
    first.wait();
    client.write(&load(1));
    let written = client.now().get();
    flush();
    wait_until("two stores have the checkpoint", || {
        written <= stored(1).min(stored(2))
    });
    second.stop();
    third.stop();
    assert_restores(&cluster, &archive, &Cluster::start());
}

#[test]
fn the_shorter_interval_of_one_sidecar_is_requested_from_the_other() {
    let (cluster, archive) = (two_stores(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let (stores, url) = (cluster.playground.addresses(), archive.url());
    let _sidecars = [(0, "1s"), (1, "20m")].map(|(index, interval)| {
        Sidecar::spawn_at(
            &cluster,
            Some(stores[index].store),
            "",
            &["-s", &url],
            "info",
            interval,
        )
    });

    for _ in 0..2 {
        cluster.wait_checkpoint(Client::of(&cluster).now());
    }
    let pace = &cluster.log_status()["tasks"][0]["job_settings"]["flush_pace"];
    assert_eq!(
        (&pace["interval_seconds"], &pace["requested"]),
        (&json!(1), &json!(true))
    );
}

#[test]
fn sidecars_take_the_lead_from_the_advancer_of_tidb_once_there_is_a_task() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    let keys = Keys::of(&cluster);
    let theirs = "/tidb/br-stream/owner/6c07a200b62bdb8e";
    keys.put(theirs.to_owned(), b"64b8fa35-br-log-advancer".to_vec());
    let sidecar = Sidecar::start(&cluster);
    let advancer = || page(&sidecar)["coordinator"]["advancer"].clone();
    wait_until("the stranger is known", || {
        advancer() == "64b8fa35-br-log-advancer"
    });
    cluster.log_start(&archive.url()).json();
    wait_until("nobody else leads", || advancer().is_null());
    cluster.wait_checkpoint(Client::of(&cluster).now());
    sidecar.stop();
    assert_eq!(
        keys.list("/tikv-pitr/v1/coordinator/"),
        Vec::<String>::new()
    );
}

#[test]
fn a_sidecar_that_is_no_candidate_leaves_the_checkpoint_to_others() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    let follower = Sidecar::start_with(&cluster, "coordinator = false");
    follower.wait_status("\"flushes\":2");
    assert_eq!(page(&follower)["coordinator"], Value::Null);
    for election in ["/tidb/br-stream/owner/", "/tikv-pitr/v1/coordinator/"] {
        assert_eq!(Keys::of(&cluster).list(election), Vec::<String>::new());
    }
}

/// The log backup service of the sidecar of store 1, where its key says it is.
struct Service {
    runtime: Runtime,
    client: LogBackupClient<Channel>,
}

impl Service {
    fn of(cluster: &Cluster) -> Self {
        let keys = Keys::of(cluster);
        let mut address = String::new();
        wait_until("the key of the store names the service", || {
            let member = keys.get("/tikv-pitr/v1/store/1").unwrap_or_default();
            let member: Value = serde_json::from_slice(&member).unwrap_or_default();
            address = member["log_backup_address"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            !address.is_empty()
        });
        let runtime = Runtime::new().unwrap();
        let client = LogBackupClient::connect(format!("http://{address}"));
        let client = runtime.block_on(client).unwrap();
        Service { runtime, client }
    }

    fn flush_now(&mut self) -> Vec<FlushResult> {
        let answer = self.client.flush_now(FlushNowRequest {});
        self.runtime.block_on(answer).unwrap().into_inner().results
    }
}

#[test]
fn without_a_task_there_is_nothing_to_flush_and_no_region_is_known() {
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster);
    let mut service = Service::of(&cluster);
    assert_eq!(service.flush_now(), []);
    let regions = vec![RegionIdentity {
        id: 4,
        epoch_version: 1,
    }];
    let asked = service
        .client
        .get_last_flush_ts_of_region(GetLastFlushTsOfRegionRequest { regions });
    let answer = service.runtime.block_on(asked).unwrap().into_inner();
    let refused = answer.checkpoints[0].err.clone().unwrap();
    let not_leader = NotLeader {
        region_id: 4,
        leader: None,
    };
    assert_eq!(refused.not_leader, Some(not_leader));
    sidecar.stop();
}

#[test]
fn a_flush_on_demand_is_durable_when_it_says_so_and_its_failure_is_told() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    // It would not flush by itself while this test runs.
    let sidecar = Sidecar::start_flushing_every(&cluster, "10m");
    sidecar.wait_status("\"state\":\"running\"");
    // The regions of a new cluster.
    sidecar.wait_status("\"live\":5");
    let client = Client::of(&cluster);
    client.write(&load(0));
    let mut service = Service::of(&cluster);
    let subscribed = service
        .client
        .subscribe_flush_event(SubscribeFlushEventRequest::default());
    let mut events = service.runtime.block_on(subscribed).unwrap().into_inner();

    let written = client.now();
    let logged = EncodedRange::of_user_keys(&[("a".into(), "z".into())]);
    let mut flushed = FrontierMap::new(Ts::ZERO);
    wait_until("a flush covers what was written", || {
        let results = service.flush_now();
        assert_eq!(results.len(), 1);
        assert!(
            results[0].success && results[0].task_name == "t",
            "{results:?}"
        );
        let message = service.runtime.block_on(events.message()).unwrap().unwrap();
        for event in &message.events {
            let range = EncodedRange::new(event.start_key.clone(), event.end_key.clone());
            assert!(!range.is_empty());
            flushed.raise(&range, Ts::new(event.checkpoint));
        }
        flushed.global(&logged) >= written
    });
    // The next regular flush would come too late for this.
    cluster.wait_checkpoint(written);

    std::fs::remove_dir_all(archive.dir()).unwrap();
    let failed = service.flush_now();
    assert!(!failed[0].success, "{failed:?}");
    assert!(failed[0].error_message.contains("PITR"), "{failed:?}");
    std::fs::create_dir(archive.dir()).unwrap();
}
