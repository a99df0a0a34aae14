//! Reading and writing the registry.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pitr_format::Ts;
use pitr_proto::backup::{StreamBackupError, StreamBackupTaskInfo};
use pitr_proto::etcdserverpb as pb;
use pitr_proto::mvccpb::KeyValue;
use prost::Message;

use super::{Task, TaskError, imports, keys};
use crate::etcd::{EtcdClient, compare, op};

/// Attempts of a compare-and-set before it is called contended.
const CAS_ATTEMPTS: usize = 8;

/// The tasks of one cluster.
#[derive(Clone)]
pub struct TaskRegistry {
    etcd: Arc<EtcdClient>,
    /// Without them no task is paused or resumed.
    fences: Vec<pb::Compare>,
}

/// Everything the registry said at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Snapshot {
    /// Name → task and the revision of its last registration.
    pub tasks: BTreeMap<String, (Task, i64)>,
    pub revision: i64,
}

impl TaskRegistry {
    /// A registry in the etcd of a cluster's PD.
    pub fn new(etcd: Arc<EtcdClient>) -> Self {
        TaskRegistry {
            etcd,
            fences: Vec::new(),
        }
    }

    /// The registry for one leader: tasks are paused and resumed only if `condition`, and those before it, hold in the same
    /// transaction.
    #[must_use]
    pub fn fenced(&self, condition: pb::Compare) -> Self {
        let mut fenced = self.clone();
        fenced.fences.push(condition);
        fenced
    }

    /// Where the registry is.
    pub fn etcd(&self) -> &Arc<EtcdClient> {
        &self.etcd
    }

    /// All tasks with their ranges and pauses, and the revision of that list.
    pub async fn list(&self) -> Result<(Vec<Task>, i64), TaskError> {
        let snapshot = self.snapshot().await?;
        let tasks = snapshot.tasks.into_values().map(|(task, _)| task);
        Ok((tasks.collect(), snapshot.revision))
    }

    /// The task of that name, and the revision of its registration.
    pub async fn find(&self, name: &str) -> Result<Option<(Task, i64)>, TaskError> {
        Ok(self.snapshot().await?.tasks.remove(name))
    }

    /// One transaction reads info, ranges and pauses at the same revision.
    pub(super) async fn snapshot(&self) -> Result<Snapshot, TaskError> {
        let reads = [keys::INFO, keys::RANGES, keys::PAUSE];
        let reads = reads.iter().map(|prefix| op::get_prefix(prefix.as_bytes()));
        let outcome = self.etcd.txn(Vec::new(), reads.collect()).await?;
        Ok(Snapshot {
            tasks: assemble(outcome.read(0), outcome.read(1), outcome.read(2)),
            revision: outcome.revision,
        })
    }

    /// Registers a task in one transaction, info first, then ranges. Fails if a task exists that has
    /// its name, keys of its ranges or its storage: a store takes several tasks, stock tools know one. Repeating
    /// it after a lost answer succeeds.
    pub async fn start(&self, task: &Task) -> Result<(), TaskError> {
        self.start_if(task, &[]).await
    }

    /// [`TaskRegistry::start`], refused if an import or a restore has begun after revision `since`: the log would not
    /// have what it wrote.
    pub async fn start_unless_imported(&self, task: &Task, since: i64) -> Result<(), TaskError> {
        self.start_if(task, &imports::none_since(since)).await
    }

    async fn start_if(&self, task: &Task, imports: &[pb::Compare]) -> Result<(), TaskError> {
        keys::check_name(&task.name)?;
        for _ in 0..CAS_ATTEMPTS {
            let mut snapshot = self.snapshot().await?;
            if let Some((existing, _)) = snapshot.tasks.remove(&task.name) {
                return self.same_or_exists(task, existing);
            }
            let mut others = snapshot.tasks.into_values();
            if let Some((existing, _)) = others.find(|(other, _)| other.excludes(task)) {
                let existing = existing.name;
                return Err(TaskError::Exists { existing });
            }
            // Only now: a start whose answer was lost is done, whatever began behind it.
            if !imports.is_empty() && !self.etcd.txn(imports.to_vec(), Vec::new()).await?.succeeded
            {
                return Err(TaskError::Imported);
            }
            // What was looked at is all there is: nobody registered anything meanwhile.
            let mut conditions = imports.to_vec();
            conditions.push(compare::none_written_after(keys::INFO, snapshot.revision));
            let outcome = self.etcd.txn(conditions, start_operations(task)).await?;
            if outcome.succeeded {
                return Ok(());
            }
        }
        Err(TaskError::Contended {
            key: keys::info(&task.name),
        })
    }

    /// Changes the registration of revision `registered`, so that everybody reaches the storage of the task with other
    /// credentials. Whatever else belongs to the task stays, its checkpoint above all.
    ///
    /// The same transaction writes `pause`, if given. It fails unless the pause key still has the revision `paused`, which is 0 for none.
    pub async fn renew(
        &self,
        task: &Task,
        registered: i64,
        paused: i64,
        pause: Option<Vec<u8>>,
    ) -> Result<(), TaskError> {
        let key = keys::info(&task.name);
        let pause_key = keys::pause(&task.name);
        let unchanged = vec![
            compare::unchanged(key.clone(), registered),
            compare::unchanged(pause_key.clone(), paused),
        ];
        let mut puts = Vec::from_iter(pause.map(|value| op::put(pause_key, value)));
        puts.push(op::put(key.clone(), task.info.encode_to_vec()));
        if self.etcd.txn(unchanged, puts).await?.succeeded {
            return Ok(());
        }
        // An answer that was lost looks the same.
        match self.registration(&task.name).await? {
            Some((info, _)) if info == task.info => Ok(()),
            Some(_) => Err(TaskError::Contended { key }),
            None => Err(TaskError::NotFound {
                name: task.name.clone(),
            }),
        }
    }

    /// A start whose answer was lost finds its own task.
    fn same_or_exists(&self, task: &Task, existing: Task) -> Result<(), TaskError> {
        let sorted = |ranges: &[(Bytes, Bytes)]| {
            let mut ranges = ranges.to_vec();
            ranges.sort();
            ranges
        };
        let same = existing.info == task.info && sorted(&existing.ranges) == sorted(&task.ranges);
        match same {
            true => Ok(()),
            false => Err(TaskError::Exists {
                existing: existing.name,
            }),
        }
    }

    /// Removes a task and all that belongs to it in one transaction. The service safe points of
    /// the task are the caller's.
    pub async fn stop(&self, name: &str) -> Result<(), TaskError> {
        keys::check_name(name)?;
        let exists = compare::exists(keys::info(name));
        let outcome = self.etcd.txn(vec![exists], stop_operations(name)).await?;
        if outcome.succeeded {
            return Ok(());
        }
        Err(TaskError::NotFound {
            name: name.to_owned(),
        })
    }

    /// [`TaskRegistry::stop`] that puts a key in the same transaction: `leave` makes it from the last global
    /// checkpoint, which is gone afterwards.
    pub async fn stop_leaving(
        &self,
        name: &str,
        leave: impl Fn(Option<Ts>) -> (String, Vec<u8>),
    ) -> Result<(), TaskError> {
        keys::check_name(name)?;
        let global_key = keys::global_checkpoint(name);
        for _ in 0..CAS_ATTEMPTS {
            let global = self.read_global(name).await?;
            let seen = global.map_or(0, |(_, revision)| revision);
            let conditions = vec![
                compare::exists(keys::info(name)),
                compare::unchanged(global_key.clone(), seen),
            ];
            let (key, value) = leave(global.map(|(ts, _)| ts));
            let mut operations = stop_operations(name);
            operations.push(op::put(key, value));
            if self.etcd.txn(conditions, operations).await?.succeeded {
                return Ok(());
            }
            if self.registration(name).await?.is_none() {
                return Err(TaskError::NotFound {
                    name: name.to_owned(),
                });
            }
        }
        Err(TaskError::Contended { key: global_key })
    }

    /// The value of the task's pause key, if it is paused. Its form is the caller's.
    pub async fn pause_value(&self, name: &str) -> Result<Option<Bytes>, TaskError> {
        let found = self.pause_with_revision(name).await?;
        Ok(found.map(|(value, _)| value))
    }

    /// [`TaskRegistry::pause_value`] and the revision at which it was written.
    pub async fn pause_with_revision(&self, name: &str) -> Result<Option<(Bytes, i64)>, TaskError> {
        let key = keys::pause(name);
        let found = self.etcd.get(key.as_bytes()).await?;
        Ok(found.map(|kv| (kv.value, kv.mod_revision)))
    }

    /// Pauses a task; false if it is gone or paused already, and then nothing was changed.
    pub async fn pause(&self, name: &str, value: Vec<u8>) -> Result<bool, TaskError> {
        let key = keys::pause(name);
        let absent = compare::absent(key.clone());
        self.change_pause(name, absent, vec![op::put(key, value)])
            .await
    }

    /// [`TaskRegistry::pause`] until `lease` ends, unless somebody writes the key again. The tasks in `stopped` get such a key too,
    /// which makes a TiKV unload them; false also if one of them is registered.
    pub async fn pause_leased(
        &self,
        name: &str,
        stopped: &[String],
        value: Vec<u8>,
        lease: i64,
    ) -> Result<bool, TaskError> {
        let put = |task: &str| op::put_leased(keys::pause(task), value.clone(), lease);
        let (mut registry, mut puts) = (self.clone(), vec![put(name)]);
        for task in stopped {
            keys::check_name(task)?;
            registry.fences.push(compare::absent(keys::info(task)));
            puts.push(put(task));
        }
        let absent = compare::absent(keys::pause(name));
        registry.change_pause(name, absent, puts).await
    }

    /// Writes the pause key again with the same value, for a watcher that has missed it. False if the task is not paused, if the
    /// key has changed meanwhile, or if it has a lease, which it would lose.
    pub async fn repeat_pause(&self, name: &str) -> Result<bool, TaskError> {
        let key = keys::pause(name);
        let found = self.etcd.get(key.as_bytes()).await?;
        let Some(pause) = found.filter(|pause| pause.lease == 0) else {
            return Ok(false);
        };
        let unchanged = compare::unchanged(key.clone(), pause.mod_revision);
        self.change_pause(name, unchanged, vec![op::put(key, pause.value)])
            .await
    }

    /// Ends a pause and forgets the errors that may have led to it; false if the task is gone or
    /// not paused, and then nothing was changed.
    pub async fn resume(&self, name: &str) -> Result<bool, TaskError> {
        self.resume_if(name, compare::exists(keys::pause(name)))
            .await
    }

    /// [`TaskRegistry::resume`] of a pause that was written at revision `paused`; false also if somebody has paused the task
    /// again since.
    pub async fn resume_unchanged(&self, name: &str, paused: i64) -> Result<bool, TaskError> {
        self.resume_if(name, compare::unchanged(keys::pause(name), paused))
            .await
    }

    async fn resume_if(&self, name: &str, pause: pb::Compare) -> Result<bool, TaskError> {
        let operations = vec![
            op::delete(keys::pause(name)),
            op::delete_prefix(keys::last_errors_of(name)),
        ];
        self.change_pause(name, pause, operations).await
    }

    /// Replaces the value of the pause key of a task that is paused; false if it is gone or runs, and then nothing was
    /// changed.
    pub async fn replace_pause(&self, name: &str, value: Vec<u8>) -> Result<bool, TaskError> {
        let key = keys::pause(name);
        let exists = compare::exists(key.clone());
        self.change_pause(name, exists, vec![op::put(key, value)])
            .await
    }

    /// Runs `operations` if the task exists, and `pause` and the fences hold. Returns whether they ran.
    async fn change_pause(
        &self,
        name: &str,
        pause: pb::Compare,
        operations: Vec<pb::RequestOp>,
    ) -> Result<bool, TaskError> {
        keys::check_name(name)?;
        let mut conditions = vec![compare::exists(keys::info(name)), pause];
        conditions.extend(self.fences.iter().cloned());
        Ok(self.etcd.txn(conditions, operations).await?.succeeded)
    }

    /// Forgets what stores reported as the last errors of a task.
    pub async fn forget_errors(&self, name: &str) -> Result<(), TaskError> {
        keys::check_name(name)?;
        let conditions = self.fences.to_vec();
        let forget = vec![op::delete_prefix(keys::last_errors_of(name))];
        if self.etcd.txn(conditions, forget).await?.succeeded {
            return Ok(());
        }
        Err(TaskError::Contended {
            key: keys::last_errors_of(name),
        })
    }

    /// `central_global` of the task, if one was ever published.
    pub async fn global_checkpoint(&self, name: &str) -> Result<Option<Ts>, TaskError> {
        Ok(self.read_global(name).await?.map(|(ts, _)| ts))
    }

    /// `central_global` as it was at a revision, as long as etcd has that.
    pub async fn global_checkpoint_at(
        &self,
        name: &str,
        revision: i64,
    ) -> Result<Option<Ts>, TaskError> {
        Ok(self.read_global_at(name, revision).await?.map(|(ts, _)| ts))
    }

    /// The revision at which `central_global` was raised last.
    pub async fn checkpoint_revision(&self, name: &str) -> Result<Option<i64>, TaskError> {
        Ok(self.read_global(name).await?.map(|(_, revision)| revision))
    }

    /// `central_global` of the task and the revision at which it was raised last.
    pub async fn read_global(&self, name: &str) -> Result<Option<(Ts, i64)>, TaskError> {
        self.read_global_at(name, 0).await
    }

    async fn read_global_at(
        &self,
        name: &str,
        revision: i64,
    ) -> Result<Option<(Ts, i64)>, TaskError> {
        let key = keys::global_checkpoint(name);
        match self.etcd.get_at(key.as_bytes(), revision).await? {
            Some(kv) => Ok(Some((parse_ts(&kv)?, kv.mod_revision))),
            None => Ok(None),
        }
    }

    /// The registration of a task, and the revision that tells it from a later one of the same name.
    pub async fn registration(
        &self,
        name: &str,
    ) -> Result<Option<(StreamBackupTaskInfo, i64)>, TaskError> {
        let key = keys::info(name);
        let Some(kv) = self.etcd.get(key.as_bytes()).await? else {
            return Ok(None);
        };
        Ok(Some((decode(&kv)?, kv.mod_revision)))
    }

    /// The revision at which the task was started. Unlike that of its registration, it survives [`TaskRegistry::renew`].
    pub async fn start_revision(&self, name: &str) -> Result<Option<i64>, TaskError> {
        let found = self.etcd.get(keys::info(name).as_bytes()).await?;
        Ok(found.map(|kv| kv.create_revision))
    }

    /// Storage checkpoint of each store.
    pub async fn storage_checkpoints(&self, name: &str) -> Result<Vec<(u64, Ts)>, TaskError> {
        let prefix = keys::storage_checkpoints_of(name);
        let (kvs, _) = self.etcd.get_prefix(prefix.as_bytes()).await?;
        kvs.iter()
            .filter_map(|kv| Some((keys::store_behind(&prefix, &kv.key)?, kv)))
            .map(|(store, kv)| Ok((store, parse_ts(kv)?)))
            .collect()
    }

    /// Last error of each store.
    pub async fn last_errors(
        &self,
        name: &str,
    ) -> Result<Vec<(u64, StreamBackupError)>, TaskError> {
        let prefix = keys::last_errors_of(name);
        let (kvs, _) = self.etcd.get_prefix(prefix.as_bytes()).await?;
        kvs.iter()
            .filter_map(|kv| Some((keys::store_behind(&prefix, &kv.key)?, kv)))
            .map(|(store, kv)| Ok((store, decode(kv)?)))
            .collect()
    }
}

/// Builds the tasks of one list. A value that is not a task is skipped with a warning, as TiKV
/// does: it must not stop the others.
fn assemble(
    infos: &[KeyValue],
    ranges: &[KeyValue],
    pauses: &[KeyValue],
) -> BTreeMap<String, (Task, i64)> {
    let mut tasks = BTreeMap::new();
    for kv in infos {
        let Some(name) = keys::name_behind(keys::INFO, &kv.key) else {
            continue;
        };
        let info = match StreamBackupTaskInfo::decode(kv.value.clone()) {
            Ok(info) => info,
            Err(error) => {
                tracing::warn!(task = name, %error, "the value of a task in PD is damaged");
                continue;
            }
        };
        let task = Task {
            name: name.to_owned(),
            info,
            ranges: Vec::new(),
            paused: false,
        };
        tasks.insert(name.to_owned(), (task, kv.mod_revision));
    }
    for kv in ranges {
        if let Some((name, start)) = keys::split_range(&kv.key) {
            if let Some((task, _)) = tasks.get_mut(name) {
                let start = kv.key.slice_ref(start);
                task.ranges.push((start, kv.value.clone()));
            }
        }
    }
    for kv in pauses {
        let name = keys::name_behind(keys::PAUSE, &kv.key);
        if let Some((task, _)) = name.and_then(|name| tasks.get_mut(name)) {
            task.paused = true;
        }
    }
    tasks
}

/// The operations of `log start`, in BR's order.
fn start_operations(task: &Task) -> Vec<pb::RequestOp> {
    let info = op::put(keys::info(&task.name), task.info.encode_to_vec());
    let ranges = task
        .ranges
        .iter()
        .map(|(start, end)| op::put(keys::range(&task.name, start), end.clone()));
    let pause = task
        .paused
        .then(|| op::put(keys::pause(&task.name), Bytes::new()));
    std::iter::once(info).chain(ranges).chain(pause).collect()
}

/// The operations of `log stop`.
fn stop_operations(name: &str) -> Vec<pb::RequestOp> {
    vec![
        op::delete(keys::info(name)),
        op::delete_prefix(keys::ranges_of(name)),
        op::delete_prefix(keys::checkpoints_of(name)),
        op::delete(keys::pause(name)),
        op::delete_prefix(keys::last_errors_of(name)),
        op::delete_prefix(keys::storage_checkpoints_of(name)),
    ]
}

pub(super) fn parse_ts(kv: &KeyValue) -> Result<Ts, TaskError> {
    match <[u8; 8]>::try_from(&kv.value[..]) {
        Ok(bytes) => Ok(Ts::new(u64::from_be_bytes(bytes))),
        Err(_) => Err(damaged(kv, "expected 8 bytes, big-endian")),
    }
}

fn decode<M: Message + Default>(kv: &KeyValue) -> Result<M, TaskError> {
    M::decode(kv.value.clone()).map_err(|error| damaged(kv, &error.to_string()))
}

fn damaged(kv: &KeyValue, reason: &str) -> TaskError {
    TaskError::Damaged {
        key: String::from_utf8_lossy(&kv.key).into_owned(),
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::{
        CompressionType, Local, StorageBackend, StreamBackupTaskSecurityConfig, storage_backend,
    };
    use pitr_proto::etcdserverpb::request_op::Request;

    use super::*;

    const BR_KEYS: &str = include_str!("../../../../tests/golden/br-pd-keys.txt");

    fn task(name: &str, path: &str, start_ts: u64) -> Task {
        Task {
            name: name.into(),
            info: StreamBackupTaskInfo {
                storage: Some(StorageBackend {
                    backend: Some(storage_backend::Backend::Local(Local { path: path.into() })),
                }),
                start_ts,
                end_ts: 999_999_999_999_999_999,
                name: name.into(),
                table_filter: vec!["*.*".into()],
                compression_type: CompressionType::Zstd as i32,
                security_config: Some(StreamBackupTaskSecurityConfig::default()),
            },
            ranges: vec![
                (Bytes::from_static(b"m"), Bytes::from_static(b"n")),
                (Bytes::from_static(b"t"), Bytes::from_static(b"u")),
            ],
            paused: false,
        }
    }

    /// `(key, value)` of the recorded lines that begin with `start`, in order.
    fn recorded(start: &str, key_part: &str) -> Vec<(String, Vec<u8>)> {
        BR_KEYS
            .lines()
            .filter(|line| line.starts_with(start) && line.contains(key_part))
            .map(|line| {
                let key = line.split('"').nth(1).unwrap();
                let value = line.rsplit(' ').next().unwrap();
                (key.to_owned(), unhex(value))
            })
            .collect()
    }

    fn unhex(text: &str) -> Vec<u8> {
        let digits = |i: usize| u8::from_str_radix(&text[i..i + 2], 16).unwrap();
        (0..text.len()).step_by(2).map(digits).collect()
    }

    fn puts(operations: &[pb::RequestOp]) -> Vec<(String, Vec<u8>)> {
        let put = |op: &pb::RequestOp| match op.request.clone() {
            Some(Request::RequestPut(put)) => (
                String::from_utf8(put.key.to_vec()).unwrap(),
                put.value.to_vec(),
            ),
            other => panic!("{other:?}"),
        };
        operations.iter().map(put).collect()
    }

    #[test]
    fn starting_a_task_writes_the_keys_and_bytes_that_br_writes_in_brs_order() {
        let info = unhex(
            "0a10120e0a0c2f746d702f6c6f6762616b32108080d081c5e680c40618ffff8fbbbad6adf00d2204706974722a032a2e2a30033a00",
        );
        let start_ts = StreamBackupTaskInfo::decode(&info[..]).unwrap().start_ts;
        let ours = start_operations(&task("pitr", "/tmp/logbak2", start_ts));
        let mut brs = recorded("PUT", "/info/pitr");
        brs.extend(recorded("PUT", "/ranges/pitr/"));
        assert_eq!(brs.len(), 3);
        assert_eq!(puts(&ours), brs);
    }

    #[test]
    fn a_task_ends_where_it_says_or_never() {
        let mut task = task("pitr", "/a", 1);
        assert_eq!(task.end_ts(), Ts::new(999_999_999_999_999_999));
        task.info.end_ts = 0;
        assert_eq!(task.end_ts(), Ts::MAX);
    }

    #[test]
    fn the_tasks_that_br_registered_are_read_back() {
        let kvs = |part: &str| -> Vec<KeyValue> {
            recorded("key", part)
                .into_iter()
                .map(|(key, value)| KeyValue {
                    key: key.into(),
                    value: value.into(),
                    mod_revision: 537,
                    ..Default::default()
                })
                .collect()
        };
        let tasks = assemble(&kvs("/info/"), &kvs("/ranges/"), &kvs("/pause/"));
        let names: Vec<_> = tasks.keys().cloned().collect();
        assert_eq!(names, ["adv", "t1"]);
        let start_ts = tasks["t1"].0.info.start_ts;
        assert_eq!(tasks["t1"].0, task("t1", "/tmp/logbak", start_ts));
        let global = &kvs("/checkpoint/adv/central_global")[0];
        assert_eq!(parse_ts(global).unwrap(), Ts::new(0x0688_035d_1878_0002));
    }

    #[test]
    fn a_pause_key_of_either_version_pauses_the_task_and_only_it() {
        let kv = |key: &str, value: Vec<u8>| KeyValue {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        };
        let info = |name: &str| kv(&keys::info(name), task(name, "/x", 5).info.encode_to_vec());
        let (_, v2) = recorded("PUT", "/pause/pitr").remove(0);
        for value in [Vec::new(), v2] {
            let pauses = [kv("/tidb/br-stream/pause/pitr", value)];
            let tasks = assemble(&[info("pitr"), info("pit")], &[], &pauses);
            assert!(tasks["pitr"].0.paused);
            assert!(!tasks["pit"].0.paused);
        }
    }

    #[test]
    fn stopping_a_task_removes_every_key_that_br_removes() {
        let deletes: Vec<(Bytes, Bytes)> = stop_operations("pitr")
            .into_iter()
            .map(|op| match op.request {
                Some(Request::RequestDeleteRange(delete)) => (delete.key, delete.range_end),
                other => panic!("{other:?}"),
            })
            .collect();
        let removed = |key: &[u8]| {
            deletes.iter().any(|(start, end)| match end.is_empty() {
                true => start == key,
                false => key >= &start[..] && key < &end[..],
            })
        };
        for (key, _) in recorded("DELETE", "/pitr") {
            assert!(removed(key.as_bytes()), "{key}");
        }
        assert!(removed(keys::global_checkpoint("pitr").as_bytes()));
        assert!(removed(keys::storage_checkpoint("pitr", 1).as_bytes()));
        assert!(!removed(keys::storage_checkpoint("pitr2", 1).as_bytes()));
        assert!(!removed(keys::info("pitr2").as_bytes()));
    }

    #[test]
    fn tasks_overlap_where_they_share_a_key_and_not_where_they_touch() {
        let with = |start: &'static [u8], end: &'static [u8]| Task {
            ranges: vec![(Bytes::from_static(start), Bytes::from_static(end))],
            ..task("t", "/x", 5)
        };
        let tables = with(b"m", b"n");
        assert!(tables.overlaps(&with(b"mz", b"z")) && with(b"", b"").overlaps(&tables));
        assert!(!tables.overlaps(&with(b"n", b"")) && !with(b"", b"m").overlaps(&tables));
        assert!(task("t", "/x", 5).overlaps(&with(b"t1", b"t2")));
    }

    #[test]
    fn the_ranges_of_a_task_are_encoded_for_comparison_with_regions() {
        let mut task = task("t", "/x", 1);
        task.ranges = vec![(Bytes::new(), Bytes::from(vec![0xFF; 32]))];
        let ranges = task.encoded_ranges();
        assert_eq!(ranges.len(), 1);
        assert!(ranges[0].start.is_empty());
        assert_eq!(ranges[0].end.len(), 45);
    }
}
