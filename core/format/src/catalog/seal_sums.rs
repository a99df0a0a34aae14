//! Sums over the metas of the large [parts of the seals](crate::seal). A reader that has computed the same sum need not read those parts.
//!
//! They only save time: a part without a sum is read, and so are all if the sums differ.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::seal::{self, SealPart, SealedMeta, Seals};

/// Smaller parts are read quickly, and every round writes the catalog.
const MIN_METAS: usize = 256;

/// Describes the metas of one part, or of several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSum {
    /// From the lowest to the highest [`position`] of their names.
    pub positions: RangeInclusive<u64>,
    /// The wrapping sum of their [`term`]s.
    pub sum: u64,
}

/// Returns the number with which the name of a meta begins. That is the time of its flush, if the name is dated.
pub fn position(name: &str) -> u64 {
    let digits = name.get(..16).unwrap_or_default();
    u64::from_str_radix(digits, 16).unwrap_or_default()
}

/// Returns what a meta adds to a sum. `name_hash` is the [checksum](seal::checksum) of its name.
pub fn term(name_hash: u64, size: u64, checksum: u64) -> u64 {
    let words = [name_hash, size, checksum].map(u64::to_le_bytes);
    seal::checksum(words.as_flattened())
}

impl SealSum {
    /// Returns `None` if there are too few metas.
    pub fn of(metas: &[SealedMeta]) -> Option<Self> {
        let sums = metas.iter().map(|meta| {
            let (at, name_hash) = (position(&meta.name), seal::checksum(meta.name.as_bytes()));
            SealSum {
                positions: at..=at,
                sum: term(name_hash, meta.size, meta.checksum),
            }
        });
        sums.reduce(SealSum::join)
            .filter(|_| metas.len() >= MIN_METAS)
    }

    /// Describes the metas of both.
    #[must_use]
    pub fn join(self, other: SealSum) -> Self {
        let ((first, last), other_positions) = (self.positions.into_inner(), other.positions);
        SealSum {
            positions: first.min(*other_positions.start())..=last.max(*other_positions.end()),
            sum: self.sum.wrapping_add(other.sum),
        }
    }
}

impl Catalog {
    /// Replaces the seals. `sums` are those of their new parts, by the digests of these.
    #[doc(hidden)]
    pub fn put_seals(&mut self, seals: Seals, sums: &[(String, SealSum)]) {
        self.seal_sums.extend(sums.iter().cloned());
        self.seal_sums
            .retain(|digest, _| seals.parts.iter().any(|part| part.digest == *digest));
        self.seals = seals;
    }

    /// Returns the sum of a part, if one is known.
    #[doc(hidden)]
    pub fn seal_sum(&self, part: &SealPart) -> Option<&SealSum> {
        self.seal_sums.get(&part.digest)
    }
}
