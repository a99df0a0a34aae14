//! Condenses the chain notes of many metas. To a proof, consecutive metas of a writer are like one that has the coverage of all.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange};
use pitr_format::meta_index::key_section::{ChainRun, Row};
use pitr_format::{EncodedRange, Ts};

/// Takes metas in the order of their names.
#[derive(Default)]
pub(super) struct ChainRuns {
    runs: Vec<(ChainRun, Union)>,
    /// The position, writer and claim of the last run of each store.
    open: BTreeMap<i64, (usize, u64, u64)>,
}

impl ChainRuns {
    pub fn add(&mut self, path: &str, store_id: i64, link: ChainLink, mut note: ChainNote) {
        let covered = std::mem::take(&mut note.covered);
        let position = match self.open.get(&store_id) {
            Some(&(position, writer, claim))
                if (writer, claim) == (link.writer, note.claim)
                    && note.inherited.is_empty()
                    && self.runs[position].0.last_number.checked_add(1) == Some(link.number) =>
            {
                position
            }
            _ => {
                self.open
                    .insert(store_id, (self.runs.len(), link.writer, note.claim));
                let run = ChainRun {
                    first: path.to_owned(),
                    store_id,
                    note: note.append_to(&[], ""),
                    last_number: 0,
                };
                self.runs.push((run, Union::new()));
                self.runs.len() - 1
            }
        };
        let (run, union) = &mut self.runs[position];
        run.last_number = link.number;
        covered.iter().for_each(|line| union.add(line));
    }

    /// Returns the runs and their coverage.
    pub fn finish(self) -> (Vec<ChainRun>, Vec<Row>) {
        let (mut runs, mut rows) = (Vec::new(), Vec::new());
        for ((run, union), owner) in self.runs.into_iter().zip(0..) {
            runs.push(run);
            rows.extend(union.finish().into_iter().map(|line| Row {
                start: line.range.start,
                end: line.range.end,
                owner,
                first_number: line.from.get(),
                second_number: line.to.get(),
                value: Bytes::new(),
            }));
        }
        (runs, rows)
    }
}

/// The exact union of rectangles of keys and times.
struct Union {
    /// A partition of all keys, with the interval that was last extended for each piece.
    pieces: BTreeMap<Bytes, CoveredRange>,
    closed: Vec<CoveredRange>,
}

impl Union {
    fn new() -> Self {
        let nothing = CoveredRange {
            range: EncodedRange::ALL,
            from: Ts::ZERO,
            to: Ts::ZERO,
        };
        Union {
            pieces: [(Bytes::new(), nothing)].into(),
            closed: Vec::new(),
        }
    }

    fn add(&mut self, line: &CoveredRange) {
        if line.from >= line.to {
            return;
        }
        self.split(&line.range.start);
        self.split(&line.range.end);
        let pieces = self.pieces.range_mut(line.range.start.clone()..);
        for (_, piece) in pieces.take_while(|(start, _)| line.range.contains(start)) {
            if line.from <= piece.to && piece.from <= line.to {
                (piece.from, piece.to) = (piece.from.min(line.from), piece.to.max(line.to));
            } else {
                append(&mut self.closed, piece);
                (piece.from, piece.to) = (line.from, line.to);
            }
        }
    }

    fn split(&mut self, key: &Bytes) {
        if let Some((_, left)) = self
            .pieces
            .range_mut(..=key.clone())
            .next_back()
            .filter(|(start, _)| *start != key)
        {
            let mut right = left.clone();
            (left.range.end, right.range.start) = (key.clone(), key.clone());
            self.pieces.insert(key.clone(), right);
        }
    }

    fn finish(mut self) -> Vec<CoveredRange> {
        self.pieces
            .values()
            .for_each(|piece| append(&mut self.closed, piece));
        self.closed
    }
}

fn append(lines: &mut Vec<CoveredRange>, piece: &CoveredRange) {
    match lines.last_mut() {
        _ if piece.from == piece.to => {}
        Some(last)
            if (&last.range.end, last.from, last.to)
                == (&piece.range.start, piece.from, piece.to)
                && !last.range.end.is_empty() =>
        {
            last.range.end = piece.range.end.clone()
        }
        _ => lines.push(piece.clone()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_union_covers_exactly_what_its_lines_cover(lines in prop::collection::vec((0..6usize, 0..6usize, 0..9u64, 0..9u64), 0..12)) {
            let key = |length| vec![b'k'; length];
            let line = |(start, end, from, to)| CoveredRange { range: EncodedRange::new(key(start), key(end)), from: Ts::new(from), to: Ts::new(to) };
            let (lines, mut union): (Vec<_>, _) = (lines.into_iter().map(line).collect(), Union::new());
            lines.iter().for_each(|line| union.add(line));
            let joined = union.finish();
            for (key, time) in (0..60).map(|point| (key(point / 10), Ts::new(point as u64 % 10))) {
                let covers = |line: &CoveredRange| line.range.contains(&key) && line.from < time && time <= line.to;
                prop_assert_eq!(joined.iter().any(covers), lines.iter().any(covers));
            }
        }
    }
}
