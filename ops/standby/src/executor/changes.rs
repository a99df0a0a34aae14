//! Writes one step of the log: the newest version of each changed key.

use async_trait::async_trait;
use pitr_failure::Failure;
use pitr_failure::restore::target_error;
use pitr_format::key_version::KeyVersion;
use pitr_format::{EncodedRange, Ts};
use pitr_reader::CheckedState;
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetRegion, VersionInput};

use super::writer::{CHUNK_KEYS, Writer, commit_after, start_before};
use crate::cluster::Import;
use crate::plan;
use crate::state::Cause;

/// Versions up to `hidden_until` get a later timestamp, because the standby has newer ones.
pub(super) async fn write(
    writer: &Writer<'_>,
    changes: &CheckedState,
    hidden_until: Option<Ts>,
) -> Result<(), Failure> {
    let is_large = plan::bytes_of(changes) >= writer.standby.ingest_bytes;
    // An ingest needs every replica, and Raft only a majority.
    let files = if is_large
        && hidden_until.is_none()
        && writer.seat.cluster.health().await?.impaired.is_empty()
    {
        Some(writer.import().await?)
    } else {
        None
    };
    let target = StepTarget {
        writer,
        files,
        hidden_until,
    };
    super::write_to(writer.standby, changes, &target).await
}

struct StepTarget<'a> {
    writer: &'a Writer<'a>,
    /// Set if the files are ingested.
    files: Option<&'a dyn Import>,
    hidden_until: Option<Ts>,
}

impl StepTarget<'_> {
    async fn write_chunk(&self, mut versions: Vec<KeyVersion>) -> Result<(), Failure> {
        if let Some(earliest) = self.hidden_until.map(commit_after) {
            for version in versions
                .iter_mut()
                .filter(|version| version.commit_ts < earliest)
            {
                (version.start_ts, version.commit_ts) = (start_before(earliest), earliest);
            }
        }
        if self.files.is_none() {
            self.writer.write(&versions).await?;
        }
        if let Some(difference) = self.writer.read_back(&versions).await? {
            tracing::error!(difference, "the standby differs from the archive");
            self.writer
                .seat
                .add_doubt(Cause::Difference, difference, Ts::ZERO)
                .await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Target for StepTarget<'_> {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        match self.files {
            Some(files) => files.regions(range).await,
            None => Ok(vec![TargetRegion::whole()]),
        }
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let Some(files) = self.files else {
            return Ok(());
        };
        let failed = |failure| target_error(&failure);
        self.writer.begin().await.map_err(failed)?;
        self.writer.lease.confirm().await.map_err(failed)?;
        files.ingest(region, ssts).await
    }

    fn version_input(&self) -> Option<VersionInput> {
        Some(VersionInput {
            max_keys: CHUNK_KEYS,
            after_files: self.files.is_some(),
        })
    }

    async fn take_versions(
        &self,
        _: &TargetRegion,
        versions: &[KeyVersion],
    ) -> Result<(), TargetError> {
        let written = self.write_chunk(versions.to_vec()).await;
        written.map_err(|failure| target_error(&failure))
    }
}
