//! Whether transactions left anything in a range, also what no read shows.
//!
//! A range that shows no key may still hold deletes, locks and marks of rollbacks. Whatever is put under them, as a
//! restore does, stays hidden: a read takes the newest record, and a mark may say that there is nothing older.

use bytes::Bytes;
use pitr_format::write_cf::{WriteRecord, WriteType};
use pitr_format::{EncodedKey, key};
use pitr_proto::kvrpcpb::KvPair;

use super::error::KvError;
use super::record_page::user_key;
use super::region_call::start_behind;
use super::scan::KvClient;

/// Something that a transaction left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// The key as the client wrote it.
    pub key: Bytes,
    /// Its record.
    pub kind: LeftoverKind,
}

/// What a record says of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeftoverKind {
    /// A transaction has locked it.
    Locked,
    /// What a transaction did when it ended.
    Written(WriteType),
    /// Nothing that can be read.
    Unknown,
}

impl KvClient {
    /// What transactions left in `[start, end)` (raw keys, empty end = no bound), if anything: the first lock,
    /// else the first write record.
    pub async fn leftover(&self, start: Bytes, end: Bytes) -> Result<Option<Leftover>, KvError> {
        let locks = self.first_record("lock", start.clone(), &end);
        let writes = self.first_record("write", start, &end);
        let (lock, write) = tokio::try_join!(locks, writes)?;
        Ok(lock.map(read_lock).or(write.map(read_write)))
    }

    pub(super) async fn first_record(
        &self,
        cf: &'static str,
        start: Bytes,
        end: &Bytes,
    ) -> Result<Option<KvPair>, KvError> {
        let mut next = Some(start);
        while let Some(start) = next {
            let from = EncodedKey::encode(&start).into_bytes();
            let (records, region) = self.record_page(cf, 1, &start, &from, end).await?;
            if let Some(found) = records.into_iter().next() {
                return Ok(Some(found));
            }
            next = start_behind(&region, end);
        }
        Ok(None)
    }
}

fn read_lock(pair: KvPair) -> Leftover {
    Leftover {
        key: user_key(&pair.key),
        kind: LeftoverKind::Locked,
    }
}

fn read_write(pair: KvPair) -> Leftover {
    let encoded = key::split_versioned(&pair.key).map_or(&pair.key[..], |(encoded, _)| encoded);
    let record = WriteRecord::parse(&pair.value);
    Leftover {
        key: user_key(encoded),
        kind: record.map_or(LeftoverKind::Unknown, |record| {
            LeftoverKind::Written(record.kind)
        }),
    }
}
