//! What is true, without any code of the product: the value of each key at each time, and what users hold.

use std::collections::BTreeMap;

use pitr_format::Ts;

use crate::long_term::PromisedStates;
use crate::oracle::Oracle;
use crate::sql_table::SqlTable;
use crate::volume::Volume;

/// Keys and their values.
pub type State = BTreeMap<Vec<u8>, Vec<u8>>;

/// One history of the cluster and its archive.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// For each key, from when on it has which value.
    versions: BTreeMap<Vec<u8>, BTreeMap<Ts, Option<Vec<u8>>>>,
    /// The holds whose `keep` has succeeded, and whose release has not begun.
    pub holds: BTreeMap<String, Ts>,
    pub(crate) oracle: Oracle,
    pub(crate) states: PromisedStates,
    pub(crate) volume: Volume,
    pub(crate) table: SqlTable,
}

impl Model {
    /// Writes a key, or deletes it.
    pub fn set(&mut self, key: &[u8], at: Ts, value: Option<Vec<u8>>) {
        self.versions
            .entry(key.to_vec())
            .or_default()
            .insert(at, value);
    }

    /// The keys that have a value at a time, with the time since when.
    pub fn versions_at(&self, at: Ts) -> impl Iterator<Item = (Vec<u8>, Ts, Vec<u8>)> {
        self.versions.iter().filter_map(move |(key, versions)| {
            let (since, value) = versions.range(..=at).next_back()?;
            Some((key.clone(), *since, value.clone()?))
        })
    }

    /// Whether any key has a version in `(after, until]`.
    pub fn has_change(&self, after: Ts, until: Ts) -> bool {
        self.versions
            .values()
            .flat_map(BTreeMap::keys)
            .any(|at| after < *at && *at <= until)
    }

    /// What a reader sees at a time.
    pub fn at(&self, at: Ts) -> State {
        self.versions_at(at)
            .map(|(key, _, value)| (key, value))
            .collect()
    }
}
