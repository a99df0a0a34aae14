//! Digests of record sets.
//!
//! * [`crc64`] and [`Crc64Xor`]: the per-slice checksum of the log format (CRC-64/XZ of key and
//!   value, XOR over the records; tikv/tikv `components/backup-stream/src/router.rs`). Pairs of
//!   equal records cancel each other, so it never proves a restore.
//! * [`RecordDigest`] and [`ScanDigest`]: 128-bit *sums* of hashes with a count, for comparing
//!   what a restore selected with what it wrote, and what two clusters show. Order does not
//!   matter, repetitions do.
//! * [`QuickDigest`] and [`PairChecksum`]: the same pairs as in a [`ScanDigest`], which carries both. A target is compared by one of
//!   them, so that SHA-256 is computed only once, on the side of the archive.

use std::fmt;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::Cf;
use crate::sha256::Sha256;

/// CRC-64/XZ (Go: `crc64.ECMA`); of `123456789` it is `995dc9bbdf1939fa`.
pub fn crc64(bytes: &[u8]) -> u64 {
    let mut digest = crc64fast::Digest::new();
    digest.write(bytes);
    digest.sum64()
}

/// XOR over records of the CRC of `key ‖ value`, without length prefixes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crc64Xor(u64);

impl Crc64Xor {
    /// Adds one record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = crc64fast::Digest::new();
        digest.write(key);
        digest.write(value);
        self.0 ^= digest.sum64();
    }

    /// The value as it stands in `DataFileInfo.crc64xor`.
    pub fn get(self) -> u64 {
        self.0
    }
}

/// Wrapping sum of 128-bit hashes, and how many were added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HashSum {
    sum: u128,
    count: u64,
}

impl HashSum {
    fn to_bytes(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        bytes[..16].copy_from_slice(&self.sum.to_be_bytes());
        bytes[16..].copy_from_slice(&self.count.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8; 24]) -> Self {
        let (mut sum, mut count) = ([0; 16], [0; 8]);
        sum.copy_from_slice(&bytes[..16]);
        count.copy_from_slice(&bytes[16..]);
        HashSum {
            sum: u128::from_be_bytes(sum),
            count: u64::from_be_bytes(count),
        }
    }

    fn add(&mut self, hash: u128) {
        self.sum = self.sum.wrapping_add(hash);
        self.count = self.count.wrapping_add(1);
    }

    fn without(&self, other: &HashSum) -> HashSum {
        HashSum {
            sum: self.sum.wrapping_sub(other.sum),
            count: self.count.wrapping_sub(other.count),
        }
    }

    fn merge(&mut self, other: &HashSum) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.count = self.count.wrapping_add(other.count);
    }
}

/// Sizes of the buffers in which a pair is joined before it is hashed. Clearing a larger one than needed costs time too.
const SHORT_TEXT: usize = 192;
const LONG_TEXT: usize = 1280;

/// Half of the SHA-256 of all parts, each behind its length, so that moving a byte from one part to
/// the next changes the hash.
fn hash_parts(parts: &[&[u8]]) -> u128 {
    let len: usize = parts.iter().map(|part| part.len() + 8).sum();
    // Short texts are hashed in one call: that takes two thirds of the time.
    let hash = if len <= SHORT_TEXT {
        hash_joined(parts, len, &mut [0; SHORT_TEXT])
    } else if len <= LONG_TEXT {
        hash_joined(parts, len, &mut [0; LONG_TEXT])
    } else {
        let mut hash = Sha256::new();
        for part in parts {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        hash.finalize()
    };
    let half = hash.first_chunk::<16>().copied().unwrap_or_default();
    u128::from_be_bytes(half)
}

fn hash_joined(parts: &[&[u8]], len: usize, text: &mut [u8]) -> [u8; 32] {
    let mut rest = &mut text[..];
    for part in parts {
        let (head, tail) = rest.split_at_mut(part.len() + 8);
        head[..8].copy_from_slice(&(part.len() as u64).to_le_bytes());
        head[8..].copy_from_slice(part);
        rest = tail;
    }
    Sha256::digest(&text[..len])
}

/// XXH3 of a key and its value. The key seeds the hash of the value, so swapped values change the sum.
fn hash_pair(seed: u64, key: &[u8], value: &[u8]) -> u128 {
    let key = xxh3_128_with_seed(key, seed);
    key.rotate_left(64) ^ xxh3_128_with_seed(value, key as u64)
}

/// The hash of one record, for adding it to several digests: XXH3 with 128 bits, because each record of a restore is hashed, and
/// nobody else computes the digest of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHash(u128);

impl RecordHash {
    /// Hashes a record.
    pub fn of(cf: Cf, versioned_key: &[u8], value: &[u8]) -> Self {
        RecordHash(hash_pair(cf as u64, versioned_key, value))
    }
}

macro_rules! digest_type {
    ($name:ident, $doc:literal) => {
        #[doc = $doc]
        ///
        /// `Display` gives 32 lower-case hex digits; two digests are equal only if the counts are
        /// equal too.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name(HashSum);

        impl $name {
            /// The digest of the empty set.
            pub fn new() -> Self {
                Self::default()
            }

            /// How many items were added.
            pub fn count(&self) -> u64 {
                self.0.count
            }

            /// The sum and the count, for [`Self::from_bytes`].
            pub fn to_bytes(&self) -> [u8; 24] {
                self.0.to_bytes()
            }

            /// A digest that was stored.
            pub fn from_bytes(bytes: &[u8; 24]) -> Self {
                $name(HashSum::from_bytes(bytes))
            }

            /// The digest of all items but those of `other`, which are among them.
            #[must_use]
            pub fn without(&self, other: &Self) -> Self {
                $name(self.0.without(&other.0))
            }

            /// Adds all items of `other`, for example of another range or thread.
            pub fn merge(&mut self, other: &Self) {
                self.0.merge(&other.0);
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0.sum)
            }
        }
    };
}

digest_type!(
    RecordDigest,
    "Sum over distinct records (column family, versioned key, value): archive against store."
);
digest_type!(
    QuickDigest,
    "Sum of XXH3 over (user key, visible value): a target against the archive."
);

impl RecordDigest {
    /// Adds one record; the caller adds each distinct (CF, versioned key) once.
    pub fn add(&mut self, cf: Cf, versioned_key: &[u8], value: &[u8]) {
        self.add_hash(RecordHash::of(cf, versioned_key, value));
    }

    /// [`RecordDigest::add`] of a record that is hashed already.
    pub fn add_hash(&mut self, hash: RecordHash) {
        self.0.add(hash.0);
    }
}

impl QuickDigest {
    /// Adds one live key.
    pub fn add(&mut self, user_key: &[u8], value: &[u8]) {
        self.0.add(hash_pair(0, user_key, value));
    }
}

/// What TiKV's checksum request returns for the visible pairs of a range. It is linear, so it misses two swapped values of the same
/// length, and the same change in two values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PairChecksum {
    /// See [`Crc64Xor`].
    pub crc64xor: u64,
    /// The number of pairs.
    pub pairs: u64,
    /// The bytes of their keys and values.
    pub bytes: u64,
}

impl PairChecksum {
    /// Adds the pairs of another range.
    pub fn merge(&mut self, other: &Self) {
        self.crc64xor ^= other.crc64xor;
        self.pairs = self.pairs.wrapping_add(other.pairs);
        self.bytes = self.bytes.wrapping_add(other.bytes);
    }
}

/// Sum of SHA-256 over (user key, value visible at one ts): one cluster against another.
///
/// `Display` gives 32 lower-case hex digits. Two digests are equal if these sums and the counts are.
#[derive(Clone, Copy, Debug)]
pub struct ScanDigest {
    sha256: HashSum,
    /// `None` if a part was stored without them.
    cheap: Option<CheapSums>,
}

/// The sums of a [`ScanDigest`] that do not need SHA-256.
#[derive(Clone, Copy, Debug, Default)]
struct CheapSums {
    xxh3: u128,
    crc64xor: Crc64Xor,
    bytes: u64,
}

impl CheapSums {
    fn add(&mut self, xxh3: u128, user_key: &[u8], value: &[u8]) {
        self.xxh3 = self.xxh3.wrapping_add(xxh3);
        self.crc64xor.add(user_key, value);
        self.bytes = self
            .bytes
            .wrapping_add((user_key.len() + value.len()) as u64);
    }

    fn plus(self, other: Self) -> Self {
        CheapSums {
            xxh3: self.xxh3.wrapping_add(other.xxh3),
            crc64xor: Crc64Xor(self.crc64xor.0 ^ other.crc64xor.0),
            bytes: self.bytes.wrapping_add(other.bytes),
        }
    }

    fn negated(self) -> Self {
        CheapSums {
            xxh3: self.xxh3.wrapping_neg(),
            crc64xor: self.crc64xor,
            bytes: self.bytes.wrapping_neg(),
        }
    }
}

impl ScanDigest {
    /// The length of [`ScanDigest::to_full_bytes`].
    pub const FULL_LEN: usize = 56;

    /// The digest of the empty set.
    pub fn new() -> Self {
        ScanDigest {
            sha256: HashSum::default(),
            cheap: Some(CheapSums::default()),
        }
    }

    /// Adds one live key.
    pub fn add(&mut self, user_key: &[u8], value: &[u8]) {
        self.sha256.add(hash_parts(&[user_key, value]));
        if let Some(cheap) = &mut self.cheap {
            cheap.add(hash_pair(0, user_key, value), user_key, value);
        }
    }

    /// Like [`ScanDigest::add`], with XXH3 in the place of SHA-256. The result is not fit to be shown or stored: it equals only digests
    /// that were computed in the same way. Its count and its cheaper forms are right.
    pub fn add_without_sha256(&mut self, user_key: &[u8], value: &[u8]) {
        let xxh3 = hash_pair(0, user_key, value);
        self.sha256.add(xxh3);
        if let Some(cheap) = &mut self.cheap {
            cheap.add(xxh3, user_key, value);
        }
    }

    /// How many items were added.
    pub fn count(&self) -> u64 {
        self.sha256.count
    }

    /// The [`QuickDigest`] of the same pairs; `None` if some came from [`ScanDigest::from_bytes`].
    pub fn quick(&self) -> Option<QuickDigest> {
        self.cheap.map(|cheap| {
            QuickDigest(HashSum {
                sum: cheap.xxh3,
                count: self.count(),
            })
        })
    }

    /// The [`PairChecksum`] of the same pairs; `None` as for [`ScanDigest::quick`].
    pub fn checksum(&self) -> Option<PairChecksum> {
        self.cheap.map(|cheap| PairChecksum {
            crc64xor: cheap.crc64xor.get(),
            pairs: self.count(),
            bytes: cheap.bytes,
        })
    }

    /// The sum and the count, for [`ScanDigest::from_bytes`].
    pub fn to_bytes(&self) -> [u8; 24] {
        self.sha256.to_bytes()
    }

    /// A digest that was stored without its cheaper forms.
    pub fn from_bytes(bytes: &[u8; 24]) -> Self {
        ScanDigest {
            sha256: HashSum::from_bytes(bytes),
            cheap: None,
        }
    }

    /// [`ScanDigest::to_bytes`], followed by the cheaper forms; `None` if they are unknown.
    pub fn to_full_bytes(&self) -> Option<[u8; Self::FULL_LEN]> {
        let (cheap, mut bytes) = (self.cheap?, [0; Self::FULL_LEN]);
        bytes[..24].copy_from_slice(&self.to_bytes());
        bytes[24..40].copy_from_slice(&cheap.xxh3.to_be_bytes());
        bytes[40..48].copy_from_slice(&cheap.crc64xor.get().to_be_bytes());
        bytes[48..].copy_from_slice(&cheap.bytes.to_be_bytes());
        Some(bytes)
    }

    /// Reads the result of [`ScanDigest::to_bytes`] or of [`ScanDigest::to_full_bytes`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (sha256, rest) = bytes.split_first_chunk()?;
        let mut digest = ScanDigest::from_bytes(sha256);
        if !rest.is_empty() {
            let (xxh3, rest) = rest.split_first_chunk()?;
            let (crc64xor, bytes) = rest.split_first_chunk()?;
            digest.cheap = Some(CheapSums {
                xxh3: u128::from_be_bytes(*xxh3),
                crc64xor: Crc64Xor(u64::from_be_bytes(*crc64xor)),
                bytes: u64::from_be_bytes(bytes.try_into().ok()?),
            });
        }
        Some(digest)
    }

    /// The digest of all items but those of `other`, which are among them.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let both = self.cheap.zip(other.cheap);
        ScanDigest {
            sha256: self.sha256.without(&other.sha256),
            cheap: both.map(|(own, other)| own.plus(other.negated())),
        }
    }

    /// Adds all items of `other`, for example of another range or thread.
    pub fn merge(&mut self, other: &Self) {
        self.sha256.merge(&other.sha256);
        let both = self.cheap.zip(other.cheap);
        self.cheap = both.map(|(own, other)| own.plus(other));
    }
}

impl Default for ScanDigest {
    fn default() -> Self {
        Self::new()
    }
}

impl PartialEq for ScanDigest {
    fn eq(&self, other: &Self) -> bool {
        self.sha256 == other.sha256
    }
}

impl Eq for ScanDigest {}

impl fmt::Display for ScanDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.sha256.sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc64_is_the_reflected_ecma_polynomial() {
        assert_eq!(crc64(b"123456789"), 0x995D_C9BB_DF19_39FA);
        assert_eq!(crc64(b""), 0);
    }

    #[test]
    fn the_slice_checksum_joins_key_and_value_and_lets_pairs_cancel() {
        let mut sum = Crc64Xor::default();
        sum.add(b"1234", b"56789");
        assert_eq!(sum.get(), crc64(b"123456789"));
        sum.add(b"12345", b"6789");
        assert_eq!(sum.get(), 0);
    }

    #[test]
    fn a_record_digest_depends_on_each_part_and_its_bounds_but_not_on_order() {
        let digest = |records: &[(Cf, &[u8], &[u8])]| {
            let mut d = RecordDigest::new();
            for (cf, key, value) in records {
                d.add(*cf, key, value);
            }
            d
        };
        let base: [(Cf, &[u8], &[u8]); 2] = [(Cf::Write, b"ab", b"c"), (Cf::Default, b"x", b"")];
        let reversed = [base[1], base[0]];
        assert_eq!(digest(&base), digest(&reversed));
        assert_eq!(digest(&base).count(), 2);
        for changed in [
            [(Cf::Default, &b"ab"[..], &b"c"[..]), base[1]],
            [(Cf::Write, b"a", b"bc"), base[1]],
            [(Cf::Write, b"ab", b"d"), base[1]],
            [base[0], base[0]],
        ] {
            assert_ne!(digest(&base), digest(&changed));
        }
        assert_ne!(
            digest(&[base[0], base[0]]).to_string(),
            digest(&[]).to_string()
        );
    }

    #[test]
    fn short_and_long_texts_are_hashed_alike() {
        for len in [
            0,
            1,
            SHORT_TEXT - 17,
            SHORT_TEXT - 16,
            SHORT_TEXT,
            LONG_TEXT - 17,
            LONG_TEXT - 16,
            3 * LONG_TEXT,
        ] {
            let (key, value) = (b"k", vec![7; len]);
            let mut whole = Vec::new();
            for part in [&key[..], &value] {
                whole.extend((part.len() as u64).to_le_bytes());
                whole.extend(part);
            }
            let hash = hex::encode(Sha256::digest(&whole));
            let mut digest = ScanDigest::new();
            digest.add(key, &value);
            assert_eq!(digest.to_string(), hash[..32], "{len}");
        }
    }

    #[test]
    fn merged_parts_equal_the_whole_and_the_text_is_fixed() {
        let (mut left, mut right, mut whole) =
            (ScanDigest::new(), ScanDigest::new(), ScanDigest::new());
        left.add(b"k1", b"v1");
        right.add(b"k2", b"");
        for (key, value) in [(b"k1", &b"v1"[..]), (b"k2", b"")] {
            whole.add(key, value);
        }
        left.merge(&right);
        assert_eq!(left, whole);
        assert_eq!(left.to_string().len(), 32);
        assert_eq!(ScanDigest::new().to_string(), "0".repeat(32));
        // First half of SHA-256 over the two length-prefixed parts, computed independently.
        assert_eq!(right.to_string(), "2a95caac54ed334012a95f49493d2a78");
    }

    fn digest_of(pairs: &[(&str, &str)]) -> ScanDigest {
        let mut digest = ScanDigest::new();
        for (key, value) in pairs {
            digest.add(key.as_bytes(), value.as_bytes());
        }
        digest
    }

    #[test]
    fn a_stored_digest_has_its_cheaper_forms_only_if_they_were_stored() {
        let digest = digest_of(&[("key", "value")]);
        let full = ScanDigest::decode(&digest.to_full_bytes().unwrap()).unwrap();
        assert_eq!(full, digest);
        assert_eq!(full.quick(), digest.quick());
        assert_eq!(full.checksum(), digest.checksum());
        let short = ScanDigest::decode(&digest.to_bytes()).unwrap();
        assert_eq!((short, short.quick()), (digest, None));
        // A sum that lacks some pairs must not pass for that of all.
        let mut mixed = digest;
        mixed.merge(&short);
        assert_eq!((mixed.count(), mixed.quick()), (2, None));
        assert_eq!(digest.without(&short).checksum(), None);
        assert_eq!(ScanDigest::decode(&[0; 55]), None);
    }

    #[test]
    fn the_cheaper_forms_follow_additions_and_removals() {
        let mut digest = digest_of(&[("1234", "56789")]);
        digest.merge(&digest_of(&[("old", "value")]));
        let rest = digest.without(&digest_of(&[("old", "value")]));
        let mut quick = QuickDigest::new();
        quick.add(b"1234", b"56789");
        assert_eq!(rest.quick(), Some(quick));
        let checksum = PairChecksum {
            crc64xor: 0x995D_C9BB_DF19_39FA,
            pairs: 1,
            bytes: 9,
        };
        assert_eq!(rest.checksum(), Some(checksum));
    }

    #[test]
    fn the_quick_digest_detects_what_the_checksum_misses() {
        let right = digest_of(&[("a", "10"), ("b", "20")]);
        let swapped = digest_of(&[("a", "20"), ("b", "10")]);
        let changed_alike = digest_of(&[("a", "11"), ("b", "21")]);
        for wrong in [swapped, changed_alike] {
            assert_eq!(wrong.checksum(), right.checksum());
            assert_ne!(wrong.quick(), right.quick());
        }
    }
}
