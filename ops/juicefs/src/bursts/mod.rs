//! Bursts of destructive changes in a volume: what one command or program has deleted, overwritten, renamed or changed the permissions of.
//!
//! The log does not say which process made a change. Changes belong together if they follow each other closely and look alike.
//!
//! | module | contents |
//! |---|---|
//! | `read` | which keys are read |
//! | `collector` | reduces their versions to an `activity`: the lifetimes of names, and the edits of files |
//! | `changes` | the losses and additions in that; `places` has their paths, and `naming` the names that ordinary work uses |
//! | `groups` | the losses that belong together |
//! | `detect` | ranks the groups, and describes each as a [`Burst`] |
//! | `start` | whether a burst may have begun before the search |
//! | `choice` | the burst that is taken for the accident |
//! | `deletions` | the same among deletions only, for `diff --deleted` |
//! | `own_losses` | the burst of each path that was lost at another time |
//! | `histogram` | the changes over time |
//!
//! Only `read`, `choice` and `deletions` do I/O.

mod activity;
mod burst;
mod changes;
mod choice;
mod collector;
mod deletions;
mod detect;
mod groups;
mod histogram;
mod naming;
mod own_losses;
pub(crate) mod places;
mod read;
mod start;
#[cfg(test)]
mod tests;

use pitr_failure::{Code, Failure};
use pitr_volume::path::VolumePath;

pub use self::burst::{Amount, Burst, Counts, Part, Removal};
use self::changes::Changes;
pub use self::choice::{Choice, choose, choose_matching, require_no_gap};
pub use self::deletions::{Deletions, find_deletions};
pub use self::histogram::{Bar, histogram};
pub(crate) use self::own_losses::{OwnLosses, own_losses};
pub use self::start::{Earlier, Start};
use crate::diff::Differences;
use crate::model::lookup::LastLink;
use crate::model::tree::Tree;

/// The newest renames of a searched folder whose contents are counted.
const MAX_COUNTED_RENAMES: usize = 10;
/// In a longer list, symbolic links and renamed folders are not looked for.
const MAX_TRACED_PATHS: usize = 1_000;

/// Returns the bursts at and below stored paths, in the time of the log. The most likely accident is first, and the least likely ones are
/// omitted if there are very many. Call it within [`while_read`](pitr_queries::PastData::while_read).
pub async fn find(
    log: &Differences,
    volume: &str,
    paths: &[VolumePath],
) -> Result<Vec<Burst>, Failure> {
    let period = log.moments();
    let activity = read::activity(log.data(), volume, paths, period).await?;
    let mut changes = Changes::of(&activity, paths);
    for (loss, at, renamed) in changes.renames_of_searched_folders(MAX_COUNTED_RENAMES) {
        let (tree, mut names) = (Tree::new(log.data(), volume, at.prev()), 0);
        for path in paths {
            if places::contains(renamed.as_bytes(), path.as_bytes()) {
                names += tree.count(path).await?;
            }
        }
        changes.losses[loss].names = names;
    }
    Ok(detect::bursts(&changes, period))
}

/// Returns what typed paths stood for in the time of the log, and notes for the user. Fails if none of them existed. Call it like [`find`].
pub async fn stored_paths(
    log: &Differences,
    volume: &str,
    typed: &[VolumePath],
) -> Result<(Vec<VolumePath>, Vec<String>), Failure> {
    let [from, to] = log.moments();
    let tree = Tree::new(log.data(), volume, from);
    let (mut paths, mut notes, mut not_found) = (Vec::new(), Vec::new(), None);
    for path in typed {
        if typed.len() > MAX_TRACED_PATHS && path.as_bytes().is_ascii() {
            paths.push(path.clone());
            continue;
        }
        // The advice for a missing path takes long, and only one is shown.
        if not_found.is_some()
            && tree
                .search(path, LastLink::Keep, to)
                .await?
                .found
                .is_empty()
        {
            continue;
        }
        // Both a symbolic link and its target may have been lost.
        for last in [LastLink::Keep, LastLink::Follow] {
            match tree.stored_paths(path, last, to).await {
                Ok((found, more)) => {
                    let is_plain = more.is_empty();
                    paths.extend(found);
                    notes.extend(more);
                    if is_plain {
                        break;
                    }
                }
                Err(failure) if failure.code == Code::KeyNotInLog => {
                    not_found.get_or_insert(failure);
                    break;
                }
                Err(failure) => return Err(failure),
            }
        }
    }
    if let Some(failure) = not_found.filter(|_| paths.is_empty()) {
        return Err(failure);
    }
    paths.sort();
    paths.dedup();
    notes.sort();
    notes.dedup();
    Ok((paths, notes))
}
