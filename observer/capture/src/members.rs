//! Who serves which store: what each sidecar says of itself in the leased key of its store, and
//! the stores of the cluster beside it, so that one without a sidecar is named too.

use std::collections::BTreeMap;
use std::fmt;

use pitr_authority::process::{ProcessName, host_name};
use pitr_authority::seat;
use pitr_cluster::etcd::{EtcdClient, EtcdError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::task_state::{MemberTask, StateOnStore, TaskOnStore, TaskState};
use crate::{CaptureError, Clients, time};

/// Keys of the processes that coordinate logs which TiKV writes (`source = "builtin"`): id → [`Member`]. Each ends with its process.
pub const TIKV_LOG_COORDINATORS: &str = "/tikv-pitr/v1/tikv-log-coordinator/";

/// Up to this many sidecars, all of them use the shortest intervals.
const SIDECARS_AT_FULL_RATE: usize = 10;

/// Returns the factor by which a sidecar lengthens the interval of a step whose cost grows with the number of stores. Every sidecar
/// takes that step, so the total would otherwise grow with the square of that number.
pub fn interval_factor(stores: &[StoreStatus]) -> u32 {
    let sidecars = stores.iter().filter(|store| store.sidecar.is_some());
    sidecars.count().div_ceil(SIDECARS_AT_FULL_RATE).max(1) as u32
}

/// The key of one of them.
pub fn coordinator_key(daemon: &str) -> String {
    format!("{TIKV_LOG_COORDINATORS}{daemon}")
}

/// Returns the processes that coordinate logs which TiKV writes.
pub async fn coordinators(etcd: &EtcdClient) -> Result<Vec<Member>, EtcdError> {
    let (found, _) = etcd.get_prefix(TIKV_LOG_COORDINATORS.as_bytes()).await?;
    Ok(found.iter().map(|kv| Member::decode(&kv.value)).collect())
}

/// A running sidecar, as it says itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Member {
    /// Id of the process, made anew at each start.
    pub daemon: String,
    /// Where its admin pages are.
    pub address: String,
    /// Where its log backup service is.
    pub log_backup_address: String,
    /// Name of its machine.
    pub host: String,
    /// Version of the binary.
    pub version: String,
    /// When it started (RFC 3339, UTC).
    pub started_at: String,
    /// Its process, for a successor on the same machine.
    pub process: Option<ProcessName>,
    /// The tasks that it has seen.
    pub tasks: Vec<MemberTask>,
    /// Why changes cannot wait on its disk for temporary files; absent if they can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub temp_disk_problem: Option<String>,
    /// The newest format of an archive that it can write; 0 if it does not say.
    pub archive_format: u32,
    /// Whether this is a store that embeds the library, or the coordinator of such stores. Such a store has no admin pages.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub embedded: bool,
}

/// A store of the cluster and who serves it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoreStatus {
    /// Its id.
    pub store_id: u64,
    /// Its address; empty if PD no longer has the store.
    pub store_address: String,
    /// Its sidecar; null if none runs or it cannot reach PD.
    pub sidecar: Option<Member>,
    /// Tasks whose log TiKV writes here, as the coordinating process sees them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tikv_logs: BTreeMap<String, TaskState>,
}

impl Member {
    /// Describes this process under a new ID.
    pub fn new(address: String, log_backup_address: String) -> Self {
        Member {
            daemon: uuid::Uuid::new_v4().to_string(),
            address,
            log_backup_address,
            host: host_name(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at: time::show_utc(time::local_now()).utc,
            process: ProcessName::own(),
            archive_format: pitr_format::catalog::FORMAT,
            ..Member::default()
        }
    }

    /// As it stands in PD's etcd.
    pub fn encode(&self) -> Vec<u8> {
        // Strings, numbers and lists always have a JSON form.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// A value that is not understood is that of a sidecar all the same.
    pub fn decode(value: &[u8]) -> Self {
        let mut member: Member = serde_json::from_slice(value).unwrap_or_default();
        if member.version.is_empty() {
            member.version = "unknown".to_owned();
        }
        member
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = |text: &str| match text {
            "" => "unknown".to_owned(),
            text => text.to_owned(),
        };
        if self.embedded {
            f.write_str("the embedded library")?;
        } else {
            write!(f, "the sidecar at {}", known(&self.address))?;
        }
        write!(
            f,
            " on host {} (daemon {}, started {})",
            known(&self.host),
            known(&self.daemon),
            known(&self.started_at)
        )
    }
}

impl StoreStatus {
    /// Returns whether the store itself runs this library.
    pub fn is_embedded(&self) -> bool {
        self.sidecar.as_ref().is_some_and(|member| member.embedded)
    }

    /// Where a task stands here.
    pub fn task(&self, name: &str) -> TaskOnStore {
        let at = |member: &Member| member.tasks.iter().find(|task| task.name == name).cloned();
        let task = self.sidecar.as_ref().and_then(at);
        let state = match (&self.sidecar, &task) {
            (None, _) => match self.tikv_logs.get(name) {
                None => StateOnStore::NoSidecar,
                Some(TaskState::Running) => StateOnStore::LoggedByTikv,
                Some(state) => StateOnStore::Known(state.clone()),
            },
            (Some(_), None) => StateOnStore::NotLoaded,
            (Some(_), Some(task)) => StateOnStore::Known(task.state.clone()),
        };
        TaskOnStore {
            store_id: self.store_id,
            store_address: self.store_address.clone(),
            sidecar: self.sidecar.as_ref().map(|member| member.address.clone()),
            state,
            held_by: task.and_then(|task| task.held_by),
            read_from: None,
            tikv_problem: None,
        }
    }

    /// Whether the sidecar here reads another store for a task.
    fn reads(&self, store_id: u64, task: &str) -> bool {
        let mut tasks = self.sidecar.iter().flat_map(|member| &member.tasks);
        tasks.any(|one| one.name == task && one.stores.contains(&store_id))
    }
}

/// Why the coordinator of a task cannot take a snapshot that is due; nothing if it can.
pub fn snapshot_problem(
    stores: &[StoreStatus],
    coordinators: &[Member],
    task: &str,
) -> Option<String> {
    reports_of(stores, coordinators, task).find_map(|one| one.snapshot_problem.clone())
}

/// How a task differs from the configuration of some process.
pub fn settings_problem(
    stores: &[StoreStatus],
    coordinators: &[Member],
    task: &str,
) -> Option<String> {
    reports_of(stores, coordinators, task).find_map(|one| one.settings_problem.clone())
}

fn reports_of<'a>(
    stores: &'a [StoreStatus],
    coordinators: &'a [Member],
    task: &'a str,
) -> impl Iterator<Item = &'a MemberTask> {
    let sidecars = stores.iter().filter_map(|store| store.sidecar.as_ref());
    sidecars
        .chain(coordinators)
        .flat_map(|member| &member.tasks)
        .filter(move |one| one.name == task)
}

/// Describes sidecars whose disk for temporary files is full.
pub fn temp_disk_notes(stores: &[StoreStatus]) -> Vec<String> {
    let describe = |store: &StoreStatus| {
        let problem = store.sidecar.as_ref()?.temp_disk_problem.as_ref()?;
        Some(format!(
            "the sidecar of store {}: {problem}",
            store.store_id
        ))
    };
    stores.iter().filter_map(describe).collect()
}

/// Where a task stands on every store.
pub fn task_on_stores(stores: &[StoreStatus], name: &str) -> Vec<TaskOnStore> {
    let at = |store: &StoreStatus| {
        let mut at = store.task(name);
        if at.state == StateOnStore::NoSidecar {
            let reader = stores.iter().find(|other| other.reads(at.store_id, name));
            at.read_from = reader.map(|reader| reader.store_id);
        }
        at
    };
    stores.iter().map(at).collect()
}

/// Every store that PD or a sidecar knows, by id.
pub async fn stores(cluster: &Clients) -> Result<Vec<StoreStatus>, CaptureError> {
    let listing = StoreListing::read(cluster).await?;
    Ok(listing.with_seats(seat::holders(&cluster.etcd).await?))
}

/// What is known of the stores apart from their seats.
pub(crate) struct StoreListing {
    addresses: BTreeMap<u64, String>,
    coordinators: Vec<Member>,
}

impl StoreListing {
    pub(crate) async fn read(cluster: &Clients) -> Result<Self, CaptureError> {
        let known = cluster.tikv_stores().await?;
        let addresses = known.into_iter().map(|store| (store.id, store.address));
        Ok(StoreListing {
            addresses: addresses.collect(),
            coordinators: coordinators(&cluster.etcd).await?,
        })
    }

    /// Returns every store that is listed or has a seat, by id.
    pub(crate) fn with_seats<V: AsRef<[u8]>>(
        &self,
        holders: impl IntoIterator<Item = (u64, V)>,
    ) -> Vec<StoreStatus> {
        let members = holders
            .into_iter()
            .map(|(id, value)| (id, Member::decode(value.as_ref())));
        let mut joined = join(self.addresses.clone(), members.collect());
        add_tikv_logs(&mut joined, self.coordinators.clone());
        joined
    }
}

/// Several processes may coordinate, of which one leads. All see the same flushes, so the worst that one reports counts.
fn add_tikv_logs(stores: &mut [StoreStatus], coordinators: Vec<Member>) {
    let tasks = coordinators.into_iter().flat_map(|member| member.tasks);
    for task in tasks {
        for log in task.tikv_logs {
            let Some(store) = stores
                .iter_mut()
                .find(|store| store.store_id == log.store_id)
            else {
                continue;
            };
            let known = store
                .tikv_logs
                .entry(task.name.clone())
                .or_insert_with(|| log.state.clone());
            if *known == TaskState::Running {
                *known = log.state;
            }
        }
    }
}

fn join(stores: BTreeMap<u64, String>, mut members: BTreeMap<u64, Member>) -> Vec<StoreStatus> {
    let mut all = stores;
    for id in members.keys() {
        all.entry(*id).or_default();
    }
    let status = |(store_id, store_address)| StoreStatus {
        store_id,
        store_address,
        sidecar: members.remove(&store_id),
        tikv_logs: BTreeMap::new(),
    };
    all.into_iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task_state::{HeldBy, TikvLog, holds, table};

    #[test]
    fn of_all_that_wait_the_store_that_leads_the_region_says_why() {
        let on = |store_id, held_at: Option<u64>, ts, reason: &str| TaskOnStore {
            held_by: Some(HeldBy {
                store_id: held_at,
                region_id: None,
                range: String::new(),
                ts: time::show_utc(pitr_format::Ts::new(ts)),
                reason: reason.to_owned(),
                lock: None,
            }),
            ..join([(store_id, String::new())].into(), BTreeMap::new())[0].task("t")
        };
        let free = TaskOnStore {
            held_by: None,
            ..on(9, None, 1, "")
        };
        let stores = [
            on(1, Some(4), 10, "store 4 leads it"),
            on(4, Some(4), 10, "a lock"),
            on(5, Some(5), 11, "another one"),
            free.clone(),
        ];
        assert!(holds(&stores).unwrap().ends_with("a lock"));
        assert_eq!(holds(&[free]), None);
    }

    fn member(address: &str, tasks: Vec<MemberTask>) -> Member {
        Member {
            address: address.to_owned(),
            tasks,
            ..Member::default()
        }
    }

    #[test]
    fn stores_without_a_sidecar_and_sidecars_without_a_store_are_both_named() {
        let stores = BTreeMap::from([(1, "a:1".to_owned()), (2, "b:1".to_owned())]);
        let members = BTreeMap::from([(2, member("b:9", vec![])), (7, member("c:9", vec![]))]);
        let all = join(stores, members);
        let seen: Vec<_> = all
            .iter()
            .map(|s| (s.store_id, &*s.store_address, s.sidecar.is_some()))
            .collect();
        assert_eq!(seen, [(1, "a:1", false), (2, "b:1", true), (7, "", true)]);
        let lines = table(&all.iter().map(|s| s.task("t")).collect::<Vec<_>>());
        assert!(lines[1].contains("none") && lines[1].contains("connected to PD"));
        assert!(lines[2].contains("b:9") && lines[2].contains("not loaded"));
    }

    #[test]
    fn of_a_store_without_a_sidecar_it_is_said_who_reads_it() {
        let reads = |stores: &[u64]| MemberTask {
            name: "t".to_owned(),
            state: TaskState::Running,
            stores: stores.to_vec(),
            ..MemberTask::default()
        };
        let stores = BTreeMap::from([1, 2, 3].map(|id| (id, format!("tikv-{id}:20160"))));
        let members = BTreeMap::from([(1, member("a:9", vec![reads(&[1, 2])]))]);
        let all = join(stores, members);
        let shown = table(&task_on_stores(&all, "t"));
        assert!(shown[1].ends_with("running"), "{shown:?}");
        assert!(
            shown[2].ends_with("captured by the sidecar of store 1"),
            "{shown:?}"
        );
        assert!(shown[3].contains("connected to PD"), "{shown:?}");
        assert_eq!(task_on_stores(&all, "other")[1].read_from, None);
    }

    #[test]
    fn a_store_that_does_not_flush_its_own_log_is_reported_by_any_coordinator() {
        let failing = TaskState::Failing {
            reason: "403".to_owned(),
            since: String::new(),
            attempts: 2,
            gap: false,
        };
        let coordinator = |states: [TaskState; 2]| Member {
            tasks: vec![MemberTask {
                name: "t".to_owned(),
                state: TaskState::Running,
                tikv_logs: (1..)
                    .zip(states)
                    .map(|(store_id, state)| TikvLog { store_id, state })
                    .collect(),
                ..MemberTask::default()
            }],
            ..Member::default()
        };
        let published = [
            coordinator([TaskState::Running, failing.clone()]),
            coordinator([TaskState::Running, TaskState::Running]),
        ];
        let read = published
            .iter()
            .map(|member| Member::decode(&member.encode()));
        let stores = BTreeMap::from([1, 2, 3].map(|id| (id, format!("tikv-{id}:20160"))));
        let mut all = join(stores, BTreeMap::new());
        add_tikv_logs(&mut all, read.collect());
        let states = task_on_stores(&all, "t").into_iter().map(|on| on.state);
        let expected = [
            StateOnStore::LoggedByTikv,
            StateOnStore::Known(failing),
            StateOnStore::NoSidecar,
        ];
        assert_eq!(states.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn intervals_grow_with_the_sidecars_and_not_with_stores_that_have_none() {
        let factor = |sidecars: u64| {
            let stores = (0..100).map(|id| (id, String::new()));
            let members = (0..sidecars).map(|id| (id, Member::default()));
            interval_factor(&join(stores.collect(), members.collect()))
        };

        assert_eq!([0, 10, 11, 100].map(factor), [1, 1, 2, 10]);
    }

    #[test]
    fn a_value_of_another_version_is_a_sidecar_all_the_same() {
        let odd = br#"{"address":"a:9","version":"7","colour":"red"}"#;
        assert_eq!(Member::decode(odd).address, "a:9");
        for bad in [
            &b""[..],
            b"\xFF",
            b"[]",
            b"{\"tasks\":[{\"state\":\"flying\"}]}",
        ] {
            assert_eq!(Member::decode(bad).version, "unknown");
        }
    }
}
