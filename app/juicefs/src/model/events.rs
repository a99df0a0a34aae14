//! What happened to the names below a path between two points in time.
//!
//! The versions of an entry say during which time it stood for which inode. So the search descends from the root, and reads each
//! folder only for the time in which it was below the path. That also finds folders that were deleted, renamed or created meanwhile.

use std::cmp::Ordering;

use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::of_key;
use pitr_operations::past::scan::Found;
use pitr_volume::keys::{self, Kind, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::tree::Tree;
use super::{MAX_DEPTH, damaged};

/// Events that are held in memory, at 16 bytes each.
const MAX_EVENTS: usize = 10_000_000;

/// The folder that a recovery has in its destination, which may be in the volume. What happens there is no event.
pub const RECOVERY_FOLDER: &str = ".tikv-pitr-recover";

/// What happened to a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// It was deleted, or moved to the trash.
    Deleted,
    /// The file got another name instead.
    RenamedAway,
    /// It appeared: as a new file, as a hard link, or by a rename.
    Added,
    /// It stands for another file now, which was renamed onto it.
    Replaced,
}

/// Where a name is, seen from the path that is searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// It is one of the folders of the path.
    Above,
    /// It is the path itself.
    Path,
    /// It is in that folder, at any depth.
    Below,
}

/// A change of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Event {
    /// When it was committed.
    pub at: Ts,
    /// What happened.
    pub action: Action,
    /// Where the name is.
    pub level: Level,
}

/// A folder, and the time after `from` and up to `to` in which it had one path.
#[derive(Clone, Copy)]
struct Visit {
    folder: u64,
    depth: usize,
    from: Ts,
    to: Ts,
}

/// A version of an entry, and the one before it.
struct Change {
    at: Ts,
    before: Option<(Kind, u64)>,
    after: Option<(Kind, u64)>,
}

impl Tree<'_> {
    /// The events of a path and below it, after the time of the tree and up to `to`, in their order.
    pub async fn events(&self, path: &VolumePath, to: Ts) -> Result<Vec<Event>, Failure> {
        let (names, mut events) = (path.names(), Vec::new());
        let mut visits = vec![Visit {
            folder: ROOT_INODE,
            depth: 0,
            from: self.at,
            to,
        }];
        while let Some(visit) = visits.pop() {
            if visit.depth > MAX_DEPTH {
                return Err(damaged("a loop in the folders", visit.folder));
            }
            let range = match names.get(visit.depth) {
                Some(name) => of_key(&keys::entry_key(&self.volume, visit.folder, name)),
                None => keys::entry_range(&self.volume, visit.folder),
            };
            let mut scan = self
                .data
                .scan_written(EncodedRange::of_user_keys(&[range]), visit.to);
            while let Some(entries) = scan.next().await? {
                let newest = entries.into_iter().filter_map(|entry| {
                    Some((entry.key, entry.found.into_iter().next()??, visit.to))
                });
                let mut versions: Vec<_> = newest
                    .filter(|(key, ..)| !key.ends_with(RECOVERY_FOLDER.as_bytes()))
                    .collect();
                while !versions.is_empty() {
                    let changes = self.step_back(visit, &mut versions, &mut visits).await?;
                    let actions = self.classify(&changes).await?;
                    let level = match (visit.depth + 1).cmp(&names.len()) {
                        Ordering::Less => Level::Above,
                        Ordering::Equal => Level::Path,
                        Ordering::Greater => Level::Below,
                    };
                    let events_of = changes.iter().zip(actions);
                    events.extend(events_of.map(|(Change { at, .. }, action)| Event {
                        at: *at,
                        action,
                        level,
                    }));
                    if events.len() + visits.len() > MAX_EVENTS {
                        let what = format!(
                            "more than {MAX_EVENTS} names changed below {path} in that time"
                        );
                        return Err(Failure::new(Code::BadTime, what).action(
                            "search a shorter interval that includes the first deletions",
                        ));
                    }
                }
            }
        }
        events.sort_unstable();
        Ok(events)
    }

    /// Replaces each version of an entry, which lasted until the time next to it, with the one before. Those that are older than the visit
    /// are dropped. Folders that they stood for are added to `visits`.
    async fn step_back(
        &self,
        visit: Visit,
        versions: &mut Vec<(Vec<u8>, Found, Ts)>,
        visits: &mut Vec<Visit>,
    ) -> Result<Vec<Change>, Failure> {
        let entry = |found: &Found| found.value.as_deref().and_then(keys::entry);
        for (_, found, until) in versions.iter() {
            if let Some((Kind::Folder, folder)) = entry(found) {
                visits.push(Visit {
                    folder,
                    depth: visit.depth + 1,
                    from: visit.from.max(found.committed),
                    to: *until,
                });
            }
        }
        versions.retain(|(_, found, _)| found.committed > visit.from);
        let keys = versions
            .iter()
            .map(|(key, found, _)| (key.clone(), found.committed.prev()));
        let earlier = self.data.get_many(keys.collect()).await?;
        let mut changes = Vec::new();
        for ((key, found, _), earlier) in std::mem::take(versions).into_iter().zip(earlier) {
            let (at, before, after) = (
                found.committed,
                earlier.as_ref().and_then(entry),
                entry(&found),
            );
            if before != after {
                changes.push(Change { at, before, after });
            }
            versions.extend(earlier.map(|earlier| (key, earlier, at)));
        }
        Ok(changes)
    }

    /// A name that is gone was renamed if its inode has as many names outside of the trash as before.
    async fn classify(&self, changes: &[Change]) -> Result<Vec<Action>, Failure> {
        let removed = changes.iter().filter(|change| change.after.is_none());
        let removed: Vec<_> = removed
            .filter_map(|change| Some((change.before?.1, change.at)))
            .collect();
        let mut attributes = self.attributes_at(&removed).await?.into_iter();
        let mut actions = Vec::with_capacity(changes.len());
        for change in changes {
            actions.push(match (change.before, change.after) {
                (None, _) => Action::Added,
                (Some(_), Some(_)) => Action::Replaced,
                (Some((_, inode)), None) => {
                    let after = self
                        .at(change.at)
                        .count_names(inode, attributes.next().flatten())
                        .await?;
                    let earlier = self.at(change.at.prev());
                    if after > 0
                        && after
                            >= earlier
                                .count_names(
                                    inode,
                                    earlier.attributes(&[inode]).await?.pop().flatten(),
                                )
                                .await?
                    {
                        Action::RenamedAway
                    } else {
                        Action::Deleted
                    }
                }
            });
        }
        Ok(actions)
    }

    async fn count_names(
        &self,
        inode: u64,
        attributes: Option<keys::Attributes>,
    ) -> Result<i64, Failure> {
        let Some(attributes) = attributes else {
            return Ok(0);
        };
        Ok(self
            .parents(inode, &attributes)
            .await?
            .iter()
            .map(|(_, names)| names)
            .sum())
    }
}
