//! The entry of a long-term state in the index.

use pitr_format::Ts;
use pitr_format::catalog::TsNumber;
use serde::{Deserialize, Serialize};

use super::period::Period;
use crate::open::Archive;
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
    /// Why it may differ from the cluster. Version 0.3.0 knows only this, and drops `inherited`.
    pub doubt: Option<String>,
    /// The same for the verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<Inherited>,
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

    /// Returns what it is known to have inherited from its log.
    pub fn defects(&self) -> Vec<Inherited> {
        match &self.doubt {
            Some(doubt) if self.inherited.is_empty() => vec![Inherited::of_doubt(doubt)],
            _ => self.inherited.clone(),
        }
    }

    /// Adds to its [defects](State::defects).
    pub fn inherit(&mut self, defects: impl IntoIterator<Item = Inherited>) {
        for new in defects {
            let known = self.defects();
            if !known.contains(&new) {
                self.doubt.get_or_insert(new.finding().1.cause.to_string());
                self.inherited = [known, vec![new]].concat();
            }
        }
    }

    /// Whether neither damage nor a doubt is recorded.
    pub fn is_sound(&self) -> bool {
        self.damage.is_none() && self.doubt.is_none()
    }

    /// Whether it is sound, and `folder` is another attempt to create a state of its time.
    pub fn supersedes(&self, folder: &str) -> bool {
        self.is_sound() && folder.starts_with(&format!("{STATES_DIR}{}-", self.at))
    }
}
