//! The files of the last snapshot that the next one refers to, with what they show.
//!
//! Each was read once, by this process or an earlier one, and compared with its SHA-256 and its counts. The digests that were found then lie
//! beside the snapshot ([`FileDigests`]).

use std::collections::HashSet;

use pitr_catalog::snapshot_folders::folder_of;
use pitr_catalog::{Timeline, summary};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::digest::ScanDigest;
use pitr_format::file_digests::FileDigests;
use pitr_proto::backup::File;
use pitr_reader::CheckedState;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{RestoreOptions, UnchangedFiles, scan_base};

/// See the module.
#[derive(Default)]
pub(super) struct Unchanged {
    /// As another snapshot of the archive names them.
    pub files: UnchangedFiles,
    pub digests: FileDigests,
}

impl Unchanged {
    /// Takes them out of the snapshot of `state`, so that a restore of the rest reads and writes only what the log has changed.
    pub async fn take(
        timeline: &Timeline,
        state: &mut CheckedState,
        options: &RestoreOptions,
    ) -> Result<Self, Failure> {
        let plan = &mut *state;
        // One that lies elsewhere cannot be referred to.
        let Some(base) = plan
            .base
            .as_mut()
            .filter(|base| folder_of(&base.folder).is_some())
        else {
            return Ok(Unchanged::default());
        };
        let mut changed = base.clone();
        let mut files = UnchangedFiles::take(&mut changed, &plan.slices)
            .map_err(|error| restore_failure(&error, false, 0))?;
        let unchanged = Base {
            files: files.files.clone(),
            ..base.clone()
        };
        let digests = read_digests(timeline, state, &unchanged, options).await?;
        state.base = Some(changed);
        for file in &mut files.files {
            file.name = format!("/{}", unchanged.path_of(file));
        }
        Ok(Unchanged { files, digests })
    }
}

/// What the files of `base` show, which are some of the snapshot of `state`. Reads those of which that is not known.
pub(super) async fn read_digests(
    timeline: &Timeline,
    state: &CheckedState,
    base: &Base,
    options: &RestoreOptions,
) -> Result<FileDigests, Failure> {
    let mut digests = if state.is_snapshot_in_doubt() {
        FileDigests::default()
    } else {
        summary::read_digests(base).await?
    };
    let is_unread = |file: &&File| digest_of(&digests, file).is_none();
    let unread = Base {
        files: base.files.iter().filter(is_unread).cloned().collect(),
        ..base.clone()
    };
    let scans = match scan_base(&unread, options).await {
        Ok(scans) => scans,
        Err(error) => return Err(state.failure_of(&error, false, 0).await),
    };
    let read: HashSet<_> = unread
        .files
        .iter()
        .map(|file| unread.path_of(file))
        .collect();
    timeline
        .report_reads(|object| read.contains(object), &[], &[], timeline.now())
        .await?;
    for (file, scan) in unread.files.iter().zip(scans) {
        digests.add(&file.sha256, scan);
    }
    Ok(digests)
}

/// What a file shows, if that is known and has as many values as the file.
fn digest_of(digests: &FileDigests, file: &File) -> Option<ScanDigest> {
    let digest = digests.get(&file.sha256)?;
    (digest.count() == file.total_kvs).then_some(digest)
}

/// What all of these files show together.
pub(super) fn shown_by(files: &[File], digests: &FileDigests) -> Result<ScanDigest, Failure> {
    let mut all = ScanDigest::default();
    for file in files {
        let digest = digest_of(digests, file).ok_or_else(|| {
            let what = "the digest of a snapshot file is unknown";
            Failure::new(Code::Internal, what).at(&file.name)
        })?;
        all.merge(&digest);
    }
    Ok(all)
}
