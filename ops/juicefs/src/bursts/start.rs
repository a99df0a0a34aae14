//! Whether the start of a search may have cut off the beginning of a burst.

use pitr_format::Ts;
use pitr_notation::time;

use super::Burst;

/// The start of a search. See [`Archived::start_of`](crate::search::Archived::start_of).
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// Only later changes were read.
    pub at: Ts,
    /// What precedes it.
    pub earlier: Earlier,
}

/// The changes just before the start of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Earlier {
    /// They were never archived: the archive begins there.
    Unarchived,
    /// They were not asked for.
    Unsearched,
    /// They were truncated, or are in a gap.
    Missing,
}

impl Start {
    /// The start of a search from `from` in the records of a log. `first`: where the log begins, or up to where it was truncated.
    pub fn in_log(from: Ts, first: Ts, is_truncated: bool) -> Self {
        let earlier = if from > first {
            Earlier::Unsearched
        } else if is_truncated {
            Earlier::Missing
        } else {
            Earlier::Unarchived
        };
        let at = from.max(first);
        Start { at, earlier }
    }

    /// Whether a burst may have begun before the search.
    pub fn may_cut(self, burst: &Burst) -> bool {
        // In a new archive, every burst is close to the start, so only its pace is evidence.
        burst.was_in_progress || (burst.may_begin_before && self.earlier != Earlier::Unarchived)
    }

    /// The warning for the user if it [may cut](Start::may_cut) a burst. `subject`: what may have started earlier.
    pub fn warning(self, subject: &str) -> String {
        format!(
            "{subject} may have started before {}, the start of the search: files may be missing",
            time::line(self.at)
        )
    }

    /// What the user of a command with `--since` can do about that warning.
    pub fn advice(self) -> &'static str {
        match self.earlier {
            Earlier::Unsearched => "specify an earlier `--since`",
            Earlier::Unarchived | Earlier::Missing => {
                "the archive lacks the changes before that time: check the recovered files, and take those that are still missing or damaged from an older backup"
            }
        }
    }
}
