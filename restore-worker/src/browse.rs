//! Reads a restored engine as a client would: the value of each key at one ts, or at several.
//!
//! For proofs and tests, on an engine that nobody writes to: values of the default column family
//! are read one by one, not from the scan's snapshot. Locks are not looked at.

use std::ops::ControlFlow;

use pitr_format::key::{DATA_PREFIX, data_key, decode_prefix, split_versioned};
use pitr_format::visibility::Visibility;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Class, EncodedKey, EncodedRange, Ts};

use crate::engine::{Engine, EngineCf, EngineError, Pair};

/// Why the engine's content cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BrowseError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A key or write record is malformed.
    #[error("key {key} of column family {cf}: {what}")]
    Malformed {
        /// Column family.
        cf: &'static str,
        /// Data key, hex.
        key: String,
        /// What is wrong.
        what: String,
    },
    /// A write record refers to a value that is not there.
    #[error("the value of user key {user_key} written at {start_ts} is missing")]
    MissingValue {
        /// User key, hex.
        user_key: String,
        /// Start ts of the transaction.
        start_ts: Ts,
    },
}

impl BrowseError {
    /// What to do about it.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// A user key and its value.
pub type Visible = (Vec<u8>, Vec<u8>);

/// All user keys with the value visible at `ts`, in key order.
pub fn visible_at<E: Engine + ?Sized>(engine: &E, ts: Ts) -> VisibleAt<'_, E> {
    VisibleAt {
        engine,
        keys: keys_at(engine, &EncodedRange::ALL, [ts]),
    }
}

/// Like [`visible_at`] for all keys of a range. Long values come from a second scan instead of a lookup for each.
pub(crate) fn visit_visible<E: Engine + ?Sized>(
    engine: &E,
    range: &EncodedRange,
    ts: Ts,
    mut see: impl FnMut(&[u8], &[u8]),
) -> Result<(), BrowseError> {
    let mut values = scan(engine, EngineCf::Default, range);
    for key in keys_at(engine, range, [ts]) {
        let KeyAt {
            user_key,
            versions: [Some(version)],
        } = key?
        else {
            continue;
        };
        match &version.value {
            StoredValue::None => {}
            StoredValue::Short(value) => see(&user_key, value),
            StoredValue::Long => {
                let wanted = data_key(EncodedKey::encode(&user_key).at(version.started).as_bytes());
                let next =
                    values.find(|pair| !matches!(pair, Ok((key, _)) if key[..] < wanted[..]));
                match next.transpose()? {
                    Some((key, value)) if key[..] == wanted[..] => see(&user_key, &value),
                    _ => return Err(missing_value(&user_key, &version)),
                }
            }
        }
    }
    Ok(())
}

fn missing_value(user_key: &[u8], version: &Version) -> BrowseError {
    BrowseError::MissingValue {
        user_key: hex::encode_upper(user_key),
        start_ts: version.started,
    }
}

/// Iterator of [`visible_at`].
pub struct VisibleAt<'a, E: ?Sized> {
    engine: &'a E,
    keys: KeysAt<'a, 1>,
}

impl<E: Engine + ?Sized> Iterator for VisibleAt<'_, E> {
    type Item = Result<Visible, BrowseError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let key = match self.keys.next()? {
                Ok(key) => key,
                Err(error) => return Some(Err(error)),
            };
            let [version] = &key.versions;
            match key.value(self.engine, version.as_ref()) {
                Ok(None) => {}
                Ok(Some(value)) => return Some(Ok((key.user_key, value))),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// A committed write to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// When it was committed.
    pub committed: Ts,
    /// When its transaction began.
    pub started: Ts,
    value: StoredValue,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum StoredValue {
    /// The key was deleted.
    None,
    Short(Vec<u8>),
    /// In the default column family.
    Long,
}

impl Version {
    /// Whether the key was deleted.
    pub fn is_deletion(&self) -> bool {
        self.value == StoredValue::None
    }

    fn new(write: WriteView<'_>, committed: Ts, is_present: bool) -> Self {
        let value = match write.short_value {
            _ if !is_present => StoredValue::None,
            Some(value) => StoredValue::Short(value.to_vec()),
            None => StoredValue::Long,
        };
        Version {
            committed,
            started: write.start_ts,
            value,
        }
    }
}

/// A user key with what a reader finds at each of some moments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyAt<const N: usize> {
    /// The key.
    pub user_key: Vec<u8>,
    /// `None` where nothing was written before.
    pub versions: [Option<Version>; N],
}

impl<const N: usize> KeyAt<N> {
    /// The value of one of its versions; `None` if there is none.
    pub fn value<E: Engine + ?Sized>(
        &self,
        engine: &E,
        version: Option<&Version>,
    ) -> Result<Option<Vec<u8>>, BrowseError> {
        let Some(version) = version else {
            return Ok(None);
        };
        value_of(engine, &self.user_key, version)
    }
}

/// The value of a version of a key; `None` if that deleted it.
pub fn value_of<E: Engine + ?Sized>(
    engine: &E,
    user_key: &[u8],
    version: &Version,
) -> Result<Option<Vec<u8>>, BrowseError> {
    match &version.value {
        StoredValue::None => Ok(None),
        StoredValue::Short(value) => Ok(Some(value.clone())),
        StoredValue::Long => {
            let key = EncodedKey::encode(user_key).at(version.started);
            let found = engine.get(EngineCf::Default, &data_key(key.as_bytes()))?;
            found
                .map(Some)
                .ok_or_else(|| missing_value(user_key, version))
        }
    }
}

/// The user keys of a range that have records, with what a reader finds at each of the moments, in key order.
pub fn keys_at<'a, E: Engine + ?Sized, const N: usize>(
    engine: &'a E,
    range: &EncodedRange,
    moments: [Ts; N],
) -> KeysAt<'a, N> {
    KeysAt {
        records: records(engine, range),
        next: None,
        moments,
    }
}

/// Every write to one key up to a moment, the newest first.
pub fn versions_of<'a, E: Engine + ?Sized>(
    engine: &'a E,
    user_key: &[u8],
    until: Ts,
) -> impl Iterator<Item = Result<Version, BrowseError>> + 'a {
    let newest = EncodedKey::encode(user_key).at(until);
    let behind = EncodedKey::encode(&[user_key, &[0]].concat());
    let range = EncodedRange::new(newest.into_bytes(), behind.into_bytes());
    records(engine, &range).filter_map(|record| {
        let version = record.and_then(|record| {
            let write = record.write()?;
            let is_change = matches!(write.kind, WriteType::Put | WriteType::Delete);
            let is_present = write.kind == WriteType::Put;
            Ok(is_change.then(|| Version::new(write, record.committed, is_present)))
        });
        version.transpose()
    })
}

/// A version of a key, and the time in which a reader found it.
#[derive(Clone, Copy, Debug)]
pub struct VersionSpan<'a> {
    /// The user key.
    pub key: &'a [u8],
    /// When it was committed.
    pub committed: Ts,
    /// When its transaction began.
    pub started: Ts,
    /// When the next one was; [`Ts::MAX`] if the period has no later one.
    pub until: Ts,
    /// `None` for a deletion.
    pub value: Option<&'a [u8]>,
    /// The value that it replaced. It is not read for a version from before the period.
    pub earlier: Option<&'a [u8]>,
}

/// Passes on every version in a range that a reader finds at some time of a period, in key order and the newest first, until `visit` stops.
pub fn visit_versions(
    engine: &dyn Engine,
    range: &EncodedRange,
    [from, to]: [Ts; 2],
    visit: &mut dyn FnMut(&VersionSpan<'_>) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, BrowseError> {
    let (mut encoded, mut key) = (Vec::new(), Vec::new());
    // The version that waits for the one before it: its commit, its start, its end and its value.
    type Waiting = Option<(Ts, Ts, Ts, Option<Vec<u8>>)>;
    let mut newer: Waiting = None;
    let mut pass_on = |key: &[u8], version: Waiting, earlier: Option<&[u8]>| {
        version.map_or(
            ControlFlow::Continue(()),
            |(committed, started, until, value)| {
                visit(&VersionSpan {
                    key,
                    committed,
                    started,
                    until,
                    value: value.as_deref(),
                    earlier,
                })
            },
        )
    };
    for record in records(engine, range) {
        let record = record?;
        if record.key() != encoded {
            if pass_on(&key, newer.take(), None).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            key = record.user_key()?;
            encoded.clear();
            encoded.extend_from_slice(record.key());
        }
        let until = newer.as_ref().map_or(Ts::MAX, |(committed, ..)| *committed);
        if record.committed > to || until <= from {
            continue;
        }
        let write = record.write()?;
        let is_present = match write.visibility(record.committed, to.min(until.prev())) {
            Visibility::Undecided => continue,
            visibility => visibility == Visibility::Present,
        };
        let started = write.start_ts;
        let value = match write.short_value {
            Some(value) if is_present => Some(value.to_vec()),
            _ => value_of(
                engine,
                &key,
                &Version::new(write, record.committed, is_present),
            )?,
        };
        if pass_on(&key, newer.take(), value.as_deref()).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        newer = Some((record.committed, started, until, value));
    }
    Ok(pass_on(&key, newer, None))
}

/// Iterator of [`keys_at`].
pub struct KeysAt<'a, const N: usize> {
    records: Records<'a>,
    /// The first record of the next key.
    next: Option<Record>,
    moments: [Ts; N],
}

impl<const N: usize> Iterator for KeysAt<'_, N> {
    type Item = Result<KeyAt<N>, BrowseError>;

    fn next(&mut self) -> Option<Self::Item> {
        let first = match self.next.take() {
            Some(record) => record,
            None => match self.records.next()? {
                Ok(record) => record,
                Err(error) => return Some(Err(error)),
            },
        };
        Some(self.read_key(first))
    }
}

impl<const N: usize> KeysAt<'_, N> {
    fn read_key(&mut self, first: Record) -> Result<KeyAt<N>, BrowseError> {
        let mut versions = [const { None }; N];
        let user_key = first.user_key()?;
        let mut record = first;
        loop {
            if versions.iter().any(Option::is_none) {
                let write = record.write()?;
                for (version, moment) in versions.iter_mut().zip(self.moments) {
                    let visibility = write.visibility(record.committed, moment);
                    if version.is_none() && visibility != Visibility::Undecided {
                        let is_present = visibility == Visibility::Present;
                        *version = Some(Version::new(write, record.committed, is_present));
                    }
                }
            }
            let Some(next) = self.records.next().transpose()? else {
                break;
            };
            if next.key() != record.key() {
                self.next = Some(next);
                break;
            }
            record = next;
        }
        Ok(KeyAt { user_key, versions })
    }
}

type Records<'a> = Box<dyn Iterator<Item = Result<Record, BrowseError>> + 'a>;

/// A record of the write column family.
struct Record {
    /// With its ts.
    versioned: Box<[u8]>,
    committed: Ts,
    value: Box<[u8]>,
}

fn scan<'a, E: Engine + ?Sized>(
    engine: &'a E,
    cf: EngineCf,
    range: &EncodedRange,
) -> Box<dyn Iterator<Item = Result<Pair, EngineError>> + 'a> {
    let end = if range.end.is_empty() {
        vec![DATA_PREFIX + 1]
    } else {
        data_key(&range.end)
    };
    engine.scan(cf, &data_key(&range.start), &end)
}

fn records<'a, E: Engine + ?Sized>(engine: &'a E, range: &EncodedRange) -> Records<'a> {
    Box::new(scan(engine, EngineCf::Write, range).map(|pair| {
        let (versioned, value) = pair?;
        let committed = match split_versioned(&versioned) {
            Ok((_, committed)) => committed,
            Err(error) => return Err(malformed(&versioned, &error)),
        };
        Ok(Record {
            versioned,
            committed,
            value,
        })
    }))
}

fn malformed(key: &[u8], what: &dyn std::fmt::Display) -> BrowseError {
    BrowseError::Malformed {
        cf: "write",
        key: hex::encode_upper(key),
        what: what.to_string(),
    }
}

impl Record {
    /// The data key without its ts.
    fn key(&self) -> &[u8] {
        split_versioned(&self.versioned).map_or(&self.versioned, |(key, _)| key)
    }

    fn user_key(&self) -> Result<Vec<u8>, BrowseError> {
        let encoded = self.key().get(1..).unwrap_or_default();
        let decoded = decode_prefix(encoded).map_err(|error| malformed(&self.versioned, &error))?;
        Ok(decoded.0)
    }

    fn write(&self) -> Result<WriteView<'_>, BrowseError> {
        WriteView::parse(&self.value).map_err(|error| malformed(&self.versioned, &error))
    }
}
