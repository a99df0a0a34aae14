//! A sorted part of the log: the records of one store and time once more, ordered by key, in one object.
//!
//! ```text
//! tikv-pitr/sorted/{store}/{after:X16}-{until:X16}-{uuid}.log
//! slice │ slice │ … │ index │ length of the index: u64 │ "PITRSRT1"
//! ```
//!
//! The slices have the form of those in the log. The index says how large the metas are whose records these are, so that a
//! reader knows whether the log is still the same; without a valid part it reads the log itself. One object is written as a whole or
//! not at all, so there is never a half of a part. Read and written by `pitr-archive`.

use bytes::Bytes;
use pitr_proto::backup::{DataFileInfo, Metadata};
use pitr_proto::encryptionpb::FileEncryptionInfo;
use prost::Message;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use crate::cipher::{DataKey, SliceCipher};
use crate::compress::{compress, decompress};
use crate::digest::RecordDigest;
use crate::meta::{build_group, build_metadata, decode_metadata, encode_metadata, file_groups};
use crate::slice::conceal_keys;
use crate::{Class, Ts, sealed};

/// Folder of all parts. Ours alone.
pub const SORTED_DIR: &str = "tikv-pitr/sorted/";
const SUFFIX: &str = ".log";
const MAGIC: &[u8; 8] = b"PITRSRT1";
/// Begins the plaintext of [`EncryptedBounds`].
const BOUNDS_HEADER: &[u8] = b"bounds 1\n";
/// Length and magic number behind the index.
const TRAILER: usize = 16;
/// Length of the plaintext and its SHA-256 before the frame.
const HEADER: usize = 8 + 32;
/// Largest index that is decoded: that of a part of some hundred gigabytes.
const MAX_INDEX: u64 = 256 << 20;

/// Why an object is no sorted part. The caller adds its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a sorted part of the log: {0}")]
pub struct SortedPartError(String);

impl SortedPartError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

fn damaged(what: impl ToString) -> SortedPartError {
    SortedPartError(what.to_string())
}

/// The name of a part: whose flushes it has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SortedPartName {
    /// The store that wrote the log.
    pub store_id: u64,
    /// Flushes after this moment.
    pub after: Ts,
    /// Up to this one.
    pub until: Ts,
    /// Keeps two writers apart.
    pub id: Uuid,
}

impl SortedPartName {
    /// The full path.
    pub fn write(&self) -> String {
        let SortedPartName {
            store_id,
            after,
            until,
            id,
        } = self;
        let (after, until) = (after.get(), until.get());
        format!("{SORTED_DIR}{store_id}/{after:016X}-{until:016X}-{id}{SUFFIX}")
    }

    /// Reads a full path; `None` if it is another object.
    pub fn parse(path: &str) -> Option<Self> {
        let (store_id, name) = path.strip_prefix(SORTED_DIR)?.split_once('/')?;
        let mut parts = name.strip_suffix(SUFFIX)?.splitn(3, '-');
        let mut ts = || {
            let digits = parts.next().filter(|digits| digits.len() == 16)?;
            u64::from_str_radix(digits, 16).ok().map(Ts::new)
        };
        let (after, until) = (ts()?, ts()?);
        let parsed = SortedPartName {
            store_id: store_id.parse().ok()?,
            after,
            until,
            id: Uuid::parse_str(parts.next()?).ok()?,
        };
        // Every other spelling would be a second name for the same thing.
        (parsed.write() == path && after < until).then_some(parsed)
    }

    /// Whether a flush of this store belongs to the part.
    pub fn has_flush(&self, store_id: u64, flush_ts: Ts) -> bool {
        store_id == self.store_id && self.after < flush_ts && flush_ts <= self.until
    }
}

/// Metas by name and size: a sum that does not depend on their order, and how many there are. Metas are never written again, except by
/// tools that take log objects out of them, which makes them shorter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MetaSum {
    sum: u128,
    count: u64,
}

impl MetaSum {
    /// Adds a meta.
    pub fn add(&mut self, path: &str, size: u64) {
        let text = [path.as_bytes(), &size.to_be_bytes()].concat();
        self.sum = self.sum.wrapping_add(xxh3_128(&text));
        self.count += 1;
    }

    /// How many there are.
    pub fn count(&self) -> u64 {
        self.count
    }
}

/// What a part has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SortedIndex {
    /// The metas whose records these are.
    pub metas: MetaSum,
    /// Over the records of the log that were sorted, repetitions included: of `write` and of `default`. So a part can be compared with
    /// the log without sorting it again. The column family is not in the hashes of the records.
    pub records: [RecordDigest; 2],
    /// Its slices, in the order of their offsets: those of a column family one after the other, ordered by key.
    pub slices: Vec<DataFileInfo>,
    /// Set while the bounds of the slices are concealed.
    pub encrypted_bounds: Option<EncryptedBounds>,
}

/// The first and last key of each slice of an encrypted part.
#[derive(Clone, PartialEq, Message)]
pub struct EncryptedBounds {
    /// How they are encrypted.
    #[prost(message, required, tag = "1")]
    pub encryption: FileEncryptionInfo,
    /// [`Bounds`], with a checksum that reveals a wrong key.
    #[prost(bytes = "bytes", tag = "2")]
    ciphertext: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Bounds {
    /// Two for each slice.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(bytes = "bytes", tag = "1")]
    metas: Bytes,
    #[prost(uint64, tag = "2")]
    meta_count: u64,
    #[prost(bytes = "bytes", tag = "3")]
    records: Bytes,
    /// A `Metadata`, because its decoder knows what slices may cost.
    #[prost(bytes = "bytes", tag = "4")]
    slices: Bytes,
    #[prost(message, optional, tag = "5")]
    encrypted_bounds: Option<EncryptedBounds>,
}

impl SortedIndex {
    /// Encrypts the exact bounds of the slices, and leaves wider ones for readers without the key. `unique` must never be used again.
    pub fn conceal_bounds(&mut self, cipher: &SliceCipher, unique: Uuid) {
        let mut keys = Vec::new();
        for slice in &mut self.slices {
            keys.extend([slice.start_key.clone(), slice.end_key.clone()]);
            conceal_keys(slice);
        }
        let mut ciphertext = sealed::seal(BOUNDS_HEADER, &Bounds { keys }.encode_to_vec());
        let encryption = cipher.encrypt(unique, std::slice::from_mut(&mut ciphertext));
        self.encrypted_bounds = Some(EncryptedBounds {
            encryption,
            ciphertext,
        });
    }

    /// Reverses [`SortedIndex::conceal_bounds`]. Changes nothing if it fails.
    pub fn reveal_bounds(&mut self, key: &DataKey) -> Result<(), SortedPartError> {
        let Some(encrypted) = &self.encrypted_bounds else {
            return Ok(());
        };
        let mut bytes = encrypted.ciphertext.to_vec();
        key.apply(&encrypted.encryption.file_iv, 0, &mut bytes)
            .map_err(damaged)?;
        let plain = sealed::open(BOUNDS_HEADER, &bytes).map_err(damaged)?;
        let bounds = Bounds::decode(plain).map_err(damaged)?;
        for (slice, keys) in self.slices.iter_mut().zip(bounds.keys.chunks_exact(2)) {
            slice.start_key = keys[0].clone();
            slice.end_key = keys[1].clone();
        }
        self.encrypted_bounds = None;
        Ok(())
    }

    /// The end of the object, behind its slices, which have no gaps between them. Sets their offsets.
    pub fn encode(&self) -> Result<Vec<u8>, SortedPartError> {
        let group = build_group(String::new(), self.slices.clone());
        let stored = Stored {
            metas: Bytes::copy_from_slice(&self.metas.sum.to_be_bytes()),
            meta_count: self.metas.count,
            records: self.records.map(|digest| digest.to_bytes()).concat().into(),
            slices: encode_metadata(&build_metadata(0, Ts::ZERO, vec![group])),
            encrypted_bounds: self.encrypted_bounds.clone(),
        };
        let plain = stored.encode_to_vec();
        let frame = compress(&plain).map_err(damaged)?;
        let length = (HEADER + frame.len()) as u64;
        let mut bytes = Vec::with_capacity(HEADER + frame.len() + TRAILER);
        bytes.extend((plain.len() as u64).to_be_bytes());
        bytes.extend(Sha256::digest(&plain));
        bytes.extend(frame);
        bytes.extend(length.to_be_bytes());
        bytes.extend(MAGIC);
        Ok(bytes)
    }

    /// How many of the last bytes of an object the index takes, from the very last ones.
    pub fn length(end: &[u8]) -> Result<u64, SortedPartError> {
        let Some(trailer) = end.last_chunk::<TRAILER>() else {
            return Err(damaged("it is too short"));
        };
        let (length, magic) = trailer.split_at(8);
        if magic != MAGIC {
            return Err(damaged(
                "its footer is invalid, or a newer version wrote it",
            ));
        }
        let length = length.first_chunk().copied().map_or(0, u64::from_be_bytes);
        match length.checked_add(TRAILER as u64) {
            Some(all) if length <= MAX_INDEX => Ok(all),
            _ => Err(damaged("its index is too long")),
        }
    }

    /// Reads the index from the last bytes of an object of `size` bytes, which are [`SortedIndex::length`] at least.
    pub fn decode(end: &[u8], size: u64) -> Result<Self, SortedPartError> {
        let length = SortedIndex::length(end)?;
        let short = || damaged("it is truncated");
        let at = (end.len() as u64).checked_sub(length).ok_or_else(short)?;
        let index = &end[at as usize..end.len() - TRAILER];
        let (header, frame) = index.split_at_checked(HEADER).ok_or_else(short)?;
        let (plain_len, sha256) = header.split_at(8);
        let plain_len = plain_len
            .first_chunk()
            .copied()
            .map_or(0, u64::from_be_bytes);
        if plain_len > MAX_INDEX {
            return Err(damaged("its index is too long"));
        }
        let plain = decompress(frame, plain_len).map_err(damaged)?;
        if Sha256::digest(&plain)[..] != *sha256 {
            return Err(damaged("the SHA-256 of its index does not match"));
        }
        let stored = Stored::decode(&plain[..]).map_err(damaged)?;
        let sum = stored.metas.first_chunk().copied().ok_or_else(short)?;
        let (write, default) = stored.records.split_at_checked(24).ok_or_else(short)?;
        let digest = |bytes: &[u8]| bytes.first_chunk().map(RecordDigest::from_bytes);
        let records = [
            digest(write).ok_or_else(short)?,
            digest(default).ok_or_else(short)?,
        ];
        let slices: Metadata = decode_metadata(&stored.slices).map_err(damaged)?;
        let groups = file_groups(slices).into_iter();
        let slices: Vec<_> = groups.flat_map(|group| group.data_files_info).collect();
        let end = slices.last().map_or(0, |last| {
            last.range_offset.saturating_add(last.range_length)
        });
        if end.saturating_add(length) != size {
            return Err(damaged("its size differs from that in its index"));
        }
        Ok(SortedIndex {
            metas: MetaSum {
                sum: u128::from_be_bytes(sum),
                count: stored.meta_count,
            },
            records,
            slices,
            encrypted_bounds: stored.encrypted_bounds,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> SortedIndex {
        let mut metas = MetaSum::default();
        metas.add("v1/backupmeta/a.meta", 7);
        let slice = |length: u64| DataFileInfo {
            sha256: vec![7; 32].into(),
            range_length: length,
            ..DataFileInfo::default()
        };
        SortedIndex {
            metas,
            records: [RecordDigest::new(); 2],
            slices: vec![slice(10), slice(5)],
            encrypted_bounds: None,
        }
    }

    #[test]
    fn only_the_right_key_reveals_concealed_bounds() {
        use pitr_proto::encryptionpb::EncryptionMethod;
        use pitr_proto::encryptionpb::file_encryption_info::Mode;

        let key = |byte| DataKey::new(EncryptionMethod::Aes128Ctr, &[byte; 16]).unwrap();
        let secret = crate::EncodedKey::encode(b"secret")
            .at(Ts::new(1))
            .into_bytes();
        let mut index = sample();
        index.slices[1].start_key = secret.clone();
        index.slices[1].end_key = secret.clone();
        let cipher = SliceCipher::new(key(1), Mode::PlainTextDataKey(Default::default()));
        index.conceal_bounds(&cipher, Uuid::nil());

        let object = [vec![0; 15], index.encode().unwrap()].concat();
        let mut read = SortedIndex::decode(&object, object.len() as u64).unwrap();
        read.reveal_bounds(&key(2)).unwrap_err();
        assert!(read.slices[1].start_key < secret && secret < read.slices[1].end_key);
        read.reveal_bounds(&key(1)).unwrap();
        assert_eq!(
            [&read.slices[1].start_key, &read.slices[1].end_key],
            [&secret; 2]
        );
    }

    #[test]
    fn an_index_is_read_from_the_end_of_its_object() {
        let index = sample();
        let object = [vec![1; 15], index.encode().unwrap()].concat();
        let read = SortedIndex::decode(&object, object.len() as u64).unwrap();
        assert_eq!((read.metas, read.records), (index.metas, index.records));
        let offsets: Vec<_> = read.slices.iter().map(|slice| slice.range_offset).collect();
        assert_eq!(offsets, [0, 10]);
    }

    #[test]
    fn a_changed_index_is_refused_or_says_the_same_and_a_cut_one_is_refused() {
        let object = [vec![1; 15], sample().encode().unwrap()].concat();
        let size = object.len() as u64;
        let whole = SortedIndex::decode(&object, size);
        for at in 15..object.len() {
            let mut changed = object.clone();
            changed[at] ^= 1;
            // Not every bit of a frame matters.
            let read = SortedIndex::decode(&changed, size);
            assert!(read.is_err() || read == whole, "byte {at}");
        }
        for end in 0..object.len() {
            assert!(
                SortedIndex::decode(&object[..end], end as u64).is_err(),
                "{end}"
            );
        }
        assert!(SortedIndex::decode(&object[1..], size - 1).is_err());
    }

    #[test]
    fn a_name_is_read_as_it_was_written_and_in_no_other_spelling() {
        let name = SortedPartName {
            store_id: 4,
            after: Ts::new(10),
            until: Ts::new(0xABC),
            id: Uuid::from_u128(9),
        };
        let path = name.write();
        assert_eq!(
            path,
            "tikv-pitr/sorted/4/000000000000000A-0000000000000ABC-00000000-0000-0000-0000-000000000009.log"
        );
        assert_eq!(SortedPartName::parse(&path), Some(name.clone()));
        for other in [
            path.to_lowercase(),
            path.replace("/4/", "/04/"),
            path.replace(".log", ".tmp"),
            path.replace("000A-", "0ABC-"),
            format!("x{path}"),
        ] {
            assert_eq!(SortedPartName::parse(&other), None, "{other}");
        }
        assert!(name.has_flush(4, Ts::new(11)) && name.has_flush(4, Ts::new(0xABC)));
        assert!(!name.has_flush(4, Ts::new(10)) && !name.has_flush(5, Ts::new(11)));
    }

    #[test]
    fn a_meta_that_changed_its_size_changes_the_sum() {
        let sum = |metas: &[(&str, u64)]| {
            let mut sum = MetaSum::default();
            metas.iter().for_each(|(path, size)| sum.add(path, *size));
            sum
        };
        assert_eq!(sum(&[("a", 1), ("b", 2)]), sum(&[("b", 2), ("a", 1)]));
        assert_ne!(sum(&[("a", 1)]), sum(&[("a", 2)]));
        assert_ne!(sum(&[("a", 1), ("a", 1)]), sum(&[]));
    }
}
