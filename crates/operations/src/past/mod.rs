//! Reads the past from an archive, without a restore of the cluster: what is asked for is fetched into a temporary directory, which is
//! removed at the end.
//!
//! | module | |
//! |---|---|
//! | [`view`] | a read-only cluster of a moment, for clients of TiKV |
//! | [`scan`] | keys and values of one moment or two |
//! | [`history`] | every version of a key |
//! | [`diff`], [`deleted_folder`] | what changed between two moments, and when a folder of JuiceFS was last complete |

pub mod deleted_folder;
pub mod diff;
pub mod folder_paths;
pub mod history;
mod kept_index;
mod partition_cache;
mod partition_states;
pub mod scan;
pub mod view;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_archive::scratch::Scratch;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::{
    KnownFiles, Ledger, MemoryLedger, PartitionIndex, SharedRestore, Versions,
};
use pitr_restore_worker::target::EngineTarget;
use pitr_restore_worker::{RestoreError, RestoreOptions};

use crate::codes::Code;
use crate::failure::Failure;
use crate::restore::chosen_log::ChosenLog;
use crate::restore::failures::restore_failure;
use crate::restore::plan::{LogSource, RestorePlan};
use kept_index::KeptIndex;
use partition_cache::PartitionCache;
pub(crate) use partition_cache::remove_keys;

/// What is fetched at once: small, because somebody waits for it.
const PARTITION_BYTES: u64 = 16 << 20;
/// Before what failed is fetched again.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Attempts of one read from the storage: somebody waits for it.
const ATTEMPTS: u32 = 5;

/// How the past is read.
pub struct Options {
    /// Where the data lie that were read.
    pub temp_dir: PathBuf,
    /// How many bytes of records are kept there.
    pub cache_bytes: u64,
    /// Read what is there although changes are missing.
    pub accept_gaps: bool,
    /// Where it is kept for later what has to be read of this archive. Without it, all metadata is read each time.
    pub index_dir: Option<PathBuf>,
}

/// What can be read, before anything is.
struct Selection {
    plan: RestorePlan,
    /// The archive has no data of the moment.
    is_empty: bool,
    versions: Versions,
    index: PartitionIndex,
    worker: RestoreOptions,
    cache_bytes: u64,
    scratch: Scratch,
}

impl Selection {
    /// Plans what of a log may be read.
    async fn of_log(
        source: LogSource,
        versions: Versions,
        options: Options,
    ) -> Result<Self, Failure> {
        let log = ChosenLog::of(source).await?;
        let kept = options
            .index_dir
            .clone()
            .map(|dir| KeptIndex::new(dir, &log, options.accept_gaps));
        let known = kept.as_ref().and_then(|kept| kept.open(&log));
        if let Some((slices, index)) = known {
            let plan = log.with_slices(slices);
            return Selection::with(plan, versions, options, Some(index)).await;
        }
        let plan = log.plan().await?;
        if !options.accept_gaps {
            plan.refuse_gaps()?;
        }
        let selection = Selection::of(plan, versions, options).await?;
        if let Some(kept) = kept.filter(|_| !selection.is_empty) {
            kept.keep(&selection.plan.slices, &selection.index);
        }
        Ok(selection)
    }

    async fn of(plan: RestorePlan, versions: Versions, options: Options) -> Result<Self, Failure> {
        Selection::with(plan, versions, options, None).await
    }

    /// `index`: if it is known already.
    async fn with(
        plan: RestorePlan,
        versions: Versions,
        options: Options,
        index: Option<PartitionIndex>,
    ) -> Result<Self, Failure> {
        let dir = &options.temp_dir;
        let scratch =
            Scratch::open(dir, plan.env.random.as_ref()).map_err(|error| unusable(dir, &error))?;
        let mut worker = plan.worker_options(options.temp_dir);
        worker.attempts = ATTEMPTS;
        // Nothing is kept of an empty one.
        let is_empty = index.is_none() && plan.is_empty();
        let index = match index {
            Some(index) => index,
            None => {
                let (ledger, known_files) = (MemoryLedger::default(), KnownFiles::default());
                let restore = restore_of(&plan, versions, None, &ledger, &known_files);
                let made = restore.index(&worker, scratch.path()).await;
                made.map_err(|error| reading_failure(&error, &plan))?
            }
        };
        Ok(Selection {
            plan,
            is_empty,
            versions,
            index,
            worker,
            cache_bytes: options.cache_bytes,
            scratch,
        })
    }

    /// Where the data may lie.
    fn dir(&self) -> &Path {
        self.scratch.path()
    }

    /// The encoded keys between the partitions.
    fn bounds(&self) -> Vec<Bytes> {
        let later = self.index.partitions().iter().skip(1);
        later.map(|partition| partition.start.clone()).collect()
    }

    /// Reads into this engine, which is empty.
    fn into_data(self, engine: RocksEngine) -> PastData {
        let env = self.plan.env.clone();
        let partitions = self.index.partitions().to_vec();
        let cache = PartitionCache::new(partitions, engine.clone(), env, self.cache_bytes);
        PastData {
            plan: self.plan,
            versions: self.versions,
            engine,
            cache: Arc::new(cache),
            index: self.index,
            worker: self.worker,
            _scratch: self.scratch,
        }
    }
}

/// Data of the past, of which only what was read is here.
pub struct PastData {
    plan: RestorePlan,
    versions: Versions,
    engine: RocksEngine,
    cache: Arc<PartitionCache>,
    index: PartitionIndex,
    worker: RestoreOptions,
    _scratch: Scratch,
}

impl PastData {
    /// Plans what of a log may be read. With [`Versions::All`], it can be read at every moment since the snapshot with which `source`
    /// begins.
    pub async fn open(
        source: LogSource,
        versions: Versions,
        options: Options,
    ) -> Result<Self, Failure> {
        Selection::of_log(source, versions, options)
            .await?
            .into_own_engine()
    }

    /// Everything that is planned.
    pub fn plan(&self) -> &RestorePlan {
        &self.plan
    }

    /// Runs something that reads. Nothing is fetched otherwise.
    pub async fn while_read<T>(&self, reader: impl Future<Output = T>) -> T {
        tokio::select! {
            read = reader => read,
            never = self.fetch() => match never {},
            never = self.cache.keep_within_limit() => match never {},
        }
    }

    /// Fetches the partitions that are wanted.
    async fn fetch(&self) -> Infallible {
        let env = &self.plan.env;
        let target = EngineTarget::new(Arc::new(self.engine.clone()), env.spawner.clone());
        loop {
            let known_files = KnownFiles::default();
            let restore = restore_of(
                &self.plan,
                self.versions,
                Some(&self.index),
                self.cache.as_ref(),
                &known_files,
            );
            let ended = restore
                .run(&target, self.worker.clone(), Arc::default())
                .await;
            let reason = match ended {
                Ok(_) => Failure::new(Code::Internal, "reading the archive ended early"),
                Err(error) => reading_failure(&error, &self.plan),
            };
            tracing::warn!(reason = reason.what, "a part of the archive cannot be read");
            self.cache.fail(&reason);
            env.clock.sleep(RETRY_AFTER).await;
            self.cache.wait_until_wanted().await;
        }
    }
}

impl Selection {
    fn into_own_engine(self) -> Result<PastData, Failure> {
        let dir = self.dir().join("data");
        let engine = RocksEngine::open(&dir).map_err(|error| unusable(&dir, &error))?;
        Ok(self.into_data(engine))
    }
}

fn reading_failure(error: &RestoreError, plan: &RestorePlan) -> Failure {
    restore_failure(error, false, 0)
        .at(&plan.slices.uri)
        .effect("what was asked for cannot be read")
}

fn restore_of<'a>(
    plan: &'a RestorePlan,
    versions: Versions,
    index: Option<&'a PartitionIndex>,
    ledger: &'a dyn Ledger,
    known_files: &'a KnownFiles,
) -> SharedRestore<'a> {
    SharedRestore {
        base: plan.base.as_ref(),
        plan: &plan.slices,
        storage: plan.storage.clone(),
        region_bytes: PARTITION_BYTES,
        versions,
        ledger,
        index,
        known_files,
    }
}

fn unusable(dir: &Path, error: &dyn std::error::Error) -> Failure {
    Failure::new(Code::BadTempDir, error.to_string()).at(dir.display().to_string())
}
