//! Writes restored keys in transactions, where an ingest could damage the data of other clients.
//!
//! The keys get new timestamps. Records that kept their commit timestamps would reach running logs and change streams below their
//! checkpoints, and change what was already reported of the past.

use bytes::Bytes;
use pitr_cluster::import::ImportClient;
use pitr_cluster::pd::Region;
use pitr_failure::{Code, Failure, chain};
use pitr_format::Class;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::tikv_version::has_unsafe_ingest;
use pitr_foundation::tikv_version::table::UNSAFE_INGEST;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::sst::rocks_reader::RocksSstReader;
use pitr_restore_worker::sst::{SstFile, visit_newest};
use pitr_restore_worker::target::TargetError;
use tokio::sync::mpsc;

/// Limits of one transaction, which is one Raft entry. A larger pair is written alone.
const TRANSACTION_BYTES: usize = 512 << 10;
const TRANSACTION_KEYS: usize = 2048;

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

/// Writes the keys of a batch of files. `before_each` may refuse a transaction.
pub async fn write<Allowed: Future<Output = Result<(), TargetError>>>(
    cluster: &Cluster,
    import: &ImportClient,
    region: &Region,
    files: &[SstFile],
    before_each: impl Fn() -> Allowed,
) -> Result<(), TargetError> {
    let (sender, mut transactions) = mpsc::channel(1);
    let files = files.to_vec();
    let reading = tokio::task::spawn_blocking(move || {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        visit_newest(&RocksSstReader, &files, |key: Bytes, value: Bytes| {
            let size = key.len() + value.len();
            let is_full = pairs.len() == TRANSACTION_KEYS || bytes + size > TRANSACTION_BYTES;
            let full = is_full.then(|| (std::mem::take(&mut pairs), std::mem::take(&mut bytes)));
            pairs.push((key, value));
            bytes += size;
            full.is_none_or(|full| sender.blocking_send(full).is_ok())
        })
        .map(|()| sender.blocking_send((pairs, bytes)).is_ok())
    });
    let client = cluster.kv();
    let writing = async move {
        while let Some((pairs, bytes)) = transactions.recv().await {
            let leader = region.leader.map_or(0, |peer| peer.store_id);
            import.throttle(leader, bytes as u64).await;
            before_each().await?;
            let written = client.put_restored(&pairs).await;
            written.map_err(|error| TargetError::new(error.class(), chain(&error)))?;
        }
        Ok(())
    };
    // Also after a failure the files have to be closed, before a retry opens them again.
    let (written, read) = tokio::join!(writing, reading);
    let failed = |error: &dyn std::fmt::Display| TargetError::new(Class::Permanent, error);
    read.map_err(|e| failed(&e))?.map_err(|e| failed(&e))?;
    written
}
