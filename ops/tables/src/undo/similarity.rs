//! Finds the columns in which a moved row still equals its old version, if the statement has changed others besides the key.
//!
//! Each row of a sample is compared with all rows that it may have become or come from. An equal value counts the more, the fewer rows
//! have it. The columns that the sample shares with its most similar rows are the result.

use std::collections::{BTreeMap, HashMap};

use super::edit::Values;
use super::target::digest;

const SAMPLE_ROWS: usize = 16;
/// The weight of a value that only one row has.
const UNIQUE: u64 = 1 << 32;
/// A column that has the same values on both sides has probably not been changed.
const PRESERVED_FACTOR: u64 = 4;

type Digest = [u8; 16];

/// The result of a [`Comparison`].
pub(super) struct Common {
    pub columns: Vec<usize>,
    /// The rows of the sample that they connect with exactly one other row.
    pub identified: usize,
}

/// The rows are passed to `add`, `count` and `compare`, in three passes.
#[derive(Default)]
pub(super) struct Comparison {
    sample: Vec<Sampled>,
    /// How many candidates have each value of the sample.
    frequencies: HashMap<(usize, Digest), u64>,
    /// For each column, a sum over the rows of the sampled side, less that over the candidates.
    balances: Vec<u128>,
}

struct Sampled {
    values: Vec<Digest>,
    /// The highest similarity so far, and each set of columns that has it.
    best: u64,
    column_sets: Vec<Vec<usize>>,
}

fn digests(row: &Values<'_>) -> Vec<Digest> {
    row.iter().map(|value| digest([value])).collect()
}

impl Comparison {
    /// Adds a row of the sampled side. Only one that `has_moved` for certain, unless it was deleted or inserted, can be in the sample.
    pub fn add(&mut self, row: &Values<'_>, has_moved: bool) {
        let values = digests(row);
        self.balance(&values, u128::wrapping_add);
        if has_moved && self.sample.len() < SAMPLE_ROWS {
            let keys = values.iter().copied().enumerate();
            self.frequencies.extend(keys.map(|key| (key, 0)));
            self.sample.push(Sampled {
                values,
                best: 0,
                column_sets: Vec::new(),
            });
        }
    }

    pub fn count(&mut self, candidate: &Values<'_>) {
        let values = digests(candidate);
        self.balance(&values, u128::wrapping_sub);
        for key in values.into_iter().enumerate() {
            self.frequencies.entry(key).and_modify(|count| *count += 1);
        }
    }

    fn balance(&mut self, values: &[Digest], apply: fn(u128, u128) -> u128) {
        self.balances.resize(values.len(), 0);
        for (sum, value) in self.balances.iter_mut().zip(values) {
            *sum = apply(*sum, u128::from_le_bytes(*value));
        }
    }

    pub fn compare(&mut self, candidate: &Values<'_>) {
        let values = digests(candidate);
        let weight = |(at, value): (usize, &Digest)| {
            let factor = if self.balances[at] == 0 {
                PRESERVED_FACTOR
            } else {
                1
            };
            let rows = self.frequencies.get(&(at, *value)).copied();
            (UNIQUE * factor).checked_div(rows?)
        };
        let weights: Vec<_> = values.iter().enumerate().map(weight).collect();
        for sampled in &mut self.sample {
            let equal = || (0..values.len()).filter(|at| sampled.values[*at] == values[*at]);
            let similarity: u64 = equal().filter_map(|at| weights[at]).sum();
            if similarity < sampled.best.max(1) {
                continue;
            }
            let columns: Vec<_> = equal().collect();
            if similarity > sampled.best {
                (sampled.best, sampled.column_sets) = (similarity, Vec::new());
            }
            if !sampled.column_sets.contains(&columns) && sampled.column_sets.len() < SAMPLE_ROWS {
                sampled.column_sets.push(columns);
            }
        }
    }

    /// No columns if the sample has nothing in common with any candidate.
    pub fn finish(&self) -> Common {
        let mut totals = BTreeMap::<&[usize], (u64, usize)>::new();
        for sampled in &self.sample {
            for columns in &sampled.column_sets {
                let is_unique = |at: &usize| self.frequencies[&(*at, sampled.values[*at])] == 1;
                let (similarity, identified) = totals.entry(columns).or_default();
                *similarity += sampled.best;
                *identified += usize::from(columns.iter().any(is_unique));
            }
        }
        let best = totals.into_iter().max_by_key(|(_, total)| *total);
        let (columns, (_, identified)) = best.unwrap_or_default();
        Common {
            columns: columns.to_vec(),
            identified,
        }
    }
}
