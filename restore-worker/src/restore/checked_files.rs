//! Identifies the stored objects whose SHA-256 was checked, so that a restore can tell whether a target has fetched the same ones.

use futures::future::join_all;
use pitr_format::sha256::Sha256;
use pitr_proto::backup::File;

use crate::base::Base;

/// A digest of the versions that the storage reports for a group of files.
pub(super) type FilesVersion = [u8; 16];

/// What the check of a group of files has recorded besides their content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CheckedFiles {
    pub version: FilesVersion,
    /// The first user key. An XOR of CRCs can miss that all keys have another prefix, and a read of this key cannot.
    pub first_key: Vec<u8>,
}

/// Returns `None` unless the storage reports a version for every file.
pub(super) async fn current_version(base: &Base, mut files: Vec<&File>) -> Option<FilesVersion> {
    files.sort_by(|a, b| a.sha256.cmp(&b.sha256));
    let lookups: Vec<_> = files.iter().map(|file| version_of(base, file)).collect();
    let mut digest = Sha256::new();
    for version in join_all(lookups).await {
        digest.update(version?.as_bytes());
        digest.update(b"\n");
    }
    digest.finalize().first_chunk().copied()
}

async fn version_of(base: &Base, file: &File) -> Option<String> {
    let path = base.path_of(file);
    let listed = base.storage.list_versions(&path).await.ok()?;
    let entry = listed.into_iter().find(|it| it.object.path == path)?;
    entry.version
}
