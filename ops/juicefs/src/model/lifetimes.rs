//! Which inode each path stood for, and when. It reads a folder only for the time in which it had its path.

use std::collections::VecDeque;
use std::time::Duration;

use pitr_failure::{Advice, Failure, advice, command};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::of_key;
use pitr_notation::time;
use pitr_queries::scan::{Entry, Found, Scan};
use pitr_volume::keys::{self, Key, Kind, ROOT_INODE, TRASH_INODE};
use pitr_volume::path::{self, VolumePath};

use super::tree::Tree;
use super::{MAX_DEPTH, RECOVERY_FOLDER, damaged, too_many_changes};

/// The versions of one page of names that are held in memory.
const MAX_LIFETIMES: usize = 1_000_000;
/// A suggestion is not worth reading a huge folder.
const MAX_PAGES_FOR_SUGGESTIONS: usize = 200;
const MAX_SUGGESTIONS: usize = 3;
/// Changes below one folder that are held in memory, at 16 bytes each.
const MAX_CHANGES: usize = 4_000_000;
/// A longer pause between two removals ends the deletion of a folder.
const MAX_DELETION_PAUSE: Duration = Duration::from_secs(60);

/// The time in which a path stood for one inode. Both ends are included, and limited to the searched interval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The path.
    pub path: VolumePath,
    /// What it was.
    pub kind: Kind,
    /// The inode.
    pub inode: u64,
    /// The first point in time.
    pub from: Ts,
    /// The last one.
    pub until: Ts,
}

impl Lifetime {
    pub(crate) fn of_root(from: Ts, until: Ts) -> Self {
        Lifetime {
            path: VolumePath::default(),
            kind: Kind::Folder,
            inode: ROOT_INODE,
            from,
            until,
        }
    }
}

/// The paths that are read.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    /// The whole volume.
    All,
    /// One path.
    Exact(&'a VolumePath),
    /// Those that differ from it by case or by a typing error.
    Similar(&'a VolumePath),
}

/// See [`Tree::lifetimes`].
pub struct Lifetimes<'a> {
    tree: Tree<'a>,
    scope: Scope<'a>,
    open: Vec<OpenFolder<'a>>,
}

struct OpenFolder<'a> {
    folder: Lifetime,
    scan: Scan<'a, 1>,
    /// Folders of the last page that were not entered yet.
    pending: VecDeque<Lifetime>,
}

impl<'a> Tree<'a> {
    /// Reads the paths that existed from the time of the tree to `until`. It holds one page of names for each level.
    pub fn lifetimes(&self, scope: Scope<'a>, until: Ts) -> Lifetimes<'a> {
        self.lifetimes_in(Lifetime::of_root(self.at, until), scope)
    }

    /// Like [`Tree::lifetimes`], below a folder and during its lifetime.
    pub fn lifetimes_below(&self, folder: &Lifetime) -> Lifetimes<'a> {
        self.lifetimes_in(folder.clone(), Scope::All)
    }

    fn lifetimes_in(&self, folder: Lifetime, scope: Scope<'a>) -> Lifetimes<'a> {
        let mut lifetimes = Lifetimes {
            tree: self.clone(),
            scope,
            open: Vec::new(),
        };
        lifetimes.enter(folder);
        lifetimes
    }

    /// Returns the lifetimes of some names in a folder, sorted by path and time.
    pub(super) async fn entries(
        &self,
        folder: &Lifetime,
        names: &[&[u8]],
    ) -> Result<Vec<Lifetime>, Failure> {
        let keys: Vec<_> = names
            .iter()
            .map(|name| {
                (
                    keys::entry_key(&self.volume, folder.inode, name),
                    folder.until,
                )
            })
            .collect();
        let found = self.data.get_many(keys.clone()).await?;
        let newest = keys.into_iter().zip(found).collect();
        let mut lifetimes = self.entry_versions(folder, newest).await?;
        if let [name] = names
            && lifetimes.is_empty()
            && let Some(since) = self
                .at(folder.until)
                .trash_since(folder.inode, name)
                .await?
        {
            lifetimes.push(Lifetime {
                path: folder.path.join(name),
                inode: TRASH_INODE,
                from: since.max(folder.from),
                ..folder.clone()
            });
        }
        Ok(lifetimes)
    }

    /// Steps back from the newest version of each entry.
    async fn entry_versions(
        &self,
        folder: &Lifetime,
        mut versions: Vec<EntryVersion>,
    ) -> Result<Vec<Lifetime>, Failure> {
        let mut lifetimes = Vec::new();
        while !versions.is_empty() {
            let mut earlier = Vec::new();
            for ((key, until), found) in versions {
                let (Some((_, Key::Entry { name, .. })), Some(found)) =
                    (Key::of_volume(&key), found)
                else {
                    continue;
                };
                if let Some(value) = &found.value {
                    let (kind, inode) =
                        keys::entry(value).ok_or_else(|| damaged("an entry", folder.inode))?;
                    lifetimes.push(Lifetime {
                        path: folder.path.join(name),
                        kind,
                        inode,
                        from: found.committed.max(folder.from),
                        until,
                    });
                }
                if found.committed > folder.from {
                    earlier.push((key, found.committed.prev()));
                }
            }
            if lifetimes.len() > MAX_LIFETIMES {
                return Err(too_many_changes(&folder.path, MAX_LIFETIMES));
            }
            let found = self.data.get_many(earlier.clone()).await?;
            versions = earlier.into_iter().zip(found).collect();
        }
        lifetimes.sort_unstable_by(|a, b| (&a.path, a.from).cmp(&(&b.path, b.from)));
        Ok(lifetimes)
    }

    /// Returns the point in time at which to recover this very folder. A deleted one was empty at the end of its lifetime, so it is the
    /// last time at which it had the most names during its deletion. `None` if it has changed too often.
    pub async fn last_complete(&self, folder: &Lifetime) -> Result<Option<Ts>, Failure> {
        let (mut below, mut changes) = (self.lifetimes_below(folder), Vec::new());
        while let Some(page) = below.next().await? {
            for name in page {
                if name.until == folder.until {
                    return Ok(Some(folder.until));
                }
                changes.extend([(name.from, 1), (name.until.next(), -1)]);
            }
            if changes.len() > MAX_CHANGES {
                return Ok(None);
            }
        }
        Ok(Some(before_last_deletion(changes).unwrap_or(folder.until)))
    }

    /// Returns what to do about a path that did not exist up to `until`.
    pub async fn advice_for(&self, path: &VolumePath, until: Ts) -> Result<Advice, Failure> {
        let names = path.names();
        let similar = self.some_paths(Scope::Similar(path), until).await?;
        if !similar.is_empty() {
            return Ok(format!("did you mean {}?", similar.join(" or ")).into());
        }
        for first in 1..names.len() {
            if let Some(shorter) = self
                .some_paths(Scope::Exact(&VolumePath::of_names(&names[first..])), until)
                .await?
                .first()
            {
                return Ok(format!(
                    "paths start at the root of the volume, without the mount point: did you mean {shorter}?"
                ).into());
            }
        }
        Ok(advice![
            "check the path, which starts at the root of the volume. ",
            command!["volumes find", "NAME", Archive],
            " shows where and when a name existed"
        ])
    }

    async fn some_paths(&self, scope: Scope<'_>, until: Ts) -> Result<Vec<String>, Failure> {
        let (mut lifetimes, mut paths) = (self.lifetimes(scope, until), Vec::new());
        for _ in 0..MAX_PAGES_FOR_SUGGESTIONS {
            let Some(found) = lifetimes.next().await? else {
                break;
            };
            paths.extend(found.into_iter().map(|found| found.path));
            if let Scope::Similar(wanted) = scope {
                paths.sort_by_cached_key(|path| {
                    (distance(path.as_bytes(), wanted.as_bytes()), path.clone())
                });
            }
            paths.dedup();
            paths.truncate(MAX_SUGGESTIONS);
        }
        Ok(paths.iter().map(ToString::to_string).collect())
    }
}

/// The key of an entry, a point in time, and the newest version up to then.
type EntryVersion = ((Vec<u8>, Ts), Option<Found>);

/// `changes`: when the number of names in a folder changed, and by how much. It ends at zero.
fn before_last_deletion(mut changes: Vec<(Ts, i64)>) -> Option<Ts> {
    changes.sort_unstable();
    let (mut names, mut most, mut best, mut next_removal) = (0, 0, None, None);
    for commit in changes.chunk_by(|a, b| a.0 == b.0).rev() {
        let (at, change) = (commit[0].0, commit.iter().map(|it| it.1).sum::<i64>());
        if change < 0 {
            if next_removal.is_some_and(|next| time::lag(next, at) > MAX_DELETION_PAUSE) {
                break;
            }
            next_removal = Some(at);
        }
        names -= change;
        if names > most {
            (most, best) = (names, Some(at.prev()));
        }
    }
    best
}

fn distance(one: &[u8], other: &[u8]) -> usize {
    let [one, other] =
        [one, other].map(|name| String::from_utf8_lossy(&path::composed(name)).to_lowercase());
    strsim::osa_distance(&one, &other)
}

impl Lifetimes<'_> {
    /// Returns the next ones, of which there may be none yet, sorted by path and time; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Lifetime>>, Failure> {
        while let Some(mut open) = self.open.pop() {
            let depth = self.open.len();
            if let Some(folder) = open.pending.pop_front() {
                if depth >= MAX_DEPTH {
                    return Err(damaged("a loop in the folders", folder.inode));
                }
                self.open.push(open);
                self.enter(folder);
            } else if let Some(entries) = open.scan.next().await? {
                let found = self.versions(&open.folder, entries).await?;
                let is_last_level = match self.scope {
                    Scope::All => None,
                    Scope::Exact(path) | Scope::Similar(path) => {
                        Some(depth + 1 >= path.names().len())
                    }
                };
                if is_last_level != Some(true) {
                    open.pending = found
                        .iter()
                        .filter(|found| found.kind == Kind::Folder)
                        .cloned()
                        .collect();
                }
                self.open.push(open);
                return Ok(Some(if is_last_level == Some(false) {
                    Vec::new()
                } else {
                    found
                }));
            }
        }
        Ok(None)
    }

    /// Returns the name that the scope has at the level below the open folders.
    fn wanted_name<'p>(&self, path: &'p VolumePath) -> &'p [u8] {
        path.names()
            .get(self.open.len())
            .copied()
            .unwrap_or_default()
    }

    fn enter(&mut self, folder: Lifetime) {
        let range = match self.scope {
            Scope::Exact(path) => of_key(&keys::entry_key(
                &self.tree.volume,
                folder.inode,
                self.wanted_name(path),
            )),
            Scope::All | Scope::Similar(_) => keys::entry_range(&self.tree.volume, folder.inode),
        };
        let scan = self
            .tree
            .data
            .scan_written(EncodedRange::of_user_keys(&[range]), folder.until);
        self.open.push(OpenFolder {
            folder,
            scan,
            pending: VecDeque::new(),
        });
    }

    /// Returns the lifetimes of the entries that are in the scope.
    async fn versions(
        &self,
        folder: &Lifetime,
        entries: Vec<Entry<1>>,
    ) -> Result<Vec<Lifetime>, Failure> {
        let is_wanted = |name: &[u8]| match self.scope {
            Scope::Similar(path) => {
                distance(name, self.wanted_name(path)) <= (name.len() / 4).min(2)
            }
            Scope::All | Scope::Exact(_) => name != RECOVERY_FOLDER.as_bytes(),
        };
        let mut newest = Vec::new();
        for entry in entries {
            if matches!(Key::of_volume(&entry.key), Some((_, Key::Entry { name, .. })) if is_wanted(name))
            {
                let [found] = entry.found;
                newest.push(((entry.key, folder.until), found));
            }
        }
        self.tree.entry_versions(folder, newest).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One change a second: `+` adds a name, and `-` removes one. `_` is a long pause. Returns the first change that is left out.
    fn first_undone(history: &str) -> Option<usize> {
        let (mut times, mut changes, mut ms) = (Vec::new(), Vec::new(), 0);
        for letter in history.chars() {
            ms += if letter == '_' { 3_600_000 } else { 1000 };
            let at = Ts::compose(ms, 0);
            times.push(at);
            if letter != '_' {
                changes.push((at, if letter == '+' { 1 } else { -1 }));
            }
        }
        before_last_deletion(changes).map(|at| times.binary_search(&at.next()).unwrap())
    }

    #[test]
    fn a_deleted_folder_was_complete_before_its_last_removals() {
        assert_eq!(first_undone("+++---"), Some(3));
        assert_eq!(first_undone("+++-+---"), Some(5));
        assert_eq!(first_undone("++++--+---"), Some(4));
        assert_eq!(first_undone("++++--_--"), Some(7));
        assert_eq!(first_undone(""), None);
    }
}
