//! Which ranges the stores have answered, and with which files. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;

/// Ranges that do not overlap, by their first keys.
#[derive(Debug, Default)]
pub(super) struct Answered(BTreeMap<Bytes, (EncodedRange, Vec<File>)>);

impl Answered {
    /// Takes an answer. False if a part of its range was answered before: then the files are not used.
    pub fn add(&mut self, range: EncodedRange, mut files: Vec<File>) -> bool {
        let before = self.0.range(..=range.start.clone()).next_back();
        let behind = self.0.range(range.start.clone()..).next();
        let mut neighbours = before.into_iter().chain(behind);
        if range.is_empty() || neighbours.any(|(_, (other, _))| other.intersect(&range).is_some()) {
            return false;
        }

        // As decoded, these bytes would hold the buffers of all responses in memory until the snapshot ends.
        let range = EncodedRange::new(range.start.to_vec(), range.end.to_vec());
        for file in &mut files {
            for bytes in [
                &mut file.sha256,
                &mut file.start_key,
                &mut file.end_key,
                &mut file.cipher_iv,
            ] {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
        self.0.insert(range.start.clone(), (range, files));
        true
    }

    /// What is left of `wanted`, ascending.
    pub fn gaps(&self, wanted: &[EncodedRange]) -> Vec<EncodedRange> {
        wanted
            .iter()
            .flat_map(|range| self.gaps_in(range))
            .collect()
    }

    fn gaps_in(&self, wanted: &EncodedRange) -> Vec<EncodedRange> {
        let mut gaps = Vec::new();
        let mut next = wanted.start.clone();
        let before = self.0.range(..=next.clone()).next_back();
        let first = before.map_or(&wanted.start, |(start, _)| start);
        for (start, (answered, _)) in self.0.range(first.clone()..) {
            if !wanted.end.is_empty() && *start >= wanted.end {
                break;
            }
            let Some(part) = answered.intersect(wanted) else {
                continue;
            };
            if next < part.start {
                gaps.push(EncodedRange::new(next, part.start));
            }
            if part.end.is_empty() {
                return gaps;
            }
            next = part.end;
        }
        let rest = EncodedRange::new(next, wanted.end.clone());
        if !rest.is_empty() {
            gaps.push(rest);
        }
        gaps
    }

    /// All files, in the order of their keys.
    pub fn into_files(self) -> Vec<File> {
        self.0.into_values().flat_map(|(_, files)| files).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range(start: &'static str, end: &'static str) -> EncodedRange {
        EncodedRange::new(start, end)
    }

    #[test]
    fn what_no_store_has_answered_is_left_and_nothing_is_taken_twice() {
        let (mut answered, all) = (Answered::default(), [range("b", "")]);
        assert_eq!(answered.gaps(&all), all);
        assert!(answered.add(range("d", "f"), Vec::new()));
        assert!(answered.add(range("f", "h"), Vec::new()));
        for again in [
            range("a", "e"),
            range("e", "z"),
            range("d", "f"),
            range("a", ""),
            range("e", "e"),
        ] {
            assert!(!answered.add(again.clone(), Vec::new()), "{again:?}");
        }
        assert_eq!(answered.gaps(&all), [range("b", "d"), range("h", "")]);
        assert!(
            answered.add(range("h", ""), Vec::new()) && answered.add(range("a", "d"), Vec::new())
        );
        assert!(answered.gaps(&all).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn answers_and_gaps_are_everything_once(cuts in prop::collection::vec((0u8..40, 0u8..40), 0..20)) {
            let mut answered = Answered::default();
            let mut held = [false; 40];
            for (start, end) in cuts {
                let range = EncodedRange::new(vec![start], vec![end]);
                let part = start as usize..(end as usize).max(start as usize);
                let free = !part.is_empty() && !held[part.clone()].iter().any(|held| *held);
                prop_assert_eq!(answered.add(range, Vec::new()), free);
                if free {
                    held[part].fill(true);
                }
            }
            let wanted = [EncodedRange::new(vec![0], vec![40])];
            let gaps = answered.gaps(&wanted);
            for (key, held) in held.iter().enumerate() {
                let is_gap = gaps.iter().any(|gap| gap.contains(&[key as u8]));
                prop_assert_eq!(is_gap, !held, "{}", key);
            }
        }
    }
}
