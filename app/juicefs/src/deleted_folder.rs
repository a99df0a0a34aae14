//! The points in time at which a folder of a JuiceFS volume was complete, before files in it were deleted.
//!
//! `rm -rf` deletes the files first, so each run of deletions begins at such a time. A busy folder has many runs. They are ranked by how
//! far the number of names fell from there, so that the files which an application creates and deletes do not hide an accident.
//! A rename in the folder is no deletion. A rename of the folder itself counts as one, because it may have been deleted under its new name.

use std::cmp::Reverse;
use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_foundation::time;
use pitr_volume::path::VolumePath;

use crate::diff::Differences;
use crate::folder_deletions::is_near;
use crate::model::events::{Action, Event, Level};
use crate::model::tree::Tree;
use crate::model::volumes;

/// Candidates that are reported, the largest ones.
pub const MAX_CANDIDATES: usize = 10;

/// PD advances the physical part of its timestamps every 50 ms.
const TSO_PRECISION: Duration = Duration::from_millis(100);

/// A time in which a folder was deleted or emptied, wholly or in part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedFolder {
    /// The volume, by the path in its metadata URL.
    pub volume: String,
    /// When the first name was deleted.
    pub first: Ts,
    /// When the last one was, which may be that of the folder.
    pub last: Ts,
    /// How many names fewer there were then.
    pub names: u64,
    /// The folder itself was not deleted in that time.
    pub is_left: bool,
    /// It left the path as a whole, by a rename.
    pub was_renamed: bool,
    /// More of it may have been deleted before the time that was searched.
    pub may_begin_before: bool,
    /// The first deletion follows the start of the search about as closely as the others follow each other.
    pub was_in_progress: bool,
}

impl DeletedFolder {
    /// The last point in time at which everything in it was there.
    pub fn whole_until(&self) -> Ts {
        self.first.prev()
    }
}

impl Differences {
    /// Finds deletions at and below a path. `volume`: the one that it is in; any if `None`. Returns the largest, of equal ones the
    /// newest, and the others in the order of their times.
    pub async fn find_deleted(
        &self,
        path: &VolumePath,
        volume: Option<&str>,
    ) -> Result<(DeletedFolder, Vec<DeletedFolder>), Failure> {
        let [from, to] = self.moments();
        let search = async {
            let volumes = match volume {
                Some(volume) => vec![volume.to_owned()],
                None => volumes::find(self.data(), self.changed_ranges(), to).await?,
            };
            let (mut found, mut has_existed) = (Vec::new(), false);
            for volume in &volumes {
                let tree = Tree::new(self.data(), volume, from);
                let events = tree.events(path, to).await?;
                let existed = tree.find(path).await?.is_some();
                found.extend(candidates(volume, &events, existed.then_some(from)));
                found.extend(renames(&tree, path, &events).await?);
                has_existed |= existed
                    || events.iter().any(|event| event.level != Level::Above)
                    || tree.at(to).find(path).await?.is_some();
            }
            match &volumes[..] {
                [volume, ..] if found.is_empty() && !has_existed => Err(self
                    .never_existed(&Tree::new(self.data(), volume, from), path)
                    .await?),
                _ => Ok(found),
            }
        };
        let mut found = self.data().while_read(search).await?;
        keep_largest(&mut found);
        if found.is_empty() {
            let what = format!(
                "nothing was deleted from {path} between {} and {}",
                time::line(from),
                time::line(to)
            );
            let later = "after a recent deletion, wait for the next flush of the log; otherwise search from an earlier point in time";
            return Err(Failure::new(Code::KeyNotInLog, what)
                .at(&self.data().plan().slices.uri)
                .effect("the deletion has not reached the archive yet, or it happened earlier")
                .action(later));
        }
        let largest = found.remove(0);
        found.sort_by_key(|candidate| candidate.first);
        Ok((largest, found))
    }
}

/// The last times at which a rename took away what was at the path.
async fn renames(
    tree: &Tree<'_>,
    path: &VolumePath,
    events: &[Event],
) -> Result<Vec<DeletedFolder>, Failure> {
    let is_rename = |event: &&Event| {
        event.level != Level::Below
            && matches!(event.action, Action::RenamedAway | Action::Replaced)
    };
    let mut found = Vec::new();
    for event in events.iter().rev().filter(is_rename).take(MAX_CANDIDATES) {
        found.push(DeletedFolder {
            volume: tree.volume().to_owned(),
            first: event.at,
            last: event.at,
            names: tree.at(event.at.prev()).count(path).await?,
            is_left: false,
            was_renamed: true,
            may_begin_before: false,
            was_in_progress: false,
        });
    }
    found.retain(|rename| rename.names > 0);
    Ok(found)
}

fn keep_largest(found: &mut Vec<DeletedFolder>) {
    found.sort_by_key(|candidate| {
        Reverse((candidate.names, !candidate.was_renamed, candidate.first))
    });
    found.truncate(MAX_CANDIDATES);
}

/// A run of deletions whose loss the folder has not made up for yet.
struct Fall {
    first: Ts,
    /// The number of names before it, relative to the start of the search.
    peak: i64,
    /// The lowest number since, and when it was reached.
    low: (i64, Ts),
    /// When the path itself was first deleted since.
    removed: Option<Ts>,
}

/// `since`: the start of the search, if the path existed then.
fn candidates(volume: &str, events: &[Event], since: Option<Ts>) -> Vec<DeletedFolder> {
    let (mut found, mut falls) = (Vec::new(), Vec::<Fall>::new());
    let mut end_falls = |falls: &mut Vec<Fall>, size: i64| {
        while let Some(fall) = falls.pop_if(|fall| fall.peak <= size) {
            if let Some(outer) = falls.last_mut() {
                outer.low = outer.low.min(fall.low);
                outer.removed = outer.removed.or(fall.removed);
            }
            let (low, last) = fall.low;
            found.push(DeletedFolder {
                volume: volume.to_owned(),
                first: fall.first,
                last,
                names: fall.peak.abs_diff(low),
                is_left: fall.removed.is_none_or(|removed| removed > last),
                was_renamed: false,
                was_in_progress: false,
                may_begin_before: since.is_some_and(|since| is_near(since, fall.first)),
            });
            if found.len() > 100 * MAX_CANDIDATES {
                keep_largest(&mut found);
            }
        }
    };
    let (mut size, mut last_deletion, mut is_in_run) = (0, Ts::ZERO, false);
    for event in events {
        match event.action {
            _ if event.level == Level::Above => {}
            Action::Deleted => {
                if !is_near(last_deletion, event.at) {
                    end_falls(&mut falls, i64::MAX);
                }
                if !is_in_run || falls.is_empty() {
                    falls.push(Fall {
                        first: event.at,
                        peak: size,
                        low: (size, event.at),
                        removed: None,
                    });
                }
                (size, last_deletion) = (size - 1, event.at);
                if let Some(fall) = falls.last_mut() {
                    fall.low = fall.low.min((size, event.at));
                    fall.removed = fall
                        .removed
                        .or((event.level == Level::Path).then_some(event.at));
                }
            }
            Action::RenamedAway => size -= 1,
            Action::Added => {
                size += 1;
                end_falls(&mut falls, size);
            }
            Action::Replaced => {}
        }
        is_in_run = event.action == Action::Deleted && event.level != Level::Above;
    }
    end_falls(&mut falls, i64::MAX);
    keep_largest(&mut found);
    for candidate in found
        .iter_mut()
        .filter(|candidate| candidate.may_begin_before)
    {
        let run = events
            .windows(2)
            .filter(|pair| candidate.first <= pair[0].at && pair[1].at <= candidate.last);
        let longest = run
            .map(|pair| time::lag(pair[1].at, pair[0].at))
            .max()
            .unwrap_or_default();
        candidate.was_in_progress =
            time::lag(candidate.first, since.unwrap_or_default()) <= 2 * longest + TSO_PRECISION;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One event a second: `-` deletes a name, `x` the path itself, `+` adds one, `>` renames one away. `_` is a long pause.
    fn ranked(history: &str) -> Vec<(usize, u64, bool)> {
        let mut times = Vec::new();
        let mut events = Vec::new();
        for letter in history.chars() {
            let previous = times.last().map_or(1_000_000, |at: &Ts| at.physical_ms());
            let at = Ts::compose(previous + if letter == '_' { 3_600_000 } else { 1000 }, 0);
            times.push(at);
            let action = match letter {
                '-' | 'x' => Action::Deleted,
                '+' => Action::Added,
                '>' => Action::RenamedAway,
                _ => continue,
            };
            events.push(Event {
                at,
                action,
                level: if letter == 'x' {
                    Level::Path
                } else {
                    Level::Below
                },
            });
        }
        let found = candidates("vol", &events, None).into_iter();
        found
            .map(|it| {
                (
                    times.binary_search(&it.first).unwrap(),
                    it.names,
                    it.is_left,
                )
            })
            .collect()
    }

    #[test]
    fn what_an_application_does_afterwards_does_not_hide_an_accident() {
        assert_eq!(ranked("----x++>+"), [(0, 5, false)]);
        assert_eq!(ranked("----x++-"), [(0, 5, false), (7, 1, true)]);
        assert_eq!(ranked("----_-"), [(0, 4, true), (5, 1, true)]);
    }

    #[test]
    fn a_folder_with_temporary_files_was_complete_just_before_it_shrank() {
        assert_eq!(ranked("+-+-+----")[0], (5, 4, true));
    }

    #[test]
    fn files_that_are_written_during_a_deletion_do_not_divide_it() {
        assert_eq!(
            ranked("--+--+---x"),
            [(0, 6, false), (3, 5, false), (6, 4, false)]
        );
    }

    #[test]
    fn renames_are_not_deletions() {
        assert_eq!(ranked("+>+>"), []);
    }
}
