//! Writes restored keys in transactions, where an ingest could damage the data of other clients.
//!
//! The keys get new timestamps. Records that kept their commit timestamps would reach running logs and change streams below their
//! checkpoints, and change what was already reported of the past.

use bytes::Bytes;
use pitr_failure::{Code, Failure, chain};
use pitr_format::key_version::KeyVersion;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::target::{TargetError, VersionInput};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::tikv_version::has_unsafe_ingest;
use pitr_tikv::tikv_version::table::UNSAFE_INGEST;

use crate::store_errors::StoreCall;

/// Each chunk of versions becomes one transaction, which is one Raft entry.
pub const INPUT: VersionInput = VersionInput {
    max_keys: 2048,
    after_files: false,
};

/// Returns whether a restore into a cluster that is in use has to write transactions. Fails if it would have to ingest unsafely.
pub async fn are_needed(cluster: &Cluster, versions: Versions) -> Result<bool, Failure> {
    let is_unsafe = cluster.tikv_stores().await?.iter().any(has_unsafe_ingest);
    if is_unsafe && versions == Versions::All {
        let what = format!(
            "`--versions all` has to ingest files, and on TiKV {}, {}",
            UNSAFE_INGEST.versions(),
            UNSAFE_INGEST.what
        );
        return Err(Failure::new(Code::UnsafeTikvVersion, what)
            .action("omit `--versions all`, restore into an empty cluster without `--volume`, or upgrade TiKV"));
    }
    Ok(is_unsafe)
}

/// Returns the bytes of the keys and values.
pub fn size_of(versions: &[KeyVersion]) -> u64 {
    let size =
        |version: &KeyVersion| version.key.len() + version.value.as_ref().map_or(0, Bytes::len);
    versions.iter().map(size).sum::<usize>() as u64
}

/// Writes the keys that have a value.
pub async fn write(cluster: &Cluster, versions: &[KeyVersion]) -> Result<(), TargetError> {
    let pairs: Vec<_> = versions
        .iter()
        .filter_map(|version| Some((version.key.clone(), version.value.clone()?)))
        .collect();
    let written = cluster.kv().put_restored(&pairs).await;
    written.map_err(|error| {
        TargetError::new(error.class(), chain(&error)).caused_by(StoreCall::default())
    })
}
