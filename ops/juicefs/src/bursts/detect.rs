//! Ranks the groups of losses by how much they look like an accident, and describes each as a burst.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time::lag;
use pitr_volume::keys::Kind;
use pitr_volume::path::{self, VolumePath};

use super::activity::{Harm, follows};
use super::burst::{Burst, Counts, Part, Removal};
use super::changes::{Changes, Hint, Loss};
use super::groups::{self, MAX_PAUSE};
use super::places::Level;

/// The bursts that are described.
const MAX_BURSTS: usize = 1_000;
const MAX_EXAMPLES: usize = 3;
/// The pauses of a burst at which a division is offered.
const MAX_DIVISIONS: usize = 3;
/// Fewer names are the work of a person.
const MIN_MASS: u64 = 3;
/// The same for names that change regularly anyway.
const MIN_USUAL_MASS: u64 = 5;
/// A program that removes its own files does so within this time.
const MAX_CLEANUP_AGE: Duration = Duration::from_secs(600);
/// From this age on, all files weigh the same.
const FULL_WEIGHT_AGE: Duration = Duration::from_secs(24 * 3600);
/// PD advances the physical part of its timestamps every 50 ms.
const TSO_PRECISION: Duration = Duration::from_millis(100);

/// In ascending order of suspicion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Temporary,
    Usual,
    /// It would be one of the following in a folder with another name.
    InTemporaryFolder,
    /// One or two names.
    Single,
    /// Many files, of which some were written just before.
    Cleanup,
    Mass,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    class: Class,
    weight: u64,
    /// Of equal ones, the newest is meant.
    at: Ts,
}

/// Returns the bursts of a period, the most suspicious first.
pub(super) fn bursts(changes: &Changes<'_>, period: [Ts; 2]) -> Vec<Burst> {
    let mut groups: Vec<_> = groups::groups(changes)
        .into_iter()
        .map(|group| (rank(changes, &losses_of(changes, &group)), group))
        .collect();
    groups.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
    groups
        .iter()
        .take(MAX_BURSTS)
        .map(|(rank, group)| {
            let mut burst = describe(changes, group, rank.class, period);
            let part = |losses: &[usize]| {
                let part = describe(changes, losses, rank.class, period);
                Part {
                    period: [part.before(), part.last],
                    counts: part.counts,
                }
            };
            if !burst.is_routine {
                for position in doubtful_pauses(changes, group) {
                    let (earlier, later) = group.split_at(position);
                    burst.divisions.push([part(earlier), part(later)]);
                }
            }
            burst
        })
        .collect()
}

/// The positions in a group of the losses after a pause, where joining was a guess. The longest pause is first.
fn doubtful_pauses(changes: &Changes<'_>, group: &[usize]) -> Vec<usize> {
    let losses = losses_of(changes, group);
    let (mut pauses, mut ended) = (Vec::new(), losses[0].ended);
    for (position, loss) in losses.iter().enumerate().skip(1) {
        if !follows(ended, loss.began) {
            pauses.push((lag(loss.began, ended), position));
        }
        ended = ended.max(loss.ended);
    }
    if pauses.is_empty() {
        return Vec::new();
    }
    pauses.sort_unstable_by_key(|pause| Reverse(*pause));
    let intervals = groups::intervals(&changes.losses, group);
    let usual = intervals[(intervals.len() - 1) / 2];
    let unusual = pauses.partition_point(|(pause, _)| *pause > usual * 2);
    // A steady pace is evidence of one program only together with its suffix.
    let has_suffix = losses.iter().any(|loss| loss.pattern.is_distinctive());
    pauses.truncate(unusual.clamp(usize::from(!has_suffix), MAX_DIVISIONS));
    pauses.into_iter().map(|(_, position)| position).collect()
}

/// See [`Burst::searched`].
fn searched_paths(changes: &Changes<'_>, losses: &[&Loss]) -> Vec<VolumePath> {
    let (mut paths, mut seen) = (Vec::new(), HashSet::new());
    for loss in losses {
        if loss.level != Level::Below {
            paths.push(changes.path(loss));
        } else if seen.insert(loss.place) {
            paths.extend(changes.places.searched_path_of(loss.place));
        }
    }
    paths.sort();
    paths.dedup();
    paths
}

fn losses_of<'c>(changes: &'c Changes<'_>, group: &[usize]) -> Vec<&'c Loss> {
    group.iter().map(|loss| &changes.losses[*loss]).collect()
}

/// The first loss of each name. A file that was renamed and overwritten is one name, and two hard links that were deleted are two.
fn distinct<'c>(changes: &Changes<'_>, losses: &[&'c Loss]) -> Vec<&'c Loss> {
    let mut seen = HashSet::new();
    let mut first = losses.to_vec();
    first.retain(|loss| seen.insert(changes.link(loss).inode) || loss.harm == Harm::Deleted);
    first
}

fn removal(losses: &[&Loss]) -> Option<Removal> {
    let mut own = losses.iter().filter(|loss| loss.level != Level::Below);
    own.find_map(|loss| match loss.harm {
        Harm::Deleted => Some(Removal::Deleted),
        Harm::Renamed => Some(Removal::Renamed),
        Harm::Overwritten => loss.substitute.map(|_| Removal::Renamed),
        Harm::Truncated | Harm::Permissions => None,
    })
}

fn rank(changes: &Changes<'_>, losses: &[&Loss]) -> Rank {
    let (at, distinct) = (losses[0].at, distinct(changes, losses));
    let names: u64 = distinct.iter().map(|loss| loss.names).sum();
    let hint = losses.iter().map(|loss| loss.hint).min();
    let fresh = distinct
        .iter()
        .filter(|loss| loss.hint != Hint::Temporary && loss.is_fresh_at(at));
    let is_cleanup = fresh.count() >= 2
        && losses
            .iter()
            .all(|loss| lag(loss.at, loss.born) <= MAX_CLEANUP_AGE);
    // What the user has named is no ordinary work.
    let is_named = losses.iter().any(|loss| loss.level != Level::Below);
    let by_folder = || losses.iter().filter(|loss| loss.is_temporary_by_folder);
    let needs_folder = by_folder().any(|loss| !loss.is_fresh_at(loss.at))
        || by_folder().count() as u64 >= MIN_USUAL_MASS;
    let class = match hint {
        _ if names >= MIN_MASS && removal(losses).is_some() => Class::Mass,
        _ if names < MIN_MASS && is_named => Class::Single,
        Some(Hint::Temporary) if needs_folder => Class::InTemporaryFolder,
        Some(Hint::Temporary) => Class::Temporary,
        Some(Hint::Usual) if names < MIN_USUAL_MASS => Class::Usual,
        _ if names < MIN_MASS => Class::Single,
        _ if is_cleanup => Class::Cleanup,
        _ => Class::Mass,
    };
    let weight = if class >= Class::Cleanup {
        distinct.iter().map(|loss| weight(loss)).sum()
    } else {
        let has_deleted = losses.iter().any(|loss| loss.harm == Harm::Deleted);
        let harms_contents = losses.iter().any(|loss| loss.harm != Harm::Permissions);
        names * (u64::from(has_deleted) * MIN_USUAL_MASS + u64::from(harms_contents) + 1)
    };
    Rank { class, weight, at }
}

/// What has existed for long is less likely to be meant to go.
fn weight(loss: &Loss) -> u64 {
    let age = lag(loss.at, loss.born).min(FULL_WEIGHT_AGE) + Duration::from_secs(1);
    let factor = if loss.harm == Harm::Permissions { 1 } else { 2 };
    u64::try_from(age.as_millis().isqrt()).unwrap_or_default() * factor * loss.names
}

fn describe(changes: &Changes<'_>, group: &[usize], class: Class, [from, to]: [Ts; 2]) -> Burst {
    let (activity, losses) = (changes.activity, losses_of(changes, group));
    let times: Vec<_> = losses.iter().map(|loss| loss.at).collect();
    let (first_loss, last_loss) = (times[0], times[times.len() - 1]);
    // No substitute may move the start to a time at which a lost file was not complete.
    let complete_since = losses
        .iter()
        .map(|loss| {
            if loss.saved < first_loss {
                loss.saved
            } else {
                loss.born
            }
        })
        .fold(Ts::ZERO, Ts::max);
    let earliest = complete_since.max(from).next();

    let (mut counts, mut inodes, mut added) = (Counts::default(), Vec::new(), Vec::new());
    let (mut first, mut last) = (first_loss, last_loss);
    for loss in &losses {
        counts.of_harm(loss.harm).add_file(loss.bytes);
        inodes.push(changes.link(loss).inode);
        last = last.max(loss.ended);
        if loss.began >= earliest {
            first = first.min(loss.began);
        }
        // A file that replaced another one has changed its path, however old it is.
        match loss.substitute {
            Some(link) if loss.harm == Harm::Overwritten => inodes.push(activity.links[link].inode),
            Some(link) if activity.links[link].from >= earliest => {
                first = first.min(activity.links[link].from);
                added.push(link);
            }
            _ => {}
        }
    }
    let is_routine = class <= Class::InTemporaryFolder;
    let folder = groups::folder_of(changes, group);
    for link in added {
        let inode = activity.links[link].inode;
        counts.added.add_file(activity.file(inode).bytes);
        inodes.push(inode);
    }
    inodes.sort_unstable();
    inodes.dedup();
    // A program may take several steps with its last file, of which only the first destroys something older than the burst.
    let later = changes.losses[group[group.len() - 1]..].iter();
    for loss in later.take_while(|loss| follows(last_loss, loss.at)) {
        if inodes.binary_search(&changes.link(loss).inode).is_ok() {
            last = last.max(loss.ended);
        }
    }

    let distinct = distinct(changes, &losses);
    let longest_pause = groups::intervals(&changes.losses, group)
        .pop()
        .unwrap_or_default();
    let is_in_step = |earlier, later| lag(later, earlier) <= longest_pause * 2 + TSO_PRECISION;
    let oldest = losses.iter().map(|loss| loss.born).fold(Ts::MAX, Ts::min);
    let may_begin_before = lag(first, from) <= MAX_PAUSE && oldest <= from;
    let removal = removal(&losses);
    let is_gone = removal.is_some() && losses.iter().any(|loss| is_whole_path(changes, loss));
    Burst {
        first,
        last,
        losses: [first_loss, last_loss],
        folder: VolumePath::of_names(&path::split(folder)),
        counts,
        names: distinct.iter().map(|loss| loss.names).sum(),
        examples: distinct
            .iter()
            .take(MAX_EXAMPLES)
            .map(|loss| changes.path(loss))
            .collect(),
        is_routine,
        removal,
        may_begin_before,
        was_in_progress: may_begin_before && is_in_step(from, first),
        may_continue: !is_gone && losses.len() > 1 && is_in_step(last, to),
        divisions: Vec::new(),
        searched: searched_paths(changes, &losses),
        is_temporary: class == Class::Temporary,
        is_routine_by_folder: class == Class::InTemporaryFolder,
        earlier_copy: losses.iter().filter_map(|loss| loss.earlier_copy).min(),
        inodes,
        times,
        harm: losses[losses.len() / 2].harm,
        oldest,
        longest_pause,
    }
}

/// Whether a loss leaves nothing of a searched folder.
fn is_whole_path(changes: &Changes<'_>, loss: &Loss) -> bool {
    loss.level != Level::Below
        && loss.harm != Harm::Permissions
        && changes.link(loss).kind == Kind::Folder
}
