//! An archive opened for reading: what it says about itself, and the metadata of every flush, which
//! is read meta by meta and never held as a whole.
//!
//! A missing or damaged `backupmeta` or `.ts` is a state, not a failure: the check of an archive works
//! without them, a restore refuses with the reason (see `plan`). A damaged `.meta` is
//! found as damage, so that the check lists all of them and a plan names the first.

mod claim;
mod info;
mod metas;
pub(crate) mod names;
mod suspect;
mod walk;

use std::sync::Arc;

use pitr_env::Clock;
use pitr_env::Env;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, LogStart};
use pitr_format::claim::Claim;
use pitr_storage::{SharedStorage, Storage, StorageError};

pub use crate::error::ArchiveError;
pub use claim::StandingClaim;
pub use info::{ArchiveInfo, CHECKPOINT_TWIN_SUFFIX, Recoverable};
pub use metas::{MetaContent, MetaObject, read_note};
pub(crate) use metas::{read_bytes, read_one};
pub use names::{Names as MetaNames, flushed_since, undated_metas};
#[doc(hidden)]
pub use suspect::{is_flipped, is_impossible_checkpoint};
pub(crate) use walk::Original;
pub use walk::{MetaWalk, meta_paths};

/// Up to where an archive was truncated, by us or by BR; zero if it never was.
pub async fn truncated_to(storage: &dyn Storage, clock: &dyn Clock) -> Result<Ts, ArchiveError> {
    info::Root { storage, clock }.safepoint().await
}

/// How the log began by its catalog, if `backupmeta` is lost or damaged.
#[doc(hidden)]
pub async fn start_of_lost_head(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<Option<LogStart>, ArchiveError> {
    let (head, catalog) = info::Root { storage, clock }.head().await?;
    Ok(catalog.start.filter(|_| head.is_none()))
}

/// An opened archive.
#[derive(Clone)]
pub struct Archive {
    storage: SharedStorage,
    env: Env,
    catalog: Arc<Catalog>,
    claim: Option<Arc<Claim>>,
    unconfirmed_checkpoint: Option<Ts>,
    pub(crate) reads_sorted_parts: bool,
    /// What it says about itself.
    pub info: ArchiveInfo,
}

impl Archive {
    /// Reads `backupmeta`, the catalog, the checkpoints and the safepoint, no `.meta`.
    pub async fn open(storage: SharedStorage, env: Env) -> Result<Archive, ArchiveError> {
        Archive::read(storage, env, None).await
    }

    /// Like [`Archive::open`], but reads only the checkpoint of this store if it has a valid one, so the log may seem to end earlier.
    /// It is for work that every sidecar repeats, which would otherwise grow with the square of the stores.
    #[doc(hidden)]
    pub async fn open_for_store(
        storage: SharedStorage,
        env: Env,
        store_id: u64,
    ) -> Result<Archive, ArchiveError> {
        // Boxed, or the caller's future would hold this large one.
        let archive = Box::pin(Archive::read(storage.clone(), env.clone(), Some(store_id))).await?;
        if archive.info.log_max.is_some() {
            return Ok(archive);
        }
        Box::pin(Archive::open(storage, env)).await
    }

    async fn read(
        storage: SharedStorage,
        env: Env,
        store: Option<u64>,
    ) -> Result<Archive, ArchiveError> {
        let root = info::Root {
            storage: storage.as_ref(),
            clock: env.clock.as_ref(),
        };
        let (read, replicated) = tokio::join!(
            ArchiveInfo::read_all(root.storage, root.clock, store),
            root.replicated_checkpoint()
        );
        let (mut info, catalog, claim) = read?;
        // In a replicated bucket, a checkpoint may arrive before the objects that it covers.
        let replicated = replicated?.filter(|replicated| Some(*replicated) < info.log_max);
        let unconfirmed_checkpoint = replicated.and(info.log_max);
        if let Some(replicated) = replicated {
            info.log_max = Some(replicated).filter(|end| *end >= info.log_min());
        }
        Ok(Archive {
            unconfirmed_checkpoint,
            storage,
            env,
            catalog: Arc::new(catalog),
            claim: claim.map(Arc::new),
            reads_sorted_parts: true,
            info,
        })
    }

    /// Returns the same archive behind a wrapper of its storage.
    #[doc(hidden)]
    #[must_use]
    pub fn with_storage(self, storage: SharedStorage) -> Archive {
        Archive { storage, ..self }
    }

    /// Makes plans read the log files instead of their sorted parts, which would hide damage in them.
    pub fn ignore_sorted_parts(&mut self) {
        self.reads_sorted_parts = false;
    }

    /// Its catalog as it was when the archive was opened; empty if it has none yet.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The archive as it would be with another catalog and checkpoint, to prove them before they are written.
    pub fn assuming(&self, catalog: Catalog, checkpoint: Ts) -> Archive {
        let mut assumed = self.clone();
        (assumed.catalog, assumed.info.log_max) = (Arc::new(catalog), Some(checkpoint));
        assumed
    }

    /// The largest `.ts`, if the log ends earlier because BR's replication service has not confirmed it.
    pub fn unconfirmed_checkpoint(&self) -> Option<Ts> {
        self.unconfirmed_checkpoint
    }

    /// Its claim as it was when the archive was opened.
    pub fn claim(&self) -> Option<&Claim> {
        self.claim.as_deref()
    }

    /// Where its history ends, if it was closed: nothing later is restored, and no log continues it.
    pub fn closed_at(&self) -> Option<Ts> {
        info::closed_at(&self.catalog, self.claim())
    }

    /// Where it lies.
    pub fn storage(&self) -> &SharedStorage {
        &self.storage
    }

    /// What it was opened with.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Walks over every `.meta` that there is now.
    pub async fn walk(&self) -> Result<MetaWalk, StorageError> {
        let paths = meta_paths(&self.storage).await?;
        let (storage, clock) = (self.storage.clone(), Arc::clone(&self.env.clock));
        Ok(MetaWalk::over(storage, clock, paths))
    }

    /// Raises the truncate safepoint to the one that is there by now; whether it was lower. A
    /// truncation writes it before it removes anything: what was missing since the archive was
    /// opened shows here.
    pub(crate) async fn raise_safepoint(&mut self) -> Result<bool, ArchiveError> {
        let safepoint = truncated_to(self.storage.as_ref(), self.env.clock.as_ref()).await?;
        let raised = safepoint > self.info.truncate_safepoint;
        if raised {
            self.info.truncate_safepoint = safepoint;
        }
        Ok(raised)
    }
}
