//! Seals: the proof of a log that TiKV writes. Its metas have no [chain](crate::chain), but each store counts the log files that it has
//! uploaded. The coordinator compares these counters with the metas, and records the metas that it saw.
//!
//! The [catalog] has the sealed time and the newest metas. Older ones are in parts, which it names by their digests:
//!
//! ```text
//! tikv-pitr/seals/{created:X16}-{digest}:  "tikv-pitr seal 1\n"  length (u64)  zstd([SealedMeta, …] as JSON)  SHA-256
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::{self, TsNumber};
use crate::compress::{CompressError, compress, decompress};
use crate::{Ts, sealed, ts};

/// Folder of the parts.
pub const SEALS_DIR: &str = "tikv-pitr/seals/";
/// The ts in the name of a meta is taken before its upload, so it may be that much older than a seal that does not have it yet.
pub const UPLOAD_MS: u64 = 10 * 60 * 1000;

const HEADER: &[u8] = b"tikv-pitr seal 1\n";
/// Bytes of a part at most, decompressed.
const MAX_PART_LEN: u64 = 64 << 20;
/// A transaction may need values from before the truncation point, so parts outlast it by so much.
const RETAINED_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Entries of each list of times at most. The oldest are joined.
const MAX_STRETCHES: usize = 256;

/// What is sealed of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seals {
    /// The checkpoint at which sealing began.
    #[serde(with = "TsNumber")]
    pub from: Ts,
    /// The checkpoint of the newest seal; zero if there is none.
    #[serde(with = "TsNumber")]
    pub until: Ts,
    /// Revision of the registration of the task that `stores` were counted for.
    pub registration: i64,
    /// What the stores had counted at the newest seal.
    pub stores: Vec<StoreTally>,
    /// The older metas, oldest first.
    pub parts: Vec<SealPart>,
    /// The metas that are in no part yet.
    pub recent: Vec<SealedMeta>,
    /// Times whose metas were listed, but not compared with counters; ascending.
    pub uncounted: Vec<Uncounted>,
    /// Flushes whose metas were gone before they were listed.
    pub losses: Vec<Loss>,
}

/// What a store has counted since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// When the process started, in Unix seconds.
    pub started: u64,
    /// Log files of successful flushes.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Errors that may be those of a flush.
    pub errors: u64,
}

/// The state of the comparison for one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreTally {
    /// The store.
    pub store: u64,
    /// What was compared last; `None` if later counters cannot be related to the metas.
    pub counters: Option<Counters>,
    /// It neither answered nor reported progress.
    pub is_down: bool,
    /// Log files that metas name and that it had not counted yet, in the order of their flushes.
    pub pending: Vec<PendingFile>,
}

/// See [`StoreTally::pending`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingFile {
    /// The ts in the name of its meta.
    #[serde(with = "TsNumber")]
    pub flush_ts: Ts,
    /// When that was listed.
    #[serde(with = "TsNumber")]
    pub listed: Ts,
    /// Its size.
    pub bytes: u64,
    /// It may have been counted already, or never be.
    pub is_doubtful: bool,
}

/// A meta as it was when it was sealed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedMeta {
    /// Its name, without the folder.
    pub name: String,
    /// Its size.
    pub size: u64,
    /// The [`checksum`] of its content.
    pub checksum: u64,
    /// Its oldest record.
    #[serde(with = "TsNumber")]
    pub min_ts: Ts,
    /// Its newest record.
    #[serde(with = "TsNumber")]
    pub max_ts: Ts,
    /// User keys `[start, end)` that include those of its records. An empty end is unbounded.
    #[serde(with = "hex_pair")]
    pub keys: (Bytes, Bytes),
    /// When it was listed.
    #[serde(with = "TsNumber")]
    pub listed: Ts,
}

/// The fields of a [`SealedMeta`] with which a reader compares the meta.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct SealedContent<'a> {
    /// See [`SealedMeta::name`].
    #[serde(borrow)]
    pub name: Cow<'a, str>,
    /// See [`SealedMeta::size`].
    pub size: u64,
    /// See [`SealedMeta::checksum`].
    pub checksum: u64,
    /// See [`SealedMeta::min_ts`].
    #[serde(with = "TsNumber")]
    pub min_ts: Ts,
    /// See [`SealedMeta::max_ts`].
    #[serde(with = "TsNumber")]
    pub max_ts: Ts,
}

/// An object with sealed metas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealPart {
    /// When it was written.
    #[serde(with = "TsNumber")]
    pub created: Ts,
    /// The [`catalog::digest`] of the object.
    pub digest: String,
    /// How many metas it has.
    pub metas: usize,
    /// Their oldest record.
    #[serde(with = "TsNumber")]
    pub min_ts: Ts,
    /// Their newest record.
    #[serde(with = "TsNumber")]
    pub max_ts: Ts,
    /// When the last of them was listed.
    #[serde(with = "TsNumber")]
    pub listed: Ts,
}

/// See [`Seals::uncounted`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncounted {
    /// Changes after this.
    #[serde(with = "TsNumber")]
    pub from: Ts,
    /// Changes up to this.
    #[serde(with = "TsNumber")]
    pub to: Ts,
    /// Why, for people.
    pub reason: String,
}

/// See [`Seals::losses`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The store that flushed.
    pub store: u64,
    /// Log files that it counted and that no meta named; zero if it is not known how much is missing.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Changes after this may be missing.
    #[serde(with = "TsNumber")]
    pub from: Ts,
    /// Changes up to this may be missing.
    #[serde(with = "TsNumber")]
    pub to: Ts,
}

/// What a coordinator knows before it raises the checkpoint. All of it was read before the metas are listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    /// Revision of the registration of the task.
    pub registration: i64,
    /// The checkpoint when this coordinator began.
    pub begin: Ts,
    /// The checkpoint in PD.
    pub stored: Ts,
    /// The checkpoint that the stores had reported before their counters were read.
    pub candidate: Ts,
    /// PD's time after the counters were read.
    pub now: Ts,
    /// All stores.
    pub stores: Vec<StoreReading>,
}

/// What a [`Round`] knows of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreReading {
    /// The store.
    pub store: u64,
    /// Its counters, if they could be read.
    pub counters: Option<Counters>,
    /// Its counters when the coordinator began, if it had flushed nothing for the task then.
    pub baseline: Option<Counters>,
    /// Its progress counts although it cannot be checked: its counters are unreadable, or else its locks.
    pub is_unchecked: bool,
    /// It stopped or was paused while it had reported more than it had flushed, and another process had raised the checkpoint by that.
    pub has_lost_flush: bool,
    /// If the store has restarted: the last time at which its previous process was seen to run, or zero if it was never seen. `None`
    /// if the caller knows that nothing else has written in its name.
    pub unwatched_since: Option<Ts>,
}

impl Seals {
    /// Whether nothing was ever sealed.
    pub fn is_empty(&self) -> bool {
        self.until.is_zero()
    }

    /// The times whose metas were all counted, ascending. [`Seals::losses`] may lie in them.
    pub fn counted(&self) -> Vec<(Ts, Ts)> {
        let uncounted: Vec<_> = self.uncounted.iter().map(|it| (it.from, it.to)).collect();
        ts::without((self.from, self.until), &uncounted)
    }

    /// Whether the sealed metas have every change after `from` and up to `to`.
    pub fn proves(&self, from: Ts, to: Ts) -> bool {
        let is_lost = |loss: &Loss| loss.from < to && from < loss.to;
        let includes = |(first, last): &(Ts, Ts)| *first <= from && to <= *last;
        self.counted().iter().any(includes) && !self.losses.iter().any(is_lost)
    }

    /// Whether a meta with changes after `ts` was written, even if it is missing now.
    pub fn has_changes_after(&self, ts: Ts) -> bool {
        self.recent.iter().any(|meta| meta.max_ts > ts)
            || self.parts.iter().any(|part| part.max_ts > ts)
            || self.losses.iter().any(|loss| loss.to > ts)
    }

    /// Adds an interval, and joins it with all that do not end before it. Readers rely on their order.
    pub fn add_uncounted(&mut self, from: Ts, to: Ts, reason: String) {
        let mut added = Uncounted { from, to, reason };
        while let Some(last) = self.uncounted.pop_if(|last| from <= last.to) {
            added.from = added.from.min(last.from);
            added.to = added.to.max(last.to);
            added.reason = last.reason;
        }
        self.uncounted.push(added);

        if self.uncounted.len() > MAX_STRETCHES {
            self.uncounted[1].from = self.uncounted[0].from;
            self.uncounted.remove(0);
        }
    }

    /// Adds a loss, or extends the last one of its store.
    pub fn add_loss(&mut self, loss: Loss) {
        let is_full = self.losses.len() >= MAX_STRETCHES;
        let mut losses = self.losses.iter_mut();
        match losses.rfind(|last| last.store == loss.store) {
            Some(last) if is_full || loss.from <= last.to => {
                let is_known = last.files > 0 && loss.files > 0;
                last.files = if is_known { last.files + loss.files } else { 0 };
                (last.bytes, last.to) = (last.bytes + loss.bytes, last.to.max(loss.to));
            }
            _ => self.losses.push(loss),
        }
    }

    /// Ends the sealed time where the log is continued. What follows is another history, or is written again.
    pub fn cut(&mut self, at: Ts) {
        self.until = self.until.min(at);
        self.from = self.from.min(self.until);
        self.stores.clear();
        self.uncounted.retain(|uncounted| uncounted.from < at);
        self.losses.retain(|loss| loss.from < at);
    }

    /// The seals for a copy that has the seals `own` and the log until `copied`. These are those of its source, which was truncated to
    /// `truncated_to` and has dropped what only the copy still needs.
    #[must_use]
    pub fn for_copy(&self, truncated_to: Ts, own: &Seals, copied: Ts) -> Seals {
        if self.is_empty() {
            return own.clone();
        }
        let has_restarted = !own.is_empty() && own.from < self.from;
        let dropped = truncated_to.earlier(RETAINED_MS);
        let oldest = if has_restarted {
            dropped.max(self.from)
        } else {
            dropped
        };
        let mut merged = Seals {
            uncounted: Vec::new(),
            ..self.clone()
        };
        let parts = own
            .parts
            .iter()
            .filter(|part| part.listed <= oldest && !self.parts.contains(part));
        merged.parts.splice(..0, parts.cloned());
        let recent = own
            .recent
            .iter()
            .filter(|meta| meta.listed <= oldest && !self.recent.contains(meta));
        merged.recent.splice(..0, recent.cloned());
        let losses = own
            .losses
            .iter()
            .filter(|loss| loss.to <= oldest && !self.losses.contains(loss));
        merged.losses.splice(..0, losses.cloned());
        let mut uncounted = [&own.uncounted[..], &self.uncounted].concat();
        let mut add_unknown = |from: Ts, to: Ts| {
            let reason = "the source had no seals for this interval when it was copied".to_owned();
            uncounted.extend((from < to).then_some(Uncounted { from, to, reason }));
        };
        if has_restarted {
            merged.from = own.from;
            add_unknown(own.until, self.from);
        }
        if copied < dropped {
            add_unknown(copied, truncated_to);
        }
        uncounted.sort_by_key(|it| it.from);
        for Uncounted { from, to, reason } in uncounted {
            merged.add_uncounted(from, to, reason);
        }
        merged
    }

    /// Drops what concerns only the log before `until`.
    pub fn truncate(&mut self, until: Ts) {
        let oldest = until.earlier(RETAINED_MS);
        self.parts.retain(|part| part.listed >= oldest);
        self.uncounted.retain(|uncounted| uncounted.to > oldest);
        self.losses.retain(|loss| loss.to > oldest);
    }
}

impl SealPart {
    /// Describes the part with these metas, and returns its content.
    pub fn encode(created: Ts, metas: &[SealedMeta]) -> Result<(SealPart, Bytes), CompressError> {
        // Numbers and strings always have a JSON form.
        let text = serde_json::to_vec(metas).unwrap_or_default();
        let length = (text.len() as u64).to_le_bytes();
        let bytes = sealed::seal(HEADER, &[&length[..], &compress(&text)?].concat());
        let times = |time: fn(&SealedMeta) -> Ts| metas.iter().map(time);
        let part = SealPart {
            created,
            digest: catalog::digest(&bytes),
            metas: metas.len(),
            min_ts: times(|meta| meta.min_ts).min().unwrap_or_default(),
            max_ts: times(|meta| meta.max_ts).max().unwrap_or_default(),
            listed: times(|meta| meta.listed).max().unwrap_or_default(),
        };
        Ok((part, bytes))
    }

    /// Reads its content; `None` if these are other bytes.
    pub fn decode(&self, bytes: &[u8]) -> Option<Vec<SealedMeta>> {
        serde_json::from_slice(&self.text(bytes)?).ok()
    }

    /// Returns whether these are its bytes, and `holds` is true for all its metas. That is much faster than [`SealPart::decode`].
    pub fn all(&self, bytes: &[u8], holds: impl FnMut(&SealedContent<'_>) -> bool) -> bool {
        let text = self.text(bytes).and_then(|it| String::from_utf8(it).ok());
        let metas: Option<Vec<SealedContent<'_>>> = text
            .as_deref()
            .and_then(|text| serde_json::from_str(text).ok());
        metas.is_some_and(|metas| metas.iter().all(holds))
    }

    fn text(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        if catalog::digest(bytes) != self.digest {
            return None;
        }
        let (length, frame) = sealed::open_verified(HEADER, bytes)?.split_first_chunk()?;
        let length = Some(u64::from_le_bytes(*length)).filter(|it| *it <= MAX_PART_LEN)?;
        decompress(frame, length).ok()
    }

    /// Its path.
    pub fn path(&self) -> String {
        format!("{SEALS_DIR}{:016X}-{}", self.created.get(), self.digest)
    }

    /// When the part at a path was written.
    pub fn created_at(path: &str) -> Option<Ts> {
        let (digits, _) = path.strip_prefix(SEALS_DIR)?.split_once('-')?;
        u64::from_str_radix(digits, 16).ok().map(Ts::new)
    }
}

/// The checksum of the content of a meta, or of its name.
pub fn checksum(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// Finds the first `files` sizes in a row that add up to `bytes`, and returns where they end.
pub fn find_run(sizes: &[u64], files: u64, bytes: u64) -> Option<usize> {
    let files = usize::try_from(files).ok()?;
    let mut sum: u128 = sizes.get(..files)?.iter().copied().map(u128::from).sum();
    let mut end = files;
    while sum != u128::from(bytes) {
        sum = sum + u128::from(*sizes.get(end)?) - u128::from(sizes[end - files]);
        end += 1;
    }
    Some(end)
}

/// Stores two keys in hex.
mod hex_pair {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

    pub fn serialize<S: Serializer>(keys: &(Bytes, Bytes), to: S) -> Result<S::Ok, S::Error> {
        (hex::encode(&keys.0), hex::encode(&keys.1)).serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<(Bytes, Bytes), D::Error> {
        let key = |text: String| {
            hex::decode(text)
                .map(Bytes::from)
                .map_err(de::Error::custom)
        };
        let (start, end) = Deserialize::deserialize(from)?;
        Ok((key(start)?, key(end)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const META: &str = r#"{"name":"1.meta","size":2,"checksum":3,"min_ts":4,"max_ts":5,"keys":["61",""],"listed":6}"#;

    #[test]
    fn a_part_is_read_only_with_the_bytes_that_the_catalog_names() {
        let meta: SealedMeta = serde_json::from_str(META).unwrap();
        assert_eq!(serde_json::to_string(&meta).unwrap(), META);
        let (part, bytes) = SealPart::encode(Ts::new(7), std::slice::from_ref(&meta)).unwrap();
        assert_eq!(SealPart::created_at(&part.path()), Some(Ts::new(7)));
        assert_eq!(part.decode(&bytes), Some(vec![meta]));
        let (_, other) = SealPart::encode(Ts::new(7), &[]).unwrap();
        assert_eq!(part.decode(&other), None);

        assert!(part.all(&bytes, |meta| meta.name == "1.meta" && meta.checksum == 3));
        assert!(!part.all(&bytes, |meta| meta.max_ts < Ts::new(5)));
        assert!(!part.all(&other, |_| true));
        assert_eq!(part.decode(&bytes[1..]), None);
    }

    #[test]
    fn only_counted_time_without_a_loss_is_proven() {
        let mut seals = Seals {
            from: Ts::new(10),
            until: Ts::new(90),
            ..Seals::default()
        };
        seals.add_uncounted(Ts::new(30), Ts::new(40), String::new());
        seals.add_loss(Loss {
            store: 1,
            files: 1,
            bytes: 1,
            from: Ts::new(60),
            to: Ts::new(70),
        });
        let proves = |from, to| seals.proves(Ts::new(from), Ts::new(to));
        assert!(proves(10, 30) && proves(40, 60) && proves(70, 90));
        for (from, to) in [(9, 30), (10, 31), (39, 60), (40, 61), (69, 90), (70, 91)] {
            assert!(!proves(from, to), "{from} {to}");
        }
    }

    #[test]
    fn an_uncounted_interval_around_several_others_is_not_proven() {
        let mut seals = Seals {
            from: Ts::new(10),
            until: Ts::new(90),
            ..Seals::default()
        };
        for (from, to) in [(30, 40), (50, 60), (20, 70)] {
            seals.add_uncounted(Ts::new(from), Ts::new(to), String::new());
        }

        let around = [(10, 20), (70, 90)].map(|(from, to)| (Ts::new(from), Ts::new(to)));
        assert_eq!(seals.counted(), around);
    }

    #[test]
    fn a_run_has_exactly_the_number_and_the_size() {
        let sizes = [5, 7, 11, 13];
        assert_eq!(find_run(&sizes, 0, 0), Some(0));
        assert_eq!(find_run(&sizes, 2, 18), Some(3));
        assert_eq!(find_run(&sizes, 4, 36), Some(4));
        for (files, bytes) in [(0, 5), (2, 16), (1, 12), (5, 36)] {
            assert_eq!(find_run(&sizes, files, bytes), None, "{files} {bytes}");
        }
    }
}
