//! Sorts the older log in the background, so that restores of a long time read it faster: each sidecar that of its store, and the process
//! with the other jobs what they left. Only that process compares all flushes with all parts, so that the requests of the whole cluster
//! are linear in the stores.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pitr_archive::sorted::pace::Limits;
use pitr_archive::sorted::{SortRequest, SortedReport, StoreMetas, remove_useless};
use pitr_archive::{Archive, Damage};
use pitr_catalog::Timeline;
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::unreadable::ReadProbe;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;
use pitr_tasks::log::compact::{self, Backlog};
use pitr_tikv::Source;
use tokio::time::Instant;

use crate::{Host, Job, Load, Workspace};

/// How often to look for something to sort, at first.
const INTERVAL: Duration = Duration::from_secs(900);
/// How often to look whether older parts still fit the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How old a flush has to be. Later ones are few, and may be followed by one that came late.
const AGE: Duration = Duration::from_secs(3600);
/// How old it is if its sidecar does not sort it.
const LEFT_AGE: Duration = Duration::from_secs(24 * 3600);

/// Which flushes are sorted.
#[derive(Clone, Debug)]
pub struct Flushes {
    /// Of these stores; of all if `None`.
    stores: Option<BTreeSet<u64>>,
    /// At least so old.
    age: Duration,
    /// Set in the sidecar that writes them.
    own: Option<Arc<StoreMetas>>,
}

impl Flushes {
    /// Those of one store. Its writer has to add each new meta to `metas`.
    pub fn of_store(metas: Arc<StoreMetas>) -> Self {
        Flushes {
            stores: Some(BTreeSet::from([metas.store_id()])),
            age: AGE,
            own: Some(metas),
        }
    }

    /// All of these stores that the checkpoint has passed.
    pub(crate) fn up_to_checkpoint(stores: BTreeSet<u64>) -> Self {
        Flushes {
            stores: Some(stores),
            age: Duration::ZERO,
            own: None,
        }
    }

    /// Those that no sidecar has sorted.
    pub fn of_coordinator(source: Source) -> Self {
        match source {
            Source::Cdc => Flushes {
                age: LEFT_AGE,
                ..Flushes::of_all_stores()
            },
            Source::Builtin | Source::Embedded => Flushes::of_all_stores(),
        }
    }

    /// Those of all stores, if no sidecar sorts.
    pub fn of_all_stores() -> Self {
        Flushes {
            stores: None,
            age: AGE,
            own: None,
        }
    }

    /// The time of the newest flush that is old enough.
    fn until(&self, checkpoint: Ts) -> Ts {
        match u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX) {
            // `earlier` rounds down, and would omit flushes that `VolumeSorting` has counted and does not count again.
            0 => checkpoint,
            age_ms => checkpoint.earlier(age_ms),
        }
    }
}

/// Sorts the older log.
#[derive(Clone)]
pub struct LogSorting {
    min_bytes: u64,
    limits: Limits,
    pub(crate) flushes: Flushes,
    interval: Duration,
    /// When all flushes were last compared with the parts.
    checked: Instant,
}

impl<H: Host> Job<H> for LogSorting {
    const FAILURE: &'static str = "the log was not sorted";

    fn pause(&self) -> Duration {
        self.interval
    }

    async fn run(&mut self, host: &H) -> Result<(), Failure> {
        let storage = host.open_archive()?;
        let is_check_due = self.checked.elapsed() >= CHECK_INTERVAL;
        if is_check_due {
            self.checked = Instant::now();
        }
        // To see whether there is enough to sort, all metas since the last part are read.
        let mut interval = CHECK_INTERVAL.min(self.interval * 2);
        let mut backlog = None;
        // Other jobs get a turn after each part, because a long log takes hours.
        loop {
            let (job, name, storage) = (self.clone(), host.task_name().to_owned(), storage.clone());
            let sorting = host.execute(Load::Data, async move |workspace| {
                job.sort_part(&name, storage, is_check_due, workspace, backlog)
                    .await
            });
            let Some((part, rest)) = sorting.await? else {
                break;
            };
            host.sorted_part_reporter()(&part);
            tracing::info!(
                task = host.task_name(),
                object = part.object,
                bytes = part.read_bytes,
                "a part of the log was sorted"
            );
            (backlog, interval) = (Some(rest), INTERVAL);
        }
        self.interval = interval;
        Ok(())
    }
}

impl LogSorting {
    /// Waits until there are at least `min_bytes` to sort.
    pub fn new(flushes: Flushes, limits: Limits, min_bytes: u64) -> Self {
        LogSorting {
            min_bytes,
            limits,
            flushes,
            interval: INTERVAL,
            checked: Instant::now(),
        }
    }

    /// Returns the new part and what remains. `is_check_due`: whether all flushes are compared with the parts, which takes a listing of all metas.
    async fn sort_part(
        self,
        task: &str,
        storage: SharedStorage,
        is_check_due: bool,
        workspace: Workspace,
        backlog: Option<Backlog>,
    ) -> Result<Option<(SortedReport, Backlog)>, Failure> {
        let storage = ReadProbe::new(storage, &workspace.env);
        let own = &self.flushes.own;
        let archive = match own {
            Some(own) => Archive::open_for_store(storage, workspace.env, own.store_id()).await?,
            None => Archive::open(storage, workspace.env).await?,
        };
        let Some(checkpoint) = archive.info.log_max else {
            return Ok(None);
        };
        let looks_back = is_check_due && own.is_none();
        // This process need not be allowed to delete.
        if looks_back
            && backlog.is_none()
            && let Err(error) = remove_useless(archive.storage()).await
        {
            tracing::info!(task, %error, "obsolete sorted parts cannot be deleted");
        }
        let request = SortRequest {
            until: self.flushes.until(checkpoint),
            stores: self.flushes.stores,
            looks_back,
            part_bytes: compact::PART_BYTES,
            least_bytes: self.min_bytes,
            temp_dir: workspace.temp_dir,
            limits: self.limits,
        };
        let mut backlog = match (backlog, own) {
            (Some(backlog), _) => backlog,
            (None, Some(own)) => Backlog::of(own.unsorted(&archive, &request).await?),
            (None, None) => Backlog::find(&archive, &request).await?,
        };
        let sorted = backlog.sort_next(&archive, &request).await;

        let lost = backlog.take_lost_files();
        if !lost.is_empty() {
            Box::pin(record_losses(task, archive, lost)).await?;
        }
        match sorted? {
            Some(part) => Ok(Some((part, backlog))),
            None => backlog.finish().map(|()| None),
        }
    }
}

/// No retry would bring these files back. They are reported as a loss of the archive, and not as a failure of this job, unless
/// they cannot be recorded.
async fn record_losses(task: &str, archive: Archive, lost: Vec<Damage>) -> Result<(), Failure> {
    // The sorter of a store has read only its own checkpoint.
    let archive = Archive::open(archive.storage().clone(), archive.env().clone()).await?;
    let watch = Watch::of(&archive).await?;
    let mut timeline = Timeline::of(archive).await?;
    timeline.job_time = Some(time::local_now());

    let mut outcome = Ok(());
    for damage in lost {
        // Nothing is recorded if a truncation explains the loss.
        let found = Failure::from_error(Code::ArchiveDamaged, &damage);
        let failure = watch.explain(found).await;
        tracing::warn!(
            task,
            reason = failure.one_line(),
            "a part of the log stays unsorted"
        );

        if failure.code == Code::ArchiveDamaged && timeline.report_damage(&[damage]).await.is_err()
        {
            outcome = Err(failure
                .effect("the loss could not be recorded, so `status` may offer times that cannot be restored")
                .action("check that this process can write the catalog of the archive"));
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_format::backup_meta::{self, LogBackupMeta};
    use pitr_format::meta::{build_group, build_metadata, encode_metadata};
    use pitr_format::object_name::{self, MetaName};
    use pitr_format::slice::{SliceBuilder, SliceId};
    use pitr_format::sorted_part::SORTED_DIR;
    use pitr_format::{Cf, EncodedKey, KvRecord, OpKind, RecordBatch};
    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

    use super::*;

    const STORE: u64 = 4;
    const HOUR: u64 = 3_600_000;

    fn of_store(store_id: u64) -> Flushes {
        Flushes::of_store(Arc::new(StoreMetas::new(store_id)))
    }

    /// As with real writers, the name begins with the time of the oldest record.
    fn log_path(hour: u64) -> String {
        format!("v1/{}-1.log", Ts::compose(hour * HOUR, 1).get())
    }

    /// The log of a store: more than is worth a part, flushed at this hour, with a checkpoint three hours later.
    async fn log(hour: u64) -> SharedStorage {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let flushed = Ts::compose(hour * HOUR, 1);
        let head = backup_meta::encode(&LogBackupMeta {
            cluster_id: 1,
            cluster_version: String::new(),
            start_ts: Ts::new(1),
            backup_schema_version: 1,
        });
        storage.put("backupmeta", head.into()).await.unwrap();
        let checkpoint = Ts::compose((hour + 3) * HOUR, 0).get().to_le_bytes();
        let path = object_name::checkpoint_path(STORE);
        let checkpoint = Bytes::copy_from_slice(&checkpoint);
        storage.put(&path, checkpoint.into()).await.unwrap();

        let mut slice = SliceBuilder::new(SliceId {
            table_id: 0,
            region_id: 2,
            cf: Cf::Default,
            op: OpKind::Put,
            is_meta: false,
        });
        for key in 0..compact::LEAST_BYTES >> 20 {
            let record = KvRecord {
                cf: Cf::Default,
                op: OpKind::Put,
                key: EncodedKey::encode(&key.to_be_bytes())
                    .at(flushed)
                    .into_bytes(),
                value: vec![7; 1 << 20].into(),
            };
            let batch = RecordBatch::of([&record]).unwrap();
            slice.append(batch.iter().next().unwrap()).unwrap();
        }
        let sealed = slice.seal().unwrap();
        let group = build_group(log_path(hour), vec![sealed.info]);
        storage
            .put(&log_path(hour), sealed.stored.into())
            .await
            .unwrap();
        let metadata = build_metadata(STORE, flushed, vec![group]);
        let name = MetaName::of_flush(flushed, &metadata).write();
        let metadata = encode_metadata(&metadata);
        storage.put(&name, metadata.into()).await.unwrap();
        storage
    }

    #[tokio::test]
    async fn a_sidecar_sorts_the_older_log_of_its_store_once() {
        let storage = log(9).await;
        let sorted_bytes = std::cell::Cell::new(0);
        let count = |part: &SortedReport| sorted_bytes.set(sorted_bytes.get() + part.read_bytes);
        let sort = async |flushes: Flushes, is_check_due| {
            let workspace = Workspace {
                env: pitr_archive::Env::default(),
                temp_dir: std::env::temp_dir(),
                tables: None,
            };
            let job = LogSorting::new(flushes, Limits::default(), compact::LEAST_BYTES);
            let sorted = job.sort_part("daily", storage.clone(), is_check_due, workspace, None);
            sorted.await.unwrap().map_or(0, |(part, _)| {
                count(&part);
                part.flushes
            })
        };
        let young = Flushes {
            stores: None,
            age: Duration::from_secs(4 * 3600),
            own: None,
        };
        assert_eq!(sort(young, false).await, 0);
        assert_eq!(sort(of_store(STORE + 1), false).await, 0);
        assert_eq!(sort(of_store(STORE), false).await, 1);
        for is_check_due in [false, true] {
            assert_eq!(sort(of_store(STORE), is_check_due).await, 0);
        }
        assert!(sorted_bytes.get() > 0);
    }

    #[tokio::test]
    async fn flushes_in_the_millisecond_of_the_checkpoint_are_sorted_up_to_it() {
        for (logical, expected_flushes) in [(0, 0), (1, 1), (2, 1)] {
            let storage = log(9).await;
            let checkpoint = Ts::compose(9 * HOUR, logical).get().to_le_bytes();
            let checkpoint = Bytes::copy_from_slice(&checkpoint);
            let path = object_name::checkpoint_path(STORE);
            storage.put(&path, checkpoint.into()).await.unwrap();

            let workspace = Workspace {
                env: pitr_archive::Env::default(),
                temp_dir: std::env::temp_dir(),
                tables: None,
            };
            let flushes = Flushes::up_to_checkpoint(BTreeSet::from([STORE]));
            let job = LogSorting::new(flushes, Limits::default(), compact::LEAST_BYTES);
            let sorted = job.sort_part("daily", storage, false, workspace, None);
            let flushes = sorted.await.unwrap().map_or(0, |(part, _)| part.flushes);
            assert_eq!(flushes, expected_flushes, "logical part {logical}");
        }
    }

    #[tokio::test]
    async fn a_sidecar_lists_the_metas_once_and_reads_nothing_of_other_stores() {
        let inner = log(9).await;
        let meta = inner.list(object_name::META_DIR).await.unwrap().remove(0);
        let content = inner.get(&meta.path).await.unwrap();
        inner.delete(&meta.path).await.unwrap();
        let own_checkpoint = object_name::checkpoint_path(STORE);
        let checkpoint = inner.get(&own_checkpoint).await.unwrap();
        let other_checkpoint = object_name::checkpoint_path(STORE * 10);
        inner
            .put(&other_checkpoint, checkpoint.into())
            .await
            .unwrap();

        let names = Arc::new(std::sync::Mutex::new(Vec::new()));
        let recorded = |call| {
            let names = names.clone();
            Rule::always(call, Fault::Delay(Duration::ZERO)).on_names(move |name| {
                names.lock().unwrap().push(name.to_owned());
                false
            })
        };
        let plan = FaultPlan::none()
            .with(recorded(Call::Read))
            .with(recorded(Call::List));
        let storage: SharedStorage = FaultyStorage::new(inner.clone(), plan);

        let metas = Arc::new(StoreMetas::new(STORE));
        let sort = async || {
            let workspace = Workspace {
                env: pitr_archive::Env::default(),
                temp_dir: std::env::temp_dir(),
                tables: None,
            };
            let job = LogSorting::new(Flushes::of_store(metas.clone()), Limits::default(), 1);
            let sorted = job.sort_part("daily", storage.clone(), true, workspace, None);
            sorted.await.unwrap().map_or(0, |(part, _)| part.flushes)
        };
        let count = |wanted: &str| {
            let names = names.lock().unwrap();
            names.iter().filter(|name| *name == wanted).count()
        };

        assert_eq!(sort().await, 0);
        let listings = count(object_name::META_DIR);
        assert!(listings > 0);

        inner.put(&meta.path, content.into()).await.unwrap();
        metas.add(meta);
        assert_eq!([sort().await, sort().await], [1, 0]);

        assert_eq!(count(object_name::META_DIR), listings);
        assert!(count(&own_checkpoint) > 0);
        for shared in [
            &other_checkpoint[..],
            object_name::CHECKPOINT_DIR,
            SORTED_DIR,
        ] {
            assert_eq!(count(shared), 0, "{shared}");
        }
        assert_eq!(inner.list(SORTED_DIR).await.unwrap().len(), 1);
        assert_eq!(
            remove_useless(&inner).await.unwrap(),
            0,
            "the part fits the log"
        );
    }

    #[tokio::test]
    async fn a_store_without_a_checkpoint_uses_those_of_the_others() {
        let opened = Archive::open_for_store(log(9).await, Default::default(), STORE + 1).await;
        assert_eq!(
            opened.unwrap().info.log_max,
            Some(Ts::compose(12 * HOUR, 0))
        );
    }

    #[tokio::test]
    async fn a_lost_log_file_fails_the_job_only_if_it_cannot_be_recorded() {
        let storage = log(9).await;
        storage.delete(&log_path(9)).await.unwrap();
        let sort = async |storage: SharedStorage| {
            let workspace = Workspace {
                env: pitr_archive::Env::default(),
                temp_dir: std::env::temp_dir(),
                tables: None,
            };
            let job = LogSorting::new(of_store(STORE), Limits::default(), 1);
            let sorted = job.sort_part("daily", storage, false, workspace, None);
            sorted.await.map(drop)
        };

        let faults = FaultPlan::failing_writes(When::Before, |name| name.contains("catalog"));
        let unwritable: SharedStorage = FaultyStorage::new(storage.clone(), faults);
        let reason = sort(unwritable).await.unwrap_err().one_line();
        assert!(reason.contains(&log_path(9)), "{reason}");
        assert!(reason.contains("could not be recorded"), "{reason}");

        sort(storage.clone()).await.unwrap();
        let archive = pitr_catalog::catalog::open(&storage).await.unwrap();
        assert!(archive.catalog().is_damaged(&log_path(9)));
    }
}
