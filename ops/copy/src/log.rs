//! Copies the metas that the copy lacks, each after its log files.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::TryReadyChunksError;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::Damage;
use pitr_archive::compacted::CompactedLog;
use pitr_archive::open::{MetaNames, MetaObject, read_note, truncated_to};
use pitr_archive::stored::StoredObject;
use pitr_failure::Failure;
use pitr_format::chain::ChainLink;
use pitr_format::object_name::{Generation, META_DIR, MetaName};
use pitr_format::{Ts, meta, seal};
use pitr_storage::{SharedStorage, StorageError};

use crate::destination::Pair;
use crate::report::MAX_NAMED;
use crate::transfer::{Transfer, TransferError, Write, tolerate, unless_refused};

/// A partial pass lists from this long before the checkpoint of the copy: a meta is named before it is uploaded.
const OVERLAP_MS: u64 = 60 * 60 * 1000;

/// What a pass over the metas has found.
#[derive(Default)]
pub(crate) struct LogPass {
    /// Objects of the source that are missing or damaged.
    pub damage: Vec<Damage>,
    /// When the records of the metas that were not copied may have been committed.
    pub lacking: Vec<(Ts, Ts)>,
    /// Whether there were metas, and none of them had a chain.
    pub is_unchained: bool,
    /// The metas of the copy that were listed.
    pub listed: u64,
}

/// A meta that is intact as far as it shows by itself.
pub(crate) struct CheckedMeta {
    pub path: String,
    pub bytes: Bytes,
    pub store_id: i64,
    pub max_ts: Ts,
    pub logs: Vec<StoredObject>,
    /// The claim under which a sidecar wrote it.
    pub claim: Option<u64>,
}

impl CheckedMeta {
    pub fn decode(path: &str, bytes: Bytes) -> Result<Self, Damage> {
        let content = MetaObject::of(path.to_owned(), Ok(bytes.clone())).content?;
        let note = read_note(path, &bytes, false)?;
        let mut logs = StoredObject::of_slices(&content.slices);
        // BR may have removed the description of the last slices.
        let (_, outlined) = meta::outline(&bytes).map_err(|error| Damage::new(path, error))?;
        for log in &mut logs {
            let declared = outlined
                .iter()
                .find(|it| it.path == log.path)
                .map_or(0, |it| it.size);
            log.size = if declared > log.size { 0 } else { log.size };
        }
        Ok(CheckedMeta {
            path: path.to_owned(),
            bytes,
            store_id: content.store_id,
            max_ts: content.max_ts,
            logs,
            claim: note.map(|note| note.claim),
        })
    }
}

/// Copies the missing metas: all of them, or without `is_full` the recent ones.
pub(crate) async fn copy_metas(
    transfer: &Transfer,
    pair: &Pair,
    is_full: bool,
) -> Result<LogPass, Failure> {
    let copied = pair.copy.info.log_max;
    let since = copied
        .filter(|_| !is_full)
        .map(|copied| copied.earlier(OVERLAP_MS));
    let clock = transfer.options.env.clock.as_ref();
    let compacted = &CompactedLog::read(transfer.from.as_ref(), clock, |_| false).await?;
    let (chains, count) = (&Mutex::new(None), &AtomicU64::new(0));
    let names = (
        names_since(&transfer.from, since).await?,
        names_since(&transfer.to, since).await?,
    );
    let missing = futures::stream::try_unfold(names, |(mut source, mut copy)| async move {
        while let Some(listed) = source.next().await? {
            let path = listed.object.path;
            // An undated meta may be from long before a partial pass, when another program wrote the log.
            if since.is_none() || !MetaName::parse(&path).is_ok_and(|name| name.flush_ts.is_zero())
            {
                *chains.lock().get_or_insert(false) |= ChainLink::of(&path).is_some();
            }
            while copy.peek().await?.is_some_and(|own| own.object.path < path) {
                copy.next().await?;
                count.fetch_add(1, Relaxed);
            }
            let own = copy.peek().await?.filter(|own| own.object.path == path);
            match own.map(|own| own.object.size) {
                None => return Ok(Some((path, (source, copy)))),
                Some(size) if size < listed.object.size => {
                    // A meta of TiKV may still decode after it was truncated.
                    if let Ok(Some(meta)) =
                        tolerate(copy_logs(transfer, pair, compacted, &path).await)?
                    {
                        unless_refused(transfer.complete(&path, meta.bytes).await)?;
                    }
                }
                Some(_) => {}
            }
        }
        Ok::<_, Failure>(None)
    });
    // A meta whose predecessor is missing looks like a loss. That only matters once the copy has a checkpoint.
    let is_ordered = copied.is_some();
    let prepared = missing.map_ok(|path| async move {
        let mut meta = tolerate(copy_logs(transfer, pair, compacted, &path).await)?;
        if !is_ordered && let Ok(Some(meta)) = meta.as_mut().map(Option::take) {
            transfer
                .put(&meta.path, meta.bytes.into(), Write::New)
                .await?;
        }
        Ok((path, meta))
    });
    let concurrency = transfer.options.concurrency;
    let mut batches = prepared
        .try_buffered(concurrency)
        .try_ready_chunks(concurrency)
        .boxed();
    let mut pass = LogPass::default();
    while let Some(batch) = batches.next().await {
        // The metas before a failure are still written, so that every pass makes progress.
        let (batch, result) = match batch {
            Ok(batch) => (batch, Ok(())),
            Err(TryReadyChunksError(batch, failure)) => (batch, Err(failure)),
        };
        let mut metas = Vec::new();
        for (path, meta) in batch {
            match meta {
                Ok(meta) => metas.extend(meta),
                Err(damage) => {
                    let times = times_of(&path);
                    // What a truncation has just deleted is not damage. The checkpoint accounts for it.
                    if times.1 > truncated_to(transfer.from.as_ref(), clock).await? {
                        pass.add(damage, times);
                    }
                }
            }
        }
        write_in_order(transfer, metas).await?;
        result?;
    }
    pass.is_unchained = *chains.lock() == Some(false);
    pass.listed = count.load(Relaxed);
    Ok(pass)
}

/// Writes the metas of each store in order, and those of different stores concurrently: a chain never leaves its store.
async fn write_in_order(transfer: &Transfer, metas: Vec<CheckedMeta>) -> Result<(), Failure> {
    let mut by_store = BTreeMap::<_, Vec<_>>::new();
    for meta in metas {
        by_store.entry(meta.store_id).or_default().push(meta);
    }
    let writes = by_store.into_values().map(|metas| async move {
        for meta in metas {
            transfer
                .put(&meta.path, meta.bytes.into(), Write::New)
                .await?;
        }
        Ok(())
    });
    try_join_all(writes).await.map(drop)
}

async fn names_since(
    storage: &SharedStorage,
    since: Option<Ts>,
) -> Result<MetaNames<'_>, StorageError> {
    match since {
        Some(since) => MetaNames::since(storage, since).await,
        None => Ok(MetaNames::all(storage)),
    }
}

impl LogPass {
    fn add(&mut self, damage: Damage, times: (Ts, Ts)) {
        match self
            .lacking
            .last_mut()
            .filter(|_| self.damage.len() >= MAX_NAMED)
        {
            Some(last) => *last = (last.0.min(times.0), last.1.max(times.1)),
            None => {
                self.damage.push(damage);
                self.lacking.push(times);
            }
        }
    }
}

/// Copies the log files of a meta. Returns the meta, unless it does not belong into the copy.
async fn copy_logs(
    transfer: &Transfer,
    pair: &Pair,
    compacted: &CompactedLog,
    path: &str,
) -> Result<Option<CheckedMeta>, TransferError> {
    let (info, catalog) = (&pair.copy.info, pair.copy.catalog());
    // The copy had everything that it needs from before its own retention began to delete.
    let deleted_until = info.log_max.map_or(Ts::ZERO, |_| info.truncate_safepoint);
    if times_of(path).1 <= deleted_until {
        return Ok(None);
    }
    let meta = CheckedMeta::decode(path, transfer.get(&transfer.from, path).await?)?;
    let is_old = !meta.logs.is_empty()
        && meta.max_ts <= deleted_until
        && MetaName::parse(path).is_ok_and(|name| name.flush_ts <= deleted_until);
    if is_old
        || meta
            .claim
            .is_some_and(|claim| catalog.moved_out.claims.contains(&claim))
    {
        return Ok(None);
    }
    let sealed = pair
        .source
        .catalog()
        .seals
        .recent
        .iter()
        .find(|sealed| path.strip_prefix(META_DIR) == Some(&sealed.name));
    let may_be_rewritten =
        |from: Ts, to| from < pair.source.info.truncate_safepoint || compacted.meets(from, to);
    if sealed.is_some_and(|sealed| {
        sealed.checksum != seal::checksum(&meta.bytes)
            && !may_be_rewritten(sealed.min_ts.prev(), sealed.max_ts)
    }) {
        return Err(Damage::new(path, "it has changed since it was sealed").into());
    }
    for log in &meta.logs {
        match transfer.object(log, Write::New).await {
            Err(TransferError::Damage(_)) if compacted.has_log(&log.path) => {}
            copied => copied?,
        }
    }
    Ok(Some(meta))
}

/// When the records of a meta were committed, by its name: any time, if that does not say it.
pub(crate) fn times_of(path: &str) -> (Ts, Ts) {
    match MetaName::parse(path)
        .ok()
        .filter(|name| name.generation >= Generation::G2)
    {
        Some(name) if name.max_ts.is_zero() => (name.flush_ts.prev(), name.flush_ts),
        Some(name) => (name.min_ts.prev(), name.max_ts.max(name.flush_ts)),
        None => (Ts::ZERO, Ts::MAX),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule};
    use pitr_storage::open_url;

    use super::*;
    use crate::transfer::Options;

    #[tokio::test(start_paused = true)]
    async fn a_slow_meta_delays_only_the_later_ones_of_its_store() {
        let delay = Duration::from_secs(10);
        let slow = Rule::always(Call::Write, Fault::Delay(delay)).on_names(|name| name == "a");
        let copy = open_url("memory://").unwrap();
        let options = Options {
            env: Default::default(),
            temp_dir: Default::default(),
            concurrency: Options::CONCURRENCY,
            bytes_per_second: 0,
        };
        let to = FaultyStorage::new(copy.clone(), FaultPlan::none().with(slow));
        let transfer = Transfer::new(copy.clone(), to, options, Arc::default());
        let metas = [("a", 1), ("b", 2), ("c", 1), ("d", 2)].map(|(path, store_id)| CheckedMeta {
            path: path.to_owned(),
            bytes: Bytes::new(),
            store_id,
            max_ts: Ts::ZERO,
            logs: Vec::new(),
            claim: None,
        });

        let writing = write_in_order(&transfer, metas.into());
        assert!(tokio::time::timeout(delay / 2, writing).await.is_err());
        let written = copy.list("").await.unwrap();
        assert_eq!(
            Vec::from_iter(written.iter().map(|it| &it.path)),
            ["b", "d"]
        );
    }
}
