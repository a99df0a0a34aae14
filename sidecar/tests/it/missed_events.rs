//! A TiKV that writes the log misses a change of the pause key, as it does when its watch breaks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_cluster::etcd::{EtcdClient, Lease};
use pitr_cluster::tasks::{TaskRegistry, keys};
use pitr_proto::mvccpb::Event;
use pitr_proto::mvccpb::event::EventType;
use pitr_tikv::cluster::pause_key::Pause;
use tokio::runtime::Runtime;

use crate::builtin::{World, raise_checkpoint, start_into};
use crate::kms::Emulator;
use crate::system::{Cluster, Storage, wait_until};

const PAUSE: &str = "/tidb/br-stream/pause/t";

/// How TiKV handles the events of its pause watch. `tests/interop/tikv/against_missed_events.py` checks that with a real one.
#[derive(Default)]
struct PauseWatch {
    is_paused: bool,
    pauses: u64,
    resumes: u64,
    skipped_scans: u64,
    misses_next_event: bool,
    misses_manual_pauses: bool,
}

impl PauseWatch {
    fn handle(&mut self, event: &Event) {
        let is_pause = event.r#type == i32::from(EventType::Put);
        let is_manual = is_pause && !Pause::decode(&event.kv.as_ref().unwrap().value).is_error();
        if std::mem::take(&mut self.misses_next_event) || (is_manual && self.misses_manual_pauses) {
            return;
        }
        if is_pause {
            self.pauses += 1;
        } else {
            self.resumes += 1;
            self.skipped_scans += u64::from(!self.is_paused);
        }
        self.is_paused = is_pause;
    }

    fn metrics(&self) -> String {
        let handled = "tikv_log_backup_interal_actor_acting_duration_sec_count";
        format!(
            "tikv_log_backup_enabled 1\n\
             tikv_log_backup_task_status{{task=\"t\"}} {}\n\
             {handled}{{message=\"watch_task.pause\"}} {}\n\
             {handled}{{message=\"watch_task.resume\"}} {}\n\
             tikv_log_backup_skip_retry_observe{{reason=\"stale-command\"}} {}\n",
            u8::from(self.is_paused),
            self.pauses,
            self.resumes,
            self.skipped_scans
        )
    }
}

/// A running log that has a checkpoint.
fn start() -> (World, Arc<Mutex<PauseWatch>>, Runtime) {
    let (world, watch, runtime) = start_with(&[]);
    raise_checkpoint(&world);
    (world, watch, runtime)
}

/// A running log whose store follows the pause key for as long as the runtime exists.
fn start_with(flags: &[&str]) -> (World, Arc<Mutex<PauseWatch>>, Runtime) {
    let world = World::start_by("", |cluster, archive| {
        start_into(cluster, &archive.url(), flags).json();
    });
    let (state, runtime) = (Arc::<Mutex<PauseWatch>>::default(), Runtime::new().unwrap());
    let (etcd, mut watcher) = runtime.block_on(async {
        let etcd = EtcdClient::new(&world.cluster.pds()).unwrap();
        let (_, revision) = etcd.get_prefix(PAUSE.as_bytes()).await.unwrap();
        let watcher = etcd.watch_prefix(PAUSE.as_bytes(), revision + 1).await;
        (etcd, watcher.unwrap())
    });

    let (tikv, shared) = (world.tikv.clone(), state.clone());
    tikv.set_metrics(state.lock().metrics());
    runtime.spawn(async move {
        let _client = etcd;
        while let Ok(batch) = watcher.next().await {
            let mut watch = shared.lock();
            batch.events.iter().for_each(|event| watch.handle(event));
            tikv.set_metrics(watch.metrics());
        }
    });
    (world, state, runtime)
}

fn change_log(world: &World, verb: &str) {
    let command = ["log", verb, "--task-name", "t", "--json"];
    world.cluster.run(&command).json();
}

fn wait_for_log(world: &World, text: &str) {
    wait_until(text, || world.daemon.said().contains(text));
}

#[test]
fn a_store_that_missed_a_resume_is_made_to_load_the_task() {
    let (world, watch, _runtime) = start();
    change_log(&world, "pause");
    wait_until("the store pauses", || watch.lock().is_paused);
    watch.lock().misses_next_event = true;
    change_log(&world, "resume");

    wait_until("the store resumes", || !watch.lock().is_paused);
    wait_for_log(&world, "the task was paused and resumed");
    assert_eq!(world.keys.get(PAUSE), None);
    assert_eq!(watch.lock().skipped_scans, 0);
    raise_checkpoint(&world);
    world.daemon.wait_status("\"state\":\"running\"");
    world.daemon.stop();
}

#[test]
fn a_store_that_is_unsafe_to_repair_is_reported_with_the_advice_to_restart_it() {
    const ALLOW: &str = "--allow-unsafe-version";
    let kms = Emulator::start();
    let (world, watch, _runtime) = start_with(&["--master-key", &kms.aws("right"), ALLOW]);
    let change_log = |verb: &str| {
        let command = ["log", verb, "--task-name", "t", "--json", ALLOW];
        world.cluster.run(&command).json();
    };
    change_log("pause");
    wait_until("the store pauses", || watch.lock().is_paused);
    watch.lock().misses_next_event = true;
    change_log("resume");

    let has_advice = |text: String| {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        text.contains("it has not loaded the running task")
            && text.contains("restart that TiKV, because the KMS key")
    };
    wait_until("the page has it", || has_advice(world.daemon.page("/")));
    wait_until("`status` has it", || {
        has_advice(world.cluster.run(&["status"]).stdout)
    });
    let alert = "tikv_log_backup_task_status{task=\"t\"} 2";
    wait_until(alert, || world.daemon.page("/metrics").contains(alert));
    assert_eq!(watch.lock().pauses, 1);
    world.daemon.stop();
}

#[test]
fn a_missed_pause_is_repeated_and_remains_that_of_the_operator() {
    let (world, watch, _runtime) = start();
    watch.lock().misses_next_event = true;
    change_log(&world, "pause");
    let pause = world.keys.get(PAUSE).unwrap();

    wait_until("the store pauses", || watch.lock().is_paused);
    wait_for_log(&world, "the pause was repeated");
    assert_eq!(world.keys.get(PAUSE), Some(pause));
    assert_eq!(watch.lock().resumes, 0);
    world.daemon.stop();
}

#[test]
fn the_checkpoint_does_not_pass_changes_that_a_resume_without_a_pause_has_discarded() {
    let (world, watch, _runtime) = start();
    let reached = world.global();
    watch.lock().misses_manual_pauses = true;
    change_log(&world, "pause");
    change_log(&world, "resume");
    wait_until("the store resumes", || watch.lock().skipped_scans == 1);

    let incomplete = world.client.now();
    world.tikv.flush(incomplete, incomplete);
    wait_until("the store reloads the task", || {
        world.tikv.report();
        assert_eq!(world.global(), reached);
        watch.lock().resumes == 2
    });
    wait_for_log(&world, "so its log lacks changes");

    // The reason is shown until the store has flushed twice.
    let reason = "only after it has reloaded the task";
    wait_until("the progress is rejected", || {
        world.tikv.report();
        world.daemon.page("/status.json").contains(reason)
    });
    assert!(world.daemon.page("/status.json").contains(reason));
    assert_eq!(world.global(), reached);

    raise_checkpoint(&world);
    wait_until("the reason is gone", || {
        !world.daemon.page("/status.json").contains(reason)
    });
    world.daemon.stop();
}

#[test]
fn progress_from_before_a_pause_does_not_count_after_the_resume() {
    let (world, watch, _runtime) = start();
    let (reached, discarded) = (world.global(), world.client.now());
    change_log(&world, "pause");
    change_log(&world, "resume");
    wait_until("the store resumes", || watch.lock().resumes == 1);

    // TiKV reports this if it flushes before its scan has finished.
    world.tikv.flush(discarded, discarded);
    wait_until("the progress is rejected", || {
        world.tikv.report();
        assert_eq!(world.global(), reached);
        let status = world.daemon.page("/status.json");
        status.contains("only progress beyond that pause counts")
    });

    wait_until("later progress counts", || {
        let scanned = world.client.now();
        world.tikv.flush(scanned, scanned);
        world.global() > Some(discarded.get())
    });
    world.daemon.stop();
}

#[test]
fn a_leased_pause_ends_by_itself_and_never_ends_another_one() {
    let (cluster, archive) = (Cluster::start(), Storage::new());
    cluster.log_start(&archive.url()).json();
    Runtime::new().unwrap().block_on(async {
        let etcd = EtcdClient::new(&cluster.pds()).unwrap();
        let tasks = TaskRegistry::new(etcd.clone());
        let pause_leased = async |seconds: u64| {
            let ttl = Duration::from_secs(seconds);
            let lease = Lease::grant(etcd.clone(), ttl).await.unwrap();
            let stopped = ["old".to_owned()];
            let paused = tasks.pause_leased("t", &stopped, b"ours".to_vec(), lease.id());
            (paused.await.unwrap(), lease.id())
        };
        let pauses = async || etcd.keys(keys::PAUSE.as_bytes()).await.unwrap();

        // Nobody revokes the lease.
        assert!(pause_leased(5).await.0);
        assert!(!tasks.repeat_pause("t").await.unwrap());
        while !pauses().await.is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // A store or an operator pauses the task meanwhile, or has done so before.
        let (is_paused, lease) = pause_leased(3600).await;
        assert!(is_paused);
        assert_eq!(pauses().await.len(), 2);
        etcd.put(PAUSE, "theirs").await.unwrap();
        etcd.end_lease(lease).await.unwrap();
        let (is_paused, lease) = pause_leased(3600).await;
        assert!(!is_paused);
        etcd.end_lease(lease).await.unwrap();
        assert_eq!(pauses().await.len(), 1);
        assert_eq!(tasks.pause_value("t").await.unwrap().unwrap(), "theirs");
    });
}
