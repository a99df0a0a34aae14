//! Keys and values of the past, in the order of the keys: at one moment, or what changed between two.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;
use futures::stream;
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_restore_worker::Env;
pub use pitr_restore_worker::browse::VersionSpan;
use pitr_restore_worker::browse::{
    self, BrowseError, KeyAt, Version, keys_at, value_of, versions_of,
};
use pitr_restore_worker::engine::rocks::RocksEngine;

use super::PastData;
use super::key_join::Pages;
use super::partition_cache::Reading;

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

/// See [`PastData::visit_versions`].
pub trait VersionVisitor: Send + 'static {
    /// Runs on a thread that may block.
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()>;
}

impl PastData {
    /// Shows a visitor every version that the keys had from one point in time to another, in the order of the keys and the newest first,
    /// until it stops. The ranges must not overlap.
    pub async fn visit_versions<V: VersionVisitor>(
        &self,
        ranges: &[RawRange],
        period: [Ts; 2],
        mut visitor: V,
    ) -> Result<V, Failure> {
        let mut ranges = VecDeque::from(EncodedRange::of_user_keys(ranges));
        while let Some((_held, parts)) = self.take_parts(&mut ranges).await? {
            let engine = self.engine.clone();
            let read = move || {
                for part in &parts {
                    let mut visit = |version: &VersionSpan<'_>| visitor.visit(version);
                    if browse::visit_versions(&engine, part, period, &mut visit)?.is_break() {
                        return Ok((visitor, true));
                    }
                }
                Ok((visitor, false))
            };
            let (returned, has_stopped) = read_engine(&self.plan().env, read).await?;
            visitor = returned;
            if has_stopped {
                break;
            }
        }
        Ok(visitor)
    }

    /// Fetches the partition in which the first range begins, and takes some of what the ranges have in it.
    async fn take_parts(
        &self,
        ranges: &mut VecDeque<EncodedRange>,
    ) -> Result<Option<(Reading, VecDeque<EncodedRange>)>, Failure> {
        let Some(first) = ranges.front() else {
            return Ok(None);
        };
        let held = self.cache.read(&first.start).await?;
        let partition = held.keys();
        let mut parts = VecDeque::new();
        while parts.len() < KEYS
            && let Some(range) = ranges.pop_front_if(|range| partition.contains(&range.start))
        {
            parts.extend(range.intersect(&partition));
            if !partition.end.is_empty() && (range.end.is_empty() || partition.end < range.end) {
                ranges.push_front(EncodedRange::new(partition.end.clone(), range.end));
            }
        }
        Ok(Some((held, parts)))
    }

    /// Reads the keys that had a value at a moment.
    pub fn scan(&self, ranges: &[RawRange], at: Ts) -> Scan<'_, 1> {
        Scan {
            data: self,
            ranges: EncodedRange::of_user_keys(ranges).into(),
            moments: [at],
            is_wanted: |key| matches!(&key.versions, [Some(version)] if !version.is_deletion()),
        }
    }

    /// Reads the keys that were written up to a point in time, including those that were deleted.
    pub fn scan_written(&self, ranges: Vec<EncodedRange>, at: Ts) -> Scan<'_, 1> {
        Scan {
            data: self,
            ranges: ranges.into(),
            moments: [at],
            is_wanted: |key| key.versions[0].is_some(),
        }
    }

    /// Reads the keys that had a value at the first moment, with what they have at the second.
    pub fn scan_with_later(&self, ranges: &[RawRange], moments: [Ts; 2]) -> Scan<'_, 2> {
        Scan {
            data: self,
            ranges: EncodedRange::of_user_keys(ranges).into(),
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
        let found = self.get_many(vec![(key.to_vec(), at)]).await?.pop();
        Ok(found.flatten().filter(|found| found.value.is_some()))
    }

    /// The newest version of each key up to its point in time, which may be a deletion.
    pub async fn get_many(&self, keys: Vec<(Vec<u8>, Ts)>) -> Result<Vec<Option<Found>>, Failure> {
        let mut found = vec![None; keys.len()];
        let mut keys: Vec<_> = keys.into_iter().zip(0..).collect();
        keys.sort_unstable();
        let mut rest = &keys[..];
        while let Some(((first, _), _)) = rest.first() {
            let held = self
                .cache
                .read(&EncodedKey::encode(first).into_bytes())
                .await?;
            let partition = held.keys();
            let inside = rest.partition_point(|((key, _), _)| {
                partition.contains(EncodedKey::encode(key).as_bytes())
            });
            let (part, later) = rest.split_at(inside.clamp(1, KEYS));
            let (engine, part) = (self.engine.clone(), part.to_vec());
            let read = move || {
                let newest = |((key, at), position): ((Vec<u8>, Ts), usize)| {
                    let version = versions_of(&engine, &key, at).next().transpose()?;
                    let found = version.map(|version| Found::read(&engine, &key, &version));
                    Ok((position, found.transpose()?))
                };
                part.into_iter().map(newest).collect::<Result<Vec<_>, _>>()
            };
            for (position, version) in read_engine(&self.plan().env, read).await? {
                found[position] = version;
            }
            rest = later;
        }
        Ok(found)
    }
}

impl Found {
    pub(super) fn read(
        engine: &RocksEngine,
        key: &[u8],
        version: &Version,
    ) -> Result<Self, BrowseError> {
        Ok(Found {
            committed: version.committed,
            value: value_of(engine, key, version)?,
        })
    }
}

impl<const N: usize> Scan<'_, N> {
    /// The next keys, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Entry<N>>>, Failure> {
        let Some((held, parts)) = self.data.take_parts(&mut self.ranges).await? else {
            return Ok(None);
        };
        let (engine, moments, is_wanted) = (self.data.engine.clone(), self.moments, self.is_wanted);
        let env = &self.data.plan().env;
        let reading = read_engine(env, move || read(&engine, parts, moments, is_wanted));
        let (entries, rest) = reading.await?;
        drop(held);
        for range in rest.into_iter().rev() {
            self.ranges.push_front(range);
        }
        Ok(Some(entries))
    }

    /// Omits the remaining keys below a user key.
    pub fn skip_to(&mut self, key: &[u8]) {
        let wanted = EncodedRange::new(EncodedKey::encode(key).into_bytes(), Vec::new());
        let rest = self
            .ranges
            .iter()
            .filter_map(|range| range.intersect(&wanted));
        self.ranges = rest.collect();
    }
}

impl<'a> Scan<'a, 1> {
    /// Returns the remaining keys that have a value.
    pub(super) fn into_pages(self) -> Pages<'a, Found> {
        Box::pin(stream::try_unfold(self, |mut scan| async move {
            let entries = scan.next().await?;
            Ok(entries.map(|entries| (values_of(entries), scan)))
        }))
    }
}

/// Returns the keys of a range that have a value in an engine.
pub fn engine_pages<'a>(
    engine: &'a RocksEngine,
    env: &'a Env,
    range: EncodedRange,
    at: Ts,
) -> Pages<'a, Found> {
    let next_page = move |ranges: VecDeque<EncodedRange>| async move {
        if ranges.is_empty() {
            return Ok(None);
        }
        let engine = engine.clone();
        let reading = read_engine(env, move || read(&engine, ranges, [at], |_| true));
        let (entries, rest) = reading.await?;
        Ok(Some((values_of(entries), rest)))
    };
    Box::pin(stream::try_unfold(VecDeque::from([range]), next_page))
}

fn values_of(entries: Vec<Entry<1>>) -> Vec<(Bytes, Found)> {
    let with_value = |Entry {
                          key,
                          found: [found],
                      }| {
        let found = found.filter(|found: &Found| found.value.is_some())?;
        Some((Bytes::from(key), found))
    };
    entries.into_iter().filter_map(with_value).collect()
}

/// Reads the temporary engine without holding others up.
pub async fn read_engine<T: Send + 'static>(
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

type Part<const N: usize> = (Vec<Entry<N>>, VecDeque<EncodedRange>);

/// Some keys of the ranges, and what is left of these.
fn read<const N: usize>(
    engine: &RocksEngine,
    mut ranges: VecDeque<EncodedRange>,
    moments: [Ts; N],
    is_wanted: fn(&KeyAt<N>) -> bool,
) -> Result<Part<N>, BrowseError> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    while let Some(range) = ranges.pop_front() {
        for key in keys_at(engine, &range, moments) {
            let key = key?;
            if !is_wanted(&key) {
                continue;
            }
            if entries.len() >= KEYS || bytes >= BYTES {
                let start = EncodedKey::encode(&key.user_key).into_bytes();
                ranges.push_front(EncodedRange::new(start, range.end.clone()));
                return Ok((entries, ranges));
            }
            let mut found = [const { None }; N];
            for (found, version) in found.iter_mut().zip(&key.versions) {
                if let Some(version) = version {
                    let read = Found::read(engine, &key.user_key, version)?;
                    bytes += read.value.as_ref().map_or(0, Vec::len);
                    *found = Some(read);
                }
            }
            bytes += key.user_key.len();
            entries.push(Entry {
                key: key.user_key,
                found,
            });
        }
    }
    Ok((entries, ranges))
}
