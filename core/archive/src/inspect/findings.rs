//! What all inspections share: the receiver of their findings, their error, and the walk over metas.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use pitr_env::Env;
use pitr_storage::{SharedStorage, StorageError};

use super::record::Record;
use crate::damage::Damage;
use crate::open::{ArchiveError, MetaWalk};

/// Takes what is found, in the order in which the archive has it. `Break` ends the search.
pub trait Findings {
    /// A record of a slice that matches its metadata.
    fn record(&mut self, record: &Record<'_>) -> ControlFlow<()>;

    /// Something that cannot be shown.
    fn damage(&mut self, damage: Damage);

    /// A meta is done, with everything that it led to.
    fn meta(&mut self) -> ControlFlow<()>;
}

/// Why an archive cannot be looked into; damage is no error but a finding.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The name is none of an object.
    #[error("the archive has no such object")]
    NoSuchObject,
    /// Left by a flush that did not end: what its slices are is not known.
    #[error("no meta refers to the log file")]
    UnreferencedLog,
    /// Nobody knows how to read it.
    #[error("the object is not part of a log archive")]
    UnknownKind,
    /// It is the archive of something else.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The check of a slice ended early.
    #[error(transparent)]
    Worker(#[from] io::Error),
}

/// Walks over these metas.
pub(super) fn walk(storage: &SharedStorage, env: &Env, paths: Vec<String>) -> MetaWalk {
    MetaWalk::over(storage.clone(), Arc::clone(&env.clock), paths)
}
