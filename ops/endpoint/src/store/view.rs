//! The multi-version reading of one region at one point in time: locks, write records, values.
//!
//! Keys are encoded keys that [`View::key`] has found inside of the region. Source of the rules:
//! tikv/tikv `src/storage/mvcc/reader/{reader,point_getter}.rs`,
//! `components/txn_types/src/{lock,write}.rs`. Used by all reads and by the checks of all writes.

use std::sync::Arc;

use bytes::Bytes;
use pitr_format::visibility::Visibility;
use pitr_format::write_cf::{WriteRecord, WriteType};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb::{Context, IsolationLevel};
use pitr_proto::metapb::Region;
use pitr_restore_worker::engine::EngineCf;

use super::context::key_not_in_region;
use super::error::{KvError, TxnError};
use super::lock::{LockKind, LockRecord};
use super::region::range_of;
use super::snapshot::{Cursor, Snapshot};

/// A store that can be read.
pub trait ViewSource {
    /// Checks the context of a request, and returns a view of its region for a read at `ts`.
    fn read_view(&self, context: Option<&Context>, ts: Ts) -> Result<View<'_>, KvError>;
}

/// A region and a snapshot of the store.
pub struct View<'s> {
    /// The region, which limits all reads.
    pub region: Arc<Region>,
    /// The data of the whole store.
    pub snapshot: Snapshot<'s>,
}

/// What the write column family knows about one transaction on one key.
#[derive(Debug)]
pub enum TxnRecord {
    /// Its own commit or rollback record.
    Own {
        /// The timestamp in the key of the record.
        commit_ts: Ts,
        /// The record.
        write: WriteRecord,
    },
    /// The mark "overlapped rollback" on another transaction's commit record.
    OverlappedRollback,
    /// Nothing; a rollback would have to share the key of `overlapped`, if there is one.
    None {
        /// The record at the start ts.
        overlapped: Option<Overlapped>,
    },
}

/// A commit record of another transaction whose commit ts is this transaction's start ts.
#[derive(Clone, Debug)]
pub struct Overlapped {
    /// The record.
    pub write: WriteRecord,
    /// Commit ts of the next newer change of the key, zero if there is none: rewriting the record
    /// must not bring it back when that newer change has been garbage-collected.
    pub gc_fence: Ts,
}

/// How a read treats locks.
pub struct ReadRules<'a> {
    /// Reads see what was committed at or below.
    pub ts: Ts,
    /// Read committed: locks do not matter.
    ignore_locks: bool,
    /// Start ts of transactions that cannot commit at or below `ts`.
    bypass: &'a [u64],
    /// Start ts of transactions that are committed at or below `ts`, locks or not.
    access: &'a [u64],
}

impl<'a> ReadRules<'a> {
    /// The rules that the context of a request asks for.
    pub fn new(ts: Ts, context: Option<&'a Context>) -> Self {
        let isolation = context.map_or(IsolationLevel::Si, |c| c.isolation_level());
        ReadRules {
            ts,
            ignore_locks: isolation == IsolationLevel::Rc,
            bypass: context.map_or(&[], |c| &c.resolved_locks),
            access: context.map_or(&[], |c| &c.committed_locks),
        }
    }
}

/// A value that a read found.
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    /// The value.
    pub value: Bytes,
    /// Zero if the value is of a lock whose commit ts this store does not know.
    pub commit_ts: Ts,
}

impl<'s> View<'s> {
    /// Encodes a user key and makes sure that it lies inside of the region.
    pub fn key(&self, raw: &[u8]) -> Result<EncodedKey, TxnError> {
        let key = EncodedKey::encode(raw);
        self.check_inside(key.as_bytes())?;
        Ok(key)
    }

    /// A read of a key of another region is refused.
    pub fn check_inside(&self, key: &[u8]) -> Result<(), TxnError> {
        if range_of(&self.region).contains(key) {
            return Ok(());
        }
        Err(TxnError::KeyOutOfRegion {
            key: Bytes::copy_from_slice(key),
            region: Box::new(Region::clone(&self.region)),
        })
    }

    /// What an iterator that is put at the user key `start` finds up to `end`; an empty key is no bound.
    pub fn range(&self, start: &[u8], end: &[u8]) -> Result<EncodedRange, KvError> {
        let encoded = |raw: &[u8]| (!raw.is_empty()).then(|| EncodedKey::encode(raw).into_bytes());
        let (start, end) = (encoded(start), encoded(end));
        self.found_from(start.clone().as_ref(), start, end)
    }

    /// What a read from `lower` to `upper` finds (encoded keys, none = no bound), beginning at `lower` or
    /// (`reverse`) at `upper`. Both have to lie in the region.
    /// Source: tikv/tikv `src/storage/txn/store.rs`, `verify_range`.
    pub fn range_inside(
        &self,
        lower: Option<Bytes>,
        upper: Option<Bytes>,
        reverse: bool,
    ) -> Result<EncodedRange, KvError> {
        let region = range_of(&self.region);
        let before = lower.as_ref().is_some_and(|key| *key < region.start);
        let behind = !region.end.is_empty() && upper.as_ref().is_some_and(|key| *key > region.end);
        if before || behind {
            return Err(KvError::Txn(TxnError::RangeOutOfRegion {
                lower,
                upper,
                region: Box::new(region),
            }));
        }
        let first = if reverse { &upper } else { &lower };
        self.found_from(first.clone().as_ref(), lower, upper)
    }

    /// What an iterator that is put at `first` finds between two stored keys. It can be put at a key of the
    /// region and at its end, and moves in the region only, however far away the other bound is.
    /// Source: tikv/tikv `components/raftstore/src/store/region_snapshot.rs`.
    pub fn found_from(
        &self,
        first: Option<&Bytes>,
        lower: Option<Bytes>,
        upper: Option<Bytes>,
    ) -> Result<EncodedRange, KvError> {
        let region = range_of(&self.region);
        let outside =
            |key: &&Bytes| **key < region.start || (!region.end.is_empty() && **key > region.end);
        if let Some(key) = first.filter(outside) {
            return Err(KvError::Region(key_not_in_region(key, &self.region)));
        }
        let lower = lower.unwrap_or_else(|| region.start.clone());
        let asked = EncodedRange::new(lower.clone(), upper.unwrap_or_default());
        let nothing = EncodedRange::new(lower.clone(), lower);
        Ok(asked.intersect(&region).unwrap_or(nothing))
    }

    /// The lock on a key.
    pub fn lock(&self, key: &EncodedKey) -> Result<Option<LockRecord>, TxnError> {
        let value = self.snapshot.get(EngineCf::Lock, key.as_bytes())?;
        value.map(|v| parse_lock(&v)).transpose()
    }

    /// The locks of a range that `wanted` accepts, at most `limit` (0 = all), in key order.
    pub fn locks(
        &self,
        range: &EncodedRange,
        limit: usize,
        wanted: impl Fn(&LockRecord) -> bool,
    ) -> Result<Vec<(EncodedKey, LockRecord)>, TxnError> {
        let mut out = Vec::new();
        let mut cursor = self.snapshot.cursor(EngineCf::Lock, range)?;
        let mut more = cursor.seek(&range.start)?;
        while let (true, Some(key), Some(value)) = (more, cursor.key(), cursor.value()) {
            let lock = parse_lock(value)?;
            if wanted(&lock) {
                out.push((EncodedKey::from_encoded(key.to_vec()), lock));
                if out.len() == limit {
                    break;
                }
            }
            more = cursor.advance()?;
        }
        Ok(out)
    }

    /// The write records of a key.
    pub fn history(&self, key: &EncodedKey) -> Result<History<'_>, TxnError> {
        let mut end = key.as_bytes().to_vec();
        // Above every ts, still below every other encoded key.
        end.extend_from_slice(&[u8::MAX; 9]);
        let range = EncodedRange::new(key.as_bytes().to_vec(), end);
        Ok(History {
            cursor: self.snapshot.cursor(EngineCf::Write, &range)?,
            key: key.clone(),
        })
    }

    /// The newest write record at or below a ts.
    pub fn newest_write(
        &self,
        key: &EncodedKey,
        ts: Ts,
    ) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        self.history(key)?.at_or_below(ts)
    }

    /// What is recorded about the transaction that started at `start_ts`.
    pub fn txn_record(&self, key: &EncodedKey, start_ts: Ts) -> Result<TxnRecord, TxnError> {
        let mut history = self.history(key)?;
        let mut next = history.at_or_below(Ts::MAX)?;
        let mut gc_fence = Ts::ZERO;
        while let Some((commit_ts, write)) = next {
            if write.start_ts == start_ts {
                return Ok(TxnRecord::Own { commit_ts, write });
            }
            if commit_ts == start_ts {
                if write.overlapped_rollback {
                    return Ok(TxnRecord::OverlappedRollback);
                }
                let overlapped = Some(Overlapped { write, gc_fence });
                return Ok(TxnRecord::None { overlapped });
            }
            if commit_ts < start_ts {
                break;
            }
            if matches!(write.kind, WriteType::Put | WriteType::Delete) {
                gc_fence = commit_ts;
            }
            next = history.older()?;
        }
        Ok(TxnRecord::None { overlapped: None })
    }

    /// The put that a read at `ts` sees.
    pub fn visible(&self, key: &EncodedKey, ts: Ts) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        self.history(key)?.visible(ts)
    }

    /// The value of a put record.
    pub fn value(&self, key: &EncodedKey, write: &WriteRecord) -> Result<Bytes, TxnError> {
        match &write.short_value {
            Some(value) => Ok(value.clone()),
            None => self.long_value(key, write.start_ts),
        }
    }

    fn long_value(&self, key: &EncodedKey, start_ts: Ts) -> Result<Bytes, TxnError> {
        let at = key.at(start_ts);
        let value = self.snapshot.get(EngineCf::Default, at.as_bytes())?;
        value.ok_or_else(|| TxnError::DefaultNotFound {
            key: at.into_bytes(),
        })
    }

    /// The value of a key, or the lock that is in the way.
    pub fn get(&self, key: &EncodedKey, rules: &ReadRules<'_>) -> Result<Option<Found>, TxnError> {
        if !rules.ignore_locks
            && let Some(lock) = self.lock(key)?
            && let Some(decided) = self.through_lock(key, &lock, rules)?
        {
            return Ok(decided);
        }
        let Some((commit_ts, write)) = self.visible(key, rules.ts)? else {
            return Ok(None);
        };
        let value = self.value(key, &write)?;
        Ok(Some(Found { value, commit_ts }))
    }

    /// What a lock means for a read: an error, or the answer itself (`Some`), or nothing.
    pub fn through_lock(
        &self,
        key: &EncodedKey,
        lock: &LockRecord,
        rules: &ReadRules<'_>,
    ) -> Result<Option<Option<Found>>, TxnError> {
        let changes_nothing = matches!(lock.kind, LockKind::Lock | LockKind::Pessimistic);
        if lock.start_ts > rules.ts || changes_nothing || lock.min_commit_ts > rules.ts {
            return Ok(None);
        }
        let start_ts = lock.start_ts.get();
        if rules.bypass.contains(&start_ts) {
            return Ok(None);
        }
        let raw = raw_key(key)?;
        // "The newest" of a primary key: not committed now, and nothing newer to wait for.
        if rules.ts == Ts::MAX && raw == lock.primary && !lock.use_async_commit {
            return Ok(None);
        }
        if !rules.access.contains(&start_ts) {
            return Err(TxnError::KeyIsLocked(Box::new(lock.to_info(raw))));
        }
        if lock.kind == LockKind::Delete {
            return Ok(Some(None));
        }
        let value = match &lock.short_value {
            Some(value) => value.clone(),
            None => self.long_value(key, lock.start_ts)?,
        };
        let commit_ts = Ts::ZERO;
        Ok(Some(Some(Found { value, commit_ts })))
    }
}

/// The write records of one key, newest first.
pub struct History<'v> {
    cursor: Cursor<'v>,
    key: EncodedKey,
}

impl History<'_> {
    /// Moves to the newest record at or below a ts.
    pub fn at_or_below(&mut self, ts: Ts) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        let found = self.cursor.seek(self.key.at(ts).as_bytes())?;
        self.record(found)
    }

    /// Moves to the next older record. Only after a move that found one.
    pub fn older(&mut self) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        let found = self.cursor.advance()?;
        self.record(found)
    }

    /// The put that a read at `ts` sees, if the key existed then.
    pub fn visible(&mut self, ts: Ts) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        let mut next = self.at_or_below(ts)?;
        while let Some((commit_ts, write)) = next {
            match write.visibility(commit_ts, ts) {
                Visibility::Present => return Ok(Some((commit_ts, write))),
                Visibility::Absent => return Ok(None),
                Visibility::Undecided => next = self.older()?,
            }
        }
        Ok(None)
    }

    fn record(&self, found: bool) -> Result<Option<(Ts, WriteRecord)>, TxnError> {
        let (true, Some(key), Some(value)) = (found, self.cursor.key(), self.cursor.value()) else {
            return Ok(None);
        };
        parse_write(key, value).map(|(_, commit_ts, write)| Some((commit_ts, write)))
    }
}

/// Splits a key of the write column family and decodes its record.
pub fn parse_write<'k>(
    key: &'k [u8],
    value: &[u8],
) -> Result<(&'k [u8], Ts, WriteRecord), TxnError> {
    let damaged = |e: &dyn std::fmt::Display| TxnError::Damaged(e.to_string());
    let (encoded, commit_ts) = pitr_format::key::split_versioned(key).map_err(|e| damaged(&e))?;
    let write = WriteRecord::parse(&Bytes::copy_from_slice(value)).map_err(|e| damaged(&e))?;
    Ok((encoded, commit_ts, write))
}

fn parse_lock(value: &[u8]) -> Result<LockRecord, TxnError> {
    LockRecord::parse(value).map_err(|e| TxnError::Damaged(e.to_string()))
}

/// The user key behind an encoded key of the store.
pub fn raw_key(key: &EncodedKey) -> Result<Bytes, TxnError> {
    match key.decode() {
        Ok(raw) => Ok(raw.into()),
        Err(e) => Err(TxnError::Damaged(e.to_string())),
    }
}
