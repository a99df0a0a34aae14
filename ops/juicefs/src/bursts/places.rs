//! The paths that folders had during a period, and where they were as seen from the searched paths.

use std::collections::{HashMap, HashSet};

use pitr_format::Ts;
use pitr_volume::keys::ROOT_INODE;
use pitr_volume::path::VolumePath;

use super::activity::Activity;
use super::naming;
use crate::model::{MAX_DEPTH, RECOVERY_FOLDER};
use crate::undo::UNDO_FOLDER;

/// Where a name is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// It is one of the folders of a searched path.
    Above,
    /// It is a searched path.
    Path,
    /// It is in one, at any depth.
    Below,
    /// It is elsewhere.
    Outside,
    /// It is in the working folder of a recovery or an undo.
    Own,
}

/// A folder, in the time in which it had one path.
pub(super) struct Place {
    pub path: VolumePath,
    pub level: Level,
    /// It or a folder above it is named like one for temporary files. The searched paths and the folders above them never are.
    pub is_temporary: bool,
    from: Ts,
    /// Exclusive.
    until: Ts,
}

/// See the module. A place is known by its position in `all`.
pub(super) struct Places {
    pub all: Vec<Place>,
    by_folder: HashMap<u64, Vec<usize>>,
    /// The searched paths and the folders above them.
    levels: HashMap<VolumePath, Level>,
}

impl Level {
    pub fn is_searched(self) -> bool {
        matches!(self, Level::Path | Level::Below)
    }
}

impl Places {
    pub fn new(searched: &[VolumePath]) -> Self {
        let mut above = HashSet::new();
        for path in searched {
            let names = path.names();
            above.extend((0..names.len()).map(|depth| VolumePath::of_names(&names[..depth])));
        }
        let mut levels: HashMap<_, _> = above.into_iter().map(|it| (it, Level::Above)).collect();
        levels.extend(searched.iter().map(|path| (path.clone(), Level::Path)));
        let path = VolumePath::default();
        let root = Place {
            level: levels.get(&path).copied().unwrap_or(Level::Outside),
            path,
            is_temporary: false,
            from: Ts::ZERO,
            until: Ts::MAX,
        };
        Places {
            all: vec![root],
            by_folder: HashMap::from([(ROOT_INODE, vec![0])]),
            levels,
        }
    }

    /// `None` if the folder had no path then, for example in the trash.
    pub fn of(&mut self, activity: &Activity, mut folder: u64, at: Ts) -> Option<usize> {
        let mut links = Vec::new();
        let mut place = loop {
            let mut known = self.by_folder.get(&folder).into_iter().flatten().rev();
            if let Some(place) =
                known.find(|it| (self.all[**it].from..self.all[**it].until).contains(&at))
            {
                break *place;
            }
            if links.len() > MAX_DEPTH {
                return None;
            }
            let link = activity.link_at(folder, at)?;
            links.push(link);
            folder = activity.links[link].folder;
        };
        for position in links.into_iter().rev() {
            let (link, name) = (&activity.links[position], activity.name(position));
            let parent = &self.all[place];
            let path = parent.path.join(name);
            let is_temporary = (parent.is_temporary || naming::is_temporary_folder(name))
                && !self.levels.contains_key(&path);
            let below = Place {
                path,
                level: self.level(place, name),
                is_temporary,
                from: parent.from.max(link.from),
                until: parent.until.min(link.until),
            };
            place = self.all.len();
            self.all.push(below);
            self.by_folder.entry(link.inode).or_default().push(place);
        }
        Some(place)
    }

    /// The outermost searched path that contains a place.
    pub fn searched_path_of(&self, place: usize) -> Option<VolumePath> {
        let names = self.all[place].path.names();
        (0..=names.len())
            .map(|depth| VolumePath::of_names(&names[..depth]))
            .find(|path| self.levels.get(path) == Some(&Level::Path))
    }

    /// The level of a name in a folder.
    pub fn level(&self, folder: usize, name: &[u8]) -> Level {
        let Place { path, level, .. } = &self.all[folder];
        match level {
            _ if name == RECOVERY_FOLDER.as_bytes() || name == UNDO_FOLDER.as_bytes() => Level::Own,
            Level::Above => self
                .levels
                .get(&path.join(name))
                .copied()
                .unwrap_or(Level::Outside),
            Level::Path | Level::Below => Level::Below,
            Level::Outside | Level::Own => *level,
        }
    }
}

/// Whether a path is a folder, or below it. Both are the bytes of a [`VolumePath`].
pub(crate) fn contains(folder: &[u8], path: &[u8]) -> bool {
    path.strip_prefix(folder)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// The deepest folder that contains two paths.
pub(super) fn common<'a>(mut one: &'a [u8], other: &[u8]) -> &'a [u8] {
    while !contains(one, other) {
        one = &one[..one.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
    }
    one
}

/// The first name of a path; empty for the root.
pub(super) fn top(path: &[u8]) -> &[u8] {
    path.split(|byte| *byte == b'/').nth(1).unwrap_or_default()
}

/// Whether two folders are in the same one at the top of the volume, or one of them is the root.
pub(super) fn are_related(one: &[u8], other: &[u8]) -> bool {
    one.is_empty() || other.is_empty() || top(one) == top(other)
}
