//! Long-term states: snapshots that stand alone, and outlast the log around them.
//!
//! ```text
//! tikv-pitr/states/index/<generation>, and its `.twin`   the policy, the states and their names
//! tikv-pitr/states/<ts>-<run>/backupmeta                 the file list; a name that begins with `/` is a file of another state
//! tikv-pitr/states/<ts>-<run>/tikv-pitr/state.json       its entry and the policy, from which a lost index is rebuilt
//! ```
//!
//! Otherwise, a folder is that of a derived snapshot. No state refers to anything outside [`STATES_DIR`]
//! except the key ring.

pub mod choice;
pub mod damage;
pub mod examination;
pub(crate) mod folders;
pub mod index;
pub mod losses;
pub mod merging;
pub mod names;
pub mod policy;
pub mod record;
pub mod record_updates;
pub mod recovery;
pub mod report;
pub mod store;
pub mod unindexed;

pub use self::choice::{find, with_tso};
pub use self::index::Index;
pub use self::policy::{KeepPolicy, PolicyChange};
pub use self::report::{StateReport, StatesReport};
pub use folders::{STATE_RECORD, files_of, folder_of, new_folder, sizes};
pub use pitr_archive::states::{Name, Period, STATES_DIR, State, StateDamage, Unit};
