//! Second half of a restore: the sorted records of a partition to files, files into the target.
//!
//! One blocking worker cuts; a few batches are ingested at once. When the target says that its
//! regions changed, the regions of that batch alone are loaded anew and the batch is cut again.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use pitr_env::back_off_as_asked;
use pitr_format::key::decode_prefix;
use pitr_format::{Class, EncodedRange, Ts};
use tokio::sync::mpsc;

use super::progress::ExpectedPart;
use crate::cut::{Batch, CutOptions, Cutter};
use crate::cut_error::CutError;
use crate::join::{FetchedRecords, Join, SortedRecords, Tally, Versions};
use crate::regions::{self, RegionTable};
use crate::restore::error::{RestoreError, lost};
use crate::restore::options::RestoreOptions;
use crate::restore::progress::Progress;
use crate::restore::report::Report;
use crate::sst::SstFile;
use crate::target::{Target, TargetError, TargetRegion};

/// Batches that are cut ahead of those being ingested.
const AHEAD: usize = 1;

pub(super) struct Ingest<'a> {
    pub(super) target: &'a dyn Target,
    pub(super) options: &'a RestoreOptions,
    pub(super) cut: CutOptions,
    pub(super) versions: Versions,
    /// The target takes what was committed up to here from a snapshot.
    pub(super) fetched_until: Ts,
    /// See [`Join::with_marks`].
    pub(super) marks: Vec<Bytes>,
    pub(super) needs_sha256: bool,
    pub(super) progress: &'a Arc<Progress>,
}

/// State that the cutter and the ingesting side share.
struct Shared {
    records: Arc<SortedRecords>,
    regions: Mutex<RegionTable>,
}

impl Ingest<'_> {
    pub(super) async fn run(
        &self,
        records: Arc<SortedRecords>,
        regions: RegionTable,
        report: &mut Report,
    ) -> Result<Ingested, RestoreError> {
        let shared = Arc::new(Shared {
            records,
            regions: Mutex::new(regions),
        });
        let (sender, mut batches) = mpsc::channel(AHEAD);
        let cutter = self.cut_all(&shared, sender).fuse();
        let mut cutter = std::pin::pin!(cutter);
        let mut cut = None;
        let mut running = FuturesUnordered::new();
        loop {
            let room = running.len() < self.options.ingests.max(1);
            tokio::select! {
                batch = batches.recv(), if room => match batch {
                    Some(batch) => running.push(self.ingest(batch, &shared)),
                    None => break,
                },
                done = &mut cutter, if cut.is_none() => cut = Some(done?),
                Some(done) = running.next(), if !running.is_empty() => {
                    self.account(done?, report);
                }
            }
        }
        while let Some(done) = running.next().await {
            self.account(done?, report);
        }
        let Cut {
            tally,
            duplicates,
            fetched,
            ingested,
        } = match cut {
            Some(cut) => cut,
            None => cutter.await?,
        };
        report.add_selected(&tally, duplicates);
        report.written += fetched.records;
        report.digest_out.merge(&fetched.digest);
        Ok(ingested)
    }

    fn account(&self, done: Done, report: &mut Report) {
        for file in &done.files {
            report.ssts += 1;
            report.written += file.entries;
            report.written_bytes += file.raw_bytes;
            report.sst_bytes += file.file_size;
            report.digest_out.merge(&file.digest);
        }
        report.recuts += done.recuts;
    }

    /// Cuts everything; sends the batches as fast as they are taken.
    async fn cut_all(
        &self,
        shared: &Arc<Shared>,
        sender: mpsc::Sender<Batch>,
    ) -> Result<Cut, RestoreError> {
        let (shared, cut) = (Arc::clone(shared), self.cut.clone());
        let (versions, fetched_until) = (self.versions, self.fetched_until);
        let (marks, needs_sha256) = (self.marks.clone(), self.needs_sha256);
        let work = move || -> Result<Cut, CutError> {
            let join = Join::new(&shared.records)?
                .with_versions(versions)
                .with_fetched(fetched_until)
                .with_sha256(needs_sha256)
                .with_marks(marks);
            let mut cutter = Cutter { join, options: cut };
            let mut parts = Vec::new();
            loop {
                let regions = shared.regions.lock().clone();
                let batch = cutter.next_batch(&regions)?;
                let (tally, duplicates) = cutter.join.tally();
                if let Some(batch) = &batch {
                    if let Ok((last_key, _)) = decode_prefix(&batch.last) {
                        parts.push(ExpectedPart {
                            last_key,
                            until_here: tally.expected_scan,
                        });
                    }
                }
                // The receiver is gone only when the restore has failed.
                let is_sent = batch.is_some_and(|batch| sender.blocking_send(batch).is_ok());
                if !is_sent {
                    return Ok(Cut {
                        tally,
                        duplicates,
                        fetched: cutter.join.fetched(),
                        ingested: Ingested {
                            parts,
                            superseded: cutter.join.superseded(),
                            marked: cutter.join.marked(),
                        },
                    });
                }
            }
        };
        Ok(self.options.env.unblock(work).await.map_err(lost)??)
    }

    /// Ingests a batch, cutting it again as often as regions change.
    async fn ingest(&self, batch: Batch, shared: &Arc<Shared>) -> Result<Done, RestoreError> {
        let mut done = Done::default();
        let mut pending = vec![batch];
        let mut attempt = 0;
        while let Some(batch) = pending.pop() {
            if batch.ssts.is_empty() {
                continue;
            }
            self.progress.touch_target();
            let Err(error) = self.target.ingest(&batch.region, &batch.ssts).await else {
                self.taken(batch.ssts, &mut done).await?;
                attempt = 0;
                continue;
            };
            attempt += 1;
            if attempt >= self.options.attempts || error.class() == Class::Permanent {
                return Err(error.into());
            }
            tracing::debug!(target: "restore_retries", range = ?batch.range(), attempt, %error, "retrying the ingest");
            let clock = self.options.env.clock.as_ref();
            back_off_as_asked(clock, attempt, error.wait).await;
            if error.class() == Class::Refresh {
                done.recuts += 1;
                pending.extend(self.cut_again(batch, shared).await?);
            } else {
                pending.push(batch);
            }
        }
        Ok(done)
    }

    async fn taken(&self, files: Vec<SstFile>, done: &mut Done) -> Result<(), RestoreError> {
        for file in &files {
            self.progress.ingested(file.raw_bytes, file.entries);
        }
        self.remove(&files).await?;
        done.files.extend(files);
        Ok(())
    }

    async fn remove(&self, files: &[SstFile]) -> Result<(), RestoreError> {
        let paths: Vec<_> = files.iter().map(|file| file.path.clone()).collect();
        let work = move || paths.iter().for_each(|path| remove(path));
        self.options.env.unblock(work).await.map_err(lost)
    }

    /// Batches with the keys of `batch`, cut at the regions as they are now.
    async fn cut_again(
        &self,
        batch: Batch,
        shared: &Arc<Shared>,
    ) -> Result<Vec<Batch>, RestoreError> {
        self.remove(&batch.ssts).await?;
        // The whole former region: parts of it that lie behind this batch changed as well.
        let stale = batch.region.range.clone();
        let fresh = self.load_regions(&stale).await?;
        shared.regions.lock().replace(&stale, fresh.clone())?;
        let mut table = RegionTable::default();
        table.replace(&stale, fresh)?;
        let (shared, cut) = (Arc::clone(shared), self.cut.clone());
        let (versions, fetched_until) = (self.versions, self.fetched_until);
        let work = move || -> Result<Vec<Batch>, CutError> {
            let join = batch
                .join(&shared.records)?
                .with_versions(versions)
                .with_fetched(fetched_until)
                .with_sha256(false);
            let mut cutter = Cutter { join, options: cut };
            let mut batches = Vec::new();
            while let Some(batch) = cutter.next_batch(&table)? {
                batches.push(batch);
            }
            Ok(batches)
        };
        Ok(self.options.env.unblock(work).await.map_err(lost)??)
    }

    async fn load_regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        let clock = self.options.env.clock.as_ref();
        regions::load(self.target, clock, range, self.options.attempts).await
    }
}

/// What the cutter counted.
struct Cut {
    tally: Tally,
    duplicates: u64,
    fetched: FetchedRecords,
    ingested: Ingested,
}

/// What the target has of a partition, besides what its report says.
pub(super) struct Ingested {
    pub parts: Vec<ExpectedPart>,
    /// Records that were left out because of newer versions.
    pub superseded: u64,
    /// What came before each mark, and everything.
    pub marked: Vec<Tally>,
}

/// Files that the target took for one batch.
#[derive(Default)]
struct Done {
    files: Vec<SstFile>,
    recuts: u64,
}

/// Ingest by move may have taken the file; what is left goes with the directory.
fn remove(path: &Path) {
    if let Err(e) = std::fs::remove_file(path) {
        if e.kind() != std::io::ErrorKind::NotFound {
            tracing::debug!(path = %path.display(), error = %e, "cannot delete an SST file; it remains until the restore ends");
        }
    }
}
