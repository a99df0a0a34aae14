//! Writes one partition into the target: the records that were read for it, and the files of the snapshot that the target fetches by
//! itself.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::try_join;
use pitr_budget::Reservation;
use pitr_format::Ts;
use pitr_format::digest::ScanDigest;
use pitr_format::key::decode_prefix;
use pitr_proto::backup::File;
use tokio::sync::mpsc::UnboundedSender;

use super::context::Context;
use super::fetching::Fetching;
use super::file_groups::FileGroup;
use super::ingest::{Ingest, Ingested};
use super::known_files::Content;
use super::ledger::RestoredPartition;
use super::load::Loaded;
use super::progress::ExpectedPart;
use super::version_chunks::send_versions;
use crate::base::Base;
use crate::cut::CutOptions;
use crate::cut_points::cut_points;
use crate::join::{SortedRecords, Tally};
use crate::regions::RegionTable;
use crate::restore::error::{RestoreError, lost};
use crate::restore::report::Report;
use crate::target::Target;

/// Delivers partitions to a target.
#[derive(Clone, Copy)]
pub(super) struct PartitionWriter<'a> {
    context: &'a Context<'a>,
    target: &'a dyn Target,
}

impl<'a> Deref for PartitionWriter<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        self.context
    }
}

impl<'a> PartitionWriter<'a> {
    pub fn new(context: &'a Context<'a>, target: &'a dyn Target) -> Self {
        PartitionWriter { context, target }
    }

    /// Announces the first key of each partition to the target.
    pub async fn prepare(&self) -> Result<(), RestoreError> {
        let ranges = (0..self.partitions.len()).flat_map(|partition| self.target_ranges(partition));
        let mut starts: Vec<Bytes> = ranges.map(|range| range.start).collect();
        starts.dedup();
        Ok(self.target.prepare(&starts).await?)
    }

    /// Has the target check the files of a partition that were not read here, before anything is written.
    pub async fn prefetch(&self, loaded: &Loaded) -> Result<(), RestoreError> {
        let Some(snapshot) = self.inputs.base.filter(|_| loaded.is_unread) else {
            return Ok(());
        };
        let files = self.inputs.files_of(self.partitions, loaded.partition);
        self.divide_at_files(&FileGroup::of(&files)).await?;
        let fetching = self.fetching(snapshot, &files, true, loaded.directory.path());
        fetching
            .prefetch(&self.target_ranges(loaded.partition))
            .await
    }

    /// Writes a partition, and proves that the target took what was read. Its memory goes to `free_shares` as soon as its records are
    /// written: the target may need much longer for the files that it fetches.
    pub async fn write(
        &self,
        loaded: Loaded,
        free_shares: &UnboundedSender<Reservation>,
    ) -> Result<RestoredPartition, RestoreError> {
        let Loaded {
            partition,
            mut records,
            log_records,
            is_fetchable,
            known,
            is_unread,
            watched,
            mut report,
            directory,
            memory,
        } = loaded;
        self.progress.check_guard()?;
        let ranges = self.target_ranges(partition);
        let files = if is_fetchable {
            self.inputs.files_of(self.partitions, partition)
        } else {
            Vec::new()
        };
        let groups = FileGroup::of(&files);
        if !groups.is_empty() {
            self.divide_at_files(&groups).await?;
        } else if !self.partitions.is_one_region(partition, self.region_bytes) {
            records = self.divide(records).await?;
        }
        let env = &self.options.env;
        let attempts = self.options.attempts;
        let regions = RegionTable::load(self.target, env.clock.as_ref(), &ranges, attempts).await?;
        let ingest = async {
            let ingest = self.ingest(&groups, directory.path());
            let ingested = self.deliver(ingest, records, regions, &mut report).await?;
            // The receiver is gone only when the restore has failed.
            let _ = free_shares.send(memory);
            Ok(ingested)
        };
        let fetch = async {
            match self.inputs.base.filter(|_| !files.is_empty()) {
                Some(snapshot) => {
                    let fetching = self.fetching(snapshot, &files, is_unread, directory.path());
                    fetching.run(&ranges).await
                }
                None => Ok(()),
            }
        };
        let (ingested, ()) = try_join!(ingest, fetch)?;
        let Ingested {
            mut parts,
            superseded,
            marked,
        } = ingested;
        if let Some(known) = known {
            parts = parts_of(&groups, &known, &marked);
            known.iter().for_each(|known| known.report(&mut report));
            if let Some(known_files) = self.known_files.filter(|_| !is_unread) {
                let read = groups.iter().zip(known);
                read.for_each(|(group, content)| known_files.add(group, content));
            }
        } else if let Some(known_files) = self.known_files.filter(|_| log_records == 0) {
            let keys = self.partitions.range(partition);
            let is_whole = |group: &FileGroup<'_>| group.is_within(&keys, &ranges);
            known_files.add_all(&groups, &marked, &watched, is_whole);
        }
        for file in files {
            report.ssts += 1;
            report.sst_bytes += file.size;
            report.written_bytes += file.total_bytes;
        }
        report.prove(superseded).map_err(RestoreError::NotProven)?;
        Ok(RestoredPartition {
            partition,
            ranges,
            log_records,
            report,
            superseded,
            parts,
            is_confirmed: false,
        })
    }

    /// Passes the records to the target as files, as versions, or as both.
    async fn deliver(
        &self,
        ingest: Ingest<'_>,
        records: SortedRecords,
        regions: RegionTable,
        report: &mut Report,
    ) -> Result<Ingested, RestoreError> {
        let records = Arc::new(records);
        let Some(input) = self.target.version_input() else {
            return ingest.run(records, regions, report).await;
        };
        let mut ingested = None;
        if input.after_files {
            ingested = Some(ingest.run(records.clone(), regions.clone(), report).await?);
        }
        let visited = send_versions(self.context, self.target, input, records, regions).await?;
        Ok(ingested.unwrap_or_else(|| {
            visited.add_to(report);
            self.progress.ingested(report.written_bytes, report.written);
            Ingested {
                parts: Vec::new(),
                superseded: visited.superseded,
                marked: Vec::new(),
            }
        }))
    }

    /// Divides the regions of the target so that none fetches the files of another one.
    async fn divide_at_files(&self, groups: &[FileGroup<'_>]) -> Result<(), RestoreError> {
        let (mut starts, mut bytes) = (Vec::new(), 0);
        for group in groups {
            if bytes > 0 && bytes + group.bytes() > self.region_bytes {
                starts.push(group.start.clone());
                bytes = 0;
            }
            bytes += group.bytes();
        }
        if !starts.is_empty() {
            self.target.prepare(&starts).await?;
        }
        Ok(())
    }

    /// Writes the records that the target does not fetch by itself to files.
    fn ingest(&self, fetched: &[FileGroup<'_>], dir: &Path) -> Ingest<'_> {
        let options = self.options;
        let snapshot = self.inputs.base.filter(|_| !fetched.is_empty());
        let ends_of_groups = fetched.iter().skip(1).map(|group| group.start.clone());
        Ingest {
            target: self.target,
            options,
            cut: CutOptions {
                factory: Arc::clone(&options.sst),
                random: Arc::clone(&options.env.random),
                dir: dir.to_owned(),
                sst_bytes: options.sst_bytes,
                batch_bytes: options.batch_bytes,
            },
            versions: self.versions,
            fetched_until: snapshot.map_or(Ts::ZERO, |snapshot| snapshot.ts),
            marks: ends_of_groups.collect(),
            needs_sha256: self.needs_sha256,
            progress: self.progress,
        }
    }

    /// `is_unread`: the files have a summary, and this restore has not read them.
    fn fetching<'f>(
        &'f self,
        snapshot: &'f Base,
        files: &'f [&'f File],
        is_unread: bool,
        dir: &'f Path,
    ) -> Fetching<'f> {
        Fetching {
            target: self.target,
            options: self.options,
            progress: self.progress,
            snapshot,
            files,
            is_unread,
            checking: &self.checking,
            uploading: &self.uploading,
            dir,
        }
    }

    /// Divides the target where a partition is larger than a region should be: its bounds are those of a file or of a busy region in
    /// the archive.
    async fn divide(&self, records: SortedRecords) -> Result<SortedRecords, RestoreError> {
        let bytes = self.region_bytes;
        let walk = move || (cut_points(&records, bytes), records);
        let (points, records) = self.options.env.unblock(walk).await.map_err(lost)?;
        let points = points?;
        if !points.is_empty() {
            self.target.prepare(&points).await?;
        }
        Ok(records)
    }
}

/// What readers must see up to the end of each group but the last. `known`: what the groups hold besides the records that were read, and
/// `marked` what these were up to there.
fn parts_of(groups: &[FileGroup<'_>], known: &[Content], marked: &[Tally]) -> Vec<ExpectedPart> {
    let mut before = ScanDigest::default();
    let next = groups.iter().skip(1);
    let parts = next
        .zip(known)
        .zip(marked)
        .filter_map(|((next, known), marked)| {
            before.merge(&known.visible);
            let mut until_here = before;
            until_here.merge(&marked.expected_scan);
            let (first, _) = decode_prefix(&next.start).ok()?;
            Some(ExpectedPart {
                last_key: key_before(first),
                until_here,
            })
        });
    parts.collect()
}

/// A key before `key` that has no other one between them, unless somebody ends keys in many bytes of `FF`. Then a part seems to differ,
/// and is read again.
fn key_before(mut key: Vec<u8>) -> Vec<u8> {
    if let Some(last) = key.pop().filter(|last| *last > 0) {
        key.push(last - 1);
        key.extend([0xFF; 64]);
    }
    key
}
