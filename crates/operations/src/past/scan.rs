//! Keys and values of the past, in the order of the keys: at one moment, or what changed between two.

use std::collections::VecDeque;

use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_restore_worker::Env;
use pitr_restore_worker::browse::{BrowseError, KeyAt, Version, keys_at};
use pitr_restore_worker::engine::rocks::RocksEngine;

use super::PastData;
use crate::codes::Code;
use crate::failure::Failure;
use crate::ranges::{self, RawRange};

/// Keys that are read at a time,
const KEYS: usize = 1_000;
/// unless they have more bytes.
const BYTES: usize = 4 << 20;

/// What a key had at a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// When it was written, or deleted.
    pub committed: Ts,
    /// `None`: it was deleted.
    pub value: Option<Vec<u8>>,
}

/// A key and what it had at some moments; `None` where nothing had been written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<const N: usize> {
    /// The user key.
    pub key: Vec<u8>,
    /// In the order of the moments.
    pub found: [Option<Found>; N],
}

/// Reads keys in their order.
pub struct Scan<'a, const N: usize> {
    data: &'a PastData,
    ranges: VecDeque<EncodedRange>,
    moments: [Ts; N],
    is_wanted: fn(&KeyAt<N>) -> bool,
}

impl PastData {
    /// Reads the keys that had a value at a moment.
    pub fn scan(&self, ranges: &[RawRange], at: Ts) -> Scan<'_, 1> {
        Scan {
            data: self,
            ranges: EncodedRange::of_user_keys(ranges).into(),
            moments: [at],
            is_wanted: |key| matches!(&key.versions, [Some(version)] if !version.is_deletion()),
        }
    }

    /// Reads the keys that had a value at the first moment, with what they have at the second.
    pub fn scan_with_later(&self, range: &RawRange, moments: [Ts; 2]) -> Scan<'_, 2> {
        Scan {
            data: self,
            ranges: EncodedRange::of_user_keys(std::slice::from_ref(range)).into(),
            moments,
            is_wanted: |key| matches!(&key.versions, [Some(version), _] if !version.is_deletion()),
        }
    }

    /// Reads the keys that were written after the first moment, and until the second.
    pub fn changes(&self, ranges: Vec<EncodedRange>, [from, to]: [Ts; 2]) -> Scan<'_, 2> {
        Scan {
            data: self,
            ranges: ranges.into(),
            moments: [from, to],
            is_wanted: |key| {
                let [before, after] = &key.versions;
                let committed = |version: &Option<Version>| version.as_ref().map(|it| it.committed);
                committed(before) != committed(after)
            },
        }
    }

    /// The value of a key at a moment.
    pub async fn get(&self, key: &[u8], at: Ts) -> Result<Option<Found>, Failure> {
        let mut scan = self.scan(&[ranges::of_key(key)], at);
        while let Some(entries) = scan.next().await? {
            if let Some(Entry { found: [found], .. }) = entries.into_iter().next() {
                return Ok(found);
            }
        }
        Ok(None)
    }
}

impl<const N: usize> Scan<'_, N> {
    /// The next keys, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry<N>>>, Failure> {
        let Some(range) = self.ranges.pop_front() else {
            return Ok(None);
        };
        let held = self.data.cache.read(&range.start).await?;
        let partition = held.keys();
        let Some(part) = range.intersect(&partition) else {
            return Ok(Some(Vec::new()));
        };
        let (engine, moments, is_wanted) = (self.data.engine.clone(), self.moments, self.is_wanted);
        let env = &self.data.plan().env;
        let reading = read_engine(env, move || read(&engine, &part, moments, is_wanted));
        let (entries, rest) = reading.await?;
        drop(held);
        let is_behind =
            !partition.end.is_empty() && (range.end.is_empty() || partition.end < range.end);
        if is_behind {
            self.ranges
                .push_front(EncodedRange::new(partition.end, range.end));
        }
        if let Some(rest) = rest {
            self.ranges.push_front(rest);
        }
        Ok(Some(entries))
    }
}

/// Reads the temporary engine without holding others up.
pub(crate) async fn read_engine<T: Send + 'static>(
    env: &Env,
    read: impl FnOnce() -> Result<T, BrowseError> + Send + 'static,
) -> Result<T, Failure> {
    match env.unblock(read).await {
        Ok(read) => read.map_err(|error| unreadable(&error)),
        Err(error) => Err(Failure::from_error(Code::Internal, &error)),
    }
}

fn unreadable(error: &BrowseError) -> Failure {
    let code = match error {
        BrowseError::Engine(_) => Code::BadTempDir,
        BrowseError::Malformed { .. } | BrowseError::MissingValue { .. } => Code::ArchiveDamaged,
    };
    Failure::from_error(code, error)
}

type Part<const N: usize> = (Vec<Entry<N>>, Option<EncodedRange>);

/// Some keys of a range, and what is left of it.
fn read<const N: usize>(
    engine: &RocksEngine,
    range: &EncodedRange,
    moments: [Ts; N],
    is_wanted: fn(&KeyAt<N>) -> bool,
) -> Result<Part<N>, BrowseError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for key in keys_at(engine, range, moments) {
        let key = key?;
        if !is_wanted(&key) {
            continue;
        }
        if entries.len() >= KEYS || bytes >= BYTES {
            let start = EncodedKey::encode(&key.user_key).into_bytes();
            return Ok((entries, Some(EncodedRange::new(start, range.end.clone()))));
        }
        let mut found = [const { None }; N];
        for (found, version) in found.iter_mut().zip(&key.versions) {
            if let Some(version) = version {
                let value = key.value(engine, Some(version))?;
                bytes += value.as_ref().map_or(0, Vec::len);
                *found = Some(Found {
                    committed: version.committed,
                    value,
                });
            }
        }
        bytes += key.user_key.len();
        entries.push(Entry {
            key: key.user_key,
            found,
        });
    }
    Ok((entries, None))
}
