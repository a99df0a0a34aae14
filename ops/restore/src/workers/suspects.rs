//! Reads the partitions in which a worker has found a problem, so that the command fails before it writes any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use pitr_archive::scratch::Scratch;
use pitr_failure::{Code, Failure};
use pitr_restore_worker::reader::PartitionVisitor;
use pitr_restore_worker::restore::Partition;

use super::dispatch::Restore;

/// Fails if the command finds a problem with the data too. The worker may have read another copy of the archive.
pub(super) async fn check(
    restore: Restore<'_>,
    partitions: Vec<Partition>,
    suspects: BTreeSet<usize>,
) -> Result<(), Failure> {
    match read(restore, partitions, suspects).await {
        Err(failure) if matches!(failure.code, Code::ArchiveDamaged | Code::VolumeReplaced) => {
            Err(failure)
        }
        // The command reads these partitions again when it restores them, and reports any other failure then.
        _ => Ok(()),
    }
}

async fn read(
    restore: Restore<'_>,
    partitions: Vec<Partition>,
    suspects: BTreeSet<usize>,
) -> Result<(), Failure> {
    if suspects.is_empty() {
        return Ok(());
    }
    let Restore { plan, engine, .. } = restore;
    let progress = Arc::default();
    let scratch = Scratch::open(&engine.temp_dir, plan.env.random.as_ref())
        .map_err(|error| Failure::of_path(Code::BadTempDir, &engine.temp_dir, error))?;
    let defaults = Default::default();
    let driver = plan.restore(restore.writing, engine, &defaults);
    let index = driver.index(partitions, engine, scratch.path()).await;
    let index = plan.conclude(index, false, &progress).await?;
    let source = plan.partition_source(&index, restore.writing.versions, engine, &progress)?;
    let ignore: PartitionVisitor = Arc::new(|_| Ok(()));
    for partition in suspects {
        let read = source.read(partition, &ignore).await;
        plan.conclude(read, false, &progress).await?;
    }
    Ok(())
}
