//! Whether anything was written to a range after a moment.
//!
//! The key of each record in the `write` column family ends with its commit ts. So one pass over these records
//! finds what is newer. A read at that moment would not do: GC may have removed what such a read has to show.

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::write_cf::WriteView;
use pitr_format::{EncodedKey, Ts};

use super::error::KvError;
use super::record_page::{RecordPage, user_key};
use super::region_call::start_behind;
use super::scan::KvClient;
use super::write::RESTORE_SOURCE;

/// Records in one response.
const PAGE_RECORDS: u32 = 4096;

/// Something that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewerWrite {
    /// The key as the client wrote it.
    pub key: Bytes,
    /// When it was committed; `None` if a transaction is still writing it.
    pub commit_ts: Option<Ts>,
}

impl KvClient {
    /// The first thing in `[start, end)` (raw keys) that was committed after `ts` or is being written; `ignored` is a key that
    /// does not count, and neither does what [`KvClient::put_restored`] wrote.
    pub async fn written_since(
        &self,
        start: Bytes,
        end: Bytes,
        ts: Ts,
        ignored: &[u8],
    ) -> Result<Option<NewerWrite>, KvError> {
        if let Some(lock) = self.first_record("lock", start.clone(), &end).await? {
            return Ok(Some(NewerWrite {
                key: user_key(&lock.key),
                commit_ts: None,
            }));
        }
        let ignored = EncodedKey::encode(ignored);
        // The key whose region is asked, and where the next page begins there, as stored.
        let mut next = Some((start.clone(), EncodedKey::encode(&start).into_bytes()));
        while let Some((key, from)) = next {
            let page = RecordPage {
                cf: "write",
                limit: PAGE_RECORDS,
                key_only: false,
            };
            let (records, region) = self.record_page(page, &key, &from, &end).await?;
            for record in &records {
                if let Ok((key, commit_ts)) = split_versioned(&record.key) {
                    if commit_ts > ts
                        && key != ignored.as_bytes()
                        && !WriteView::parse(&record.value)
                            .is_ok_and(|write| write.txn_source == RESTORE_SOURCE)
                    {
                        return Ok(Some(NewerWrite {
                            key: user_key(key),
                            commit_ts: Some(commit_ts),
                        }));
                    }
                }
            }
            next = match records.last() {
                Some(last) if records.len() == PAGE_RECORDS as usize => {
                    // All versions of a key are in one region.
                    let key = split_versioned(&last.key).map_or(key, |(key, _)| user_key(key));
                    Some((key, [&last.key[..], &[0]].concat().into()))
                }
                _ => start_behind(&region, &end).map(|key| {
                    let from = EncodedKey::encode(&key).into_bytes();
                    (key, from)
                }),
            };
        }
        Ok(None)
    }
}
