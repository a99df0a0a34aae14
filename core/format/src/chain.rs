//! What makes a log prove that it is complete: each `.meta` says who wrote it, as which of his metas, and
//! which key ranges the log of this writer holds from when to when.
//!
//! ```text
//! name:     …-d…l…u…p…W{writer:016X}N{number:016X}.meta
//! content:  Metadata { file_groups: […], files: [DataFileInfo { cf: "chain", start_key: note, … }] }
//! ```
//!
//! A meta that is missing leaves a gap in the numbers, and a writer whose last metas are missing leaves
//! ranges that nobody wrote.
//!
//! Readers of other builds ignore the tags and the entry: `files` is the list of an older layout. Stock
//! truncation writes a meta anew and drops all fields that it does not know, but it keeps this list, except
//! for entries whose `path` is that of an object that it deletes (pingcap/tidb `br/pkg/stream/stream_metas.go`,
//! `applyMetaEditTo`). So the entry has the path of the newest log object: it stays as long as the meta refers to
//! anything, and goes with the last object, because otherwise the meta would stay for ever.
//!
//! A meta that is gone takes its note with it. So each note covers the last [`REPEATED`] flushes, those of the
//! writer before too, and names their metas with their largest timestamps: one that held nothing above the
//! truncation bound is not missed.
//!
//! The note also has a checksum of the metadata before it, because a changed time or key of a slice would make a plan skip the slice.
//! A meta that BR has rewritten has the entry first, and is not checked.
//!
//! Written by the observer's flush, read by whoever proves that an archive is complete.

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::object_name::META_SUFFIX;
use crate::{Class, EncodedRange, Ts, varint};

/// Flushes that a note covers.
pub const REPEATED: usize = 6;
/// Entries about earlier metas at most. More than two are rare.
const EARLIER: usize = 8;
/// Bytes of all keys of a note at most, because a few bytes of damage could stand for gigabytes. A hundred thousand
/// regions need a tenth.
const MAX_KEYS: usize = 128 << 20;
/// Marks the entry among those of the older layout, which name a column family there.
const MARK: &str = "chain";
/// Tags of the name: writer and number.
const WRITER: char = 'W';
const NUMBER: char = 'N';
/// Digits of a number in a name.
const DIGITS: usize = 16;

/// The note of a meta cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its note about the log's ranges is damaged: {0}")]
pub struct ChainError(String);

impl ChainError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// The place of a meta among those of its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChainLink {
    /// A random number that a writer draws when it begins, except for [its first two bits](crate::r_keys).
    pub writer: u64,
    /// 1, 2, 3…
    pub number: u64,
}

impl ChainLink {
    /// Adds the link to the name of a meta.
    pub fn add_to(&self, path: &str) -> String {
        let stem = path.strip_suffix(META_SUFFIX).unwrap_or(path);
        let ChainLink { writer, number } = self;
        format!("{stem}{WRITER}{writer:016X}{NUMBER}{number:016X}{META_SUFFIX}")
    }

    /// Reads the link from the name of a meta; `None` for metas of other writers.
    pub fn of(path: &str) -> Option<ChainLink> {
        let stem = path.strip_suffix(META_SUFFIX)?;
        let (_, tags) = stem.rsplit_once('-')?;
        let tag = |name: char| {
            let tags = tags.as_bytes().chunks(DIGITS + 1);
            let mut found = tags.filter(|tag| tag.first() == Some(&(name as u8)));
            let digits = std::str::from_utf8(found.next()?.get(1..)?).ok()?;
            u64::from_str_radix(digits, 16).ok()
        };
        Some(ChainLink {
            writer: tag(WRITER)?,
            number: tag(NUMBER)?,
        })
    }
}

/// Metas that their writer wrote before, one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierMetas {
    /// How many.
    pub count: u64,
    /// Ts of the newest flush: nothing in them was committed later.
    pub flush_ts: Ts,
    /// Largest ts of their records and of those of all newer metas; zero without records.
    pub max_ts: Ts,
}

impl EarlierMetas {
    /// One meta.
    pub fn one(flush_ts: Ts, max_ts: Ts) -> Self {
        EarlierMetas {
            count: 1,
            flush_ts,
            max_ts,
        }
    }

    /// Adds a meta to a list that has the newest first. Those before it that hold nothing newer join it:
    /// usually all of them.
    pub fn push(list: &mut Vec<EarlierMetas>, mut newest: EarlierMetas) {
        let joined = list.iter().take_while(|old| old.max_ts <= newest.max_ts);
        let joined = joined.count();
        for old in list.drain(..joined) {
            newest.count = newest.count.saturating_add(old.count);
        }
        list.insert(0, newest);
        list.truncate(EARLIER);
    }
}

/// Every change of a range that was committed after `from` and up to `to` is in the metas of this writer up
/// to this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoveredRange {
    /// The keys, encoded.
    pub range: EncodedRange,
    /// Where the writer took the range over, or a later ts that an earlier note reaches.
    pub from: Ts,
    /// Up to where the range is durable.
    pub to: Ts,
}

/// What a meta says of the log of its writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChainNote {
    /// The metas before this one, newest first. The oldest are left out if the list would be long.
    pub earlier: Vec<EarlierMetas>,
    /// Sorted by their first keys. They may overlap.
    pub covered: Vec<CoveredRange>,
    /// What the writers of this store before this one told in their last metas.
    pub inherited: Vec<InheritedNote>,
    /// The claim on the archive under which it was written; zero without one.
    pub claim: u64,
}

/// What the last meta of an earlier writer told, as if he had written one more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InheritedNote {
    /// The place of that meta which he did not write.
    pub link: ChainLink,
    /// Metas that have told it before.
    pub age: u32,
    /// See [`ChainNote::earlier`].
    pub earlier: Vec<EarlierMetas>,
    /// See [`ChainNote::covered`].
    pub covered: Vec<CoveredRange>,
}

/// The part of the metadata that has the entry.
#[derive(Clone, PartialEq, Message)]
struct Entries {
    #[prost(message, repeated, tag = "1")]
    files: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    sha256: Bytes,
    #[prost(string, tag = "2")]
    path: String,
    #[prost(bytes = "bytes", tag = "8")]
    start_key: Bytes,
    #[prost(string, tag = "10")]
    cf: String,
    /// BR's search for a key leaves such entries out.
    #[prost(bool, tag = "12")]
    is_meta: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredNote {
    /// Count, flush ts and largest ts of earlier metas, in turn.
    #[prost(uint64, repeated, tag = "1")]
    earlier: Vec<u64>,
    /// See [`pack`].
    #[prost(bytes = "bytes", tag = "2")]
    covered: Bytes,
    #[prost(fixed64, tag = "3")]
    claim: u64,
    #[prost(message, repeated, tag = "4")]
    inherited: Vec<StoredInherited>,
    /// Of the bytes before the entry. Released versions write none.
    #[prost(fixed64, optional, tag = "5")]
    metadata_checksum: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredInherited {
    #[prost(uint64, repeated, tag = "1")]
    earlier: Vec<u64>,
    #[prost(bytes = "bytes", tag = "2")]
    covered: Bytes,
    #[prost(fixed64, tag = "3")]
    writer: u64,
    #[prost(uint64, tag = "4")]
    number: u64,
    #[prost(uint32, tag = "5")]
    age: u32,
}

impl ChainNote {
    /// The bytes of a meta with this note behind its metadata. `newest_log` is the path of its log object
    /// with the newest record, if it has one.
    pub fn append_to(&self, metadata: &[u8], newest_log: &str) -> Bytes {
        let inherited = self.inherited.iter().map(|note| StoredInherited {
            earlier: pack_earlier(&note.earlier),
            covered: pack(&note.covered).into(),
            writer: note.link.writer,
            number: note.link.number,
            age: note.age,
        });
        let note = StoredNote {
            earlier: pack_earlier(&self.earlier),
            covered: pack(&self.covered).into(),
            claim: self.claim,
            inherited: inherited.collect(),
            metadata_checksum: Some(xxh3_64(metadata)),
        };
        let note = Bytes::from(note.encode_to_vec());
        let entry = Entry {
            sha256: Sha256::digest(&note).to_vec().into(),
            path: newest_log.to_owned(),
            start_key: note,
            cf: MARK.to_owned(),
            is_meta: true,
        };
        let entries = Entries { files: vec![entry] };
        // Two protobuf messages in a row are one that has the fields of both.
        [metadata, &entries.encode_to_vec()].concat().into()
    }

    /// Finds the note in the bytes of a meta; `None` if there is none.
    pub fn find(meta: &[u8]) -> Result<Option<ChainNote>, ChainError> {
        let Some((note, metadata)) = stored_note(meta)? else {
            return Ok(None);
        };
        if note.contradicts(metadata) {
            return Err(ChainError(
                "it has the checksum of other metadata".to_owned(),
            ));
        }
        let inherited = note.inherited.into_iter().map(|note| {
            Ok(InheritedNote {
                link: ChainLink {
                    writer: note.writer,
                    number: note.number,
                },
                age: note.age,
                earlier: unpack_earlier(&note.earlier),
                covered: unpack(&note.covered)?,
            })
        });
        Ok(Some(ChainNote {
            earlier: unpack_earlier(&note.earlier),
            covered: unpack(&note.covered)?,
            claim: note.claim,
            inherited: inherited.collect::<Result<_, _>>()?,
        }))
    }

    /// What the next writer of the store tells of this one, whose last meta is `last`.
    pub fn inherit(self, link: ChainLink, last: EarlierMetas) -> Vec<InheritedNote> {
        let mut earlier = self.earlier;
        EarlierMetas::push(&mut earlier, last);
        let next = InheritedNote {
            link: ChainLink {
                number: link.number.saturating_add(1),
                ..link
            },
            age: 0,
            earlier,
            covered: self.covered,
        };
        let older = self.inherited.into_iter().map(|note| InheritedNote {
            age: note.age.saturating_add(1),
            ..note
        });
        [next].into_iter().chain(older).collect()
    }
}

impl StoredNote {
    fn contradicts(&self, metadata: Option<&[u8]>) -> bool {
        let both = self.metadata_checksum.zip(metadata);
        both.is_some_and(|(checksum, metadata)| checksum != xxh3_64(metadata))
    }
}

/// Whether a meta has an intact note with the checksum of other metadata.
pub(crate) fn has_changed_metadata(meta: &[u8]) -> bool {
    matches!(stored_note(meta), Ok(Some((note, metadata))) if note.contradicts(metadata))
}

/// A note, and the bytes before it unless the meta was rewritten.
type PlacedNote<'a> = (StoredNote, Option<&'a [u8]>);

fn stored_note(meta: &[u8]) -> Result<Option<PlacedNote<'_>>, ChainError> {
    let damaged = |error: prost::DecodeError| ChainError(error.to_string());
    let entries = Entries::decode(meta).map_err(damaged)?.files;
    let Some(entry) = entries.into_iter().find(|entry| entry.cf == MARK) else {
        return Ok(None);
    };
    if Sha256::digest(&entry.start_key)[..] != entry.sha256 {
        return Err(ChainError("its checksum differs".to_owned()));
    }
    let note = StoredNote::decode(entry.start_key.clone()).map_err(damaged)?;
    let appended = Entries { files: vec![entry] }.encode_to_vec();
    Ok(Some((note, meta.strip_suffix(&appended[..]))))
}

fn pack_earlier(earlier: &[EarlierMetas]) -> Vec<u64> {
    let numbers = |metas: &EarlierMetas| [metas.count, metas.flush_ts.get(), metas.max_ts.get()];
    earlier.iter().flat_map(numbers).collect()
}

fn unpack_earlier(numbers: &[u64]) -> Vec<EarlierMetas> {
    let metas = numbers.chunks_exact(3).map(|numbers| EarlierMetas {
        count: numbers[0],
        flush_ts: Ts::new(numbers[1]),
        max_ts: Ts::new(numbers[2]),
    });
    metas.collect()
}

/// Each bound without what it shares with the one before, each ts as the difference to the one before:
/// neighbours mostly agree, and a store has thousands of them.
fn pack(covered: &[CoveredRange]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut last_key: &[u8] = &[];
    let (mut from, mut to) = (0, 0);
    for line in covered {
        for key in [&line.range.start, &line.range.end] {
            let same = key.iter().zip(last_key).take_while(|(a, b)| a == b);
            let shared = same.count();
            varint::append(shared as u64, &mut out);
            varint::append((key.len() - shared) as u64, &mut out);
            out.extend_from_slice(&key[shared..]);
            last_key = key;
        }
        for (last, ts) in [(&mut from, line.from.get()), (&mut to, line.to.get())] {
            varint::append(zigzag(ts.wrapping_sub(*last)), &mut out);
            *last = ts;
        }
    }
    out
}

fn unpack(bytes: &[u8]) -> Result<Vec<CoveredRange>, ChainError> {
    unpack_lines(bytes).ok_or_else(|| ChainError("a range is truncated".to_owned()))
}

fn unpack_lines(mut bytes: &[u8]) -> Option<Vec<CoveredRange>> {
    let mut covered = Vec::new();
    let mut last_key = Bytes::new();
    let mut room = MAX_KEYS;
    let (mut from, mut to) = (0, 0);
    while !bytes.is_empty() {
        let mut key = || {
            let shared = usize::try_from(number(&mut bytes)?).ok()?;
            let length = usize::try_from(number(&mut bytes)?).ok()?;
            shared.checked_add(length)?;
            let (suffix, rest) = bytes.split_at_checked(length)?;
            bytes = rest;
            // Most ranges begin where the one before ends.
            if !(shared == last_key.len() && suffix.is_empty()) {
                room = room.checked_sub(shared + length)?;
                last_key = [last_key.get(..shared)?, suffix].concat().into();
            }
            Some(last_key.clone())
        };
        let range = EncodedRange::new(key()?, key()?);
        from = unzigzag(number(&mut bytes)?).wrapping_add(from);
        to = unzigzag(number(&mut bytes)?).wrapping_add(to);
        covered.push(CoveredRange {
            range,
            from: Ts::new(from),
            to: Ts::new(to),
        });
    }
    Some(covered)
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, used) = varint::decode(bytes).ok()?;
    *bytes = &bytes[used..];
    Some(number)
}

/// Small numbers for small differences in either direction.
fn zigzag(difference: u64) -> u64 {
    (difference << 1) ^ ((difference as i64 >> 63) as u64)
}

fn unzigzag(number: u64) -> u64 {
    (number >> 1) ^ (number & 1).wrapping_neg()
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::DataFileInfo;
    use proptest::prelude::*;

    use super::*;
    use crate::meta::{
        build_group, build_metadata, decode_metadata, encode_metadata, file_groups, outline,
    };
    use crate::object_name::MetaName;

    fn note(covered: Vec<CoveredRange>) -> ChainNote {
        ChainNote {
            earlier: vec![EarlierMetas::one(Ts::new(70), Ts::ZERO)],
            covered,
            claim: 9,
            inherited: Vec::new(),
        }
    }

    #[test]
    fn the_link_stands_in_the_name_and_does_not_disturb_other_readers() {
        let metadata = build_metadata(3, Ts::new(50), Vec::new());
        let plain = MetaName::of_flush(Ts::new(80), &metadata);
        let link = ChainLink {
            writer: u64::MAX - 1,
            number: 7,
        };
        let path = link.add_to(&plain.write());
        assert_eq!(ChainLink::of(&path), Some(link));
        assert_eq!(MetaName::parse(&path), Ok(plain.clone()));
        assert_eq!(ChainLink::of(&plain.write()), None);
        let g2 = "v1/backupmeta/000000000000000A-0000000000000001-0000000000000002-00000000000000ff.meta";
        assert_eq!(ChainLink::of(g2), None);
        assert!(path.len() < 200, "file systems allow 255 bytes: {path}");
    }

    #[test]
    fn the_note_stands_behind_the_metadata_and_does_not_disturb_other_readers() {
        let metadata = build_metadata(3, Ts::new(50), Vec::new());
        let plain = encode_metadata(&metadata);
        assert_eq!(ChainNote::find(&plain), Ok(None));
        let mut note = note(vec![CoveredRange {
            range: EncodedRange::ALL,
            from: Ts::new(10),
            to: Ts::new(60),
        }]);
        let link = ChainLink {
            writer: 5,
            number: 8,
        };
        note.inherited = note.clone().inherit(link, note.earlier[0]);
        let bytes = note.append_to(&plain, "v1/x.log");
        let decoded = decode_metadata(&bytes).unwrap();
        assert_eq!(
            (&decoded.file_groups, decoded.resolved_ts),
            (&metadata.file_groups, 50)
        );
        assert_eq!(file_groups(decoded), []);
        assert_eq!(outline(&bytes), Ok((3, Vec::new())));
        assert_eq!(ChainNote::find(&bytes), Ok(Some(note)));
        for cut in plain.len() + 1..bytes.len() {
            assert!(ChainNote::find(&bytes[..cut]).is_err(), "{cut}");
        }
    }

    #[test]
    fn no_changed_bit_gives_other_metadata_and_a_rewritten_meta_is_accepted() {
        let slice = DataFileInfo {
            sha256: vec![7; 32].into(),
            cf: "write".to_owned(),
            min_ts: 20,
            max_ts: 30,
            ..DataFileInfo::default()
        };
        let group = build_group("v1/x.log".to_owned(), vec![slice.clone(), slice]);
        let plain = encode_metadata(&build_metadata(3, Ts::new(50), vec![group]));
        let bytes = note(Vec::new()).append_to(&plain, "v1/x.log");
        for bit in 0..plain.len() * 8 {
            let mut changed = bytes.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            // A meta whose note cannot be found is refused by its name.
            let has_note = matches!(ChainNote::find(&changed), Ok(Some(_)));
            assert!(!has_note, "{bit}");
        }
        let mut rewritten = decode_metadata(&bytes).unwrap();
        rewritten.file_groups[0].data_files_info.pop();
        let rewritten = encode_metadata(&rewritten);
        assert!(decode_metadata(&rewritten).is_ok());
        assert_eq!(ChainNote::find(&rewritten), Ok(Some(note(Vec::new()))));
    }

    #[test]
    fn earlier_metas_are_one_entry_unless_an_older_one_held_newer_records() {
        let mut list = Vec::new();
        for (flush_ts, max_ts) in [(10, 9), (20, 19), (30, 0), (40, 0), (50, 15), (60, 0)] {
            EarlierMetas::push(
                &mut list,
                EarlierMetas::one(Ts::new(flush_ts), Ts::new(max_ts)),
            );
        }
        let shown = list
            .iter()
            .map(|m| (m.count, m.flush_ts.get(), m.max_ts.get()));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [(1, 60, 0), (3, 50, 15), (2, 20, 19)]
        );
    }

    #[test]
    fn a_range_costs_some_bytes_although_its_bounds_are_long() {
        let key = |number: u32| {
            let row = b"t\x80\0\0\0\0\0\0\xFF\x6F_r\x80\0\0\0\0\xFF".iter();
            let row = row.copied().chain(number.to_be_bytes());
            row.collect::<Vec<_>>()
        };
        let ts = |number: u64| Ts::compose(1_795_313_719_643 + number % 977, 3);
        let covered = (0..10_000).map(|number| CoveredRange {
            range: EncodedRange::new(key(number * 7919), key((number + 1) * 7919)),
            from: ts(0),
            to: ts(number.into()),
        });
        let bytes = note(covered.collect()).append_to(&[], "");
        assert!(bytes.len() < 150_000, "{}", bytes.len());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn any_ranges_survive_a_round_trip(
            lines in prop::collection::vec(
                (any::<Vec<u8>>(), any::<Vec<u8>>(), any::<u64>(), any::<u64>()), 0..8),
        ) {
            let lines = lines.into_iter().map(|(start, end, from, to)| CoveredRange {
                range: EncodedRange::new(start, end),
                from: Ts::new(from),
                to: Ts::new(to),
            });
            let note = note(lines.collect());
            prop_assert_eq!(ChainNote::find(&note.append_to(&[], "")), Ok(Some(note)));
        }

        #[test]
        fn no_bytes_make_the_reader_panic(bytes in any::<Vec<u8>>()) {
            let _ = ChainNote::find(&bytes);
            let _ = unpack(&bytes);
        }
    }
}
