//! Divides all keys into the ranges that the processes of a background job take one at a time.

use bytes::Bytes;
use pitr_catalog::summary;
use pitr_failure::Failure;
use pitr_format::key::decode_prefix;
use pitr_notation::ranges::{self, RawRange};
use pitr_proto::backup::File;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::restore::unsummarized;
use serde::{Deserialize, Serialize};

/// Each part reads metadata again, so smaller ones would cost more than they save.
pub const MIN_BYTES: u64 = 8 << 20;
/// A part of this size takes some minutes, for which a comparison holds GC.
const MAX_BYTES: u64 = 8 << 30;
const USUAL_PARTS: u64 = 64;
/// PD records each part, so they grow beyond [`MAX_BYTES`] instead of exceeding this number.
const MAX_PARTS: u64 = 1 << 14;

/// A range of user keys. The default has all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPart {
    /// The first key, in hex.
    pub start: String,
    /// The first key after it, in hex; empty for the end of all keys.
    pub end: String,
    /// The approximate size of its keys and values.
    pub bytes: u64,
}

impl KeyPart {
    /// Returns the keys that it has in common with `logged`.
    pub fn within(&self, logged: &[RawRange]) -> Result<Vec<RawRange>, Failure> {
        let decode = |key| hex::decode(key).map(Bytes::from).map_err(Failure::internal);
        Ok(ranges::within(
            logged,
            &(decode(&self.start)?, decode(&self.end)?),
        ))
    }

    /// Returns whether a file begins in it, which is true of exactly one part.
    pub fn has(&self, file: &File) -> bool {
        let key = hex::encode(&file.start_key);
        self.start <= key && (self.end.is_empty() || key < self.end)
    }
}

/// Divides the keys between the regions of a snapshot.
pub fn of_files(files: &[File], min_bytes: u64) -> Vec<KeyPart> {
    let piece = |region: Vec<File>| {
        let bytes = region
            .iter()
            .map(|file| file.size.max(file.total_bytes))
            .sum();
        (hex::encode(&region[0].start_key), bytes)
    };
    join(
        unsummarized(files, &summary::empty())
            .into_iter()
            .map(piece)
            .collect(),
        min_bytes,
    )
}

/// Divides the keys as a restore of a state does, which also weighs the log.
pub fn of_state(state: &CheckedState, min_bytes: u64) -> Vec<KeyPart> {
    let writing = Writing {
        region_bytes: Some(min_bytes),
        ..Writing::default()
    };
    let partitions = state.partitions(writing, &state.worker_options(Default::default()));
    let pieces = partitions.iter().map(|partition| {
        let (key, _) = decode_prefix(&partition.start).unwrap_or_default();
        (hex::encode(key), partition.bytes)
    });
    join(pieces.collect(), min_bytes)
}

/// Joins consecutive pieces, given by their first key and their size. The result has every key, even if there are no pieces.
fn join(pieces: Vec<(String, u64)>, min_bytes: u64) -> Vec<KeyPart> {
    let total: u64 = pieces.iter().map(|(_, bytes)| bytes).sum();
    let target = (total / USUAL_PARTS)
        .min(MAX_BYTES)
        .max(total.div_ceil(MAX_PARTS))
        .max(min_bytes);
    let (mut parts, mut current) = (Vec::new(), KeyPart::default());
    for (start, bytes) in pieces {
        if current.bytes >= target && start > current.start {
            current.end.clone_from(&start);
            parts.push(std::mem::replace(
                &mut current,
                KeyPart {
                    start,
                    ..KeyPart::default()
                },
            ));
        }
        current.bytes += bytes;
    }
    parts.push(current);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_have_every_key_once_and_their_number_is_bounded() {
        for (regions, bytes, expected) in [
            (0, 0, 1),
            (100, 1000, 1),
            (640, 96 << 20, 64),
            (8192, 1 << 30, 1024),
            (32_768, 64 << 30, 16_384),
        ] {
            let pieces = (1..=regions).map(|number: u32| (format!("{number:08x}"), bytes));
            let parts = join(pieces.collect(), MIN_BYTES);

            assert_eq!(parts.len(), expected);
            assert!(parts[0].start.is_empty() && parts[expected - 1].end.is_empty());
            assert!(
                parts
                    .windows(2)
                    .all(|pair| pair[0].end == pair[1].start && pair[0].start < pair[1].start)
            );
        }
    }
}
