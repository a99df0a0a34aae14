//! The records of a column family as TiKV stores them.
//!
//! With API V1, `RawScan` reads any column family. The records of transactions are then visible one by one, including those that
//! no read of a transaction returns: locks, deletes and rollbacks.

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::kvrpcpb::{self, KvPair};
use pitr_proto::rawkv::tikv_client::TikvClient;

use super::error::{KvError, refused};
use super::region_call::start_behind;
use super::scan::KvClient;
use crate::pd::Region;
use crate::stores::MAX_MESSAGE;

const CALL: &str = "RawScan";

/// The most write records in one response.
const WRITE_PAGE: u32 = 4096;

/// The write records of a range, in ascending order of keys and descending order of time.
pub(super) struct WriteRecords<'a> {
    client: &'a KvClient,
    /// The key whose region is asked, and where the next page begins there, as stored.
    next: Option<(Bytes, Bytes)>,
    end: Bytes,
}

impl WriteRecords<'_> {
    /// The key at which the next page begins; `None` after the last page.
    pub fn next_key(&self) -> Option<&Bytes> {
        self.next.as_ref().map(|(key, _)| key)
    }

    pub async fn next(&mut self) -> Result<Option<Vec<KvPair>>, KvError> {
        let Some((key, from)) = self.next.take() else {
            return Ok(None);
        };
        let (records, region) = self
            .client
            .record_page("write", WRITE_PAGE, &key, &from, &self.end)
            .await?;
        self.next = match records.last() {
            Some(last) if records.len() == WRITE_PAGE as usize => {
                // All versions of a key are in one region.
                let key = split_versioned(&last.key).map_or(key, |(key, _)| user_key(key));
                Some((key, [&last.key[..], &[0]].concat().into()))
            }
            _ => start_behind(&region, &self.end).map(with_stored),
        };
        Ok(Some(records))
    }
}

fn with_stored(key: Bytes) -> (Bytes, Bytes) {
    let stored = EncodedKey::encode(&key).into_bytes();
    (key, stored)
}

impl KvClient {
    pub(super) fn write_records(&self, start: Bytes, end: Bytes) -> WriteRecords<'_> {
        WriteRecords {
            client: self,
            next: Some(with_stored(start)),
            end,
        }
    }

    /// At most `limit` records of the column family `cf` from `from` (as stored) up to `end` (as a client writes it, empty = no
    /// bound) in the region of `key`, and that region.
    pub(super) async fn record_page(
        &self,
        cf: &str,
        limit: u32,
        key: &Bytes,
        from: &Bytes,
        end: &Bytes,
    ) -> Result<(Vec<KvPair>, Region), KvError> {
        let end = if end.is_empty() {
            Bytes::new()
        } else {
            EncodedKey::encode(end).into_bytes()
        };
        let asked = EncodedRange::new(from.clone(), end);
        let run = |channel, context, region: &Region| {
            let part = region
                .range()
                .intersect(&asked)
                .unwrap_or_else(|| asked.clone());
            let request = kvrpcpb::RawScanRequest {
                context: Some(kvrpcpb::Context {
                    not_fill_cache: true,
                    ..context
                }),
                start_key: part.start,
                end_key: part.end,
                limit,
                cf: cf.to_owned(),
                ..Default::default()
            };
            async move {
                TikvClient::new(channel)
                    .max_decoding_message_size(MAX_MESSAGE)
                    .raw_scan(request)
                    .await
            }
        };
        let (answer, region) = self.call_over(CALL, key, run).await?;
        if let Some(error) = answer.kvs.iter().find_map(|pair| pair.error.as_ref()) {
            return Err(refused(CALL, error));
        }
        Ok((answer.kvs, region))
    }
}

/// The key as a client writes it. What is not an encoded key is returned unchanged.
pub(super) fn user_key(stored: &[u8]) -> Bytes {
    let stored = Bytes::copy_from_slice(stored);
    let decoded = EncodedKey::from_encoded(stored.clone()).decode();
    decoded.map_or(stored, Bytes::from)
}
