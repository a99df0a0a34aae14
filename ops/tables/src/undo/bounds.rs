//! Finds the transactions that the bounds of a period just miss, as they do when they are copied from two lines of `tables history`.

use pitr_format::Ts;
use pitr_notation::time;

use super::Selection;

/// The commits that the user has probably meant to include.
#[derive(Default)]
pub(super) struct NearMisses {
    /// The one at the start, which is exclusive.
    first: Option<Ts>,
    /// The last one after the end whose time is printed like the end.
    last: Option<Ts>,
}

impl NearMisses {
    pub fn add(&mut self, selection: &Selection, committed: Ts) {
        let Selection::Period([since, until]) = *selection else {
            return;
        };
        // A time without a logical part was typed with milliseconds or with seconds.
        let end_ms = until.physical_ms();
        let precision_ms = if end_ms.is_multiple_of(1000) { 1000 } else { 1 };
        let looks_like_end =
            until.logical() == 0 && committed.physical_ms() < end_ms + precision_ms;
        if committed == since {
            self.first = Some(committed);
        } else if committed > until && looks_like_end {
            self.last = self.last.max(Some(committed));
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        let first = self
            .first
            .map(|at| (at, "exactly at", "--since", at.prev()));
        let last = self.last.map(|at| (at, "just after", "--until", at));
        let warning = |(at, side, flag, bound)| {
            format!(
                "the transaction of {} is not undone, because it committed {side} `{flag}`. To include it, specify `{flag} {}`",
                time::line(at),
                time::argument(bound)
            )
        };
        first.into_iter().chain(last).map(warning).collect()
    }
}
