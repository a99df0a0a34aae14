//! Which inode each path stood for, and when. Like [`events`](super::events), it reads a folder only for the time in which it had its path.

use std::collections::VecDeque;

use pitr_failure::{Advice, Failure, advice, command};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::of_key;
use pitr_operations::past::scan::{Entry, Scan};
use pitr_volume::keys::{self, Key, Kind, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::events::RECOVERY_FOLDER;
use super::tree::Tree;
use super::{MAX_DEPTH, damaged, too_many_changes};

/// The versions of one page of names that are held in memory.
const MAX_LIFETIMES: usize = 1_000_000;
/// A suggestion is not worth reading a huge folder.
const MAX_PAGES_FOR_SUGGESTIONS: usize = 200;
const MAX_SUGGESTIONS: usize = 3;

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
        let mut lifetimes = Lifetimes {
            tree: self.clone(),
            scope,
            open: Vec::new(),
        };
        lifetimes.enter(Lifetime {
            path: VolumePath::default(),
            kind: Kind::Folder,
            inode: ROOT_INODE,
            from: self.at,
            until,
        });
        lifetimes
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

fn distance(one: &[u8], other: &[u8]) -> usize {
    let [one, other] = [one, other].map(|name| String::from_utf8_lossy(name).to_lowercase());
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

    /// Steps back from the newest version of each entry.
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
        let mut versions: Vec<_> = entries
            .into_iter()
            .map(
                |Entry {
                     key,
                     found: [found],
                 }| ((key, folder.until), found),
            )
            .collect();
        let mut lifetimes = Vec::new();
        while !versions.is_empty() {
            let mut earlier = Vec::new();
            for ((key, until), found) in versions {
                let (Some((_, Key::Entry { name, .. })), Some(found)) =
                    (Key::of_volume(&key), found)
                else {
                    continue;
                };
                if !is_wanted(name) {
                    continue;
                }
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
            let found = self.tree.data.get_many(earlier.clone()).await?;
            versions = earlier.into_iter().zip(found).collect();
        }
        lifetimes.sort_unstable_by(|a, b| (&a.path, a.from).cmp(&(&b.path, b.from)));
        Ok(lifetimes)
    }
}
