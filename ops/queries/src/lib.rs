//! Reads the past from an archive, without a restore of the cluster: what is asked for is fetched into a temporary directory, which is
//! removed at the end.
//!
//! | module | |
//! |---|---|
//! | [`key_reader`] | the keys of one point in time, in one pass and without a cache |
//! | [`key_join`] | pairs the keys of two such passes |
//! | [`view`] | a read-only cluster of a moment, for clients of TiKV |
//! | [`staged_view`] | a read-only cluster with only the keys that its owner stages |
//! | [`scan`] | keys and values of one moment or two |
//! | [`comparison`] | keys at two points in time, with or without the log between them |
//! | [`history`] | every version of a key |

pub mod comparison;
pub mod history;
mod index_cache;
pub mod key_join;
pub mod key_reader;
mod partition_cache;
mod partition_states;
pub mod scan;
pub mod staged_view;
pub mod view;

pub use partition_cache::remove_keys;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pitr_archive::fetch::ATTEMPTS;
use pitr_archive::scratch::Scratch;
use pitr_format::EncodedKey;
use pitr_format::key::decode_prefix;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::{PartitionIndex, PartitionSource, Versions};
use pitr_restore_worker::target::EngineTarget;
use pitr_restore_worker::{Progress, RestoreError, RestoreOptions};
use pitr_volume::ranges::{setting_key, volume_of};

use index_cache::IndexCache;
use pitr_catalog::base;
use pitr_failure::{Code, Failure};
use pitr_notation::ranges;
use pitr_reader::{CheckedState, KeySelection, LogSource, PlanCache, Writing};

use partition_cache::{Fetching, PartitionCache};

/// What is fetched at once: small, because somebody waits for it.
const PARTITION_BYTES: u64 = 16 << 20;
/// The same for [`Access::Lookups`].
const LOOKUP_PARTITION_BYTES: u64 = 1 << 20;
/// Volumes whose settings are fetched before anything else. Those of others are checked when they are read, as clients do first.
const MAX_CHECKED_VOLUMES: usize = 8;

/// How the past is read.
#[derive(Clone)]
pub struct Options {
    /// Where the data lie that were read.
    pub temp_dir: PathBuf,
    /// How many bytes of records are kept there.
    pub cache_bytes: u64,
    /// Where it is kept for later what has to be read of this archive. Without it, all metadata is read each time.
    pub index_dir: Option<PathBuf>,
    /// How much will be read.
    pub access: Access,
}

/// How much of the selected keys a reader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// A few keys or short ranges.
    Lookups,
    /// Many keys.
    Scan,
    /// Whatever clients ask for. They cannot react to a missing log file, so all are checked in advance.
    Served,
}

impl Options {
    /// Returns these options for another kind of access.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        Options { access, ..self }
    }
}

/// What can be read, before anything is.
struct Selection {
    plan: CheckedState,
    /// Encoded keys that show whether a JuiceFS volume was replaced.
    checked_keys: Vec<Bytes>,
    /// The archive has no data of the moment.
    is_empty: bool,
    versions: Versions,
    index: PartitionIndex,
    worker: RestoreOptions,
    progress: Arc<Progress>,
    cache_bytes: u64,
    scratch: Scratch,
}

impl Selection {
    /// Plans what of a log may be read.
    async fn of_log(
        mut source: LogSource,
        versions: Versions,
        options: Options,
    ) -> Result<Self, Failure> {
        let checks_volumes = source.policy.checks_volumes();
        let mut volumes = if checks_volumes {
            include_settings(&mut source)
        } else {
            Vec::new()
        };
        let cache = options
            .index_dir
            .clone()
            .map(|dir| IndexCache::new(dir, options.access));
        let by_keys = options.access != Access::Served;
        let plans = cache.as_ref().map(|cache| cache as &dyn PlanCache);
        let plan = source.open_with(by_keys, plans).await?;
        let mut index = None;
        if plan.log.is_none() {
            index = cache.as_ref().and_then(IndexCache::take_index);
        }
        let is_new = index.is_none();
        let mut selection = Selection::with(plan, versions, options, index).await?;
        // A snapshot in doubt, or a state that replaces a refused log, may not be the one after which the entry is named.
        let is_reusable = !selection.is_empty
            && !selection.plan.is_snapshot_in_doubt()
            && selection.plan.long_term().is_none();
        if let Some(cache) = cache.filter(|_| is_new && is_reusable) {
            cache.store(&selection.plan, &selection.index);
        }
        if checks_volumes && !selection.is_empty {
            // A volume has its settings in the same partition as all of its keys, or a partition begins in it.
            let starts = selection
                .bounds()
                .into_iter()
                .filter_map(|start| decode_prefix(&start).ok());
            volumes.extend(starts.filter_map(|(key, _)| volume_of(&key).map(str::to_owned)));
            volumes.dedup();
            let keys = volumes
                .iter()
                .map(|volume| EncodedKey::encode(&setting_key(volume)).into_bytes());
            selection.checked_keys = keys.take(MAX_CHECKED_VOLUMES).collect();
        }
        Ok(selection)
    }

    /// `index`: if it is known already.
    async fn with(
        plan: CheckedState,
        versions: Versions,
        options: Options,
        index: Option<PartitionIndex>,
    ) -> Result<Self, Failure> {
        let dir = &options.temp_dir;
        let scratch = Scratch::open(dir, plan.env.random.as_ref())
            .map_err(|error| Failure::of_path(Code::BadTempDir, dir, error))?;
        let mut worker = plan.worker_options(options.temp_dir);
        // Not as many as for a restore: somebody waits for it.
        worker.attempts = ATTEMPTS;
        // Unlike a restore, a scan has a reader that needs memory while the next partitions are sorted.
        if options.access == Access::Scan {
            worker.sort_memory /= 2;
        }
        // Nothing is kept of an empty one.
        let is_empty = index.is_none() && plan.is_empty();
        let index = match (index, options.access) {
            (Some(mut index), Access::Lookups) => {
                index.open_blocks(plan.base.as_ref(), &worker).await;
                Ok(index)
            }
            (Some(index), _) => Ok(index),
            (None, Access::Lookups) => {
                let writing = Writing {
                    region_bytes: Some(LOOKUP_PARTITION_BYTES),
                    ..writing(versions)
                };
                plan.index_for_lookups(writing, &worker, scratch.path())
                    .await
            }
            (None, _) => plan.index(writing(versions), &worker, scratch.path()).await,
        };
        let index = index.map_err(|failure| reading_failure(failure, &plan))?;
        Ok(Selection {
            plan,
            checked_keys: Vec::new(),
            is_empty,
            versions,
            index,
            worker,
            progress: Arc::default(),
            cache_bytes: options.cache_bytes,
            scratch,
        })
    }

    fn partition_source(&self) -> Result<PartitionSource<'_>, Failure> {
        self.plan
            .partition_source(&self.index, self.versions, &self.worker, &self.progress)
            .map_err(|failure| reading_failure(failure, &self.plan))
    }

    async fn conclude<T>(&self, ended: Result<T, RestoreError>) -> Result<T, Failure> {
        let result = self.plan.conclude(ended, false, &self.progress).await;
        result.map_err(|failure| reading_failure(failure, &self.plan))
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

    /// Reads into this engine, which is empty. Fails if a volume is found to have been replaced.
    async fn into_data(self, engine: RocksEngine) -> Result<PastData, Failure> {
        let env = self.plan.env.clone();
        let partitions = self.index.partitions().to_vec();
        let cache = PartitionCache::new(partitions, engine.clone(), env, self.cache_bytes);
        let data = PastData {
            engine,
            cache: Arc::new(cache),
            selection: self,
        };
        let checked_keys = &data.selection.checked_keys;
        if !checked_keys.is_empty() {
            let checking = async {
                for key in checked_keys {
                    data.cache.read(key).await?;
                }
                Ok::<_, Failure>(())
            };
            data.while_read(checking).await?;
        }
        Ok(data)
    }
}

/// Data of the past, of which only what was read is here.
pub struct PastData {
    engine: RocksEngine,
    cache: Arc<PartitionCache>,
    /// Last, because it removes the directory of the engine.
    selection: Selection,
}

impl PastData {
    /// Plans what of a log may be read. With [`Versions::All`], it can be read at every moment since the snapshot with which `source`
    /// begins.
    pub async fn open(
        source: LogSource,
        versions: Versions,
        options: Options,
    ) -> Result<Self, Failure> {
        let selection = Selection::of_log(source, versions, options).await?;
        let dir = selection.dir().join("data");
        let engine = RocksEngine::open(&dir)
            .map_err(|error| Failure::of_path(Code::BadTempDir, &dir, error))?;
        selection.into_data(engine).await
    }

    /// Everything that is planned.
    pub fn plan(&self) -> &CheckedState {
        &self.selection.plan
    }

    /// A directory for temporary files, which is removed with the data.
    pub fn scratch_dir(&self) -> &Path {
        self.selection.dir()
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
        let selection = &self.selection;
        let spawner = selection.plan.env.spawner.clone();
        let target = EngineTarget::new(Arc::new(self.engine.clone()), spawner);
        let source = selection.partition_source();
        let concurrency = source.as_ref().map_or(1, PartitionSource::concurrency);
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                next = self.cache.next_wanted(), if running.len() < concurrency => {
                    running.push(self.fetch_one(next, &source, &target));
                }
                Some(()) = running.next() => {}
            }
        }
    }

    async fn fetch_one(
        &self,
        fetching: Fetching<'_>,
        source: &Result<PartitionSource<'_>, Failure>,
        target: &EngineTarget<RocksEngine>,
    ) {
        let written = match source {
            Ok(source) => {
                let ended = source.write(fetching.partition(), target).await;
                self.selection.conclude(ended).await
            }
            Err(failure) => Err(failure.clone()),
        };
        fetching.finish(written.map(|partition| partition.report.written_bytes));
    }
}

/// Adds the settings of the volumes in which the selected ranges begin to these ranges, and returns the volumes.
fn include_settings(source: &mut LogSource) -> Vec<String> {
    let logged = source.timeline.ranges();
    let mut selected = match &source.keys {
        KeySelection::Ranges(ranges) => ranges.clone(),
        _ => logged.to_vec(),
    };
    let starts = selected.iter().filter_map(|(start, _)| volume_of(start));
    let mut volumes: Vec<_> = starts.map(str::to_owned).collect();
    volumes.dedup();
    volumes.retain(|volume| base::has_all(logged, &[ranges::of_key(&setting_key(volume))]));
    for volume in &volumes {
        let setting = ranges::of_key(&setting_key(volume));
        if !ranges::overlap(&selected, &setting) {
            selected.push(setting);
            selected.sort();
            source.keys = KeySelection::Ranges(selected.clone());
        }
    }
    volumes
}

fn reading_failure(failure: Failure, plan: &CheckedState) -> Failure {
    failure
        .at(&plan.slices.uri)
        .effect("the requested data cannot be read")
}

fn writing<'a>(versions: Versions) -> Writing<'a> {
    Writing {
        versions,
        region_bytes: Some(PARTITION_BYTES),
        ..Writing::default()
    }
}
