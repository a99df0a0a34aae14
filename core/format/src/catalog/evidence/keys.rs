//! When each key range was last restored and compared. Keys are user keys in hex, and an empty end is that of all keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Ts;
use crate::catalog::TsNumber;

/// More ranges than this are joined, and get the older of their times.
const MAX_RANGES: usize = 64;

/// The last checks of a key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCheck {
    /// The point in time that was restored.
    #[serde(with = "TsNumber")]
    pub restored: Ts,
    /// The snapshot that was read for it; zero if there was none, or several.
    #[serde(with = "TsNumber")]
    pub snapshot: Ts,
    /// The point in time up to which the cluster has confirmed the log; zero if it never has.
    #[serde(with = "TsNumber")]
    pub compared: Ts,
}

impl KeyCheck {
    /// Returns what holds for the keys of both.
    #[must_use]
    pub fn join(self, other: KeyCheck) -> KeyCheck {
        KeyCheck {
            restored: self.restored.min(other.restored),
            snapshot: if self.snapshot == other.snapshot {
                self.snapshot
            } else {
                Ts::ZERO
            },
            compared: self.compared.min(other.compared),
        }
    }
}

/// The last checks of the keys from each entry up to the next. Those before the first entry were never checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChecks(BTreeMap<String, KeyCheck>);

impl KeyChecks {
    /// Divides a range where its checks change. Returns the start, the end and the checks of each piece.
    pub fn pieces<'a>(&'a self, start: &'a str, end: &'a str) -> Vec<(&'a str, &'a str, KeyCheck)> {
        let mut pieces = vec![(start, end, self.of_key(start))];
        for (key, check) in &self.0 {
            if start < key.as_str() && is_before(key, end) {
                let last = pieces.len() - 1;
                pieces[last].1 = key;
                pieces.push((key, end, *check));
            }
        }
        pieces
    }

    /// Returns what holds for all keys of a range.
    pub fn oldest(&self, start: &str, end: &str) -> KeyCheck {
        let checks = self.pieces(start, end).into_iter().map(|piece| piece.2);
        checks.reduce(KeyCheck::join).unwrap_or_default()
    }

    /// Changes the checks of a range.
    pub fn update(&mut self, start: &str, end: &str, change: impl Fn(&mut KeyCheck)) {
        for bound in [start, end] {
            self.0.insert(bound.to_owned(), self.of_key(bound));
        }
        for (key, check) in &mut self.0 {
            if start <= key.as_str() && is_before(key, end) {
                change(check);
            }
        }

        let mut previous = KeyCheck::default();
        self.0
            .retain(|_, check| std::mem::replace(&mut previous, *check) != *check);
        while self.0.len() > MAX_RANGES {
            self.join_closest();
        }
    }

    fn join_closest(&mut self) {
        let pairs = self.0.iter().zip(self.0.iter().skip(1));
        let closest = pairs
            .min_by_key(|((_, a), (_, b))| a.restored.get().abs_diff(b.restored.get()))
            .map(|((first, a), (second, b))| (first.clone(), second.clone(), a.join(*b)));
        if let Some((first, second, joined)) = closest {
            self.0.remove(&second);
            self.0.insert(first, joined);
        }
    }

    fn of_key(&self, key: &str) -> KeyCheck {
        let found = self.0.range(..=key.to_owned()).next_back();
        found.map(|(_, check)| *check).unwrap_or_default()
    }
}

fn is_before(key: &str, end: &str) -> bool {
    end.is_empty() || key < end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_check_advances_only_when_no_key_is_left_out() {
        let mut keys = KeyChecks::default();
        for (start, end, time, oldest) in [
            ("61", "", 1, 0),
            ("", "60", 2, 0),
            ("60", "6100", 3, 1),
            ("6101", "", 4, 1),
            ("6100", "62", 5, 2),
            ("", "", 6, 6),
        ] {
            keys.update(start, end, |check| check.compared = Ts::new(time));
            assert_eq!(keys.oldest("", "").compared.get(), oldest, "at {time}");
        }
        assert_eq!(keys.0.len(), 1);
    }

    #[test]
    fn too_many_ranges_are_joined_without_making_a_key_newer() {
        let bound = |number: u64| format!("{number:04x}");
        let time = |number: u64| Ts::new(number * 37 % 101 + 1);
        let mut keys = KeyChecks::default();
        for number in 0..500 {
            keys.update(&bound(number), &bound(number + 1), |check| {
                check.restored = time(number);
            });
        }

        assert!(keys.0.len() <= MAX_RANGES);
        for number in 0..500 {
            assert!(keys.of_key(&bound(number)).restored <= time(number));
        }
    }
}
