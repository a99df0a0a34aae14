//! First half of a restore: what one partition has, fetched, proven, filtered and sorted.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::compacted::is_table;
use pitr_archive::compacted::table::{Part, Table};
use pitr_archive::fetch::{FetchError, fetch};
use pitr_archive::pieces::Piece;
use pitr_archive::plan::{Read, ReadLimits, Slice, coalesce};
use pitr_archive::sorted::recover::{is_sorted, recover};
use pitr_budget::Reservation;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use super::base_files::download;
use super::file_groups::FileGroup;
use super::known_files::{Content, KnownFiles, WatchedRecords};
use crate::base::Base;
use crate::filter::Filter;
use crate::join::SortedRecords;
use crate::partition::{PartitionIndex, most_bytes_of_region};
use crate::restore::error::{RestoreError, lost};
use crate::restore::inputs::{Inputs, target_ranges};
use crate::restore::options::RestoreOptions;
use crate::restore::progress::Progress;
use crate::restore::report::Report;
use crate::restore::selection::{Selection, Sorters};

/// A partition with more groups of files than this is merged here if they are small.
const FEW_FILE_GROUPS: usize = 16;
/// Below this average size of a group, the target would spend more time on each file than on its bytes.
const MIN_FETCHED_BYTES: u64 = 256 << 10;
/// The time of a smaller request is mostly latency, so several of them count as one.
const FULL_REQUEST_BYTES: u64 = 1 << 20;
/// The most small requests that count as one.
const MAX_SMALL_REQUESTS: u64 = 8;
/// Limits the connections that all partitions together use for the log.
const MAX_LOG_REQUESTS: u32 = 1024;
/// A slice whose plaintext exceeds this fraction of the bytes in flight is read in pieces, each of half that size.
const LARGE_SLICE_SHARE: u64 = 4;
const MIN_LARGE_SLICE_BYTES: u64 = 256 << 10;

impl<'a> Inputs<'a> {
    /// Returns the files of the snapshot that may have keys of a partition.
    pub fn files_of(&self, partitions: &PartitionIndex, partition: usize) -> Vec<&'a File> {
        let (files, numbers) = (self.files(), partitions.files(partition).iter());
        numbers
            .filter_map(|number| files.get(*number as usize))
            .collect()
    }
}

/// Reads partitions. Several are read at a time, and share the requests to the storage.
pub(super) struct Loader<'a> {
    pub(super) inputs: Inputs<'a>,
    pub(super) partitions: &'a PartitionIndex,
    pub(super) options: &'a RestoreOptions,
    progress: &'a Arc<Progress>,
    /// If the target takes the files of the snapshot by itself.
    known_files: Option<&'a KnownFiles>,
    /// How large regions of the target should be.
    region_bytes: u64,
    /// Bytes of requests in flight.
    in_flight: Semaphore,
}

/// A partition in memory, or in its own directory as far as it has no room there.
pub(super) struct Loaded {
    /// Which one.
    pub partition: usize,
    /// What it has.
    pub records: SortedRecords,
    /// Records of the log in it.
    pub log_records: u64,
    /// Whether the target takes the files of the snapshot by itself.
    pub is_fetchable: bool,
    /// What each group of these files holds, unless their records were sorted. Old versions of what the log has changed are among the
    /// records then, as references.
    pub known: Option<Vec<Content>>,
    /// Whether that comes from a stored summary, so that the files were not checked.
    pub is_unread: bool,
    /// What was read of the keys that the summary of the snapshot watches.
    pub watched: WatchedRecords,
    /// What was read for it.
    pub report: Report,
    /// Its temporary files.
    pub directory: PartitionDirectory,
    /// What its records take of the memory.
    pub memory: Reservation,
}

/// Temporary files of one partition, which go away with it.
pub(super) struct PartitionDirectory(PathBuf);

impl PartitionDirectory {
    fn create(scratch: &Path, partition: usize) -> Result<Self, RestoreError> {
        let path = scratch.join(partition.to_string());
        match std::fs::create_dir(&path) {
            Ok(()) => Ok(PartitionDirectory(path)),
            Err(source) => Err(RestoreError::TempDir { path, source }),
        }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for PartitionDirectory {
    fn drop(&mut self) {
        // What stays goes with the directory of the restore.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Whether the old versions of changed keys are read from files that have a summary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldVersions {
    Read,
    /// The expected digest then still includes the pairs that the log hides, and the caller must subtract them.
    Omit,
}

/// How the snapshot's files of a partition are read.
enum Method {
    /// Only the blocks with old versions; the summary has this content.
    Changes(Vec<Content>),
    /// Completely, to summarize them.
    Summarize,
    /// Completely, and their records are sorted with those of the log.
    Sort,
}

/// What a request asked for.
enum Requested {
    Slices(Read),
    /// Some blocks of a table that has a part of the log.
    Table(Arc<Table>, Part),
    /// The pieces of a slice arrive in order, and with no other piece between them.
    Piece(Piece),
}

/// What a request holds of the bytes in flight and of the budget.
type Room<'a> = (SemaphorePermit<'a>, Reservation);

/// Bytes of a request that wait to be sorted, and what they take of the requests in flight.
struct Fetched<'a> {
    requested: Requested,
    bytes: Bytes,
    _memory: Room<'a>,
}

impl<'a> Loader<'a> {
    pub fn new(
        inputs: Inputs<'a>,
        partitions: &'a PartitionIndex,
        options: &'a RestoreOptions,
        progress: &'a Arc<Progress>,
        known_files: Option<&'a KnownFiles>,
        region_bytes: u64,
    ) -> Self {
        Loader {
            inputs,
            partitions,
            options,
            progress,
            known_files,
            region_bytes,
            in_flight: Semaphore::new(options.inflight_bytes as usize),
        }
    }

    /// Reads a partition, which is sorted in `memory`. `sort_bytes`: how much of that is for records.
    pub async fn load(
        &self,
        partition: usize,
        memory: Reservation,
        sort_bytes: usize,
        scratch: &Path,
        old_versions: OldVersions,
    ) -> Result<Loaded, RestoreError> {
        let files = self.inputs.files_of(self.partitions, partition);
        let groups = FileGroup::of(&files);
        let may_fetch = self.may_fetch(partition, &groups);
        let mut method = if may_fetch {
            self.method(partition, &groups)
        } else {
            Method::Sort
        };
        loop {
            let directory = PartitionDirectory::create(scratch, partition)?;
            let sorters = Sorters::new(directory.path(), sort_bytes, &memory);
            let selection = self.select(partition, sorters);
            let is_unread = matches!(method, Method::Changes(_));
            // Sorting is the fallback of the other methods.
            let read = match std::mem::replace(&mut method, Method::Sort) {
                Method::Changes(contents) => self
                    .read_changes(partition, &groups, selection, old_versions)
                    .await?
                    .map(|(selection, log_records)| (selection, log_records, Some(contents))),
                Method::Summarize => self
                    .read_and_summarize(partition, &groups, selection, directory.path())
                    .await?
                    .map(|(selection, log_records, found)| (selection, log_records, Some(found))),
                Method::Sort => {
                    let (selection, log_records) =
                        self.read_all(partition, selection, &directory).await?;
                    Some((selection, log_records, None))
                }
            };
            let Some((mut selection, log_records, known)) = read else {
                continue;
            };
            let is_excluded =
                known.is_none() && self.known_files.is_some_and(KnownFiles::is_exclusive);
            let is_fetchable = may_fetch && !is_excluded && !selection.has_fences;
            let watched = std::mem::replace(&mut selection.watched, WatchedRecords::UNKNOWN);
            if let Some(observer) = selection.observer.as_ref().filter(|_| is_unread) {
                let contents = known.iter().flatten();
                contents.for_each(|content| content.watched.replay(observer));
            }
            let finished = self.options.env.unblock(move || selection.finish());
            let (records, report) = finished.await.map_err(lost)??;
            return Ok(Loaded {
                partition,
                records,
                log_records,
                is_fetchable,
                known,
                is_unread,
                watched,
                report,
                directory,
                memory,
            });
        }
    }

    fn select(&self, partition: usize, sorters: Sorters) -> Selection {
        let plan = self.inputs.plan;
        let watched_keys = self.known_files.and_then(KnownFiles::watched_keys);
        let keys = self.partitions.range(partition);
        // The filter tries every range for each record. Without any, it would select all keys.
        let is_near = |range: &&EncodedRange| range.intersect(&keys).is_some();
        let mut ranges: Vec<_> = plan.ranges.iter().filter(is_near).cloned().collect();
        if ranges.is_empty() {
            ranges.extend(plan.ranges.first().cloned());
        }
        Selection {
            partition: keys,
            filter: Filter {
                start: plan.start,
                shift: plan.shift,
                restored: plan.restored,
                ranges,
                rewrite: self.options.rewrite.clone(),
            },
            max_slice_bytes: self.options.max_slice_bytes,
            sorters,
            observer: self.progress.observer(),
            has_fences: false,
            changed: None,
            first_read: None,
            large_slice: None,
            watched_keys,
            watched: watched_keys.map_or(WatchedRecords::UNKNOWN, |_| WatchedRecords::EMPTY),
            report: Report::default(),
        }
    }

    /// Reads the log, and of the snapshot only old versions of the keys that it has changed. Returns how many records the log had, or
    /// `None` if all of the snapshot has to be read: its files are damaged, or tables of another engine.
    async fn read_changes(
        &self,
        partition: usize,
        groups: &[FileGroup<'_>],
        mut selection: Selection,
        old_versions: OldVersions,
    ) -> Result<Option<(Selection, u64)>, RestoreError> {
        if old_versions == OldVersions::Read && self.has_changes(partition)? {
            selection.changed = self.expect_changes(groups).await?;
            if selection.changed.is_none() {
                return Ok(None);
            }
        }
        selection = self.read_log(partition, selection).await?;
        let log_records = selection.report.read;
        if let Some(changed) = selection.changed.take() {
            match self.add_old_versions(selection, changed).await? {
                Some(added) => selection = added,
                None => return Ok(None),
            }
        }
        let files = groups.iter().flat_map(FileGroup::files);
        self.progress.read(files.map(|file| file.size).sum());
        Ok(Some((selection, log_records)))
    }

    /// Reads the log and all of the snapshot. Returns how many records the log had.
    async fn read_all(
        &self,
        partition: usize,
        selection: Selection,
        directory: &PartitionDirectory,
    ) -> Result<(Selection, u64), RestoreError> {
        let mut selection = self.read_log(partition, selection).await?;
        let log_records = selection.report.read;
        let Some(base) = self.inputs.base else {
            return Ok((selection, log_records));
        };
        let mut whole_files = Vec::new();
        for number in self.partitions.files(partition) {
            let file = &base.files[*number as usize];
            let mut is_complete = false;
            if let Some(table) = self.partitions.blocks.table(*number) {
                (selection, is_complete) = self.add_blocks(selection, base, file, table).await?;
            }
            if !is_complete {
                whole_files.push(file);
            }
        }
        let selection = self
            .add_files(selection, base, &whole_files, directory.path())
            .await?;
        Ok((selection, log_records))
    }

    /// Downloads the next files while one is added.
    pub(super) async fn add_files(
        &self,
        mut selection: Selection,
        base: &Base,
        files: &[&File],
        dir: &Path,
    ) -> Result<Selection, RestoreError> {
        let (sender, mut downloaded) = mpsc::channel(1);
        let downloading = async move {
            let mut downloads = futures::stream::iter(0..files.len())
                .map(|number| download(base, files[number], dir, self.options))
                .buffered(self.options.fetches.max(1));
            while let Some(path) = downloads.try_next().await? {
                // The receiver is gone only when the restore has failed.
                let _ = sender.send(path).await;
            }
            Ok::<_, RestoreError>(())
        };
        let adding = async {
            for file in files {
                let Some(path) = downloaded.recv().await else {
                    break;
                };
                let read = selection.report.plain_bytes;
                selection = selection.add_file(base, file, path, self.options).await?;
                self.progress.read(selection.report.plain_bytes - read);
            }
            Ok(selection)
        };
        let ((), selection) = tokio::try_join!(downloading, adding)?;
        Ok(selection)
    }

    pub(super) async fn read_log(
        &self,
        partition: usize,
        selection: Selection,
    ) -> Result<Selection, RestoreError> {
        // Two at most: one is sorted, and one waits.
        let (sender, fetched) = mpsc::channel(1);
        let fetching = self.fetch_all(partition, sender);
        let ((), selection) = tokio::try_join!(fetching, self.add_all(selection, fetched))?;
        Ok(selection)
    }

    /// Whether the target should fetch what the snapshot has of a partition, as far as the partition alone decides that. Each replica
    /// of each region fetches whole files, which costs more than it saves if a file is as large as several regions, or if the log has so
    /// much more that it decides where regions begin, or if there are many small files.
    fn may_fetch(&self, partition: usize, groups: &[FileGroup<'_>]) -> bool {
        let most = most_bytes_of_region(self.region_bytes);
        let bytes: u64 = groups.iter().map(FileGroup::bytes).sum();
        self.known_files.is_some()
            && !groups.is_empty()
            && (groups.len() <= FEW_FILE_GROUPS || bytes / groups.len() as u64 >= MIN_FETCHED_BYTES)
            && groups.iter().all(|group| group.bytes() <= most)
            && self.partitions.bytes(partition) <= most.max(2 * bytes)
    }

    /// Returns whether the target fetches the files of a partition, and the summary describes them.
    pub(super) fn can_use_summary(&self, partition: usize, groups: &[FileGroup<'_>]) -> bool {
        self.may_fetch(partition, groups)
            && matches!(self.method(partition, groups), Method::Changes(_))
    }

    /// The cheapest way to read files that the target fetches.
    fn method(&self, partition: usize, groups: &[FileGroup<'_>]) -> Method {
        let keys = self.partitions.range(partition);
        let ranges = target_ranges(self.inputs.plan, &self.options.rewrite);
        let is_whole = |group: &FileGroup<'_>| group.is_within(&keys, &ranges);
        let Some(known_files) = self.known_files.filter(|_| groups.iter().all(is_whole)) else {
            return Method::Sort;
        };
        match known_files.contents(groups) {
            Some(contents) => Method::Changes(contents),
            None if known_files.is_exclusive() => Method::Sort,
            None => Method::Summarize,
        }
    }

    /// Whether the log has anything of a partition.
    fn has_changes(&self, partition: usize) -> Result<bool, RestoreError> {
        let mut slices = self.partitions.slices(partition);
        Ok(!self.partitions.next_slices(&mut slices)?.is_empty())
    }

    async fn fetch_all<'f>(
        &'f self,
        partition: usize,
        sender: mpsc::Sender<Fetched<'f>>,
    ) -> Result<(), RestoreError> {
        let mut position = self.partitions.slices(partition);
        loop {
            let slices = self.partitions.next_slices(&mut position)?;
            if slices.is_empty() {
                return Ok(());
            }
            let (tables, slices): (Vec<_>, Vec<_>) = slices
                .into_iter()
                .partition(|slice| is_table(&slice.object));
            let (large, slices): (Vec<_>, Vec<_>) =
                slices.into_iter().partition(|slice| self.is_large(slice));
            let reads = coalesce(slices, &ReadLimits::default())?;
            let concurrency = concurrency(self.options.fetches, &reads);
            let reads = futures::stream::iter(reads)
                .map(|read| self.fetch(read))
                .buffer_unordered(concurrency);
            let mut reads = self.fetch_in_pieces(large).chain(reads);
            while let Some(fetched) = reads.try_next().await? {
                // The receiver is gone only when the restore has failed.
                if sender.send(fetched).await.is_err() {
                    return Ok(());
                }
            }
            let mut tables = futures::stream::iter(tables)
                .map(|table| self.fetch_table(table, partition, sender.clone()))
                .buffer_unordered(self.options.fetches.max(1));
            while tables.try_next().await?.is_some() {}
        }
    }

    fn large_slice_bytes(&self) -> u64 {
        let share = u64::from(self.options.inflight_bytes) / LARGE_SLICE_SHARE;
        share.max(MIN_LARGE_SLICE_BYTES)
    }

    /// A damaged slice of the sorted log is replaced by the original records, so none of its own may have been added.
    fn is_large(&self, slice: &Slice) -> bool {
        slice.info.length > self.large_slice_bytes()
            && Piece::can_divide(slice)
            && !is_sorted(&slice.object)
    }

    /// Reserves memory in order. Otherwise later pieces could hold what the first one waits for.
    fn fetch_in_pieces(
        &self,
        slices: Vec<Slice>,
    ) -> BoxStream<'_, Result<Fetched<'_>, RestoreError>> {
        let piece_bytes = self.large_slice_bytes() / 2;
        let pieces = slices
            .into_iter()
            .flat_map(move |slice| Piece::divide(slice, piece_bytes));
        futures::stream::iter(pieces)
            .then(|piece| self.reserve_piece(piece))
            .map_ok(|(piece, memory)| self.fetch_piece(piece, memory))
            .try_buffered(self.options.fetches.max(1))
            .boxed()
    }

    async fn reserve_piece(&self, piece: Piece) -> Result<(Piece, Room<'_>), RestoreError> {
        let memory = self.make_room(piece.range.end - piece.range.start).await?;
        Ok((piece, memory))
    }

    async fn fetch_piece<'f>(
        &'f self,
        piece: Piece,
        memory: Room<'f>,
    ) -> Result<Fetched<'f>, RestoreError> {
        let RestoreOptions { env, attempts, .. } = self.options;
        let storage = self.inputs.storage.as_ref();
        let bytes = piece.fetch(storage, env.clock.as_ref(), *attempts).await?;
        Ok(Fetched {
            requested: Requested::Piece(piece),
            bytes,
            _memory: memory,
        })
    }

    /// Reads what a table has of a partition.
    async fn fetch_table<'f>(
        &'f self,
        table: Slice,
        partition: usize,
        sender: mpsc::Sender<Fetched<'f>>,
    ) -> Result<(), RestoreError> {
        let (storage, clock) = (self.inputs.storage.as_ref(), &self.options.env.clock);
        let attempts = self.options.attempts;
        let table = Table::open(storage, clock.as_ref(), &table, attempts).await?;
        let table = Arc::new(table);
        for part in table.parts(&self.partitions.range(partition)) {
            let memory = self.make_room(table.memory(&part)).await?;
            let bytes = table
                .fetch(storage, clock.as_ref(), &part, attempts)
                .await?;
            let fetched = Fetched {
                requested: Requested::Table(table.clone(), part),
                bytes,
                _memory: memory,
            };
            if sender.send(fetched).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Waits until a request may take so many bytes.
    pub(super) async fn make_room(&self, bytes: u64) -> Result<Room<'_>, RestoreError> {
        let permits = u32::try_from(bytes)
            .unwrap_or(u32::MAX)
            .min(self.options.inflight_bytes);
        let permit = self.in_flight.acquire_many(permits).await;
        let permit = permit.map_err(|e| RestoreError::Worker(e.to_string()))?;
        // The sorters never hold all of the budget, so there will be room.
        let memory = self.options.env.budget.reserve(u64::from(permits)).await;
        Ok((permit, memory))
    }

    async fn fetch(&self, read: Read) -> Result<Fetched<'_>, RestoreError> {
        let RestoreOptions { env, attempts, .. } = self.options;
        let least = self.options.inflight_bytes / MAX_LOG_REQUESTS;
        let memory = self.make_room(read.memory().max(least.into())).await?;
        let storage = self.inputs.storage.as_ref();
        let bytes = match fetch(storage, env.clock.as_ref(), &read, *attempts).await {
            // What no slice is in, is recovered slice by slice.
            Err(FetchError::Damage(_)) if is_sorted(&read.object) => Bytes::new(),
            fetched => fetched?,
        };
        Ok(Fetched {
            requested: Requested::Slices(read),
            bytes,
            _memory: memory,
        })
    }

    async fn add_all(
        &self,
        mut selection: Selection,
        mut fetched: mpsc::Receiver<Fetched<'_>>,
    ) -> Result<Selection, RestoreError> {
        while let Some(Fetched {
            requested,
            bytes,
            _memory,
        }) = fetched.recv().await
        {
            let before = selection.report.plain_bytes;
            let env = &self.options.env;
            let added = env.unblock(move || match requested {
                Requested::Slices(read) => selection.add(&read, &bytes),
                Requested::Table(table, part) => selection.add_part(&table, &part, &bytes),
                Requested::Piece(piece) => Ok((selection.add_piece(&piece, &bytes)?, Vec::new())),
            });
            let damaged;
            (selection, damaged) = added.await.map_err(lost)??;
            if !damaged.is_empty() {
                let plain = recover(self.inputs.storage, env, &damaged).await?;
                let added = env.unblock(move || selection.add_recovered(&damaged, &plain));
                selection = added.await.map_err(lost)??;
            }
            self.progress.read(selection.report.plain_bytes - before);
        }
        Ok(selection)
    }
}

/// Returns how many of these requests to send at once. A log that is flushed every few seconds has very many small ones.
fn concurrency(fetches: usize, reads: &[Read]) -> usize {
    let bytes = reads.iter().map(Read::memory).fold(1, u64::saturating_add);
    let factor = (FULL_REQUEST_BYTES * reads.len() as u64 / bytes).clamp(1, MAX_SMALL_REQUESTS);
    fetches.max(1).saturating_mul(factor as usize)
}
