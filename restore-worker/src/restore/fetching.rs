//! Files of a snapshot that the target takes from the snapshot's storage by itself. They were read and proven before, now or by an
//! earlier restore, and only what the log adds is written to files here.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use pitr_env::back_off_as_asked;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::File;

use super::base_files::check_file;
use super::{Progress, RestoreError, RestoreOptions};
use crate::base::Base;
use crate::partition::keys_of;
use crate::regions;
use crate::target::Target;

/// The files of one partition.
pub(super) struct Fetching<'a> {
    pub target: &'a dyn Target,
    pub options: &'a RestoreOptions,
    pub progress: &'a Arc<Progress>,
    pub snapshot: &'a Base,
    pub files: &'a [&'a File],
    /// Whether they were not read here, because an earlier restore has read them.
    pub is_unread: bool,
    /// For temporary files.
    pub dir: &'a Path,
}

impl Fetching<'_> {
    /// Makes the target take what the files have of these ranges, region by region. Regions that change are asked for again.
    pub async fn run(&self, ranges: &[EncodedRange]) -> Result<(), RestoreError> {
        let clock = self.options.env.clock.as_ref();
        let mut pending = ranges.to_vec();
        let mut attempt = 0;
        let mut checked = BTreeSet::new();
        while let Some(range) = pending.pop() {
            let attempts = self.options.attempts;
            let regions = regions::load(self.target, clock, &range, attempts).await?;
            for region in regions {
                let Some(keys) = region.range.intersect(&range) else {
                    continue;
                };
                let files = self.files.iter().copied();
                let files: Vec<_> = files
                    .filter(|file| keys_of(file).intersect(&keys).is_some())
                    .collect();
                if files.is_empty() {
                    continue;
                }
                self.progress.touch_target();
                let fetched = self.target.fetch(&region, &keys, self.snapshot, &files);
                let Err(error) = fetched.await else {
                    attempt = 0;
                    continue;
                };
                // They may have been damaged since.
                for file in files.iter().filter(|_| self.is_unread) {
                    if checked.insert(&file.name) {
                        check_file(self.snapshot, file, self.options, self.dir).await?;
                    }
                }
                attempt += 1;
                if attempt >= attempts || error.class() == Class::Permanent {
                    return Err(error.into());
                }
                tracing::debug!(target: "restore_retries", ?keys, attempt, %error, "the target is asked again to fetch files");
                back_off_as_asked(clock, attempt, error.wait).await;
                pending.push(keys);
            }
        }
        for file in self.files {
            self.progress.ingested(file.total_bytes, file.total_kvs);
        }
        Ok(())
    }
}
