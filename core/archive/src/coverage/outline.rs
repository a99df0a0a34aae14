//! What the proof needs of each `.meta`, and the file that keeps it from one run to the next: an archive has
//! hundreds of thousands, and usually none of them changes. One that was written again is read again, and so are all where the
//! storage does not list versions.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use pitr_env::Clock;
use pitr_env::Env;
use pitr_format::Ts;
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::object_name::{MetaName, ROOT_DIR, log_folder};
use pitr_format::{meta, seal};
use pitr_storage::{ObjectVersion, SharedStorage, Storage, StorageError};
use prost::Message;

use super::chains::SeenMeta;
use super::name_map::{NameList, NameMap};
use crate::compacted::CompactedLog;
use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};
use crate::meta_index::reader::FoundMeta;
use crate::open::MetaNames;

/// Returns the limit for the bytes of all cached outlines. An archive with more is read anew each time. 50,000 metas of ordinary stores take
/// 16 MiB, and three times as much once they are loaded.
pub(super) fn max_cached(env: &Env) -> u64 {
    (env.budget.limit() / 4).clamp(16 << 20, 64 << 20)
}

/// One `.meta`, outlined.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Outline {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(uint64, tag = "2")]
    size: u64,
    #[prost(int64, tag = "3")]
    store_id: i64,
    /// A [`ChainNote`] behind no metadata; absent if the meta has none.
    #[prost(bytes = "bytes", optional, tag = "4")]
    note: Option<Bytes>,
    #[prost(message, repeated, tag = "5")]
    logs: Vec<Log>,
    /// The version in the listing; absent if the storage has none.
    #[prost(string, optional, tag = "6")]
    version: Option<String>,
    /// What a seal has of its content; absent in the files of older versions.
    #[prost(fixed64, optional, tag = "7")]
    checksum: Option<u64>,
}

/// A log object that it refers to.
#[derive(Clone, PartialEq, Message)]
struct Log {
    #[prost(string, tag = "1")]
    path: String,
    #[prost(fixed64, tag = "2")]
    min_ts: u64,
    #[prost(fixed64, tag = "3")]
    max_ts: u64,
    #[prost(uint64, tag = "4")]
    size: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Kept {
    #[prost(message, repeated, tag = "1")]
    metas: Vec<Outline>,
}

/// Sizes of log objects, by the checksums of their names: whole names would take hundreds of megabytes.
pub(super) struct Logs(NameMap<u32>);

/// The log objects that a reader needs, in the same form.
#[derive(Clone, Debug, Default)]
pub(super) struct NeededLogs(NameList<u32>);

/// A log object that is cut beyond 4 GiB is found when it is read.
fn short_size(size: u64) -> u32 {
    u32::try_from(size).unwrap_or(u32::MAX)
}

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    let mut digest = crc64fast::Digest::new();
    digest.write(bytes);
    digest.sum64()
}

impl Logs {
    /// Lists every log object of a log that reaches from `begin` to `end`.
    pub async fn list(storage: &SharedStorage, begin: Ts, end: Ts) -> Result<Logs, StorageError> {
        Logs::list_after(storage, "", (begin, end)).await
    }

    /// Lists those that have records after `first`, provided that they are named as ours are.
    pub async fn list_since(
        storage: &SharedStorage,
        first: Ts,
        end: Ts,
    ) -> Result<Logs, StorageError> {
        Logs::list_after(storage, &log_folder(first), (first, end)).await
    }

    async fn list_after(
        storage: &SharedStorage,
        after: &str,
        (begin, end): (Ts, Ts),
    ) -> Result<Logs, StorageError> {
        let mut sizes = NameList::default();
        for prefix in log_prefixes(begin, end) {
            let mut names = MetaNames::of_logs(storage, &prefix, after);
            while let Some(log) = names.next().await? {
                let name = checksum(log.object.path.as_bytes());
                sizes.push(name, short_size(log.object.size));
            }
        }
        Ok(Logs(sizes.into_map()))
    }

    /// Whether all of `needed` are among these, and none is shorter here.
    pub fn has_all(&self, needed: &NeededLogs) -> bool {
        needed.0.iter().all(|(name, size)| self.has(name, size))
    }

    fn has(&self, name: u64, size: u32) -> bool {
        self.0.get(name).is_some_and(|found| found >= size)
    }
}

impl NeededLogs {
    /// Adds those of a meta that have records after `after` and up to `until`.
    pub fn add(&mut self, meta: &Outline, after: Ts, until: Ts) {
        let needed = meta
            .logs
            .iter()
            .filter(|log| after.get() < log.max_ts && log.min_ts <= until.get());
        for log in needed {
            self.0
                .push(checksum(log.path.as_bytes()), short_size(log.size));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// How the names of log objects begin: with the first digit of their year. Each prefix costs a listing.
fn log_prefixes(begin: Ts, end: Ts) -> impl Iterator<Item = String> {
    let digit = |ts| log_folder(ts).chars().nth(ROOT_DIR.len()).unwrap_or('2');
    (digit(begin).min('2')..=digit(end).max('2')).map(|digit| format!("{ROOT_DIR}{digit}"))
}

impl Outline {
    /// Reads a meta. Damage is a finding, not a failure.
    pub async fn read(
        storage: &dyn Storage,
        clock: &dyn Clock,
        found: FoundMeta,
    ) -> Result<Result<Outline, Damage>, StorageError> {
        let FoundMeta { listed, content } = found;
        let read = match content {
            Some(bytes) => Ok(bytes),
            None => get(storage, clock, &listed.object.path, ATTEMPTS).await,
        };
        match read {
            Ok(bytes) => Ok(Outline::of(listed, &bytes)),
            Err(error) => Ok(Err(Damage::from_read(&listed.object.path, error)?)),
        }
    }

    /// Outlines a meta with these bytes.
    pub fn of(listed: ObjectVersion, bytes: &[u8]) -> Result<Outline, Damage> {
        let path = listed.object.path;
        let damaged = |what: &dyn ToString| Damage::new(&path, what.to_string());
        let note = ChainNote::find(bytes).map_err(|error| damaged(&error))?;
        let (store_id, logs) = meta::outline(bytes).map_err(|error| damaged(&error))?;
        let logs = logs.into_iter().map(|log| Log {
            path: log.path,
            min_ts: log.min_ts.get(),
            max_ts: log.max_ts.get(),
            size: log.size,
        });
        Ok(Outline {
            size: bytes.len() as u64,
            store_id,
            note: note.map(|note| note.append_to(&[], "")),
            logs: logs.collect(),
            version: listed.version,
            checksum: Some(seal::checksum(bytes)),
            path,
        })
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Size and checksum of the meta.
    pub fn size_and_checksum(&self) -> (u64, u64) {
        (self.size, self.checksum.unwrap_or_default())
    }

    /// Its store, and the sizes of its log files.
    pub fn files(&self) -> (u64, Vec<u64>) {
        (
            self.store_id.unsigned_abs(),
            self.logs.iter().map(|log| log.size).collect(),
        )
    }

    /// The [date](MetaName::date) in its name, or else its newest record.
    pub fn date(&self) -> Ts {
        let named = MetaName::parse(&self.path)
            .ok()
            .and_then(|name| name.date());
        let newest = || self.logs.iter().map(|log| Ts::new(log.max_ts)).max();
        named.or_else(newest).unwrap_or_default()
    }

    pub fn has_records(&self) -> bool {
        !self.logs.is_empty()
    }

    /// What it takes of [`max_cached`].
    pub fn kept_size(&self) -> u64 {
        prost::encoding::message::encoded_len(1, self) as u64
    }

    /// What the meta says.
    pub fn seen(&self, start: Ts, compacted: &CompactedLog) -> Result<SeenMeta, Damage> {
        let damaged = |what: &str| Damage::new(&self.path, what);
        let note = self.note.as_deref().map(ChainNote::find).transpose();
        let note = note.map_err(|error| damaged(&error.to_string()))?.flatten();
        let (name, link) = (MetaName::parse(&self.path).ok(), ChainLink::of(&self.path));
        // Whoever truncated it, or took slices out of it, may have dropped the note.
        let was_rewritten = name.as_ref().is_some_and(|name| {
            name.min_ts <= start || compacted.meets(name.min_ts.prev(), name.max_ts)
        });
        if link.is_some() && note.is_none() && !was_rewritten {
            return Err(damaged(
                "it is truncated: it ends before its list of ranges",
            ));
        }
        Ok(SeenMeta {
            name,
            store_id: self.store_id,
            link,
            note,
            lost: None,
        })
    }

    /// Log objects that it refers to and that are not there as a whole, with the time of their records.
    pub fn missing_logs(&self, logs: &Logs) -> impl Iterator<Item = (&str, (Ts, Ts))> {
        let is_missing =
            |log: &&Log| !logs.has(checksum(log.path.as_bytes()), short_size(log.size));
        let missing = self.logs.iter().filter(is_missing);
        missing.map(|log| {
            let times = (Ts::new(log.min_ts).prev(), Ts::new(log.max_ts));
            (log.path.as_str(), times)
        })
    }
}

/// Outlines of an earlier run, by name.
#[derive(Default)]
pub(super) struct KeptOutlines(BTreeMap<String, Outline>);

impl KeptOutlines {
    /// Reads the file of an earlier run; nothing if there is none, or if it is damaged.
    pub fn load(file: &Path, max_bytes: u64) -> KeptOutlines {
        let size = fs::metadata(file).map_or(0, |found| found.len());
        let bytes = match size.saturating_sub(8) <= max_bytes {
            true => fs::read(file).unwrap_or_default(),
            false => Vec::new(),
        };
        let split = bytes.split_last_chunk::<8>();
        let whole = split.filter(|(kept, sum)| checksum(kept) == u64::from_le_bytes(**sum));
        let kept = whole.and_then(|(kept, _)| Kept::decode(kept).ok());
        let metas = kept.unwrap_or_default().metas.into_iter();
        KeptOutlines(metas.map(|meta| (meta.path.clone(), meta)).collect())
    }

    /// The outline of an object that is still there as it was.
    pub fn take(&mut self, listed: &ObjectVersion) -> Option<Outline> {
        let kept = self.0.remove(&listed.object.path)?;
        let is_same = kept.version.is_some() && kept.version == listed.version;
        (is_same && kept.checksum.is_some() && kept.size == listed.object.size).then_some(kept)
    }

    /// Caches `metas` for the next run.
    pub fn save(file: &Path, metas: Vec<Outline>) -> io::Result<()> {
        let mut bytes = Kept { metas }.encode_to_vec();
        bytes.extend(checksum(&bytes).to_le_bytes());
        if let Some(folder) = file.parent() {
            fs::create_dir_all(folder)?;
        }
        // Another run may read or write it at the same time.
        let new = file.with_extension(format!("{}.new", std::process::id()));
        fs::write(&new, bytes)?;
        fs::rename(&new, file)
    }
}
