//! The objects that a reader could not use. If there are too many, one entry stands for a folder or for an interval of the log.

use serde::{Deserialize, Serialize};

use super::{Catalog, TsNumber};
use crate::Ts;
use crate::object_name::{snapshot_folder, unaffected_until};

/// The most entries in a catalog.
pub const MAX_DAMAGED_OBJECTS: usize = 1_000;
/// The object of an entry that stands for several objects of the log.
pub const SEVERAL_OF_LOG: &str = "v1/";

/// An object whose content was found to be wrong, or cannot be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedObject {
    /// Its path. One that ends with `/` stands for any objects in that folder.
    pub object: String,
    /// What is wrong with it.
    pub what: String,
    /// For an object of the log: the last commit that may need it.
    #[serde(with = "TsNumber")]
    pub log_until: Ts,
    /// For [`SEVERAL_OF_LOG`]: the last time that needs none of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_after: Option<u64>,
    /// Whether the storage has refused to deliver it, which may end without a repair.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
}

impl DamagedObject {
    /// Returns whether it is, or stands for, the file of a snapshot at `path`.
    pub fn covers(&self, path: &str) -> bool {
        self.object == path || (self.object.ends_with('/') && path.starts_with(&self.object))
    }

    /// Returns the times that may need an object of the log: after the first, and up to the second.
    pub fn log_times(&self) -> Option<(Ts, Ts)> {
        let after = self.log_after.map(Ts::new);
        (!self.log_until.is_zero()).then(|| {
            let after = after.unwrap_or_else(|| unaffected_until(&self.object));
            (after, self.log_until)
        })
    }

    fn folder(&self) -> Option<&str> {
        let (_, folder) = snapshot_folder(&self.object)?;
        Some(folder)
    }
}

impl Catalog {
    /// Adds a damaged object, unless it is known.
    pub fn put_damage(&mut self, found: &DamagedObject) {
        let stands_for_it = |known: &DamagedObject| match (known.log_times(), found.log_times()) {
            (Some(known_times), Some(times)) if known.log_after.is_some() => {
                known_times.0 <= times.0 && times.1 <= known_times.1
            }
            _ => known.covers(&found.object),
        };
        // An entry that a successful read removes must not hide wrong content.
        let is_known = |known: &DamagedObject| {
            stands_for_it(known) && (found.is_unreadable || !known.is_unreadable)
        };
        if self.damage.iter().any(is_known) {
            return;
        }

        self.damage
            .retain(|known| known.log_after.is_some() || known.object != found.object);
        self.damage.push(found.clone());
        if self.damage.len() > MAX_DAMAGED_OBJECTS {
            self.coarsen_damage();
        }
    }

    /// Returns whether an object has an entry of its own.
    pub fn is_damaged(&self, object: &str) -> bool {
        self.damage.iter().any(|known| known.object == object)
    }

    /// Files of one snapshot are joined first, because a single one already makes it useless.
    fn coarsen_damage(&mut self) {
        let mut folders: Vec<_> = self
            .damage
            .iter()
            .filter_map(DamagedObject::folder)
            .collect();
        folders.sort_unstable();
        let largest = folders.chunk_by(|a, b| a == b).max_by_key(|it| it.len());
        match largest.filter(|files| files.len() > 1) {
            Some(files) => {
                let folder = files[0].to_owned();
                let joined = self.take_damage(|known| known.folder() == Some(&folder));
                self.damage.push(DamagedObject {
                    object: folder,
                    ..joined
                });
            }
            None => self.join_closest_of_log(),
        }
    }

    /// Joins the half of the log's entries that spans the least time.
    fn join_closest_of_log(&mut self) {
        let mut times: Vec<_> = self
            .damage
            .iter()
            .filter_map(DamagedObject::log_times)
            .collect();
        times.sort_unstable();
        let span = |group: &[(Ts, Ts)]| {
            let ends = group.iter().map(|times| times.1);
            (group[0].0, ends.fold(Ts::ZERO, Ts::max))
        };
        let groups = times.windows((times.len() / 2).max(2)).map(span);
        let Some((after, until)) =
            groups.min_by_key(|(after, until)| until.get().abs_diff(after.get()))
        else {
            return;
        };

        let is_within = |(from, to): (Ts, Ts)| after <= from && to <= until;
        let joined = self.take_damage(|known| known.log_times().is_some_and(is_within));
        self.damage.push(DamagedObject {
            object: SEVERAL_OF_LOG.to_owned(),
            log_after: Some(after.get()),
            log_until: until,
            ..joined
        });
    }

    /// Removes entries, and returns a description of all of them.
    fn take_damage(&mut self, is_taken: impl Fn(&DamagedObject) -> bool) -> DamagedObject {
        let all = std::mem::take(&mut self.damage);
        let (taken, rest): (Vec<_>, Vec<_>) = all.into_iter().partition(is_taken);
        self.damage = rest;

        let is_unreadable = taken.iter().all(|known| known.is_unreadable);
        let state = if is_unreadable {
            "unreadable"
        } else {
            "damaged"
        };
        DamagedObject {
            what: format!("many objects are {state}; `verify data` lists them"),
            is_unreadable,
            ..DamagedObject::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_log(number: u64) -> DamagedObject {
        let at = 1000 * number + 10;
        DamagedObject {
            object: format!("v1/19700101/00/1/{at}-0.log"),
            log_until: Ts::new(at + 5),
            ..DamagedObject::default()
        }
    }

    #[test]
    fn a_full_list_becomes_coarser_and_drops_nothing() {
        let of_snapshot = |number: u64| DamagedObject {
            object: format!("bases/{}/1/{number}.sst", 7 + number % 2),
            ..DamagedObject::default()
        };
        let all: Vec<_> = (0..1500)
            .map(of_snapshot)
            .chain((0..2500).map(of_log))
            .collect();
        let mut catalog = Catalog::default();
        for found in &all {
            catalog.put_damage(found);
            assert!(catalog.damage.len() <= MAX_DAMAGED_OBJECTS);
        }

        for found in &all {
            let stands_for_it = |known: &DamagedObject| match found.log_times() {
                Some((after, until)) => known
                    .log_times()
                    .is_some_and(|times| times.0 <= after && until <= times.1),
                None => known.covers(&found.object),
            };
            assert!(catalog.damage.iter().any(stands_for_it), "{found:?}");
        }
        assert!(!catalog.damage.iter().any(|it| it.covers("bases/9/1/0.sst")));
    }

    #[test]
    fn wrong_content_replaces_the_entry_of_an_unreadable_object() {
        let unreadable = DamagedObject {
            is_unreadable: true,
            ..of_log(1)
        };
        let mut catalog = Catalog::default();
        for found in [&unreadable, &of_log(1), &unreadable] {
            catalog.put_damage(found);
        }
        assert_eq!(catalog.damage, [of_log(1)]);
    }
}
