//! Flushes the generations of one observer, each exactly once and in their order.

use pitr_budget::spill::SpillError;
use pitr_format::chain::{ChainLink, ChainNote, EarlierMetas, InheritedNote};
use pitr_format::meta_index::position;
use pitr_format::object_name::{META_DIR, MetaName, checkpoint_path};
use pitr_format::{Class, Ts, checkpoint_ts, r_keys};
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind, empty_if_oversized};

use crate::Env;
use crate::flush::chain::Chain;
use crate::flush::generation::{FlushedProof, Generation};
use crate::flush::meta::MetaFacts;
use crate::flush::upload::{SendError, Upload};
use crate::router::TaskRanges;
use crate::timing::observe_since;

/// How long before its checkpoint a store is expected to have flushed last. The checkpoint can pass a store that leads no region.
const RECENT_FLUSH_MS: u64 = 10 * 60 * 1000;

/// How generations are laid out and sent.
#[derive(Clone, Debug)]
pub struct FlusherConfig {
    /// The store whose log this is; greater than 0, as PD numbers it.
    pub store_id: u64,
    /// Plaintext bytes at which a merged object is closed.
    pub merge_limit: u64,
    /// Objects in flight at a time.
    pub concurrency: usize,
}

impl FlusherConfig {
    /// The defaults for a store: objects of 256 MiB plaintext, 8 at a time.
    pub fn new(store_id: u64) -> Self {
        FlusherConfig {
            store_id,
            merge_limit: 256 << 20,
            concurrency: 8,
        }
    }
}

/// A flush failed. The generation keeps what was done; flush the same one again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FlushError {
    /// The metas of the archive could not be listed.
    #[error("cannot find the newest meta of the store: {0}")]
    Open(#[source] StorageError),
    /// An object could not be written.
    #[error("flush of generation {generation} failed, its checkpoint stays unpublished: {source}")]
    Storage {
        /// The generation.
        generation: u64,
        /// What failed, on which object.
        source: StorageError,
    },
    /// Rows of the generation that were spilled cannot be read back as they were written.
    #[error(
        "generation {generation} is lost: {source}; \
         start observer and flusher again from the durable frontier"
    )]
    Spill {
        /// The generation.
        generation: u64,
        /// Which file, and what is wrong with it.
        source: SpillError,
    },
    /// A generation is missing in between: its rows are not durable, so nothing later may be.
    #[error(
        "generation {got} cannot be flushed before generation {due}; \
         start observer and flusher again from the durable frontier"
    )]
    OutOfOrder {
        /// The generation that is due.
        due: u64,
        /// The one that came.
        got: u64,
    },
    /// Another writer of this store id uses the same flush ts.
    #[error("{path} exists with other content: does a second observer write for this store?")]
    MetaCollision {
        /// The object.
        path: String,
    },
    /// Objects of the generation are not known to be durable.
    #[error("generation {0} is not complete in the storage; flush it again")]
    Incomplete(u64),
}

impl FlushError {
    /// What a caller can do.
    pub fn class(&self) -> Class {
        match self {
            FlushError::Open(source) | FlushError::Storage { source, .. } => source.class(),
            FlushError::Incomplete(_) => Class::Retry,
            FlushError::Spill { .. }
            | FlushError::OutOfOrder { .. }
            | FlushError::MetaCollision { .. } => Class::Permanent,
        }
    }
}

/// Makes generations durable. One per observer: after a restart of either, both start anew.
pub struct Flusher {
    storage: SharedStorage,
    config: FlusherConfig,
    env: Env,
    /// Flush ts of the newest meta of this store that may exist.
    last_flush_ts: Ts,
    /// Number of the generation that is due.
    due: u64,
    global_checkpoint: Option<Ts>,
    chain: Chain,
}

impl Flusher {
    /// Opens the archive for a store. Reads the newest of its metas, so that flush ts rise also
    /// over restarts and over a PD that was restored with an older clock.
    pub async fn open(
        storage: SharedStorage,
        config: FlusherConfig,
        env: &Env,
    ) -> Result<Self, FlushError> {
        let newest = match newest_meta(&storage, config.store_id).await {
            Ok(newest) => newest,
            // A server that cannot list all of them is bad for a restore. A log goes on: PD's clock alone keeps the
            // flush ts rising unless PD was set back.
            Err(error) if error.kind == StorageErrorKind::InvalidConfig => {
                tracing::warn!(%error, "the newest meta of the store is not known");
                None
            }
            Err(error) => return Err(FlushError::Open(error)),
        };
        let (last_flush_ts, inherited) = match newest {
            Some((name, path)) => (name.flush_ts, inherited(&storage, &name, &path).await?),
            None => (Ts::ZERO, Vec::new()),
        };
        Ok(Flusher {
            storage,
            config,
            env: env.clone(),
            last_flush_ts,
            due: 1,
            global_checkpoint: None,
            chain: Chain::new(
                r_keys::writer_id(env.random.uuid().as_u64_pair().1),
                inherited,
            ),
        })
    }

    /// The task's global checkpoint as PD has it: `Metadata.resolved_ts` of later generations
    /// stays at or below it.
    pub fn set_global_checkpoint(&mut self, ts: Ts) {
        self.global_checkpoint = Some(ts);
    }

    /// The claim on the archive under which later generations are written: their metas name it.
    pub fn set_claim(&mut self, claim: u64) {
        self.chain.claim = claim;
    }

    /// The keys of the task. Metas tell about the others too until this is called.
    pub fn set_ranges(&mut self, ranges: TaskRanges) {
        self.chain.ranges = ranges;
    }

    /// Returns the place after the last meta of the store's previous writer. To be called before the first flush.
    pub fn previous_writer(&self) -> Option<ChainLink> {
        self.chain.inherited.first().map(|note| note.link)
    }

    /// Flush ts of the last meta, durable or attempted.
    pub fn last_flush_ts(&self) -> Ts {
        self.last_flush_ts
    }

    /// Makes `generation` durable. `flush_ts` is PD's time at the flush; the name takes it or, if
    /// that is not above the last one, the next larger. After an error call it again with the same
    /// generation (the flush ts of the first attempt stays); dropping the future counts as an
    /// error. Only `Ok` proves anything.
    pub async fn flush(
        &mut self,
        generation: &mut Generation,
        flush_ts: Ts,
    ) -> Result<FlushedProof, FlushError> {
        if generation.id() != self.due {
            return Err(FlushError::OutOfOrder {
                due: self.due,
                got: generation.id(),
            });
        }
        let metrics = self.env.metrics.clone();
        metrics.pending_generations.set(1);
        let result = self.attempt(generation, flush_ts).await;
        match &result {
            Ok(_) => {
                self.due += 1;
                metrics.pending_generations.set(0);
                metrics.flushed_generations.inc();
            }
            Err(_) => metrics.errors.with_label_values(&["flush"]).inc(),
        }
        result
    }

    async fn attempt(
        &mut self,
        generation: &mut Generation,
        flush_ts: Ts,
    ) -> Result<FlushedProof, FlushError> {
        let id = generation.id();
        let stage = |name| self.env.metrics.flush_duration.with_label_values(&[name]);
        let (planning, saving) = (stage("generate_metadata"), stage("save_files"));
        if generation.upload.is_none() {
            let env = self.env.clone();
            let began = env.clock.now();
            let plan = self.plan(generation, flush_ts);
            observe_since(env.clock.as_ref(), began, &planning);
            generation.upload = Some(plan);
        }
        let began = self.env.clock.now();
        self.send(generation).await.map_err(|error| match error {
            SendError::Storage(source) => FlushError::Storage {
                generation: id,
                source,
            },
            SendError::Spill(source) => FlushError::Spill {
                generation: id,
                source,
            },
            SendError::Collision(path) => FlushError::MetaCollision { path },
        })?;
        observe_since(self.env.clock.as_ref(), began, &saving);
        generation.prove().ok_or(FlushError::Incomplete(id))
    }

    fn plan(&mut self, generation: &Generation, flush_ts: Ts) -> Upload {
        self.last_flush_ts = flush_ts.max(self.last_flush_ts.next());
        let resolved = generation.live_min().unwrap_or(Ts::ZERO);
        let facts = MetaFacts {
            flush_ts: self.last_flush_ts,
            store_id: self.config.store_id,
            resolved_ts: resolved.min(self.global_checkpoint.unwrap_or(Ts::MAX)),
        };
        let slices = generation.slices();
        let (limit, random) = (self.config.merge_limit, self.env.random.as_ref());
        let mut upload = Upload::plan(slices, facts, limit, random);
        let newest = slices.iter().map(|slice| slice.info.max_ts).max();
        let newest = Ts::new(newest.unwrap_or_default());
        let written = EarlierMetas::one(self.last_flush_ts, newest);
        let (progress, lowest) = (generation.progress(), generation.live_min());
        let newest_log = upload.newest_log(slices).to_owned();
        let meta = &mut upload.meta;
        self.chain.add(meta, &newest_log, written, progress, lowest);
        upload
    }

    /// Objects first: what a meta refers to is durable before the meta is visible.
    async fn send(&self, generation: &mut Generation) -> Result<(), SendError> {
        let Some((slices, upload)) = generation.upload_parts() else {
            return Ok(());
        };
        let storage = self.storage.as_ref();
        upload
            .send_objects(slices, storage, self.config.concurrency, &self.env)
            .await?;
        upload.send_meta(storage, &self.env.metrics).await
    }
}

/// Finds the newest meta of a store. A listing has the metas of all stores, so it begins shortly before the store's checkpoint.
///
/// Names sort by their flush ts, so a wrong checkpoint only costs a listing of all of them.
async fn newest_meta(
    storage: &SharedStorage,
    store_id: u64,
) -> Result<Option<(MetaName, String)>, StorageError> {
    let checkpoint = match storage.get(&checkpoint_path(store_id)).await {
        Ok(bytes) => checkpoint_ts::decode(&bytes).ok(),
        Err(error) if error.class() == Class::Retry => return Err(error),
        Err(_) => None,
    };
    let own = |path: String| {
        let name = MetaName::parse(&path).ok()?;
        (name.store_id == Some(store_id)).then_some((name, path))
    };

    if let Some(checkpoint) = checkpoint {
        let since = checkpoint.earlier(RECENT_FLUSH_MS);
        let after = position(since);
        let listed = storage.list_after(META_DIR, &after, usize::MAX).await?;
        let metas = listed.into_iter().filter_map(|it| own(it.object.path));
        let newest = metas.max_by_key(|(name, _)| name.flush_ts);
        if let Some(newest) = newest.filter(|(name, _)| name.flush_ts >= since) {
            return Ok(Some(newest));
        }
    }

    // A new store has no meta, but the others may have a million.
    const PAGE: usize = 16_000;
    let (mut after, mut newest) = (String::new(), None);
    loop {
        let listed = storage.list_after(META_DIR, &after, PAGE).await?;
        let next = listed
            .get(PAGE - 1..)
            .and_then(<[_]>::last)
            .map(|it| it.object.path.clone());
        let metas = listed.into_iter().filter_map(|it| own(it.object.path));
        newest = newest
            .into_iter()
            .chain(metas)
            .max_by_key(|(name, _)| name.flush_ts);
        match next {
            Some(last) => after = last,
            None => return Ok(newest),
        }
    }
}

/// What the last meta of a store tells of its writer, for those of the next one.
async fn inherited(
    storage: &SharedStorage,
    name: &MetaName,
    path: &str,
) -> Result<Vec<InheritedNote>, FlushError> {
    let Some(link) = ChainLink::of(path) else {
        return Ok(Vec::new());
    };
    let bytes = match empty_if_oversized(storage.get(path).await) {
        Ok(bytes) => bytes,
        // A truncation has just removed it, or the log stood still for so long that it was moved to an archive tier.
        Err(error) if error.is_not_found() || error.is_archived() => return Ok(Vec::new()),
        Err(error) => return Err(FlushError::Open(error)),
    };
    let last = EarlierMetas::one(name.flush_ts, name.max_ts);
    // Damage is for those to tell who read the archive.
    let note = ChainNote::find(&bytes).ok().flatten();
    Ok(note.map_or(Vec::new(), |note| note.inherit(link, last)))
}
