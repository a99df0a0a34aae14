//! Raw keys as a store with API V1 keeps them: as they come, in the default column family, in the region whose
//! bounds hold these very bytes. A scan also shows what transactions keep in the other column families.
//! Source: tikv/tikv `src/storage/mod.rs` (`raw_get`, `raw_put`, `raw_delete`, `raw_scan`, `rawkv_cf`),
//! `src/storage/raw/store.rs`.

use bytes::Bytes;
use pitr_format::Ts;
use pitr_proto::kvrpcpb::{
    KvPair, RawBatchPutRequest, RawBatchPutResponse, RawDeleteRequest, RawDeleteResponse,
    RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse, RawScanRequest, RawScanResponse,
};
use pitr_restore_worker::engine::EngineCf;

use crate::store::answer::answer;
use crate::store::error::{KvError, TxnError};
use crate::store::kernel::Store;
use crate::store::view::{View, ViewSource as _};

/// Longest key. TiKV: `storage.max-key-size`.
const MAX_KEY: usize = 8 << 10;

impl Store {
    /// `RawGet`.
    pub(crate) fn raw_get(&self, req: RawGetRequest) -> RawGetResponse {
        let result = self
            .read_view(req.context.as_ref(), Ts::ZERO)
            .and_then(|view| {
                check_cf(&req.cf)?;
                view.check_inside(&req.key)?;
                Ok(view.snapshot.get(EngineCf::Default, &req.key)?)
            });
        answer(result, |value| RawGetResponse {
            not_found: value.is_none(),
            value: value.unwrap_or_default(),
            ..Default::default()
        })
    }

    /// `RawPut`.
    pub(crate) fn raw_put(&self, req: RawPutRequest) -> RawPutResponse {
        let result = check_write(&req.key, &req.cf, req.ttl).and_then(|()| {
            self.write_command(req.context.as_ref(), |command| {
                command.put_raw(EngineCf::Default, req.key, req.value)
            })
        });
        answer(result, |()| RawPutResponse::default())
    }

    /// `RawBatchPut`, with which a standby writes the records of transactions.
    pub(crate) fn raw_batch_put(&self, req: RawBatchPutRequest) -> RawBatchPutResponse {
        let checked = req
            .pairs
            .iter()
            .try_for_each(|pair| check_write(&pair.key, "", req.ttl));
        let result = checked.and_then(|()| named_cf(&req.cf)).and_then(|cf| {
            self.write_command(req.context.as_ref(), |command| {
                req.pairs
                    .into_iter()
                    .try_for_each(|pair| command.put_raw(cf, pair.key, pair.value))
            })
        });
        answer(result, |()| RawBatchPutResponse::default())
    }

    /// `RawDelete`.
    pub(crate) fn raw_delete(&self, req: RawDeleteRequest) -> RawDeleteResponse {
        let result = check_write(&req.key, &req.cf, 0).and_then(|()| {
            self.write_command(req.context.as_ref(), |command| command.delete_raw(req.key))
        });
        answer(result, |()| RawDeleteResponse::default())
    }

    /// `RawScan`. Backwards, `start_key` is the upper bound (not included) and `end_key` the lower.
    pub(crate) fn raw_scan(&self, req: RawScanRequest) -> RawScanResponse {
        let result = self
            .read_view(req.context.as_ref(), Ts::ZERO)
            .and_then(|view| scan(&view, named_cf(&req.cf)?, &req));
        answer(result, |kvs| RawScanResponse {
            kvs,
            ..Default::default()
        })
    }
}

fn scan(view: &View<'_>, cf: EngineCf, req: &RawScanRequest) -> Result<Vec<KvPair>, KvError> {
    let limit = req.limit as usize;
    if limit == 0 {
        return Ok(Vec::new());
    }
    // An empty start is the smallest key, an empty end is no bound.
    let start = Some(req.start_key.clone());
    let end = Some(req.end_key.clone()).filter(|key| !key.is_empty());
    let (lower, upper) = match req.reverse {
        true => (end, start),
        false => (start, end),
    };
    let range = view.found_from(Some(&req.start_key), lower, upper)?;
    let mut cursor = view.snapshot.cursor(cf, &range)?;
    let mut pairs: Vec<KvPair> = Vec::new();
    let mut more = match req.reverse {
        // Nothing lies below the smallest key.
        true => !req.start_key.is_empty() && cursor.seek_below(&range.end)?,
        false => cursor.seek(&range.start)?,
    };
    while let (true, Some(key), Some(value)) = (more, cursor.key(), cursor.value()) {
        let key = Bytes::copy_from_slice(key);
        pairs.push(KvPair {
            key: key.clone(),
            value: match req.key_only {
                true => Bytes::new(),
                false => Bytes::copy_from_slice(value),
            },
            ..Default::default()
        });
        more = pairs.len() < limit
            && match req.reverse {
                true => !key.is_empty() && cursor.seek_below(&key)?,
                false => cursor.advance()?,
            };
    }
    Ok(pairs)
}

/// What is looked at before the region.
fn check_write(key: &[u8], cf: &str, ttl: u64) -> Result<(), KvError> {
    let refused = match key.len() {
        size if size > MAX_KEY => {
            format!("max key size exceeded, size: {size}, limit: {MAX_KEY}")
        }
        _ if ttl != 0 => "ttl is not enabled, but get put request with ttl".to_owned(),
        _ => return check_cf(cf),
    };
    Err(TxnError::Refused(refused).into())
}

fn named_cf(name: &str) -> Result<EngineCf, KvError> {
    match name {
        "" | "default" => Ok(EngineCf::Default),
        "lock" => Ok(EngineCf::Lock),
        "write" => Ok(EngineCf::Write),
        other => Err(TxnError::Refused(format!("Error(InvalidCf({other:?}))")).into()),
    }
}

/// TiKV takes raw keys in the column families of transactions too, which only destroys them.
fn check_cf(cf: &str) -> Result<(), KvError> {
    match cf {
        "" | "default" => Ok(()),
        other => Err(TxnError::Refused(format!("invalid cf name: {other}")).into()),
    }
}
