//! The burst that took away each of several paths, for those that did not exist before the chosen one.

use std::collections::{BTreeMap, HashSet};
use std::iter;

use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_volume::keys::Kind;

use super::choice::MAX_ALTERNATIVES;
use super::{Burst, Start};
use crate::model::forest::folders_above;
use crate::model::lifetimes::Lifetime;

/// See [`own_losses`].
#[derive(Debug, Default)]
pub(crate) struct OwnLosses {
    /// For each lifetime, the point in time before its burst; `None` if no burst explains its end.
    pub times: Vec<Option<Ts>>,
    /// Which times were chosen.
    pub notes: Vec<String>,
    /// Why they may be wrong.
    pub warnings: Vec<String>,
}

/// `found`: the bursts of the paths of `lost`, the most likely accident first.
///
/// The end of a lifetime is too late: a folder was emptied by then, and a file may have been encrypted before it was renamed.
pub(crate) fn own_losses(found: &[Burst], lost: &[Lifetime], start: Start) -> OwnLosses {
    let mut result = OwnLosses::default();
    // The first path and the number of paths of each burst, and the pairs of bursts that have a warning.
    let (mut used, mut doubted) = (BTreeMap::new(), HashSet::new());
    for lifetime in lost {
        let (path, is_folder) = (&lifetime.path, lifetime.kind == Kind::Folder);
        let ends = |burst: &Burst| (burst.before()..burst.last).contains(&lifetime.until);
        let position = found.iter().position(|burst| {
            (lifetime.from..=lifetime.until).contains(&burst.before())
                && (is_folder || ends(burst))
                && burst.concerns(path.as_bytes())
        });
        result.times.push(position.map(|it| found[it].before()));
        let Some(position) = position else {
            continue;
        };
        used.entry(position).or_insert((path, 0u64)).1 += 1;
        let own = &found[position];
        let is_doubt = |(number, other): &(usize, &Burst)| {
            let is_plausible = ends(other)
                || own.may_include(other)
                || (!other.is_routine && (own.is_routine || own.is_rivaled_by(other)));
            *number != position
                && (is_folder || other.includes(lifetime.inode))
                && other.concerns(path.as_bytes())
                && is_plausible
        };
        if doubted.len() < MAX_ALTERNATIVES
            && let Some((number, other)) = found.iter().enumerate().find(is_doubt)
            && doubted.insert((position, number))
        {
            result.warnings.push(format!(
                "{path} was also harmed by another burst ({other}): if files are missing or have the wrong contents, recover it separately with `--at {}`",
                time::argument(other.before())
            ));
        }
    }
    for (position, (path, count)) in used {
        let burst = &found[position];
        if start.may_cut(burst) {
            result
                .warnings
                .push(start.warning(&format!("the loss of {path}")));
        }
        if result.notes.len() < MAX_ALTERNATIVES {
            result.notes.push(format!(
                "another burst ({burst}) took away {}, such as {path}: recovering from before it, as of {}",
                counted(count, "path"),
                time::line(burst.before())
            ));
        }
    }
    result
}

impl Burst {
    /// Whether it has harmed a searched path that is this one, or a folder above it.
    fn concerns(&self, path: &[u8]) -> bool {
        iter::once(path).chain(folders_above(path)).any(|path| {
            self.searched
                .binary_search_by(|it| it.as_bytes().cmp(path))
                .is_ok()
        })
    }
}
