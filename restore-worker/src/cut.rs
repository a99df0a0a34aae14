//! Writes the records of a [`Join`] to SST files, which end at the bounds of the target's regions and at size limits.
//!
//! A [`Batch`] holds all records of its keys, so it can be ingested alone: its values first, then its write records. It remembers where it
//! began, so that it can be cut again for other regions.

use std::path::PathBuf;
use std::sync::Arc;

use pitr_archive::merge::EntryRef;
use pitr_env::Random;
use pitr_format::digest::RecordHash;
use pitr_format::{Cf, EncodedRange};

pub use crate::cut_error::CutError;
use crate::join::{Join, KeyPosition, RecordSink, SortedRecords};
use crate::regions::RegionTable;
use crate::sst::traits::{SstError, SstFactory};
use crate::sst::{SstFile, SstWriter};
use crate::target::TargetRegion;

/// Where and how large files are.
#[derive(Clone)]
pub struct CutOptions {
    /// Makes the files.
    pub factory: Arc<dyn SstFactory>,
    /// Names them.
    pub random: Arc<dyn Random>,
    /// Directory of the files.
    pub dir: PathBuf,
    /// Bytes of keys and values after which a file ends.
    pub sst_bytes: u64,
    /// Bytes of keys and values of both column families after which a batch ends; a single user
    /// key is never divided between batches.
    pub batch_bytes: u64,
}

/// Files of one region, and from where they can be cut again.
#[derive(Debug)]
pub struct Batch {
    /// The region whose bounds the files keep.
    pub region: TargetRegion,
    /// Files of `default` before files of `write`. None if the target takes all records of these keys from a snapshot.
    pub ssts: Vec<SstFile>,
    /// First encoded key.
    pub first: Vec<u8>,
    /// Last encoded key.
    pub last: Vec<u8>,
    start: KeyPosition,
}

impl Batch {
    /// The encoded keys of the batch.
    pub fn range(&self) -> EncodedRange {
        let mut end = self.last.clone();
        end.push(0);
        EncodedRange::new(self.first.clone(), end)
    }

    /// Returns a join of only the keys of this batch, which was cut from `records`.
    pub fn join<'a>(&self, records: &'a SortedRecords) -> Result<Join<'a>, CutError> {
        Join::between(records, &self.start, &self.last)
    }
}

/// Divides the records of a join into batches.
pub struct Cutter<'a> {
    /// The source of the records, which also counts them.
    pub join: Join<'a>,
    /// The files to write.
    pub options: CutOptions,
}

impl Cutter<'_> {
    /// Returns the next batch, or `None` at the end.
    pub fn next_batch(&mut self, regions: &RegionTable) -> Result<Option<Batch>, CutError> {
        let Cutter { join, options } = self;
        while join.next_key() {
            let first = join.key().to_vec();
            let Some(region) = regions.find(&first) else {
                return Err(CutError::NoRegion {
                    key: hex::encode_upper(first),
                });
            };
            let start = join.position();
            let end = &region.range.end;
            let mut files = Files::new(options);
            let mut last = Vec::new();
            // The region has the first key, and the others follow in order.
            while (end.is_empty() || *join.key() < end[..]) && files.raw_bytes < options.batch_bytes
            {
                join.take_key(&mut files)?;
                join.key().clone_into(&mut last);
                if !join.next_key() {
                    break;
                }
            }
            let has_records = files.raw_bytes > 0;
            let ssts = files.finish()?;
            if has_records {
                return Ok(Some(Batch {
                    region: region.clone(),
                    ssts,
                    first,
                    last,
                    start,
                }));
            }
        }
        Ok(None)
    }
}

/// The open files of a batch, one per column family.
struct Files<'a> {
    options: &'a CutOptions,
    open: [Option<SstWriter<'a>>; 2],
    done: Vec<SstFile>,
    raw_bytes: u64,
}

impl<'a> Files<'a> {
    fn new(options: &'a CutOptions) -> Self {
        Files {
            options,
            open: [None, None],
            done: Vec::new(),
            raw_bytes: 0,
        }
    }

    fn finish(mut self) -> Result<Vec<SstFile>, SstError> {
        for writer in self.open.iter_mut().filter_map(Option::take) {
            self.done.push(writer.finish()?);
        }
        self.done.sort_by_key(|file| file.cf);
        Ok(self.done)
    }
}

impl RecordSink for Files<'_> {
    fn put(&mut self, cf: Cf, entry: EntryRef<'_>, hash: RecordHash) -> Result<(), SstError> {
        let EntryRef { key, value, .. } = entry;
        let slot = &mut self.open[cf as usize];
        if slot.is_none() {
            let (factory, random) = (self.options.factory.as_ref(), self.options.random.as_ref());
            *slot = Some(SstWriter::create(factory, random, &self.options.dir, cf)?);
        }
        if let Some(writer) = slot {
            writer.put_hashed(key, value, hash)?;
            self.raw_bytes += (key.len() + value.len()) as u64;
        }
        if let Some(full) = slot.take_if(|writer| writer.raw_bytes() >= self.options.sst_bytes) {
            self.done.push(full.finish()?);
        }
        Ok(())
    }

    /// Its bytes count for the size of a batch, so that a proof has small parts.
    fn skip(&mut self, entry: EntryRef<'_>) {
        self.raw_bytes += (entry.key.len() + entry.value.len()) as u64;
    }
}
