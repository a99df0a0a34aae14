//! Finds paths and their versions in the whole time that an archive covers.

mod pattern;

use pitr_catalog::When;
use pitr_failure::{Exit, Failure};
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_queries::Options;
use pitr_reader::LogSource;
use pitr_recovery_window::ArchiveFacts;
use pitr_volume::keys::{Kind, TRASH_INODE};
use pitr_volume::path::VolumePath;

pub use self::pattern::Pattern;
use crate::bursts::{Earlier, Start};
use crate::diff::Differences;
use crate::model::lifetimes::Lifetime;
use crate::model::lookup::{LastLink, notes_of};
use crate::model::saves::Version;
use crate::model::spelling::Speller;
use crate::model::tree::Tree;

/// The time that can be searched.
pub struct Archived {
    source: LogSource,
    /// The starts of the restorable periods of all keys. Most gaps between them do not concern one volume.
    starts: Vec<Ts>,
    is_behind_snapshot: bool,
    /// The point in time of the source, or the end of the log if only a snapshot reaches further.
    pub end: Ts,
}

impl Archived {
    /// Reads no log.
    pub async fn read(source: &LogSource) -> Result<Self, Failure> {
        let choice = source.choose().await?;
        let periods = ArchiveFacts::read(&source.timeline)
            .await?
            .window()
            .stretches();
        // A new snapshot is ahead of the log until the next flush, and the changes that led to it cannot be read yet.
        let snapshot = choice.base.map(|base| base.ts);
        let log_end = source.timeline.info().log_max.filter(|log_end| {
            snapshot == Some(choice.restored)
                && *log_end < choice.restored
                && periods.iter().any(|(start, _)| start < log_end)
        });
        let end = log_end.unwrap_or(choice.restored);
        let starts = periods
            .into_iter()
            .map(|(start, _)| start)
            .filter(|start| *start < end)
            .collect();
        Ok(Archived {
            source: LogSource {
                when: When::at(end),
                ..source.clone()
            },
            starts,
            is_behind_snapshot: log_end.is_some(),
            end,
        })
    }

    /// Returns a warning if the archive has a newer state than the search can reach.
    pub fn unflushed(&self) -> Option<String> {
        self.is_behind_snapshot.then(|| {
            format!(
                "the log ends at {}, before the newest snapshot: later changes are found only after its next flush",
                pitr_notation::time::line(self.end)
            )
        })
    }

    /// Returns the earliest point in time.
    pub fn first(&self) -> Ts {
        self.starts.first().copied().unwrap_or(self.end)
    }

    /// Returns the start of a search in `log`. `from`: what was passed to [`Archived::open_since`].
    pub fn start_of(&self, log: &Differences, from: Ts) -> Start {
        let at = log.moments()[0];
        if at > from.max(self.first()) {
            let earlier = Earlier::Missing;
            return Start { at, earlier };
        }
        let is_truncated = !self.source.timeline.info().truncate_safepoint.is_zero();
        Start {
            at,
            ..Start::in_log(at, self.first(), is_truncated)
        }
    }

    /// Opens the log from `from` to the end. If that has a gap, it begins after the last one.
    pub async fn open_since(&self, from: Ts, options: &Options) -> Result<Differences, Failure> {
        let open = async |from| {
            Differences::open(self.source.clone(), &Point::Tso(from), options.clone()).await
        };
        let mut opened = open(from).await;
        for start in self.starts.iter().filter(|start| **start > from) {
            match &opened {
                Err(failure) if failure.exit() != Exit::TryAgain => opened = open(*start).await,
                _ => break,
            }
        }
        opened
    }
}

/// A period in which a matching path existed.
pub struct Match {
    /// The stored path, and the period.
    pub lifetime: Lifetime,
    /// The path as it is printed.
    pub text: String,
    /// The point in time at which to recover it; see [`Tree::last_complete`].
    pub at: Option<Ts>,
}

/// The versions of a typed path.
pub struct History {
    /// Newest first, each with its stored path.
    pub versions: Vec<(VolumePath, Version)>,
    /// Why those differ from the typed path.
    pub notes: Vec<String>,
}

impl Differences {
    /// Passes the matches in each page of names, and the number of those names, to `visit`, until that returns false. A file that
    /// replaces another one continues its lifetime. Returns notes on the folder of the pattern, which is looked up like any typed path.
    pub async fn find_paths(
        &self,
        volume: &str,
        pattern: &Pattern,
        only_deleted: bool,
        visit: impl FnMut(Vec<Match>, usize) -> bool,
    ) -> Result<Vec<String>, Failure> {
        let [from, to] = self.moments();
        let first = Tree::new(self.data(), volume, from);
        first.at(to).setting_for(to).await?;
        let mut finder = Finder {
            last: first.at(to),
            speller: first.speller(to),
            end: to,
            only_deleted,
            visit,
            is_stopped: false,
        };
        let root = Lifetime::of_root(from, to);
        finder.scan(&root, |it| pattern.matches(&it.path)).await?;

        let results = first.search(pattern.folder(), LastLink::Follow, to).await?;
        let has_existed = results.found.iter().any(|it| !it.is_renamed);
        let mut used = Vec::new();
        for traced in &results.found {
            let folder = &traced.lifetime;
            let is_scanned = !finder.is_in_trash(&folder.path).await?;
            if folder.kind != Kind::Folder || (is_scanned && folder.path == *pattern.folder()) {
                continue;
            }
            // What a rename took along has its line under the typed path.
            let omits_moved = traced.is_renamed && has_existed;
            let is_wanted = |found: &Lifetime| {
                let is_repeated = (omits_moved && found.until == folder.until)
                    || (is_scanned && pattern.matches(&found.path));
                !is_repeated && pattern.matches_below(&folder.path, &found.path)
            };
            if finder.scan(folder, is_wanted).await? {
                used.push(traced);
            }
        }
        let mut notes = notes_of(used);
        if let Some(Failure { what, action, .. }) = &results.obstacle {
            notes.push(format!("{what}; {action}"));
        }
        Ok(notes)
    }

    /// Returns up to `limit` versions of a typed path. Fails if it has none.
    pub async fn versions(
        &self,
        volume: &str,
        typed: &VolumePath,
        limit: usize,
    ) -> Result<History, Failure> {
        let [from, to] = self.moments();
        let tree = Tree::new(self.data(), volume, from);
        let mut files = tree.trace(typed, LastLink::Keep, to).await?;
        // A folder has no versions that its other paths could add.
        if files.iter().any(|it| !it.is_renamed) {
            files.retain(|it| !it.is_renamed || it.lifetime.kind != Kind::Folder);
        }
        let (mut versions, mut used) = (Vec::new(), Vec::new());
        for file in files.iter().rev() {
            if versions.len() >= limit {
                break;
            }
            let saves = tree.saves(&file.lifetime).await?.into_iter().rev();
            versions.extend(saves.map(|version| (file.lifetime.path.clone(), version)));
            used.push(file);
        }
        versions.truncate(limit);
        Ok(History {
            versions,
            notes: notes_of(used),
        })
    }
}

struct Finder<'a, V> {
    /// The volume at the end of the search.
    last: Tree<'a>,
    end: Ts,
    speller: Speller<'a>,
    only_deleted: bool,
    visit: V,
    is_stopped: bool,
}

impl<V: FnMut(Vec<Match>, usize) -> bool> Finder<'_, V> {
    /// Visits the wanted paths below a folder, and returns whether there were any.
    async fn scan(
        &mut self,
        folder: &Lifetime,
        is_wanted: impl Fn(&Lifetime) -> bool,
    ) -> Result<bool, Failure> {
        let (mut lifetimes, mut has_matches) = (self.last.lifetimes_below(folder), false);
        while !self.is_stopped
            && let Some(mut page) = lifetimes.next().await?
        {
            let (names, mut matches) = (page.len(), Vec::new());
            page.dedup_by(|later, earlier| {
                let continues = later.kind != Kind::Folder
                    && (&earlier.path, earlier.kind, earlier.until.next())
                        == (&later.path, later.kind, later.from);
                if continues {
                    earlier.until = later.until;
                }
                continues
            });
            page.retain(&is_wanted);
            for lifetime in page {
                matches.extend(self.describe(lifetime).await?);
            }
            has_matches |= !matches.is_empty();
            self.is_stopped = !(self.visit)(matches, names);
        }
        Ok(has_matches)
    }

    async fn describe(&mut self, lifetime: Lifetime) -> Result<Option<Match>, Failure> {
        let exists = lifetime.until == self.end;
        if self.only_deleted && (exists || self.last.find(&lifetime.path).await?.is_some()) {
            return Ok(None);
        }
        let at = if lifetime.kind == Kind::Folder && !exists {
            self.last.last_complete(&lifetime).await?
        } else {
            Some(lifetime.until)
        };
        let text = self.speller.text(&lifetime.path).await?;
        Ok(Some(Match { lifetime, text, at }))
    }

    /// A scan of the root does not enter the trash.
    async fn is_in_trash(&self, path: &VolumePath) -> Result<bool, Failure> {
        let mut names = path.names();
        names.truncate(1);
        let top = self.last.find(&VolumePath::of_names(&names)).await?;
        Ok(top.is_some_and(|top| top.inode == TRASH_INODE))
    }
}
