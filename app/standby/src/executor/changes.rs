//! Writes one step of the log: the newest version of each changed key.

use async_trait::async_trait;
use futures::stream::{self, TryStreamExt};
use parking_lot::Mutex;
use pitr_failure::restore::target_error;
use pitr_failure::{Exit, Failure};
use pitr_format::key_version::KeyVersion;
use pitr_format::{Class, EncodedRange, Ts};
use pitr_restore_worker::sst::{SstFile, visit_newest_versions};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_timeline::CheckedState;
use tokio::sync::mpsc;

use super::writer::{Chunks, Writer, commit_after, start_before};
use crate::cluster::Import;
use crate::plan;
use crate::state::Cause;

/// Chunks in flight.
const CONCURRENCY: usize = 8;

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
        failure: Mutex::default(),
    };
    let result = super::write_to(writer.standby, changes, &target).await;
    result.map_err(|failure| target.failure.into_inner().unwrap_or(failure))
}

struct StepTarget<'a> {
    writer: &'a Writer<'a>,
    /// Set if the files are ingested.
    files: Option<&'a dyn Import>,
    hidden_until: Option<Ts>,
    /// Why the standby has refused a write permanently.
    failure: Mutex<Option<Failure>>,
}

impl StepTarget<'_> {
    fn failed(&self, failure: Failure) -> TargetError {
        let error = target_error(&failure);
        if failure.exit() != Exit::TryAgain {
            self.failure.lock().get_or_insert(failure);
        }
        error
    }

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
        if let Some(files) = self.files {
            let failed = |failure| self.failed(failure);
            self.writer.begin().await.map_err(failed)?;
            self.writer.lease.confirm().await.map_err(failed)?;
            files.ingest(region, ssts).await?;
        }
        let reader = self.writer.standby.tables.reader.clone();
        let (sender, receiver) = mpsc::channel(1);
        let ssts = ssts.to_vec();
        let reading = tokio::task::spawn_blocking(move || {
            let mut chunks = Chunks::default();
            let send = |version| {
                chunks
                    .push(version)
                    .is_none_or(|full| sender.blocking_send(full).is_ok())
            };
            visit_newest_versions(reader.as_ref(), &ssts, send)
                .map(|()| drop(sender.blocking_send(chunks.take())))
        });
        let chunks = stream::unfold(receiver, async |mut receiver| {
            Some((Ok(receiver.recv().await?), receiver))
        });
        let writing = async move {
            chunks
                .try_for_each_concurrent(CONCURRENCY, |chunk| self.write_chunk(chunk))
                .await
        };
        // Also after a failure the files have to be closed, before a retry opens them again.
        let (written, read) = tokio::join!(writing, reading);
        let unreadable = |error: &dyn std::fmt::Display| TargetError::new(Class::Permanent, error);
        read.map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))?;
        written.map_err(|failure| self.failed(failure))
    }
}
