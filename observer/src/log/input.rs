//! Converts and checks what a caller sends to a [`Log`](super::Log).

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use pitr_format::key::{check_versioned, split_versioned};
use pitr_format::key_version::KeyVersion;
use pitr_format::slice::check_record;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, OpKind, RecordBatch, RecordRef, Ts};

use super::LogError;

/// Archives use zero for "none", and the largest timestamp for "no end".
pub(super) fn check_time(time: Ts) -> Result<(), LogError> {
    if time.is_zero() || i64::try_from(time.get()).is_err() {
        return Err(LogError::Rejected(format!(
            "timestamp {time} is not between 1 and 2^63 - 1"
        )));
    }
    Ok(())
}

/// The new value of each key of a transaction; `None` for a deletion.
pub(super) type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// Retains the last change of each key.
pub(super) fn collect<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    changes: impl IntoIterator<Item = (K, Option<V>)>,
) -> Changes {
    let copy = Bytes::copy_from_slice;
    let mut last_changes = Changes::new();
    for (key, value) in changes {
        last_changes.insert(copy(key.as_ref()), value.map(|value| copy(value.as_ref())));
    }
    last_changes
}

/// Fails unless a commit follows the earlier ones, of which `last_keys` has the greatest key. One that was refused may come late, but
/// its keys must still ascend: two values of a key at one time would make every restore fail.
pub(super) fn check_order(
    time: Ts,
    first_key: &Bytes,
    last_keys: &BTreeMap<Ts, Bytes>,
    was_refused: bool,
) -> Result<(), LogError> {
    if last_keys.get(&time).is_some_and(|last| first_key <= last) {
        return Err(LogError::Rejected(format!(
            "commit {time} already has this key or a greater one; send the parts of a transaction in key order, and each key once"
        )));
    }

    match last_keys.last_key_value() {
        Some((newest, _)) if time < *newest && !was_refused => Err(LogError::Rejected(format!(
            "commit {time} follows commit {newest}; send it again, and send new transactions in time order"
        ))),
        _ => Ok(()),
    }
}

/// Returns the records of a transaction.
pub(super) fn records_of(commit_ts: Ts, changes: Changes) -> Result<RecordBatch, LogError> {
    let mut records = RecordBatch::default();
    for (key, value) in changes {
        if key.is_empty() {
            return Err(LogError::rejected("a key is empty"));
        }
        let version = KeyVersion {
            key,
            value,
            start_ts: commit_ts.prev(),
            commit_ts,
        };
        for cf in [Cf::Default, Cf::Write] {
            if let Some((key, value)) = version.record(cf) {
                records
                    .push(cf, OpKind::Put, &key, &value)
                    .map_err(LogError::rejected)?;
            }
        }
    }
    Ok(records)
}

/// Returns the timestamp of a record. A malformed key may belong to any commit, so its time is zero.
pub(super) fn time_of(record: RecordRef<'_>) -> Ts {
    check_versioned(record.key).map_or(Ts::ZERO, |(_, time)| time)
}

/// Fails if a commit lacks its long value although the log has passed its start, because a truncation may have deleted that value.
pub(super) fn check_long_values(records: &RecordBatch, resolved: Ts) -> Result<(), LogError> {
    let values = records
        .into_iter()
        .filter(|record| record.cf == Cf::Default)
        .filter_map(|record| split_versioned(record.key).ok());
    let old_values: HashSet<_> = values.filter(|(_, start)| *start < resolved).collect();
    for record in records.into_iter().filter(|record| record.cf == Cf::Write) {
        let (key, commit_ts) = split_versioned(record.key).map_err(LogError::rejected)?;
        let write = WriteView::parse(record.value).map_err(LogError::rejected)?;
        let is_long = write.kind == WriteType::Put && write.short_value.is_none();
        if is_long
            && write.start_ts < resolved
            && resolved < commit_ts
            && !old_values.contains(&(key, write.start_ts))
        {
            return Err(LogError::Rejected(format!(
                "transaction {} began before the flush to {resolved}; send its long values in the same call as its write records",
                write.start_ts
            )));
        }
    }
    Ok(())
}

/// Returns the timestamp of a record that may follow the time `resolved`.
pub(super) fn check(record: RecordRef<'_>, resolved: Ts) -> Result<Ts, LogError> {
    if record.op == OpKind::Delete {
        return Err(LogError::rejected(
            "restores ignore the removal of a record; to delete a key, put a write record of the type `Delete`",
        ));
    }
    check_record(record.cf, record.key, record.value).map_err(|error| {
        let key = record.key[..record.key.len().min(64)].escape_ascii();
        LogError::Rejected(format!("{} record `{key}`: {error}; send records in the format of TiKV, without the `z` prefix", record.cf))
    })?;
    let (_, time) = split_versioned(record.key).map_err(LogError::rejected)?;
    check_time(time)?;
    if record.cf == Cf::Default {
        return Ok(time);
    }
    let write = WriteView::parse(record.value).map_err(LogError::rejected)?;
    check_time(write.start_ts)?;
    // A rollback can arrive at any time, and can rewrite an earlier commit to mark it.
    let is_commit =
        matches!(write.kind, WriteType::Put | WriteType::Delete) && !write.overlapped_rollback;
    if is_commit && time <= write.start_ts {
        return Err(LogError::Rejected(format!(
            "commit timestamp {time} must be after start timestamp {}",
            write.start_ts
        )));
    }
    if is_commit && time <= resolved {
        return Err(LogError::Rejected(format!(
            "commit timestamp {time} must be after {resolved}, up to which the log was declared complete"
        )));
    }
    Ok(time)
}
