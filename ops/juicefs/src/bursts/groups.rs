//! Decides which losses belong together.
//!
//! 1. The losses of each pattern are cut into runs at every pause.
//! 2. A run continues an earlier one across a pause if both look alike: a slow program, or one that was interrupted.
//! 3. Series of different patterns join if they happen together and have the same files, or are recognized as those of one program.
//! 4. A group is divided where it destroys something that is newer than its start, because no point in time has both.
//!
//! Losses that look like ordinary work take no part in that, so they cannot connect others. A group takes those that fit into it, and the
//! rest form groups of their own.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::mem;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time::lag;
use pitr_volume::keys::Kind;

use super::activity::{Harm, PAUSE, follows};
use super::changes::{Changes, Hint, Loss, Pattern};
use super::naming;
use super::places::{are_related, common, contains, top};

/// The longest pause within a burst.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The same if the program can be recognized by a suffix.
const MAX_DISTINCTIVE_PAUSE: Duration = Duration::from_secs(600);
/// A run may continue one of the last series. Those in between are other work, or disturbed by it.
const MAX_OPEN_SERIES: usize = 3;
/// A run of this size is no single action of a person.
const LARGE_RUN: usize = 20;

/// Positions in [`Changes::losses`], ascending. It is never empty.
pub(super) type Group = Vec<usize>;

pub(super) fn groups(changes: &Changes<'_>) -> Vec<Group> {
    let losses = &changes.losses;
    let counted = (0..losses.len()).filter(|loss| losses[*loss].names > 0);
    let (unexplained, ordinary): (Vec<_>, Vec<_>) =
        counted.partition(|loss| losses[*loss].hint == Hint::None);

    let mut groups = Vec::<Group>::new();
    for group in cluster(changes, &unexplained) {
        groups.extend(divide_forward(losses, &group));
    }
    groups.sort_by_key(|group| Reverse(group.len()));
    let mut is_taken = vec![false; losses.len()];
    for group in &mut groups {
        absorb(changes, group, &ordinary, &mut is_taken);
    }

    let (usual, temporary): (Vec<_>, Vec<_>) = ordinary
        .into_iter()
        .filter(|loss| !is_taken[*loss])
        .partition(|loss| losses[*loss].hint == Hint::Usual);
    for alike in [usual, temporary] {
        for group in cluster(changes, &alike) {
            groups.extend(divide_backward(losses, &group));
        }
    }
    groups
}

/// The deepest folder that contains the losses.
pub(super) fn folder_of<'c>(changes: &'c Changes<'_>, losses: &[usize]) -> &'c [u8] {
    losses
        .iter()
        .map(|loss| changes.folder(changes.losses[*loss].place))
        .reduce(common)
        .unwrap_or_default()
}

/// The times between the consecutive losses of a group, ascending.
pub(super) fn intervals(losses: &[Loss], group: &[usize]) -> Vec<Duration> {
    let mut intervals: Vec<_> = group
        .windows(2)
        .map(|pair| lag(losses[pair[1]].at, losses[pair[0]].at))
        .collect();
    intervals.sort_unstable();
    intervals
}

/// Losses of one pattern without a pause.
struct Run<'c> {
    losses: Group,
    /// Their number without folders, which a program handles in passing; at least 1.
    size: usize,
    folder: &'c [u8],
    /// Its first commit, its last loss, and its last commit.
    start: Ts,
    end: Ts,
    ended: Ts,
    company: Company,
}

/// What else happened often in the time and place of a run. A program has the same company throughout.
#[derive(PartialEq, Eq)]
struct Company {
    /// By [`Pattern::family`].
    patterns: [bool; Pattern::FAMILIES],
    has_additions: bool,
}

/// Runs of one pattern.
struct Series<'c> {
    pattern: Pattern,
    losses: Group,
    folder: &'c [u8],
    start: Ts,
    /// The last run, without its losses.
    last: Run<'c>,
    longest_pause: Duration,
}

/// Steps 1 to 3.
fn cluster(changes: &Changes<'_>, all: &[usize]) -> Vec<Group> {
    let losses = &changes.losses;
    let mut by_pattern = all.to_vec();
    by_pattern.sort_by_key(|loss| losses[*loss].pattern);
    let mut series = Vec::new();
    for alike in by_pattern.chunk_by(|a, b| losses[*a].pattern == losses[*b].pattern) {
        let pattern = losses[alike[0]].pattern;
        let mut own = Vec::new();
        for run in alike.chunk_by(|a, b| follows(losses[*a].at, losses[*b].began)) {
            let (kept, strays) = separate_strays(changes, run);
            append(changes, &mut own, pattern, Run::of(changes, kept, all));
            for stray in strays {
                series.push(Series::of(pattern, Run::of(changes, vec![stray], &[])));
            }
        }
        series.append(&mut own);
    }
    join(changes, series)
}

/// A program that walks a tree does not leave it for a file or two elsewhere. Returns the run without those, and those.
fn separate_strays(changes: &Changes<'_>, run: &[usize]) -> (Group, Vec<usize>) {
    let top_of = |loss: usize| top(changes.folder(changes.losses[loss].place));
    let (first, last) = (run[0], run[run.len() - 1]);
    if top_of(first) == top_of(last) && !changes.losses[first].pattern.is_distinctive() {
        let (kept, strays): (Vec<_>, Vec<_>) = run
            .iter()
            .copied()
            .partition(|loss| top_of(*loss) == top_of(first));
        if strays.len() <= (kept.len() / 20).max(2) && strays.len() * 4 <= kept.len() {
            return (kept, strays);
        }
    }
    (run.to_vec(), Vec::new())
}

impl<'c> Run<'c> {
    /// `all`: the losses among which its company is.
    fn of(changes: &'c Changes<'_>, losses: Group, all: &[usize]) -> Self {
        let (mut start, mut end, mut ended) = (Ts::MAX, Ts::ZERO, Ts::ZERO);
        for loss in losses.iter().map(|loss| &changes.losses[*loss]) {
            (start, end, ended) = (start.min(loss.began), loss.at, ended.max(loss.ended));
        }
        let folder = folder_of(changes, &losses);
        let is_nearby = |place: usize| are_related(folder, changes.folder(place));
        let is_file = |loss: &&usize| changes.link(&changes.losses[**loss]).kind != Kind::Folder;
        let size = losses.iter().filter(is_file).count().max(1);
        let often = size.div_ceil(4);

        let mut counts = [0; Pattern::FAMILIES];
        let first_loss = all.partition_point(|loss| !follows(changes.losses[*loss].at, start));
        for loss in all[first_loss..]
            .iter()
            .map(|loss| &changes.losses[*loss])
            .take_while(|loss| follows(end, loss.at))
        {
            counts[loss.pattern.family()] += usize::from(is_nearby(loss.place));
        }
        let first_addition = changes
            .additions
            .partition_point(|it| !follows(it.at, start));
        let has_additions = changes.additions[first_addition..]
            .iter()
            .take_while(|addition| follows(end, addition.at))
            .filter(|addition| is_nearby(addition.place) && changes.is_lasting(addition, end))
            // The program itself adds these at irregular times.
            .filter(|addition| {
                !changes.is_synced(addition.link)
                    && !naming::is_ransom_note(changes.activity.name(addition.link))
            })
            .nth(often - 1)
            .is_some();
        Run {
            losses,
            size,
            folder,
            start,
            end,
            ended,
            company: Company {
                patterns: counts.map(|count| count >= often),
                has_additions,
            },
        }
    }
}

/// Adds a run to the series that it continues, or as a new one.
fn append<'c>(changes: &Changes<'_>, all: &mut Vec<Series<'c>>, pattern: Pattern, run: Run<'c>) {
    let mut continued = None;
    for (position, series) in all.iter().enumerate().rev().take(MAX_OPEN_SERIES) {
        if series.is_continued_by(changes, &run) {
            continued = Some(position);
            break;
        }
        // The work before and after an accident must not enclose it.
        if are_related(series.folder, run.folder) && series.losses.len() >= 3 * run.losses.len() {
            break;
        }
    }
    let Some(position) = continued else {
        all.push(Series::of(pattern, run));
        return;
    };
    let between = all.split_off(position + 1);
    let mut series = all.remove(position);
    for other in between {
        if are_related(other.folder, run.folder) {
            series.folder = common(series.folder, other.folder);
            series.losses.extend(other.losses);
        } else {
            all.push(other);
        }
    }
    series.push(run);
    all.push(series);
}

impl<'c> Series<'c> {
    fn of(pattern: Pattern, mut run: Run<'c>) -> Self {
        Series {
            pattern,
            losses: mem::take(&mut run.losses),
            folder: run.folder,
            start: run.start,
            last: run,
            longest_pause: Duration::ZERO,
        }
    }

    fn push(&mut self, mut run: Run<'c>) {
        self.longest_pause = self.longest_pause.max(lag(run.start, self.last.end));
        self.losses.append(&mut run.losses);
        self.folder = common(self.folder, run.folder);
        self.last = run;
    }

    fn is_continued_by(&self, changes: &Changes<'_>, next: &Run<'_>) -> bool {
        let idle = lag(next.start, self.last.ended);
        if self.pattern.is_distinctive() {
            return idle <= MAX_DISTINCTIVE_PAUSE;
        }
        if idle > MAX_PAUSE || self.last.company != next.company {
            return false;
        }
        let (smaller, larger) = (next.size.min(self.last.size), next.size.max(self.last.size));
        let is_alike = 3 * smaller >= larger
            || smaller >= LARGE_RUN
            || (smaller >= 3 && LARGE_RUN * smaller >= larger);
        let pause = lag(next.start, self.last.end);
        let has_paused_before = pause * 2 <= self.longest_pause * 3;
        if !are_related(self.last.folder, next.folder) {
            return is_alike && has_paused_before && pause * 3 >= self.longest_pause * 2;
        }
        // `rm -rf` ends with the folders that it has emptied.
        let removes_folder = |loss: &usize| {
            let loss = &changes.losses[*loss];
            (loss.harm, changes.link(loss).kind) == (Harm::Deleted, Kind::Folder)
                && contains(changes.folder(loss.place), self.last.folder)
        };
        is_alike
            || (has_paused_before && next.size <= self.losses.len())
            || (next.size < self.last.size && next.losses.iter().any(removes_folder))
    }

    /// Whether one program has made both. They overlap, or follow each other without a pause.
    fn belongs_with(&self, changes: &Changes<'_>, other: &Self) -> bool {
        let (small, large) = if self.losses.len() <= other.losses.len() {
            (self, other)
        } else {
            (other, self)
        };
        if self.pattern == other.pattern || !are_related(self.folder, other.folder) {
            return false;
        }
        for (earlier, later) in [(small, large), (large, small)] {
            let deletes = matches!(later.pattern, Pattern::Deleted | Pattern::Converted(_));
            if deletes && earlier.last.end < later.start {
                return earlier.leads_to(changes, later);
            }
        }
        if small.begins_with_file_of(changes, large) {
            return true;
        }
        // Work that went on before and after.
        if !follows(small.start, large.start) && !follows(large.last.end, small.last.end) {
            return false;
        }
        // A synchronization deletes and replaces, in any proportion.
        let is_synchronization = |one: Pattern, other: Pattern| {
            one == Pattern::Synced && matches!(other, Pattern::Deleted | Pattern::Permissions)
        };
        is_synchronization(small.pattern, large.pattern)
            || is_synchronization(large.pattern, small.pattern)
            || (2 * small.losses.len() >= large.losses.len() && small.shares_cause(changes, large))
    }

    /// Whether these changes belong to the deletions that follow them. Otherwise they are the last work on those files, and must survive.
    fn leads_to(&self, changes: &Changes<'_>, deletions: &Self) -> bool {
        let is_mass = self.losses.len() >= 3 && 2 * self.losses.len() >= deletions.losses.len();
        match (self.pattern, deletions.pattern) {
            (Pattern::Permissions, _) => false,
            (Pattern::Synced, Pattern::Deleted) => true,
            _ => is_mass && self.shares_cause(changes, deletions),
        }
    }

    /// Whether more than the time connects two series: only their suffixes differ, or they have mostly the same files. Other changes may
    /// be valid work, which an undo would take away.
    fn shares_cause(&self, changes: &Changes<'_>, other: &Self) -> bool {
        if self.pattern.family() == other.pattern.family() {
            return true;
        }
        let inodes = |loss: &usize| {
            let loss = &changes.losses[*loss];
            [loss.link, loss.substitute.unwrap_or(loss.link)]
                .map(|link| changes.activity.links[link].inode)
        };
        let own: HashSet<_> = self.losses.iter().flat_map(inodes).collect();
        let shared = (other.losses.iter())
            .filter(|loss| inodes(loss).iter().any(|inode| own.contains(inode)))
            .count();
        2 * shared > self.losses.len().min(other.losses.len())
    }

    /// Whether the other series has harmed the first file of this one at the same time, and is not merely its next user.
    fn begins_with_file_of(&self, changes: &Changes<'_>, other: &Self) -> bool {
        let first = &changes.losses[self.losses[0]];
        let candidates = if self.start < other.start {
            &other.losses[..1]
        } else {
            &other.losses[..]
        };
        let earlier =
            candidates.partition_point(|it| !follows(changes.losses[*it].ended, first.at));
        candidates[earlier..]
            .iter()
            .map(|loss| &changes.losses[*loss])
            .take_while(|loss| follows(first.ended, loss.at))
            .any(|loss| changes.link(loss).inode == changes.link(first).inode)
    }
}

/// Step 3.
fn join(changes: &Changes<'_>, mut all: Vec<Series<'_>>) -> Vec<Group> {
    for series in &mut all {
        series.losses.sort_unstable();
    }
    all.sort_by_key(|series| series.start);
    // Each series points to an earlier one of its group, and the first one to itself.
    let mut leaders: Vec<_> = (0..all.len()).collect();
    let leader_of = |leaders: &[usize], mut series: usize| {
        while leaders[series] != series {
            series = leaders[series];
        }
        series
    };
    let mut running = Vec::<usize>::new();
    for (position, series) in all.iter().enumerate() {
        running.retain(|other| follows(all[*other].last.end, series.start));
        for other in &running {
            if series.belongs_with(changes, &all[*other]) {
                let [one, other] = [position, *other].map(|it| leader_of(&leaders, it));
                leaders[one.max(other)] = one.min(other);
            }
        }
        running.push(position);
    }
    let mut groups = vec![Group::new(); all.len()];
    for (position, series) in all.into_iter().enumerate() {
        groups[leader_of(&leaders, position)].extend(series.losses);
    }
    groups.retain(|group| !group.is_empty());
    for group in &mut groups {
        group.sort_unstable();
    }
    groups
}

/// Step 4. Each loss joins the earliest part that began after its file existed, so the first part begins with the first loss.
fn divide_forward(losses: &[Loss], group: &[usize]) -> Vec<Group> {
    let mut parts = Vec::<Group>::new();
    for loss in group {
        let too_early = parts.partition_point(|part| losses[part[0]].at <= losses[*loss].born);
        match parts.get_mut(too_early) {
            Some(part) => part.push(*loss),
            None => parts.push(vec![*loss]),
        }
    }
    parts
}

/// Step 4 for files that are all new. Each part reaches back until one of its files did not exist yet.
fn divide_backward(losses: &[Loss], group: &[usize]) -> Vec<Group> {
    let (mut parts, mut born) = (Vec::<Group>::new(), Ts::ZERO);
    for loss in group.iter().rev() {
        match parts.last_mut() {
            Some(part) if losses[*loss].at > born => {
                part.push(*loss);
                born = born.max(losses[*loss].born);
            }
            _ => {
                parts.push(vec![*loss]);
                born = losses[*loss].born;
            }
        }
    }
    for part in &mut parts {
        part.reverse();
    }
    parts
}

/// Adds the ordinary losses that a group has caused: an accident also hits logs, temporary files and new ones.
fn absorb(changes: &Changes<'_>, group: &mut Group, ordinary: &[usize], is_taken: &mut [bool]) {
    let (activity, losses) = (changes.activity, &changes.losses);
    let mut patterns: Vec<_> = group.iter().map(|loss| losses[*loss].pattern).collect();
    patterns.sort_unstable();
    patterns.dedup();
    let folder = folder_of(changes, group);
    // A slow program reaches further, but not one that was only interrupted.
    let intervals = intervals(losses, group);
    let usual_interval = intervals.get(intervals.len() * 3 / 4).copied();
    let reach = PAUSE.max(usual_interval.unwrap_or_default() * 2);

    // `distance`: from the nearest loss of the group.
    let fits = |loss: &Loss, distance: Duration| {
        let (own, is_fresh) = (changes.folder(loss.place), loss.is_fresh_at(loss.at));
        let is_near = distance <= PAUSE || (loss.hint == Hint::Usual && !is_fresh);
        if !patterns.contains(&loss.pattern) || !are_related(folder, own) {
            return false;
        }
        let is_folder_removed = || {
            let link = changes.link(loss);
            let mut names = activity.links_until(link.folder, Ts::MAX);
            let removed = names
                .next()
                .is_some_and(|it| activity.links[it].has_ended());
            removed || link.kind == Kind::Folder
        };
        match loss.pattern {
            pattern if pattern.is_distinctive() => true,
            _ if !is_near => false,
            Pattern::Deleted if is_folder_removed() => true,
            Pattern::Deleted => {
                contains(folder, own) && !(is_fresh && loss.hint == Hint::Temporary)
            }
            _ => contains(folder, own) || (is_fresh && loss.hint == Hint::Usual),
        }
    };
    let (mut first, mut last) = (losses[group[0]].at, losses[group[group.len() - 1]].at);
    let mut born = group
        .iter()
        .map(|loss| losses[*loss].born)
        .fold(Ts::ZERO, Ts::max);
    let (earlier, later) = ordinary.split_at(ordinary.partition_point(|it| losses[*it].at < first));
    for position in later {
        let loss = &losses[*position];
        if lag(loss.at, last) > reach {
            break;
        }
        if !is_taken[*position] && loss.born < first && fits(loss, lag(loss.at, last)) {
            (last, is_taken[*position]) = (last.max(loss.at), true);
            group.push(*position);
            if loss.hint == Hint::Usual {
                born = born.max(loss.born);
            }
        }
    }
    for position in earlier.iter().rev() {
        let loss = &losses[*position];
        if lag(first, loss.at) > reach || loss.at <= born {
            break;
        }
        if !is_taken[*position] && fits(loss, lag(first, loss.at)) {
            (first, born, is_taken[*position]) = (loss.at, born.max(loss.born), true);
            group.push(*position);
        }
    }
    group.sort_unstable();
}
