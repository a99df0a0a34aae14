//! Whether transactions left anything in a range, also what no read shows.
//!
//! A range that shows no key may still hold deletes, locks and marks of rollbacks. Whatever is put under them, as a
//! restore does, stays hidden: a read takes the newest record, and a mark may say that there is nothing older.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures::future::BoxFuture;
use pitr_format::write_cf::{WriteRecord, WriteType};
use pitr_format::{EncodedKey, EncodedRange, key};
use pitr_proto::kvrpcpb::KvPair;

use super::error::KvError;
use super::record_page::user_key;
use super::region_call::start_behind;
use super::scan::KvClient;
use super::visit::{Part, RegionVisit, Visited};

/// The regions of one request. A store scans them concurrently.
const BATCH_REGIONS: usize = 64;

/// A leftover, with the start of the part of a region that has it.
type Found = Option<(Bytes, Leftover)>;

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

    /// The [leftover](KvClient::leftover) of the first region of these ranges that has one.
    // Boxed, so that the work for each region is compiled in this crate. Its callers are optimized less.
    pub fn first_leftover(
        &self,
        mut unsearched: Vec<EncodedRange>,
    ) -> BoxFuture<'_, Result<Option<Leftover>, KvError>> {
        Box::pin(async move {
            let mut first = None;
            // Regions respond in any order. The keys before a result are searched too, so that it is always the same one.
            while !unsearched.is_empty() {
                let mut visit = RegionVisit::new(unsearched);
                let Some((start, leftover)) = self.any_leftover(&mut visit).await? else {
                    break;
                };
                first = Some(leftover);
                unsearched = visit.remaining();
                unsearched.retain(|range| range.start < start);
            }
            Ok(first)
        })
    }

    /// Continues a visit until a region has a leftover.
    async fn any_leftover(&self, visit: &mut RegionVisit) -> Result<Found, KvError> {
        let mut found = None;
        let search = move |parts: Vec<Part>| self.search_batch(parts);
        let collect = |result: Found| {
            if result.is_none() {
                return ControlFlow::Continue(());
            }
            found = result;
            ControlFlow::Break(())
        };

        visit
            .run_batches(self.pd(), "RawScan", BATCH_REGIONS, search, collect)
            .await?;
        Ok(found)
    }

    /// Ends with the first leftover.
    async fn search_batch(&self, parts: Vec<Part>) -> Result<Vec<Visited<Found>>, KvError> {
        let confirmed = self.confirm_empty(&parts).await;
        let mut results = Vec::with_capacity(parts.len());
        for (part, is_empty) in parts.into_iter().zip(confirmed) {
            let keys = if is_empty {
                None
            } else {
                part.range.user_keys()
            };
            if let Some((start, end)) = keys {
                let client = self.for_region(part.region);
                if let Some(leftover) = client.leftover(start, end).await? {
                    results.push(Visited::Done(Some((part.range.start, leftover))));
                    break;
                }
            }
            results.push(Visited::Done(None));
        }
        Ok(results)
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
