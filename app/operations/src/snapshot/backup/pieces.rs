//! Groups the regions that a snapshot still lacks into the requests for their leaders. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_format::EncodedRange;

/// Keys that a store is asked for at once. Between regions that it leads there may be others, for which it does not answer.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub range: EncodedRange,
    /// How many of its regions the store leads.
    pub regions: u64,
}

/// The pieces of all stores.
#[derive(Default)]
pub(super) struct Pieces {
    regions_per_piece: u64,
    closed: BTreeMap<u64, Vec<Piece>>,
    open: BTreeMap<u64, Piece>,
    /// The end of the last range that was added.
    end: Bytes,
}

impl Pieces {
    pub fn new(regions_per_piece: u64) -> Self {
        Pieces {
            regions_per_piece,
            ..Pieces::default()
        }
    }

    /// Adds the keys of one region, with the store of its leader. The ranges must ascend.
    pub fn add(&mut self, leader: Option<u64>, range: EncodedRange) {
        // No piece spans keys that were not added: they are already backed up, not wanted, or in unknown regions.
        if range.start != self.end {
            self.close_all();
        }
        self.end = range.end.clone();

        let Some(store) = leader else {
            return;
        };
        let new = Piece { range, regions: 0 };
        let piece = self.open.entry(store).or_insert(new);
        piece.range.end = self.end.clone();
        piece.regions += 1;

        if piece.regions == self.regions_per_piece {
            let full = self.open.remove(&store);
            self.closed.entry(store).or_default().extend(full);
        }
    }

    /// The pieces by store, ascending.
    pub fn into_stores(mut self) -> BTreeMap<u64, Vec<Piece>> {
        self.close_all();
        self.closed
    }

    fn close_all(&mut self) {
        for (store, piece) in std::mem::take(&mut self.open) {
            self.closed.entry(store).or_default().push(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_spans_the_regions_of_other_stores_but_no_omitted_keys() {
        let mut pieces = Pieces::new(2);
        for (leader, start, end) in [
            (Some(1), "", "b"),
            (Some(2), "b", "c"),
            (None, "c", "d"),
            (Some(1), "d", "e"),
            (Some(1), "e", "f"),
            (Some(1), "g", "h"),
            (Some(2), "h", ""),
        ] {
            pieces.add(leader, EncodedRange::new(start, end));
        }

        let piece = |start: &'static str, end: &'static str, regions| Piece {
            range: EncodedRange::new(start, end),
            regions,
        };
        let stores = pieces.into_stores();
        assert_eq!(
            stores[&1],
            [piece("", "e", 2), piece("e", "f", 1), piece("g", "h", 1)]
        );
        assert_eq!(stores[&2], [piece("b", "c", 1), piece("h", "", 1)]);
    }
}
