//! Writes versions with their own timestamps through Raft, as BR writes schemas, and reads them back.
//!
//! No transaction and no change stream knows of these writes, so they are only for a cluster without clients.
//! Source: tikv/tikv `src/storage/mod.rs` (`raw_batch_put_atomic`), `components/resolved_ts/src/cmd.rs`.

use std::collections::HashMap;

use bytes::Bytes;
use pitr_format::key::first_user_key;
use pitr_format::key_version::KeyVersion;
use pitr_format::{Cf, EncodedKey, Ts};
use pitr_proto::kvrpcpb;
use pitr_proto::rawbatch::tikv_client::TikvClient;
use tonic::Status;

use super::error::{KvError, refused};
use super::region_call::Stub;
use super::scan::KvClient;
use crate::pd::Region;

/// The first items, as far as their ascending user keys are in the region.
fn inside<'a, T>(region: &Region, items: &'a [T], key: impl Fn(&T) -> &Bytes) -> &'a [T] {
    let range = region.range();
    &items[..items.partition_point(|item| range.contains(EncodedKey::encode(key(item)).as_bytes()))]
}

impl KvClient {
    /// Writes versions of strictly ascending keys, which must fit into one Raft entry. Two versions of a key in one entry abort TiKV.
    ///
    /// `may_write` is asked before each request, after its region was looked up. So [`KvClient::fence`] rejects any request that was allowed
    /// before it.
    pub async fn put_versions(
        &self,
        versions: &[KeyVersion],
        may_write: impl Fn() -> bool,
    ) -> Result<(), KvError> {
        // A write record must never refer to a value that is not there.
        for cf in [Cf::Default, Cf::Write] {
            let records: Vec<_> = versions
                .iter()
                .filter_map(|version| Some((&version.key, version.record(cf)?)))
                .collect();
            let mut rest = &records[..];
            while let Some((first, _)) = rest.first() {
                let put = |channel, context, region: &Region| {
                    let pairs = inside(region, rest, |(key, _)| key).iter().cloned();
                    let request = kvrpcpb::RawBatchPutRequest {
                        context: Some(context),
                        pairs: pairs
                            .map(|(_, (key, value))| kvrpcpb::KvPair {
                                key,
                                value,
                                ..Default::default()
                            })
                            .collect(),
                        cf: cf.as_str().to_owned(),
                        // This takes latches, so a repeated request does not share a Raft entry with the first one.
                        for_cas: true,
                        ..Default::default()
                    };
                    let is_allowed = may_write();
                    async move {
                        if !is_allowed {
                            return Err(Status::unavailable(
                                "the lease of this process is not confirmed",
                            ));
                        }
                        TikvClient::new(channel).raw_batch_put(request).await
                    }
                };
                let (answer, region) = self.call_over("RawBatchPut", first, put).await?;
                if !answer.error.is_empty() {
                    return Err(KvError::Refused {
                        call: "RawBatchPut",
                        text: answer.error,
                    });
                }
                rest = &rest[inside(&region, rest, |(key, _)| key).len()..];
            }
        }
        Ok(())
    }

    /// Makes the stores reject every request that was made before, however late it arrives: it splits each region, which changes its epoch.
    /// PD merges the empty parts later.
    pub async fn fence(&self) -> Result<(), KvError> {
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            let region = self.pd().region_of(&start).await?;
            // Close to its start. A region of one key cannot be split.
            let key = [&first_user_key(&region.meta.start_key)[..], &[0]].concat();
            let far = [&key[..], &[0x80]].concat();
            let is_inside =
                |key: &Vec<u8>| region.range().contains(EncodedKey::encode(key).as_bytes());
            if let Some(key) = [far, key].into_iter().find(is_inside) {
                self.split(&[key.into()]).await?;
            }
            next = Some(region.meta.end_key).filter(|end| !end.is_empty());
        }
        Ok(())
    }

    /// The values that ascending keys have at a time, whatever locks there are.
    pub async fn committed_values(
        &self,
        mut keys: &[Bytes],
        at: Ts,
    ) -> Result<HashMap<Bytes, Bytes>, KvError> {
        let mut values = HashMap::new();
        while let Some(first) = keys.first() {
            let get = |mut stub: Stub, context, region: &Region| {
                let context = kvrpcpb::Context {
                    isolation_level: kvrpcpb::IsolationLevel::Rc.into(),
                    not_fill_cache: true,
                    ..context
                };
                let request = kvrpcpb::BatchGetRequest {
                    context: Some(context),
                    keys: inside(region, keys, |key| key).to_vec(),
                    version: at.get(),
                    ..Default::default()
                };
                async move { stub.kv_batch_get(request).await }
            };
            let (answer, region) = self.call("KvBatchGet", first, get).await?;
            if let Some(error) = answer
                .error
                .iter()
                .chain(answer.pairs.iter().filter_map(|pair| pair.error.as_ref()))
                .next()
            {
                return Err(refused("KvBatchGet", error));
            }
            values.extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value)));
            keys = &keys[inside(&region, keys, |key| key).len()..];
        }
        Ok(values)
    }
}
