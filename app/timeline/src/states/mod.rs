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

pub(crate) mod choice;
pub mod damage;
pub mod index;
pub mod losses;
pub mod merging;
pub mod names;
pub mod policy;
#[cfg(test)]
mod reading_tests;
pub mod record;
pub mod recovery;
pub mod report;
pub mod store;

use pitr_format::Ts;
use uuid::Uuid;

pub use self::choice::{find, with_tso};
pub use self::index::Index;
pub use self::policy::{KeepPolicy, PolicyChange};
pub use self::report::{StateReport, StatesReport};
pub use pitr_archive::states::{Name, Period, STATES_DIR, State, StateDamage, Unit};

/// The copy of a state's entry, in its folder.
pub const STATE_RECORD: &str = "tikv-pitr/state.json";

/// Returns the folder for one attempt to create a state. No two attempts write the same object.
pub fn new_folder(at: Ts, run: Uuid) -> String {
    format!("{STATES_DIR}{at}-{}/", run.simple())
}

/// Returns the folder of the state to which an object belongs.
pub fn folder_of(path: &str) -> Option<&str> {
    let (name, _) = path.strip_prefix(STATES_DIR)?.split_once('/')?;
    name.split_once('-')?.0.parse::<u64>().ok()?;
    path.get(..=STATES_DIR.len() + name.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_objects_of_states_have_a_folder() {
        let folder = new_folder(Ts::new(9), Uuid::nil());
        let path = format!("{folder}{STATE_RECORD}");
        assert_eq!(folder_of(&path), Some(folder.as_str()));
        assert_eq!(folder_of("tikv-pitr/states/index/1"), None);
        assert_eq!(folder_of("bases/9/backupmeta"), None);
    }
}
