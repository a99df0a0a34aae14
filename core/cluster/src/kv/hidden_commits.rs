//! Finds the commits that TiKV's change stream omits because of their `txn_source`. Only the write records show that field.

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{EncodedKey, Ts};
use pitr_proto::kvrpcpb::KvPair;

use super::error::KvError;
use super::scan::KvClient;

/// The change stream omits a transaction with this source or a higher one.
const FIRST_HIDDEN_SOURCE: u64 = 256;
/// A request counts as at least this many bytes, because it wakes a region.
const MIN_REQUEST_BYTES: u64 = 64 << 10;

/// A version of a key that the change stream has omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HiddenCommit {
    /// The key as the client wrote it.
    pub key: Bytes,
    /// The commit timestamp.
    pub at: Ts,
}

/// The result of [`KvClient::find_hidden_commits`].
#[derive(Debug, Default)]
pub struct HiddenCommits {
    /// In ascending order of keys.
    pub commits: Vec<HiddenCommit>,
    /// The size of the records that were read.
    pub bytes: u64,
    /// The first key that was not read completely; `None` at the end of the range.
    pub rest: Option<Bytes>,
}

impl KvClient {
    /// Reads about `max_bytes` of the write records of `[start, end)`, and all versions of the first key. An empty `end` is unbounded.
    pub async fn find_hidden_commits(
        &self,
        start: Bytes,
        end: Bytes,
        max_bytes: u64,
    ) -> Result<HiddenCommits, KvError> {
        let mut found = HiddenCommits::default();
        let mut pages = self.write_records(start.clone(), end);
        while let Some(records) = pages.next().await? {
            found
                .commits
                .extend(records.iter().filter_map(hidden_commit));
            let sizes = records
                .iter()
                .map(|record| record.key.len() + record.value.len());
            found.bytes += MIN_REQUEST_BYTES.max(sizes.sum::<usize>() as u64);

            if found.bytes >= max_bytes && pages.next_key() != Some(&start) {
                found.rest = pages.next_key().cloned();
                break;
            }
        }
        Ok(found)
    }
}

/// RawKV data is no write record, and is ignored.
fn hidden_commit(record: &KvPair) -> Option<HiddenCommit> {
    let write = WriteView::parse(&record.value).ok()?;
    let changes_key = matches!(write.kind, WriteType::Put | WriteType::Delete);
    if !changes_key || write.txn_source < FIRST_HIDDEN_SOURCE {
        return None;
    }
    let (encoded, at) = split_versioned(&record.key).ok()?;
    let key = EncodedKey::from_encoded(record.key.slice_ref(encoded))
        .decode()
        .ok()?;
    Some(HiddenCommit {
        key: key.into(),
        at,
    })
}
