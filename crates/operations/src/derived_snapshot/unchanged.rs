//! The files of the last snapshot that the next one refers to, with what they show.
//!
//! Each was read once, by this process or an earlier one, and compared with its SHA-256 and its counts. The digests that were found then lie
//! beside the snapshot ([`FileDigests`]).

use pitr_format::digest::ScanDigest;
use pitr_format::file_digests::FileDigests;
use pitr_format::object_name::FILE_DIGESTS;
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{RestoreOptions, UnchangedFiles, scan_base};
use pitr_restore_worker::{Plan, RestoreError};

use crate::codes::Code;
use crate::failure::Failure;
use crate::restore::failures::restore_failure;

/// See the module.
#[derive(Default)]
pub(super) struct Unchanged {
    /// As another snapshot of the archive names them.
    pub files: UnchangedFiles,
    pub digests: FileDigests,
}

impl Unchanged {
    /// Takes them out of `base`, so that a restore of the rest reads and writes only what the log has changed.
    pub async fn take(
        base: &mut Base,
        plan: &Plan,
        options: &RestoreOptions,
    ) -> Result<Self, Failure> {
        let failed = |error: RestoreError| restore_failure(&error, false, 0);
        let mut files = UnchangedFiles::take(base, plan).map_err(failed)?;
        let mut digests = kept_digests(base).await?;
        let is_unread = |file: &&File| digest_of(&digests, file).is_none();
        let unread = Base {
            files: files.files.iter().filter(is_unread).cloned().collect(),
            ..base.clone()
        };
        let scans = scan_base(&unread, options).await.map_err(failed)?;
        for (file, scan) in unread.files.iter().zip(scans) {
            digests.add(&file.sha256, scan);
        }
        for file in &mut files.files {
            file.name = format!("/{}", base.path_of(file));
        }
        Ok(Unchanged { files, digests })
    }
}

async fn kept_digests(base: &Base) -> Result<FileDigests, Failure> {
    let path = format!("{}{FILE_DIGESTS}", base.folder);
    match base.storage.get(&path).await {
        Ok(bytes) => Ok(FileDigests::decode(&bytes).unwrap_or_else(|| {
            tracing::info!(
                path,
                "damaged, or of a newer version: the files are read again"
            );
            FileDigests::default()
        })),
        Err(error) if error.is_not_found() => Ok(FileDigests::default()),
        Err(error) => Err(error.into()),
    }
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
            let what = "it is not known what a file of the snapshot shows";
            Failure::new(Code::Internal, what).at(&file.name)
        })?;
        all.merge(&digest);
    }
    Ok(all)
}
