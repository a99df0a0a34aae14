//! The `crc64xor` of a slice without a CRC for each record.
//!
//! The format asks for the XOR of the CRCs of all records. For records of a few hundred bytes these CRCs
//! cost more than everything else in appending them. But a CRC without its initial and final inversion
//! is linear, and ignores leading zeros: so records are XORed into one buffer, aligned at their ends, and
//! one CRC of that buffer stands for all of them. Readers verify the result with the plain definition,
//! [`Crc64Xor`].

use crate::digest::{Crc64Xor, crc64};

/// Longest key and value, together, that are folded. The library is fast for longer ones.
const FOLD_BYTES: usize = 1 << 10;
/// Plaintext from which a slice gets the buffer, so that thousands of small slices take no more memory.
const FOLD_FROM: u64 = 16 * FOLD_BYTES as u64;
/// Bytes of a CRC.
const CRC_BYTES: usize = size_of::<u64>();

/// Computes the same value as [`Crc64Xor`].
#[derive(Default)]
pub(super) struct SliceChecksum {
    /// Of the records that were not folded.
    direct: Crc64Xor,
    folded: Option<Box<Folded>>,
}

struct Folded {
    /// XOR of the records, each with its initial inversion applied.
    bytes: [u8; FOLD_BYTES],
    /// XOR of their final inversions.
    final_inversions: u64,
}

impl SliceChecksum {
    /// Adds a record to a slice that has `plain_len` bytes so far.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], plain_len: u64) {
        let len = key.len() + value.len();
        if plain_len < FOLD_FROM || !(CRC_BYTES..=FOLD_BYTES).contains(&len) {
            self.direct.add(key, value);
            return;
        }
        let folded = self.folded.get_or_insert_with(Folded::empty);
        let record = &mut folded.bytes[FOLD_BYTES - len..];
        let (of_key, of_value) = record.split_at_mut(key.len());
        xor_into(of_key, key);
        xor_into(of_value, value);
        invert_start(record);
        folded.final_inversions = !folded.final_inversions;
    }

    /// Bytes allocated.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.folded.as_ref().map_or(0, |_| size_of::<Folded>())
    }

    /// The value as it stands in `DataFileInfo.crc64xor`.
    pub(super) fn finish(self) -> u64 {
        let Some(mut folded) = self.folded else {
            return self.direct.get();
        };
        // Cancels the two inversions that `crc64` applies to the buffer as a whole.
        invert_start(&mut folded.bytes);
        let linear = !crc64(&folded.bytes);
        self.direct.get() ^ linear ^ folded.final_inversions
    }
}

impl Folded {
    #[cold]
    fn empty() -> Box<Self> {
        Box::new(Folded {
            bytes: [0; FOLD_BYTES],
            final_inversions: 0,
        })
    }
}

#[inline]
fn xor_into(target: &mut [u8], bytes: &[u8]) {
    for (target, byte) in target.iter_mut().zip(bytes) {
        *target ^= byte;
    }
}

/// A CRC that starts with all bits set equals one that starts with none, over a message whose first bytes are inverted.
#[inline]
fn invert_start(message: &mut [u8]) {
    for byte in &mut message[..CRC_BYTES] {
        *byte = !*byte;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn assert_same_as_definition(records: &[(Vec<u8>, Vec<u8>)], mut plain_len: u64) {
        let (mut checksum, mut expected) = (SliceChecksum::default(), Crc64Xor::default());
        for (key, value) in records {
            checksum.add(key, value, plain_len);
            expected.add(key, value);
            plain_len += (key.len() + value.len()) as u64;
        }
        assert_eq!(checksum.finish(), expected.get());
    }

    #[test]
    fn records_of_every_length_have_the_checksum_of_the_definition() {
        for len in 0..FOLD_BYTES + 10 {
            let bytes: Vec<_> = (0..len).map(|n| (n * 31 + len) as u8).collect();
            let (key, value) = bytes.split_at(len / 3);
            for copies in 1..=3 {
                assert_same_as_definition(&vec![(key.to_vec(), value.to_vec()); copies], FOLD_FROM);
            }
        }
    }

    #[test]
    fn only_a_large_slice_allocates() {
        let mut checksum = SliceChecksum::default();
        checksum.add(b"some key", b"value", FOLD_FROM - 1);
        assert_eq!(checksum.held_bytes(), 0);
        checksum.add(b"some key", b"value", FOLD_FROM);
        assert!(checksum.held_bytes() >= FOLD_BYTES);
    }

    proptest! {
        #[test]
        fn any_mix_of_records_has_the_checksum_of_the_definition(
            records in vec((vec(any::<u8>(), 0..40), vec(any::<u8>(), 0..FOLD_BYTES + 100)), 0..12),
            plain_len in FOLD_FROM - 3000..FOLD_FROM + 1000,
        ) {
            assert_same_as_definition(&records, plain_len);
        }
    }
}
