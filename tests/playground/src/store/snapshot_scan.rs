//! What a snapshot backup reads: of every key the newest put at one moment, with its records as they are stored.
//! Source: tikv/tikv `src/storage/mvcc/reader/scanner/forward.rs`, `LatestEntryPolicy`.

use bytes::Bytes;
use pitr_format::write_cf::WriteType;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb::LockInfo;
use pitr_restore_worker::engine::{EngineCf, EngineError};

use super::error::TxnError;
use super::kernel::Store;
use super::lock::LockKind;
use super::view::{View, parse_write, raw_key};

/// The version of a key that a reader sees.
pub struct Version {
    /// The key, as clients know it.
    pub user_key: Bytes,
    /// What a reader gets.
    pub value: Bytes,
    /// Key and value of its write record.
    pub write_key: Bytes,
    /// The write record itself.
    pub write: Bytes,
    /// Key of its value, unless that is a part of the write record.
    pub value_key: Bytes,
    /// Whether the write record carries the value.
    pub is_inline: bool,
}

/// Why nothing can be read.
pub enum ScanError {
    /// A transaction may still commit at or below the moment.
    Locked(Box<LockInfo>),
    /// Anything else.
    Other(String),
}

impl From<EngineError> for ScanError {
    fn from(error: EngineError) -> Self {
        ScanError::Other(error.to_string())
    }
}

impl From<TxnError> for ScanError {
    fn from(error: TxnError) -> Self {
        match error {
            TxnError::KeyIsLocked(lock) => ScanError::Locked(lock),
            other => ScanError::Other(format!("{other:?}")),
        }
    }
}

/// Reads `[start, end)` (user keys, empty = no bound) at `ts` until it has `bytes` of them; then the key where it goes
/// on is given too. No write will ever commit at or below `ts` afterwards.
pub fn scan(
    store: &Store,
    ts: Ts,
    start: &Bytes,
    end: &Bytes,
    bytes: u64,
) -> Result<(Vec<Version>, Option<Bytes>), ScanError> {
    let range = EncodedRange::of_user_keys(&[(start.clone(), end.clone())]);
    let Some(range) = range.into_iter().next() else {
        return Ok((Vec::new(), None));
    };
    let view = unlocked_view(store, ts, &range)?;
    let mut cursor = view.snapshot.cursor(EngineCf::Write, &range)?;
    let (mut found, mut read) = (Vec::new(), 0);
    let mut more = cursor.seek(&range.start)?;
    while let (true, Some(key), Some(value)) = (more, cursor.key(), cursor.value()) {
        let (encoded, _, _) = parse_write(key, value)?;
        let key = EncodedKey::from_encoded(Bytes::copy_from_slice(encoded));
        if read >= bytes {
            return Ok((found, Some(raw_key(&key)?)));
        }
        if let Some((commit_ts, write)) = view.visible(&key, ts)? {
            let value = view.value(&key, &write)?;
            let user_key = raw_key(&key)?;
            read += (user_key.len() + value.len()) as u64;
            found.push(Version {
                value,
                user_key,
                write_key: key.at(commit_ts).into_bytes(),
                value_key: key.at(write.start_ts).into_bytes(),
                is_inline: write.short_value.is_some(),
                write: write.to_bytes(),
            });
        }
        // Behind all versions of the key.
        let behind = [key.as_bytes(), &[u8::MAX; 9]].concat();
        more = cursor.seek(&behind)?;
    }
    Ok((found, None))
}

/// Counts the keys that an incremental backup of `(after, until]` contains: those that were set or deleted.
pub fn count_changed(
    store: &Store,
    range: &EncodedRange,
    after: Ts,
    until: Ts,
) -> Result<u64, ScanError> {
    let view = unlocked_view(store, until, range)?;
    let mut cursor = view.snapshot.cursor(EngineCf::Write, range)?;
    let (mut count, mut last) = (0, Vec::new());
    let mut more = cursor.seek(&range.start)?;
    while let (true, Some(key), Some(value)) = (more, cursor.key(), cursor.value()) {
        let (encoded, commit_ts, write) = parse_write(key, value)?;
        let is_change = matches!(write.kind, WriteType::Put | WriteType::Delete);
        if is_change && after < commit_ts && commit_ts <= until && last != encoded {
            (count, last) = (count + 1, encoded.to_vec());
        }
        more = cursor.advance()?;
    }
    Ok(count)
}

/// Returns a view in which nothing of `range` can commit at or below `ts` any more.
fn unlocked_view<'a>(
    store: &'a Store,
    ts: Ts,
    range: &EncodedRange,
) -> Result<View<'a>, ScanError> {
    let view = {
        let mut writes = store.lock_writes();
        writes.raise_max_ts(ts);
        let found = writes.regions().find(&range.start).cloned();
        let region = found.ok_or_else(|| ScanError::Other("no region".to_owned()))?;
        let snapshot = writes.snapshot();
        View { region, snapshot }
    };
    let blocks = |lock: &super::lock::LockRecord| {
        let changes = matches!(lock.kind, LockKind::Put | LockKind::Delete);
        changes && lock.start_ts <= ts && lock.min_commit_ts <= ts
    };
    if let Some((key, lock)) = view.locks(range, 1, blocks)?.pop() {
        return Err(ScanError::Locked(Box::new(lock.to_info(raw_key(&key)?))));
    }
    Ok(view)
}
