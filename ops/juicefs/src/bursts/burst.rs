//! What is known of one burst.

use std::fmt;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::{size, time};
use pitr_volume::path::VolumePath;

use super::activity::Harm;

/// From this many names on, even a burst that looks like ordinary work is shown.
const MIN_NOTABLE_NAMES: u64 = 20;

/// Destructive changes that probably have one cause, and the new files that clearly replace lost ones.
#[derive(Clone, Debug)]
pub struct Burst {
    /// Its first commit, which may be the creation of a replacement.
    pub first: Ts,
    /// Its last commit.
    pub last: Ts,
    /// When it first and last destroyed something.
    pub losses: [Ts; 2],
    /// The deepest folder that contains all of it.
    pub folder: VolumePath,
    /// What it did.
    pub counts: Counts,
    /// The files and folders that it has harmed in any way. A searched folder that was renamed counts with its contents.
    pub names: u64,
    /// The first of them.
    pub examples: Vec<VolumePath>,
    /// It looks like ordinary work: temporary files, repeated saves, or the rotation of logs.
    pub is_routine: bool,
    /// What became of a searched path itself, if the burst took it away.
    pub removal: Option<Removal>,
    /// It began soon after the start of the search, and harmed files that are older. See [`Start::may_cut`](super::Start::may_cut).
    pub may_begin_before: bool,
    /// It follows the start of the search as closely as its changes follow each other.
    pub(crate) was_in_progress: bool,
    /// The same for the end of the search.
    pub may_continue: bool,
    /// It may instead be two parts with different causes. Each pair is divided at another pause, the longest first.
    pub divisions: Vec<[Part; 2]>,
    /// The searched paths that it has harmed, or the folders above them that it has renamed. Sorted.
    pub(super) searched: Vec<VolumePath>,
    /// It has only harmed temporary files.
    pub(super) is_temporary: bool,
    /// Only the name of a folder suggests that it is ordinary work, and people have their own files in `tmp` or `build` too.
    pub(super) is_routine_by_folder: bool,
    /// When the first file was created that may be the copy of a lost one, but is not clearly a part of the burst.
    pub(crate) earlier_copy: Option<Ts>,
    /// Sorted.
    pub(super) inodes: Vec<u64>,
    /// Of each loss, ascending.
    pub(super) times: Vec<Ts>,
    /// That of a typical loss.
    pub(super) harm: Harm,
    /// When the oldest thing that it has destroyed came to exist.
    pub(super) oldest: Ts,
    pub(super) longest_pause: Duration,
}

/// The changes of a burst before or after a pause.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    /// The last point in time before them, and their last commit.
    pub period: [Ts; 2],
    /// What they did.
    pub counts: Counts,
}

/// How a burst has taken away a searched path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It was deleted.
    Deleted,
    /// It or a folder above it was renamed, or another file was renamed onto it.
    Renamed,
}

/// A number of files and folders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// How many.
    pub files: u64,
    /// The sum of their lengths.
    pub bytes: u64,
}

/// What a burst did. A file that was overwritten and renamed is counted for both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Deleted, or moved to the trash.
    pub deleted: Amount,
    /// Overwritten in place, after a truncation, or by a rename onto the name.
    pub overwritten: Amount,
    /// Shortened, and not written again.
    pub truncated: Amount,
    /// Renamed or moved.
    pub renamed: Amount,
    /// Their mode, owner, group or ACLs changed.
    pub permissions: Amount,
    /// New files that replace lost ones: under the same name, or under that with a suffix.
    pub added: Amount,
}

impl Burst {
    /// The last point in time at which nothing of it had happened.
    pub fn before(&self) -> Ts {
        self.first.prev()
    }

    /// Whether it could be an accident, so that it is shown next to more likely ones.
    pub fn is_notable(&self) -> bool {
        !self.is_routine || self.is_routine_by_folder || self.names >= MIN_NOTABLE_NAMES
    }

    /// The warning for the user if it has [divisions](Burst::divisions).
    pub fn pause_warning(&self) -> Option<String> {
        self.divisions.first().map(|[earlier, later]| {
            format!(
                "the burst of {} has a pause, so it may include other work: {} before the pause, and {} after it",
                time::show(self.first).to_second(),
                earlier.counts,
                later.counts
            )
        })
    }

    /// All that it [includes](Burst::includes), sorted.
    pub(crate) fn inodes(&self) -> &[u64] {
        &self.inodes
    }

    /// Whether it has harmed or added this file or folder. Other changes in its time are unrelated work.
    pub fn includes(&self, inode: u64) -> bool {
        self.inodes.binary_search(&inode).is_ok()
    }
}

impl Amount {
    pub(super) fn add_file(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl Counts {
    pub(super) fn has(mut self, harm: Harm) -> bool {
        self.of_harm(harm).files > 0
    }

    pub(super) fn of_harm(&mut self, harm: Harm) -> &mut Amount {
        match harm {
            Harm::Deleted => &mut self.deleted,
            Harm::Overwritten => &mut self.overwritten,
            Harm::Truncated => &mut self.truncated,
            Harm::Renamed => &mut self.renamed,
            Harm::Permissions => &mut self.permissions,
        }
    }
}

/// For example `12 deleted (1.50 MiB), 12 added (1.60 MiB)`.
impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = [
            (self.deleted, "deleted"),
            (self.overwritten, "overwritten"),
            (self.truncated, "truncated"),
            (self.renamed, "renamed"),
            (self.permissions, "with changed permissions"),
            (self.added, "added"),
        ]
        .into_iter()
        .filter(|(amount, _)| amount.files > 0)
        .map(|(Amount { files, bytes }, what)| format!("{files} {what} ({})", size::bytes(bytes)))
        .collect();
        f.write_str(&parts.join(", "))
    }
}

/// Its counts and its folder.
impl fmt::Display for Burst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.counts, self.folder)
    }
}
