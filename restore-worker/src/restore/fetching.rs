//! Files of a snapshot that the target takes from the snapshot's storage by itself. They were read and proven before, now or by an
//! earlier restore, and only what the log adds is written to files here.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use pitr_env::{back_off, back_off_as_asked};
use pitr_format::{Cf, Class, EncodedRange};
use pitr_proto::backup::File;
use tokio::sync::{Mutex, Semaphore};

use super::base_files::check_file;
use super::upload::copy_keys;
use crate::base::Base;
use crate::partition::file_keys::keys_of;
use crate::regions;
use crate::restore::error::RestoreError;
use crate::restore::options::RestoreOptions;
use crate::restore::progress::Progress;
use crate::sst::SstFile;
use crate::target::{Target, TargetError, TargetRegion};

/// About half a minute, after which a refusal of the storage or a missing file is reported.
const MAX_READ_ATTEMPTS: u32 = 18;

/// The files of one partition.
pub(super) struct Fetching<'a> {
    pub target: &'a dyn Target,
    pub options: &'a RestoreOptions,
    pub progress: &'a Arc<Progress>,
    pub snapshot: &'a Base,
    pub files: &'a [&'a File],
    /// Whether they were not read here, because an earlier restore has read them.
    pub is_unread: bool,
    /// Held while a file is downloaded for a check. When a store is down, every partition in progress wants to.
    pub checking: &'a Mutex<()>,
    /// Held while a file is downloaded for an upload.
    pub uploading: &'a Semaphore,
    /// For temporary files.
    pub dir: &'a Path,
}

/// What one region takes.
struct RegionFiles<'a> {
    region: TargetRegion,
    keys: EncodedRange,
    files: Vec<&'a File>,
}

impl<'a> Fetching<'a> {
    /// Checks the files without writing them. Only damage is an error: [`Fetching::run`] retries everything else.
    pub async fn prefetch(&self, ranges: &[EncodedRange]) -> Result<(), RestoreError> {
        let mut checked = BTreeSet::new();
        let to_upload = self.prefetch_unchecked(ranges, &mut checked).await?;
        self.check_unread(&to_upload, &mut checked).await
    }

    /// Has the target check what it fetches. Returns the other files.
    async fn prefetch_unchecked(
        &self,
        ranges: &[EncodedRange],
        checked: &mut BTreeSet<&'a str>,
    ) -> Result<Vec<&'a File>, RestoreError> {
        let mut to_upload = Vec::new();
        for range in ranges {
            for part in self.by_region(range).await? {
                if !self.needs_upload(&part) {
                    let fetched =
                        self.target
                            .prefetch(&part.region, &part.keys, self.snapshot, &part.files);
                    if let Err(error) = fetched.await {
                        self.check_refused(&error, &part.files, checked).await?;
                    }
                }
                if self.needs_upload(&part) {
                    to_upload.extend(part.files);
                }
            }
        }
        Ok(to_upload)
    }

    /// Makes the target take what the files have of these ranges, region by region. Regions that change are asked for again.
    pub async fn run(&self, ranges: &[EncodedRange]) -> Result<(), RestoreError> {
        let clock = self.options.env.clock.as_ref();
        let mut pending = ranges.to_vec();
        let mut attempt = 0;
        let mut checked = BTreeSet::new();
        // A target may retry a fetch for as long as an outage can last, and cannot distinguish that from damage.
        if self.is_unread {
            self.prefetch_unchecked(ranges, &mut checked).await?;
        }
        while let Some(range) = pending.pop() {
            for part in self.by_region(&range).await? {
                self.progress.touch_target();
                let written = if self.needs_upload(&part) {
                    self.upload(&part).await?
                } else {
                    self.target
                        .fetch(&part.region, &part.keys, self.snapshot, &part.files)
                        .await
                };
                let Err(error) = written else {
                    attempt = 0;
                    continue;
                };
                self.check_refused(&error, &part.files, &mut checked)
                    .await?;
                attempt += 1;
                if attempt >= self.options.attempts || error.class() == Class::Permanent {
                    return Err(error.into());
                }
                tracing::debug!(target: "restore_retries", keys = ?part.keys, attempt, %error, "the target is asked again to fetch files");
                back_off_as_asked(clock, attempt, error.wait).await;
                pending.push(part.keys);
            }
        }
        for file in self.files {
            self.progress.ingested(file.total_bytes, file.total_kvs);
        }
        Ok(())
    }

    fn needs_upload(&self, part: &RegionFiles<'_>) -> bool {
        self.target.needs_upload(&part.region, &part.files)
    }

    /// Reads the files here, and has the target ingest their records. The inner error is that of the target.
    async fn upload(
        &self,
        part: &RegionFiles<'_>,
    ) -> Result<Result<(), TargetError>, RestoreError> {
        let mut files = part.files.clone();
        // A reader must not find a write record before its value.
        files.sort_by_key(|file| Cf::parse(&file.cf) != Some(Cf::Default));
        for file in files {
            let _turn = self.uploading.acquire().await;
            let Some(copy) = self.copy_keys(file, &part.keys).await? else {
                continue;
            };
            self.progress.touch_target();
            let copies = [copy];
            let ingested = self.target.ingest(&part.region, &copies).await;
            // The directory goes with the partition.
            let _ = std::fs::remove_file(&copies[0].path);
            if ingested.is_err() {
                return Ok(ingested);
            }
        }
        Ok(Ok(()))
    }

    /// The fault that the stores met may be one of the storage, and last a little longer.
    async fn copy_keys(
        &self,
        file: &File,
        keys: &EncodedRange,
    ) -> Result<Option<SstFile>, RestoreError> {
        let attempts = self.options.attempts.min(MAX_READ_ATTEMPTS);
        let mut attempt = 1;
        loop {
            match copy_keys(self.snapshot, file, keys, self.options, self.dir).await {
                Err(error @ (RestoreError::Storage(_) | RestoreError::Damage(_)))
                    if attempt < attempts =>
                {
                    tracing::debug!(target: "restore_retries", attempt, %error, "reading a file of the snapshot again");
                }
                result => return result,
            }
            back_off(self.options.env.clock.as_ref(), attempt).await;
            attempt += 1;
        }
    }

    async fn by_region(&self, range: &EncodedRange) -> Result<Vec<RegionFiles<'a>>, RestoreError> {
        let clock = self.options.env.clock.as_ref();
        let regions = regions::load(self.target, clock, range, self.options.attempts).await?;
        let files_of = |region: TargetRegion| {
            let keys = region.range.intersect(range)?;
            let mut files = self.files.to_vec();
            files.retain(|file| keys_of(file).intersect(&keys).is_some());
            (!files.is_empty()).then_some(RegionFiles {
                region,
                keys,
                files,
            })
        };
        Ok(regions.into_iter().filter_map(files_of).collect())
    }

    /// Finds out whether the target has refused files because they were damaged after they were summarized.
    async fn check_refused(
        &self,
        refusal: &TargetError,
        files: &[&'a File],
        checked: &mut BTreeSet<&'a str>,
    ) -> Result<(), RestoreError> {
        if refusal.class() == Class::Refresh {
            return Ok(());
        }
        self.check_unread(files, checked).await
    }

    async fn check_unread(
        &self,
        files: &[&'a File],
        checked: &mut BTreeSet<&'a str>,
    ) -> Result<(), RestoreError> {
        if !self.is_unread {
            return Ok(());
        }
        for file in files {
            if checked.insert(&file.name) {
                let _turn = self.checking.lock().await;
                check_file(self.snapshot, file, self.options, self.dir).await?;
            }
        }
        Ok(())
    }
}
