//! Whether anything was written to a range after a moment.
//!
//! The key of each record in the `write` column family ends with its commit ts. So one pass over these records
//! finds what is newer. A read at that moment would not do: GC may have removed what such a read has to show.

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::write_cf::WriteView;
use pitr_format::{EncodedKey, Ts};

use super::error::KvError;
use super::record_page::user_key;
use super::scan::KvClient;
use super::transaction::RESTORE_SOURCE;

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
        let mut pages = self.write_records(start, end);
        while let Some(records) = pages.next().await? {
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
        }
        Ok(None)
    }
}
