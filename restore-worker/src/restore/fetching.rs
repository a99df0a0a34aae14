//! Files of a snapshot that the target takes from the snapshot's storage by itself. They were read and proven before, now or by an
//! earlier restore, and only what the log adds is written to files here.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use pitr_env::back_off_as_asked;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::File;
use tokio::sync::Mutex;

use super::base_files::check_file;
use super::{Progress, RestoreError, RestoreOptions};
use crate::base::Base;
use crate::partition::keys_of;
use crate::regions;
use crate::target::{Target, TargetError, TargetRegion};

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
    /// Has the target check the files without writing them. Only damage is an error: [`Fetching::run`] retries everything else.
    pub async fn prefetch(&self, ranges: &[EncodedRange]) -> Result<(), RestoreError> {
        self.prefetch_unchecked(ranges, &mut BTreeSet::new()).await
    }

    async fn prefetch_unchecked(
        &self,
        ranges: &[EncodedRange],
        checked: &mut BTreeSet<&'a str>,
    ) -> Result<(), RestoreError> {
        for range in ranges {
            for part in self.by_region(range).await? {
                let fetched =
                    self.target
                        .prefetch(&part.region, &part.keys, self.snapshot, &part.files);
                if let Err(error) = fetched.await {
                    self.check_unread(&error, &part.files, checked).await?;
                }
            }
        }
        Ok(())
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
                let fetched =
                    self.target
                        .fetch(&part.region, &part.keys, self.snapshot, &part.files);
                let Err(error) = fetched.await else {
                    attempt = 0;
                    continue;
                };
                self.check_unread(&error, &part.files, &mut checked).await?;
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
    async fn check_unread(
        &self,
        refusal: &TargetError,
        files: &[&'a File],
        checked: &mut BTreeSet<&'a str>,
    ) -> Result<(), RestoreError> {
        if !self.is_unread || refusal.class() == Class::Refresh {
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
