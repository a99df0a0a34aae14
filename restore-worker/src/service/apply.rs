//! `Apply`: log slices straight into the engine, the call that BR makes for a log restore.
//!
//! As TiKV (tikv/tikv `src/import/sst_service.rs` do_apply, `components/sst_importer/src/
//! sst_importer.rs` do_apply_kv_file), except where that loses data in silence:
//!
//! | TiKV | here |
//! |---|---|
//! | metas without a rule are dropped | refused |
//! | a column family other than default and write is ignored | refused |
//! | a rule may produce keys that are not encoded | refused |
//! | digest and length are not compared for a cached slice | always compared |
//! | slices of equal names in two archives share the cache | the storage is part of the name |
//! | slices before a damaged one are written | all slices of a request are proven first |
//! | of several versions of a key in one batch only the newest stays | all stay |
//! | region and leader are checked after the download | before |
//! | decompression may exceed the declared length | capped by it; the length is required |

use std::sync::Arc;

use pitr_budget::Reservation;
use pitr_format::key::{DATA_PREFIX, TS_LEN, split_versioned};
use pitr_format::record::RecordIter;
use pitr_format::write_cf::{WriteType, WriteView, append_delete, append_put};
use pitr_format::{Cf, EncodedRange};
use pitr_proto::import_sstpb::{ApplyRequest, KvMeta, Range, RewriteRule};
use pitr_proto::kvrpcpb::Context;

use super::cache::CachedSlice;
use super::destination::Destination;
use super::error::{ImportError, Reading};
use super::policy::Transfer;
use super::renamed_key::require_encoded;
use super::slices::SliceReader;
use crate::engine::{EngineCf, EngineOp};
use crate::filter::without_rollback_marks;
use crate::service::shared::Shared;

/// Set in `txn_source` of what a log restore writes, so that TiCDC ignores it (tikv/tikv#19657).
const TXN_SOURCE_RESTORE: u64 = 1 << 16;
/// Bytes by which that mark can lengthen a record.
const MARK_BYTES: usize = 4;

/// Serves one request: the range of keys in its windows, or `None` if there were none. As in
/// TiKV's answer, a lock or rollback record counts although nothing is written for it.
pub(super) async fn apply<H: Destination>(
    shared: &Arc<Shared<H>>,
    request: &ApplyRequest,
) -> Result<Option<Range>, ImportError> {
    let context = request.context.clone().unwrap_or_default();
    let checked = context.clone();
    shared
        .blocking(move |host| host.check_region(&checked))
        .await?
        .map_err(ImportError::Region)?;
    let slices = pair(request)?;
    if slices.is_empty() {
        return Ok(None);
    }
    let opened = shared
        .storages
        .open(request.storage_backend.as_ref(), &request.storage_cache_id)?;
    let reader = SliceReader {
        env: &shared.env,
        policy: shared.policy.as_ref(),
        cache: &shared.cache,
        speed: &shared.speed,
        opened: &opened,
        cipher: request.cipher_info.as_ref(),
        masters: shared
            .master_keys
            .get(shared.policy.as_ref(), request, &opened)?,
        max_slice_bytes: shared.limits.max_slice_bytes,
    };
    // For the changes of one write, all the time, so that no slice takes this room.
    let write_bytes = shared.cache.share(shared.limits.write_bytes);
    let mut held = shared.cache.memory();
    shared.cache.grow(&mut held, write_bytes as u64)?;
    for (meta, rule) in &slices {
        let slice = reader.slice(meta, &mut held).await?;
        check_keys(meta, rule, &slice.plain, &reader.reading(meta))?;
    }
    let mut writer = Writer {
        shared: Arc::clone(shared),
        context,
        write_bytes,
        memory: held,
        changes: Vec::new(),
        bytes: 0,
        seen: None,
    };
    let last = slices.len() - 1;
    for (index, (meta, rule)) in slices.into_iter().enumerate() {
        let slice = reader.slice(&meta, &mut writer.memory).await?;
        let reading = reader.reading(&meta);
        let work = move |_: &H| {
            writer.add_slice(&meta, &rule, &slice, &reading)?;
            if index == last {
                writer.flush()?;
            }
            Ok::<_, ImportError>(writer)
        };
        writer = shared.blocking(work).await??;
    }
    Ok(writer.seen.map(|(start, end)| Range {
        start: start.into(),
        end: end.into(),
    }))
}

/// Finds what would end the request in the middle: an unknown column family, a key without the
/// prefix of its rule, a key without a timestamp. Also finds a key whose encoding the rule breaks.
fn check_keys(
    meta: &KvMeta,
    rule: &RewriteRule,
    plain: &[u8],
    reading: &Reading,
) -> Result<(), ImportError> {
    column_family(meta)?;
    let is_renaming = rule.old_key_prefix != rule.new_key_prefix;
    for record in RecordIter::new(plain) {
        // Framing was proven when the slice was read.
        let Ok((key, _)) = record else { break };
        let [prefix, rest] = rewrite(meta, rule, key)?;
        if rest.len() <= TS_LEN {
            split_versioned(&[prefix, rest].concat()).map_err(|e| reading.damaged(e))?;
        }
        if is_renaming {
            require_encoded(key, &[prefix, rest].concat())?;
        }
    }
    Ok(())
}

fn column_family(meta: &KvMeta) -> Result<Cf, ImportError> {
    Cf::parse(&meta.cf)
        .ok_or_else(|| ImportError::BadFormat(format!("unknown column family {:?}", meta.cf)))
}

/// The rewritten key in two parts, which saves an allocation.
fn rewrite<'a>(
    meta: &KvMeta,
    rule: &'a RewriteRule,
    key: &'a [u8],
) -> Result<[&'a [u8]; 2], ImportError> {
    let (old, new) = (&rule.old_key_prefix[..], &rule.new_key_prefix[..]);
    if let Some(rest) = key.strip_prefix(old).or_else(|| key.strip_prefix(new)) {
        return Ok([new, rest]);
    }
    Err(ImportError::WrongKeyPrefix {
        what: format!("file {}", meta.name),
        key: hex::encode_upper(key),
        prefix: hex::encode_upper(new),
    })
}

/// Each slice with its rule; the form of before TiKV 6.5 (one slice) counts as the last.
fn pair(request: &ApplyRequest) -> Result<Vec<(KvMeta, RewriteRule)>, ImportError> {
    let (metas, rules) = (request.metas.len(), request.rewrite_rules.len());
    if metas != rules {
        let what = format!("request: {metas} metas but {rules} rewrite rules");
        return Err(ImportError::BadFormat(what));
    }
    let mut slices: Vec<_> = request
        .metas
        .iter()
        .cloned()
        .zip(request.rewrite_rules.iter().cloned())
        .collect();
    if let Some(meta) = &request.meta {
        slices.push((
            meta.clone(),
            request.rewrite_rule.clone().unwrap_or_default(),
        ));
    }
    Ok(slices)
}

/// Collects the changes of one request, and writes them in sorted batches: memtables take those much faster, and SST files need them.
struct Writer<H> {
    shared: Arc<Shared<H>>,
    context: Context,
    write_bytes: usize,
    /// Stays with the changes, because a write continues when its caller has gone.
    memory: Reservation,
    changes: Vec<EngineOp>,
    bytes: usize,
    /// Smallest and largest selected key.
    seen: Option<(Vec<u8>, Vec<u8>)>,
}

impl<H: Destination> Writer<H> {
    fn add_slice(
        &mut self,
        meta: &KvMeta,
        rule: &RewriteRule,
        slice: &Arc<CachedSlice>,
        reading: &Reading,
    ) -> Result<(), ImportError> {
        let cf = EngineCf::from(column_family(meta)?);
        let range = EncodedRange::new(meta.start_key.clone(), meta.end_key.clone());
        let mut is_consumed = true;
        for record in RecordIter::new(&slice.plain) {
            let (key, value) = record.map_err(|e| reading.damaged(e))?;
            let [prefix, rest] = rewrite(meta, rule, key)?;
            let key = [&[DATA_PREFIX], prefix, rest].concat();
            let (_, ts) = split_versioned(&key[1..]).map_err(|e| reading.damaged(e))?;
            let is_inside = range.contains(&key[1..]);
            is_consumed &= is_inside;
            if !is_inside || !(meta.start_ts..=meta.restore_ts).contains(&ts.get()) {
                continue;
            }
            if meta.is_delete {
                self.push(EngineOp::Delete { cf, key })?;
            } else if let Some(value) = restored_value(cf, value) {
                self.push(EngineOp::Put { cf, key, value })?;
            } else {
                widen(&mut self.seen, &key);
            }
        }
        if is_consumed {
            self.shared.cache.mark_consumed(slice);
        }
        Ok(())
    }

    fn push(&mut self, change: EngineOp) -> Result<(), ImportError> {
        if self.bytes + change.encoded_size() > self.write_bytes {
            self.flush()?;
        }
        self.bytes += change.encoded_size();
        self.changes.push(change);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ImportError> {
        if self.changes.is_empty() {
            return Ok(());
        }
        // Stable, so that a delete stays behind the put that it removes.
        self.changes.sort_by(|a, b| a.position().cmp(&b.position()));
        for family in self
            .changes
            .chunk_by(|a, b| a.position().0 == b.position().0)
        {
            for change in family.first().into_iter().chain(family.last()) {
                widen(&mut self.seen, change.position().1);
            }
        }
        self.shared
            .host
            .write_changes(&self.context, &self.changes)?;
        self.shared
            .policy
            .record(Transfer::Apply, self.bytes as u64);
        self.changes.clear();
        self.bytes = 0;
        Ok(())
    }
}

fn widen(seen: &mut Option<(Vec<u8>, Vec<u8>)>, data_key: &[u8]) {
    let key = &data_key[1..];
    match seen {
        None => *seen = Some((key.to_vec(), key.to_vec())),
        Some((first, _)) if *key < **first => key.clone_into(first),
        Some((_, last)) if *key > **last => key.clone_into(last),
        Some(_) => {}
    }
}

/// The value to write; write records are marked as restored. As in TiKV, empty values, locks, rollbacks and invalid records are omitted.
fn restored_value(cf: EngineCf, value: &[u8]) -> Option<Vec<u8>> {
    if cf == EngineCf::Default {
        return (!value.is_empty()).then(|| value.to_vec());
    }
    let mut view = WriteView::parse(value).ok()?;
    view.txn_source |= TXN_SOURCE_RESTORE;
    let mut out = Vec::with_capacity(value.len() + MARK_BYTES);
    match (view.kind, view.short_value, view.last_change) {
        (WriteType::Lock | WriteType::Rollback, ..) => return None,
        (WriteType::Put, short, None) => {
            append_put(view.start_ts, short, view.txn_source, &mut out)
        }
        (WriteType::Delete, None, None) => append_delete(view.start_ts, view.txn_source, &mut out),
        _ => {
            let mut record = view.to_record();
            without_rollback_marks(&mut record);
            out.extend_from_slice(&record.to_bytes());
        }
    }
    Some(out)
}
