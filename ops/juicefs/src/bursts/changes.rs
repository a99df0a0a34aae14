//! The losses and additions at and below the searched paths, each with what it suggests about its cause.

use std::collections::HashMap;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time::lag;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;

use super::activity::{Activity, Edit, Harm, Link, follows};
use super::collector::REPEATED_SAVES;
use super::naming;
use super::places::{Level, Places};

/// An older file is not temporary, whatever its name, and not the copy of one that is deleted now.
const MAX_TEMPORARY_AGE: Duration = Duration::from_secs(3600);
/// A change that takes back another one is that of an undo if the undo's folder changed within this time.
const MAX_UNDO_SILENCE: Duration = Duration::from_secs(600);
/// Names after that of a deleted file among which its copy is searched.
const MAX_DERIVED_NAMES: usize = 32;
/// A suffix characterizes a program if so many files got it.
const MIN_FILES_WITH_SUFFIX: usize = 3;

/// How a program treats each file. Suffixes are numbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Pattern {
    Deleted,
    /// Overwritten or truncated in place.
    Rewritten,
    /// Another file was renamed onto it.
    Replaced,
    /// The same, as `rsync` does it.
    Synced,
    Renamed,
    Permissions,
    /// Deleted after `NAME` with a suffix was written.
    Converted(u32),
    /// Renamed to `NAME` with a suffix.
    Suffixed(u32),
}

/// How much a loss looks like ordinary work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hint {
    None,
    /// The file was just written, is saved regularly, or is a log. That explains a few losses, but not many at once.
    Usual,
    /// A temporary file, a step of a log rotation, or of an undo.
    Temporary,
}

/// One destructive change.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    /// The commit that destroyed something.
    pub at: Ts,
    /// The first and last commit, with those of the file that took its place.
    pub began: Ts,
    pub ended: Ts,
    /// When the lost state came to exist, and when it was completely written.
    pub born: Ts,
    pub saved: Ts,
    pub bytes: u64,
    /// How many names it stands for. Without any, it is ignored.
    pub names: u64,
    pub link: usize,
    /// The place of its folder, or its own if it is a folder.
    pub place: usize,
    /// The link of the file that took its place.
    pub substitute: Option<usize>,
    /// When a file was created that has its name and a suffix, but is too old to be a clear substitute.
    pub earlier_copy: Option<Ts>,
    pub harm: Harm,
    pub pattern: Pattern,
    pub hint: Hint,
    /// It is a file that only the name of a folder makes [`Hint::Temporary`].
    pub is_temporary_by_folder: bool,
    pub level: Level,
}

/// A name of a new file or folder.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addition {
    /// When it was created, possibly under a temporary name.
    pub at: Ts,
    pub link: usize,
    /// The place of its folder.
    pub place: usize,
}

/// See the module. Both lists are in the order of time.
pub(super) struct Changes<'a> {
    pub activity: &'a Activity,
    pub places: Places,
    pub losses: Vec<Loss>,
    pub additions: Vec<Addition>,
    suffixes: HashMap<&'a [u8], u32>,
    /// When names in our own working folders changed.
    own_times: Vec<Ts>,
}

impl Pattern {
    pub const FAMILIES: usize = 8;

    /// Its number, regardless of the suffix.
    pub fn family(self) -> usize {
        match self {
            Pattern::Deleted => 0,
            Pattern::Rewritten => 1,
            Pattern::Replaced => 2,
            Pattern::Synced => 3,
            Pattern::Renamed => 4,
            Pattern::Permissions => 5,
            Pattern::Converted(_) => 6,
            Pattern::Suffixed(_) => 7,
        }
    }

    /// Whether unrelated work is unlikely to look the same.
    pub fn is_distinctive(self) -> bool {
        matches!(self, Pattern::Converted(_) | Pattern::Suffixed(_))
    }
}

impl Loss {
    /// Whether the file was still being written at a time, or just before.
    pub fn is_fresh_at(&self, at: Ts) -> bool {
        follows(self.saved, at)
    }
}

impl<'a> Changes<'a> {
    pub fn of(activity: &'a Activity, searched: &[VolumePath]) -> Self {
        let mut changes = Changes {
            activity,
            places: Places::new(searched),
            losses: Vec::new(),
            additions: Vec::new(),
            suffixes: HashMap::new(),
            own_times: Vec::new(),
        };
        for (position, link) in activity.links.iter().enumerate() {
            if link.from > activity.start {
                changes.add_beginning(position);
            }
        }
        changes.own_times.sort_unstable();
        for (position, link) in activity.links.iter().enumerate() {
            if link.has_ended() {
                let loss = changes.loss_of_name(position);
                changes.losses.extend(loss);
            }
        }
        for edit in &activity.edits {
            let loss = changes.loss_of_edit(edit);
            changes.losses.extend(loss);
        }
        changes.ignore_earlier_copies();
        changes.ignore_rare_suffixes();
        changes.losses.sort_unstable_by_key(|it| (it.at, it.link));
        changes.additions.sort_unstable_by_key(|it| it.at);
        changes
    }

    /// The path of a place, as bytes.
    pub fn folder(&self, place: usize) -> &[u8] {
        self.places.all[place].path.as_bytes()
    }

    pub fn link(&self, loss: &Loss) -> &'a Link {
        &self.activity.links[loss.link]
    }

    pub fn path(&self, loss: &Loss) -> VolumePath {
        let folder = &self.places.all[loss.place].path;
        if self.link(loss).kind == Kind::Folder {
            folder.clone()
        } else {
            folder.join(self.activity.name(loss.link))
        }
    }

    /// The position, time and path of the newest renames that took a searched folder away. Their [`Loss::names`] have to be counted.
    pub fn renames_of_searched_folders(&self, limit: usize) -> Vec<(usize, Ts, VolumePath)> {
        self.losses
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, loss)| loss.harm == Harm::Renamed && loss.level != Level::Below)
            .filter(|(_, loss)| self.link(loss).kind == Kind::Folder)
            .take(limit)
            .map(|(position, loss)| (position, loss.at, self.path(loss)))
            .collect()
    }

    /// Whether an addition is still there, and does not look like a temporary file.
    pub fn is_lasting(&self, addition: &Addition, until: Ts) -> bool {
        !follows(until, self.activity.links[addition.link].until)
            && !self.places.all[addition.place].is_temporary
            && !naming::is_temporary(self.activity.name(addition.link))
    }

    /// Whether `rsync` has made a link.
    pub fn is_synced(&self, link: usize) -> bool {
        let earlier = self.activity.renamed_from(link);
        earlier.is_some_and(|earlier| naming::is_of_rsync(self.activity.name(earlier)))
    }

    /// The place of the folder of a link, and the level of the link.
    fn locate(&mut self, link: usize, at: Ts) -> Option<(usize, Level)> {
        let activity = self.activity;
        let place = self.places.of(activity, activity.links[link].folder, at)?;
        Some((place, self.places.level(place, activity.name(link))))
    }

    fn is_own(&mut self, link: usize, at: Ts) -> bool {
        self.locate(link, at)
            .is_some_and(|(_, level)| level == Level::Own)
    }

    fn is_during_undo(&self, at: Ts) -> bool {
        let earlier = self.own_times.partition_point(|own| *own < at);
        let last = self.own_times[..earlier].last();
        last.is_some_and(|own| lag(at, *own) <= MAX_UNDO_SILENCE)
    }

    fn add_beginning(&mut self, link: usize) {
        let (activity, from) = (self.activity, self.activity.links[link].from);
        let Some((place, level)) = self.locate(link, from) else {
            return;
        };
        if level == Level::Own {
            self.own_times.push(from);
        }
        if !level.is_searched() {
            return;
        }
        let at = match activity.renamed_from(link) {
            None => from,
            Some(old) if !self.is_own(old, from.prev()) && self.completes_file(old, link) => {
                activity.time_of_addition(link)[0]
            }
            Some(_) => return,
        };
        self.additions.push(Addition { at, link, place });
    }

    /// Whether a rename gives a new file its final name.
    fn completes_file(&mut self, old: usize, new: usize) -> bool {
        let activity = self.activity;
        let Link {
            inode, from, until, ..
        } = activity.links[old];
        let file = activity.file(inode);
        if file.created != from || lag(until, from) > MAX_TEMPORARY_AGE {
            return false;
        }
        let (old_name, new_name) = (activity.name(old), activity.name(new));
        let is_temporary = naming::is_temporary(old_name)
            || self
                .locate(old, until.prev())
                .is_some_and(|(place, _)| self.places.all[place].is_temporary);
        // A file that only gets a suffix was encrypted rather than completed.
        (is_temporary && naming::suffix(old_name, new_name).is_none())
            || (activity.has_replaced(new) && follows(file.saved, until))
    }

    /// A deletion at a time of what a link had since `born`. `None` if it is not searched.
    fn new_loss(&mut self, link: usize, born: Ts, at: Ts) -> Option<Loss> {
        let activity = self.activity;
        let Link { inode, kind, .. } = activity.links[link];
        let (place, level) = if kind == Kind::Folder {
            let place = self.places.of(activity, inode, at.prev())?;
            (place, self.places.all[place].level)
        } else {
            self.locate(link, at.prev())?
        };
        let (file, name) = (activity.file(inode), activity.name(link));
        let saved = born.max(file.saved.min(at));
        let has_temporary_name = naming::is_temporary(name);
        let is_temporary = self.places.all[place].is_temporary || has_temporary_name;
        let hint = if is_temporary && lag(at, born) <= MAX_TEMPORARY_AGE {
            Hint::Temporary
        } else if follows(saved, at) || naming::is_log(name) {
            Hint::Usual
        } else {
            Hint::None
        };
        (level.is_searched() || level == Level::Above).then_some(Loss {
            at,
            began: at,
            ended: at,
            born,
            saved,
            bytes: file.bytes,
            names: u64::from(level != Level::Above),
            link,
            place,
            substitute: None,
            earlier_copy: None,
            harm: Harm::Deleted,
            pattern: Pattern::Deleted,
            hint,
            is_temporary_by_folder: hint == Hint::Temporary
                && !has_temporary_name
                && kind != Kind::Folder,
            level,
        })
    }

    fn loss_of_edit(&mut self, edit: &Edit) -> Option<Loss> {
        let link = self.activity.link_at(edit.inode, edit.at.prev())?;
        let mut loss = self.new_loss(link, edit.since, edit.at)?;
        (loss.harm, loss.ended, loss.bytes) = (edit.harm, edit.ended, edit.bytes);
        loss.pattern = if edit.harm == Harm::Permissions {
            Pattern::Permissions
        } else {
            Pattern::Rewritten
        };
        if edit.is_repeated {
            loss.hint = loss.hint.max(Hint::Usual);
        }
        if edit.is_reversal && self.is_during_undo(edit.at) {
            (loss.hint, loss.is_temporary_by_folder) = (Hint::Temporary, false);
        }
        Some(loss)
    }

    fn loss_of_name(&mut self, link: usize) -> Option<Loss> {
        let activity = self.activity;
        let Link { from, until, .. } = activity.links[link];
        let mut loss = self.new_loss(link, from, until)?;
        let next = activity.next_with_name(link);
        if let Some(new) = activity.renamed_to(link) {
            if next == Some(new) || self.is_own(new, until) || self.completes_file(link, new) {
                return None;
            }
            self.describe_rename(&mut loss, new);
        } else if let Some(next) = next.filter(|next| activity.links[*next].from == until) {
            let source = activity.renamed_from(next);
            if source.is_some_and(|source| self.is_own(source, until.prev())) {
                return None;
            }
            loss.harm = Harm::Overwritten;
            loss.pattern = if self.is_synced(next) {
                Pattern::Synced
            } else {
                Pattern::Replaced
            };
        } else if let Some((copy, suffix)) = self.find_copy(link) {
            loss.pattern = Pattern::Converted(self.number_of(suffix));
            self.set_substitute(&mut loss, copy);
        }
        if let Some(next) = next.filter(|next| {
            let Link { kind, from, .. } = activity.links[*next];
            kind != Kind::Folder && follows(until, from) && loss.substitute.is_none()
        }) {
            self.set_substitute(&mut loss, next);
            let versions = link.saturating_sub(REPEATED_SAVES)..=link + REPEATED_SAVES;
            let same = versions.filter(|other| activity.is_same_name(link, *other));
            if same.count() > REPEATED_SAVES {
                loss.hint = loss.hint.max(Hint::Usual);
            }
        }
        Some(loss)
    }

    fn describe_rename(&mut self, loss: &mut Loss, new: usize) {
        let (activity, old) = (self.activity, loss.link);
        let (old_name, new_name) = (activity.name(old), activity.name(new));
        loss.harm = Harm::Renamed;
        loss.pattern = match naming::suffix(old_name, new_name) {
            // Editors keep the previous version under such a name.
            Some(suffix) if suffix != b"~" => Pattern::Suffixed(self.number_of(suffix)),
            _ => Pattern::Renamed,
        };
        // A file that goes back and forth between two names returns with every second rename.
        let uses = |name: usize| {
            let earlier = activity.earlier_links(new);
            earlier
                .filter(|it| activity.is_same_name(name, *it))
                .count()
        };
        let is_undone = uses(old) == uses(new) && self.is_during_undo(loss.at);
        if is_undone || naming::is_rotation(old_name, new_name) {
            (loss.hint, loss.is_temporary_by_folder) = (Hint::Temporary, false);
        }
    }

    /// Finds the file that was written from a deleted one and outlived it, and its suffix.
    fn find_copy(&self, original: usize) -> Option<(usize, &'a [u8])> {
        let activity = self.activity;
        let (deleted, name) = (&activity.links[original], activity.name(original));
        let following = (original + 1..activity.links.len())
            .take(MAX_DERIVED_NAMES)
            .take_while(|other| {
                activity.links[*other].folder == deleted.folder
                    && activity.name(*other).starts_with(name)
            });
        let copies: Vec<_> = following
            .filter(|other| {
                let copy = &activity.links[*other];
                (deleted.kind, copy.kind) == (Kind::File, Kind::File)
                    && copy.from > deleted.from.max(activity.start)
                    && lag(deleted.until, copy.from) <= MAX_TEMPORARY_AGE
                    && follows(deleted.until, copy.from)
                    && !follows(deleted.until, copy.until)
            })
            .filter_map(|copy| Some((copy, naming::suffix(name, activity.name(copy))?)))
            .collect();
        // Next to `NAME.locked`, `NAME~.locked` is the copy of `NAME~`, even if it is newer.
        let is_of_longer_name = |suffix: &[u8]| {
            copies
                .iter()
                .any(|(_, other)| suffix.len() > other.len() && suffix.ends_with(other))
        };
        copies
            .iter()
            .copied()
            .filter(|(_, suffix)| !is_of_longer_name(suffix))
            .max_by_key(|(copy, _)| activity.links[*copy].from)
    }

    fn set_substitute(&self, loss: &mut Loss, link: usize) {
        let [began, ended] = self.activity.time_of_addition(link);
        loss.substitute = Some(link);
        (loss.began, loss.ended) = (began.min(loss.at), ended.max(loss.at));
    }

    fn number_of(&mut self, suffix: &'a [u8]) -> u32 {
        let next = u32::try_from(self.suffixes.len()).unwrap_or(u32::MAX);
        *self.suffixes.entry(suffix).or_insert(next)
    }

    /// A file with a suffix may be a backup, a checksum or other valid work. It is a substitute only if there was no pause from its
    /// creation to the deletion, in which neither such a file was written nor an original deleted.
    fn ignore_earlier_copies(&mut self) {
        let activity = self.activity;
        let copy_of = |loss: &Loss| {
            let is_converted = matches!(loss.pattern, Pattern::Converted(_));
            Some(activity.time_of_addition(loss.substitute.filter(|_| is_converted)?))
        };
        let mut runs = Vec::new();
        for loss in &self.losses {
            let spans = copy_of(loss)
                .into_iter()
                .flat_map(|copy| [copy, [loss.at; 2]]);
            runs.extend(spans.map(|[began, ended]| (loss.pattern, began, ended)));
        }
        runs.sort_unstable();
        runs.dedup_by(|next, run| {
            let continues = next.0 == run.0 && follows(run.2, next.1);
            if continues {
                run.2 = run.2.max(next.2);
            }
            continues
        });
        for loss in &mut self.losses {
            let run_at = |at: Ts| runs.partition_point(|run| (run.0, run.1) <= (loss.pattern, at));
            if let Some([began, _]) = copy_of(loss).filter(|it| run_at(it[0]) != run_at(loss.at)) {
                (loss.substitute, loss.earlier_copy) = (None, Some(began));
                (loss.began, loss.ended) = (loss.at, loss.at);
            }
        }
    }

    /// A rare suffix may be random.
    fn ignore_rare_suffixes(&mut self) {
        let mut counts = HashMap::<Pattern, usize>::new();
        for loss in self.losses.iter().filter(|it| it.pattern.is_distinctive()) {
            *counts.entry(loss.pattern).or_default() += 1;
        }
        for loss in &mut self.losses {
            if counts
                .get(&loss.pattern)
                .is_none_or(|count| *count >= MIN_FILES_WITH_SUFFIX)
            {
                continue;
            }
            loss.pattern = if loss.harm == Harm::Renamed {
                Pattern::Renamed
            } else {
                Pattern::Deleted
            };
        }
    }
}
