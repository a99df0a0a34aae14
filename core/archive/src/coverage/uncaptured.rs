//! Keys and times that older sidecars claim to cover, although their source omitted the changes ([`pitr_format::r_keys`]).
//!
//! This is tracked apart from the coverage map, because it has no bearing on whether objects are missing.

use pitr_format::chain::{ChainLink, CoveredRange};
use pitr_format::{EncodedRange, Ts, r_keys};

use super::bounds::{begin_of, ranges_of};
use super::map::Stretch;
use crate::open::ArchiveInfo;

/// The period from the first to the last of these claims.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uncaptured(Option<(Ts, Ts)>);

impl Uncaptured {
    /// Adds the claims of a note.
    pub fn add(&mut self, link: ChainLink, covered: &[CoveredRange]) {
        if !r_keys::may_be_omitted_by(link) {
            return;
        }
        let omitted = r_keys::range();
        for line in covered
            .iter()
            .filter(|line| line.range.intersect(&omitted).is_some())
        {
            let (from, to) = self.0.unwrap_or((line.from, line.to));
            self.0 = Some((from.min(line.from), to.max(line.to)));
        }
    }

    /// Returns the affected parts of the log up to `until`.
    pub fn stretches(self, info: &ArchiveInfo, until: Ts) -> Vec<Stretch> {
        let (first, last) = self.0.unwrap_or_default();
        let (from, to) = (
            first.max(begin_of(info).unwrap_or_default()),
            last.min(until),
        );
        if from >= to {
            return Vec::new();
        }
        let logged = ranges_of(info).unwrap_or_else(|| vec![EncodedRange::ALL]);
        let affected = logged
            .iter()
            .filter_map(|range| range.intersect(&r_keys::range()));
        affected.map(|range| Stretch { range, from, to }).collect()
    }
}
