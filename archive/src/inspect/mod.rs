//! Looks into an archive without restoring it.
//!
//! | function | what it tells |
//! |---|---|
//! | [`list()`] | the objects, and what their names say |
//! | [`totals()`] | sums by store, region, table and column family; what is damaged, as far as metas and sizes show it |
//! | [`contents()`] | what an object holds |
//! | [`search()`] | the records of a key |
//! | [`commits()`] | when something was committed in a short span of time |
//!
//! Metas are looked at one after the other and slices one by one, so that the size of the archive does not matter to
//! memory. Damage ends nothing: it is handed over as everything else is, and what is whole behind it follows.

mod commits;
mod contents;
mod objects;
mod record;
mod search;
mod slices;
mod span;
mod totals;

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use pitr_storage::{SharedStorage, StorageError};

use crate::damage::Damage;
use crate::env::Env;
use crate::open::{ArchiveError, MetaWalk};
pub use commits::commits;
pub use contents::{Contents, contents};
pub use objects::{Kind, Name, SPEED_TEST_PREFIX, list, read_name};
pub use record::{Op, Record};
pub use search::{Keys, Wanted, search};
pub use span::Span;
pub use totals::{Amount, Objects, Totals, totals};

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
fn walk(storage: &SharedStorage, env: &Env, paths: Vec<String>) -> MetaWalk {
    MetaWalk::over(storage.clone(), Arc::clone(&env.clock), paths)
}
