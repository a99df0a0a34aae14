//! The entry of a long-term state in the index.

use pitr_format::Ts;
use pitr_format::catalog::TsNumber;
use serde::{Deserialize, Serialize};

use super::period::Period;
use crate::open::Archive;
use crate::upgrade::read_defects;
use crate::verdict::Inherited;

/// The folder of all states and of their index.
pub const STATES_DIR: &str = "tikv-pitr/states/";

/// A snapshot that needs no log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Its point in time.
    #[serde(with = "TsNumber")]
    pub at: Ts,
    /// Its folder, which identifies it in the archive and in its copies.
    pub folder: String,
    /// The [digest](pitr_format::catalog::digest) of its file list.
    pub list_digest: String,
    /// The content of its head.
    pub head: String,
    /// The name of the claim under which the log of its time was written.
    pub term: Option<u64>,
    /// The periods that it represents, whether or not the policy retains them.
    pub periods: Vec<Period>,
    /// The names that users have given it.
    pub names: Vec<Name>,
    /// The digest of its keys and values, as `verify scan` shows it.
    pub scan_digest: String,
    /// The size of all its files.
    pub bytes: u64,
    /// The size of the files in its own folder.
    pub new_bytes: u64,
    /// Whether it contains the metadata of a JuiceFS volume.
    pub has_volumes: bool,
    /// When all its files were last read, by the local clock.
    #[serde(with = "TsNumber")]
    pub verified: Ts,
    /// An object that it needs and that was found to be damaged.
    pub damage: Option<StateDamage>,
    /// Why it may differ from the cluster.
    #[serde(
        flatten,
        serialize_with = "write_defects",
        deserialize_with = "read_defects"
    )]
    pub inherited: Vec<Inherited>,
}

fn write_defects<S: serde::Serializer>(defects: &[Inherited], to: S) -> Result<S::Ok, S::Error> {
    to.collect_map((!defects.is_empty()).then_some(("inherited", defects)))
}

/// A name from `keep NAME --only`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// What `--at` accepts.
    pub name: String,
    /// The TSO from which the name no longer retains the state.
    pub expires: Option<u64>,
}

/// A missing or damaged object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDamage {
    /// Its path.
    pub object: String,
    /// What is wrong.
    pub what: String,
}

impl State {
    /// Whether it belongs to a history that a take-over has discarded, or that follows the end of a closed archive.
    pub fn is_discarded(&self, archive: &Archive) -> bool {
        let discarded = &archive.catalog().moved_out.claims;
        self.term.is_some_and(|term| discarded.contains(&term))
            || archive.closed_at().is_some_and(|end| self.at > end)
    }

    /// Adds to what it has inherited from its log.
    pub fn inherit(&mut self, defects: impl IntoIterator<Item = Inherited>) {
        for new in defects {
            if !self.inherited.contains(&new) {
                self.inherited.push(new);
            }
        }
    }

    /// Whether neither damage nor a doubt is recorded.
    pub fn is_sound(&self) -> bool {
        self.damage.is_none() && self.inherited.is_empty()
    }

    /// Whether it is sound, and `folder` is another attempt to create a state of its time.
    pub fn supersedes(&self, folder: &str) -> bool {
        self.is_sound() && folder.starts_with(&format!("{STATES_DIR}{}-", self.at))
    }
}
