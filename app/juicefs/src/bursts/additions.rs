//! Decides which new files a group of losses has added. An undo moves them aside, so a file needs more evidence than its time.

use std::collections::{HashMap, HashSet};

use pitr_format::Ts;
use pitr_volume::keys::Kind;

use super::activity::{Harm, follows};
use super::changes::{Addition, Changes, Loss, Pattern};
use super::groups::folder_of;
use super::naming;
use super::places::{are_related, contains};

/// What a program adds besides the substitutes of the files that it destroys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Habit {
    /// Ransom notes at most.
    Notes,
    /// The files that `rsync` receives, and their folders.
    Syncs,
    /// Any files: it synchronizes folders in another way, or gives its copies unrelated names.
    Copies,
}

/// Returns additions that were made after `complete_since`, and from the first to the last time of the group or without a pause next to them.
pub(super) fn of_group(
    changes: &Changes<'_>,
    group: &[usize],
    complete_since: Ts,
    [first, last]: [Ts; 2],
) -> Vec<Addition> {
    let (activity, all) = (changes.activity, &changes.additions);
    let losses: Vec<_> = group.iter().map(|loss| &changes.losses[*loss]).collect();
    if losses.iter().all(|loss| loss.harm == Harm::Permissions) {
        return Vec::new();
    }
    let folder = folder_of(changes, group);
    let substitutes: HashSet<_> = losses.iter().filter_map(|loss| loss.substitute).collect();
    let is_possible = |addition: &Addition| {
        !substitutes.contains(&addition.link)
            && are_related(folder, changes.folder(addition.place))
            && (changes.is_lasting(addition, last) || changes.is_synced(addition.link))
    };
    let (earlier, later) = all.split_at(all.partition_point(|addition| addition.at < first));
    let during: Vec<_> = later
        .iter()
        .take_while(|addition| follows(last, addition.at))
        .filter(|addition| is_possible(addition))
        .collect();
    let habit = habit(changes, &losses, &during);

    let mut folders_with_name = HashMap::<&[u8], usize>::new();
    for addition in &during {
        *folders_with_name
            .entry(activity.name(addition.link))
            .or_default() += 1;
    }
    let belongs = |addition: &Addition| {
        let (name, kind) = (
            activity.name(addition.link),
            activity.links[addition.link].kind,
        );
        let is_inside = contains(folder, changes.folder(addition.place));
        let is_everywhere = || folders_with_name.get(name).is_some_and(|count| *count > 1);
        is_possible(addition)
            && match habit {
                Habit::Syncs => kind != Kind::File || changes.is_synced(addition.link),
                Habit::Copies if is_inside => true,
                _ => {
                    kind == Kind::File
                        && (naming::is_ransom_note(name) || (is_inside && is_everywhere()))
                }
            }
    };

    let (mut found, mut reached) = (Vec::new(), first);
    for addition in earlier.iter().rev() {
        if addition.at <= complete_since
            || !follows(activity.time_of_addition(addition.link)[1], reached)
        {
            break;
        }
        if belongs(addition) {
            found.push(*addition);
            reached = addition.at;
        }
    }
    // Without a pause since the lost files were written, these were probably written with them.
    if follows(complete_since, reached) {
        found.retain(|addition| changes.is_synced(addition.link));
    }
    reached = last;
    for addition in later {
        if !follows(reached, addition.at) {
            break;
        }
        if belongs(addition) {
            found.push(*addition);
            reached = reached.max(activity.time_of_addition(addition.link)[1]);
        }
    }
    found
}

fn habit(changes: &Changes<'_>, losses: &[&Loss], during: &[&Addition]) -> Habit {
    let has = |pattern: Pattern| losses.iter().any(|loss| loss.pattern == pattern);
    let is_synced = |addition: &&Addition| changes.is_synced(addition.link);
    if has(Pattern::Synced) || (has(Pattern::Deleted) && during.iter().any(is_synced)) {
        return Habit::Syncs;
    }
    if has(Pattern::Deleted) && (has(Pattern::Replaced) || has(Pattern::Rewritten)) {
        return Habit::Copies;
    }
    let deleted: Vec<_> = losses
        .iter()
        .filter(|loss| loss.pattern == Pattern::Deleted && loss.substitute.is_none())
        .map(|loss| changes.link(loss).folder)
        .collect();
    let folders: HashSet<_> = deleted.iter().copied().collect();
    let next_to_them = during
        .iter()
        .filter(|addition| folders.contains(&changes.activity.links[addition.link].folder))
        .count();
    if next_to_them >= 2 && 2 * next_to_them >= deleted.len() {
        Habit::Copies
    } else {
        Habit::Notes
    }
}
