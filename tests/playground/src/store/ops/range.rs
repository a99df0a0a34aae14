//! Commands on key ranges outside of transactions: delete range and split.

use pitr_format::EncodedKey;
use pitr_format::key::data_key;
use pitr_proto::kvrpcpb::{
    DeleteRangeRequest, DeleteRangeResponse, SplitRegionRequest, SplitRegionResponse,
};
use pitr_restore_worker::engine::EngineCf;

use crate::store::answer::answer;
use crate::store::context::{key_not_in_region, message_only};
use crate::store::error::{KvError, TxnError};
use crate::store::kernel::Store;
use crate::store::region::range_of;
use crate::store::split::SplitError;

impl Store {
    /// `KvDeleteRange`: removes every version, value and lock of a range. It is no transaction:
    /// observers are not told, as those of a real store are not, and a wrong range is a region error.
    /// Source: tikv/tikv `components/raftstore/src/store/fsm/apply.rs`, `handle_delete_range`.
    pub(crate) fn delete_range(&self, req: DeleteRangeRequest) -> DeleteRangeResponse {
        let result = self.write_command(req.context.as_ref(), |command| {
            let bound = |raw: &[u8]| EncodedKey::encode(raw).into_bytes();
            let (start, end) = (bound(&req.start_key), bound(&req.end_key));
            if start >= end {
                let text = format!(
                    "invalid delete range command, start_key: {:?}, end_key: {:?}",
                    &start[..],
                    &end[..]
                );
                return Err(KvError::Region(message_only(text)));
            }
            let region = &command.view.region;
            let behind = !region.end_key.is_empty() && end > region.end_key;
            if behind || !range_of(region).contains(&start) {
                let key = if behind { &end } else { &start };
                return Err(KvError::Region(key_not_in_region(key, region)));
            }
            if req.notify_only {
                return Ok(());
            }
            let (start, end) = (data_key(&start), data_key(&end));
            Ok(command.write_everywhere(|engine, batch| {
                for cf in EngineCf::ALL {
                    batch.delete_range_cf(engine.cf(cf)?, &start, &end);
                }
                Ok(())
            })?)
        });
        answer(result, |()| DeleteRangeResponse::default())
    }

    /// `SplitRegion`, at one user key or at several.
    pub(crate) fn split_region(&self, req: SplitRegionRequest) -> SplitRegionResponse {
        let single = Some(&req.split_key).filter(|key| !key.is_empty());
        let keys = single.map_or(&req.split_keys[..], std::slice::from_ref);
        let encoded = keys.iter().map(|key| match req.is_raw_kv {
            true => key.clone(),
            false => EncodedKey::encode(key).into_bytes(),
        });
        match self.split(req.context.as_ref(), encoded) {
            Ok(regions) => SplitRegionResponse {
                left: regions.first().cloned(),
                right: regions.get(1).cloned(),
                regions,
                ..Default::default()
            },
            Err(SplitError::Refused(error)) => SplitRegionResponse {
                region_error: Some(*error),
                ..Default::default()
            },
            Err(SplitError::Engine(e)) => SplitRegionResponse {
                errors: vec![TxnError::Engine(e).to_key_error()],
                ..Default::default()
            },
        }
    }
}
