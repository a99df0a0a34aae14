//! Writes one step of the log: the newest version of each changed key, with its commit timestamp. Every key is read back.

use std::sync::Arc;

use async_trait::async_trait;
use futures::stream::{self, TryStreamExt};
use parking_lot::Mutex;
use pitr_cluster::import::ImportClient;
use pitr_cluster::kv::{KvClient, KvError};
use pitr_cluster::stores::StoreChannels;
use pitr_format::key_version::KeyVersion;
use pitr_format::{Class, EncodedRange, Ts};
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::foundation::failures::target_error;
use pitr_operations::restore::registration::{RegisteredRestore, Registration};
use pitr_operations::restore::target::{ClusterTarget, FileSources};
use pitr_operations::time;
use pitr_operations::timeline::{CheckedState, Writing};
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::sst::rocks_reader::RocksSstReader;
use pitr_restore_worker::sst::{SstFile, visit_newest_versions};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use tokio::sync::mpsc;

use crate::seat::{IMPORT_NAME, Seat};
use crate::state::{Step, StepKind};
use crate::{Standby, plan};

/// Limits of a chunk, which is one Raft entry for each column family and region. A larger version is written alone.
const CHUNK_KEYS: usize = 512;
const CHUNK_BYTES: usize = 512 << 10;
/// Chunks in flight.
const CONCURRENCY: usize = 8;
/// Requests repeat by themselves, and so does the whole step.
const ATTEMPTS: u32 = 3;

/// Divides versions into chunks.
#[derive(Default)]
pub(crate) struct Chunks {
    versions: Vec<KeyVersion>,
    bytes: usize,
}

impl Chunks {
    /// Adds a version. Returns the previous chunk if that has no room for it.
    pub fn push(&mut self, version: KeyVersion) -> Option<Vec<KeyVersion>> {
        let size = version.key.len() + version.value.as_ref().map_or(0, |value| value.len());
        let is_full = self.versions.len() == CHUNK_KEYS || self.bytes + size > CHUNK_BYTES;
        let full = is_full.then(|| self.take());
        self.versions.push(version);
        self.bytes += size;
        full
    }

    pub fn take(&mut self) -> Vec<KeyVersion> {
        std::mem::take(self).versions
    }
}

/// What a step has written.
#[derive(Default)]
pub(crate) struct Applied {
    pub keys: u64,
    /// The first key that does not read as it was written.
    pub difference: Option<String>,
}

/// Writes a step, which is recorded as open before its first write.
pub(crate) async fn apply(
    standby: &Standby,
    seat: &Seat,
    step: &CheckedState,
) -> Result<Applied, Failure> {
    if step.is_empty() {
        return Ok(Applied::default());
    }
    if plan::bytes_of(step) < standby.ingest_bytes {
        match write(standby, seat, step, None).await {
            Err(failure) if failure.code == Code::ClusterRefused => {
                tracing::warn!(
                    reason = failure.one_line(),
                    "the step is ingested, because the stores refuse its records"
                );
            }
            written => return written,
        }
    }
    let restore = RegisteredRestore {
        archive: step.slices.uri.clone(),
        restored: step.restored,
        ranges: step.target_ranges(),
        volume: None,
        shared_name: Some(IMPORT_NAME.to_owned()),
    };
    let cluster = &standby.cluster;
    let registration = Registration::enter(cluster, restore).await?;
    let import = ImportClient::new(StoreChannels::new(cluster.pd.clone()));
    let files = ClusterTarget::new(
        cluster,
        &registration,
        import,
        FileSources {
            staged: None,
            snapshot: None,
        },
    );
    let written = write(standby, seat, step, Some(&files)).await;
    if written.is_ok() {
        registration.complete(None).await;
    }
    registration.leave().await;
    written
}

async fn write(
    standby: &Standby,
    seat: &Seat,
    step: &CheckedState,
    files: Option<&ClusterTarget<'_>>,
) -> Result<Applied, Failure> {
    let target = StepTarget {
        seat,
        client: standby.cluster.kv(),
        files,
        to: step.restored,
        applied: Mutex::default(),
        failure: Mutex::default(),
    };
    let mut options = step.worker_options(standby.temp_dir.clone());
    options.attempts = ATTEMPTS;
    // Only this keeps deletions.
    let writing = Writing {
        versions: Versions::All,
        ..Writing::default()
    };
    match step
        .write_to(&target, writing, options, Arc::default())
        .await
    {
        Ok(_) => Ok(target.applied.into_inner()),
        Err(failure) => Err(target.failure.into_inner().unwrap_or(failure)),
    }
}

struct StepTarget<'a> {
    seat: &'a Seat,
    client: KvClient,
    /// Set if the files are ingested.
    files: Option<&'a ClusterTarget<'a>>,
    to: Ts,
    applied: Mutex<Applied>,
    /// Why the standby has refused a write for good.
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

    async fn begin(&self) -> Result<(), Failure> {
        self.seat
            .update(|state| {
                let take_overs = state
                    .position
                    .as_ref()
                    .map_or(0, |position| position.take_overs);
                state.step = Some(Step {
                    kind: StepKind::Changes,
                    to: self.to.get(),
                    take_overs,
                });
            })
            .await?;
        self.seat.confirm().await
    }

    async fn write_chunk(&self, versions: Vec<KeyVersion>) -> Result<(), Failure> {
        if self.files.is_none() {
            self.seat.confirm().await?;
            self.client
                .put_versions(&versions, || self.seat.may_write())
                .await
                .map_err(refusal)?;
        }
        let keys: Vec<_> = versions.iter().map(|version| version.key.clone()).collect();
        let found = self.client.committed_values(&keys, self.to).await?;
        let mut applied = self.applied.lock();
        applied.keys += versions.len() as u64;
        if let Some(version) = versions
            .iter()
            .find(|version| found.get(&version.key) != version.value.as_ref())
        {
            applied
                .difference
                .get_or_insert(describe(&version.key, self.to));
        }
        Ok(())
    }
}

/// A version that is too large for one request can still be ingested.
fn refusal(error: KvError) -> Failure {
    match error {
        KvError::TooLarge { .. } => Failure::from_error(Code::ClusterRefused, &error),
        _ => error.into(),
    }
}

/// The text for a key that differs.
pub(crate) fn describe(key: &[u8], at: Ts) -> String {
    format!(
        "the key {} differs from the archive at {}",
        key[..key.len().min(200)].escape_ascii(),
        time::line(at)
    )
}

/// [`Target::prepare`] is not passed on: it would scatter the regions of the whole cluster for each step.
#[async_trait]
impl Target for StepTarget<'_> {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        match self.files {
            Some(files) => files.regions(range).await,
            None => Ok(vec![TargetRegion {
                range: EncodedRange::ALL,
                handle: Arc::new(()),
            }]),
        }
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.begin().await.map_err(|failure| self.failed(failure))?;
        if let Some(files) = self.files {
            files.ingest(region, ssts).await?;
        }
        let (sender, receiver) = mpsc::channel(1);
        let ssts = ssts.to_vec();
        let reading = tokio::task::spawn_blocking(move || {
            let mut chunks = Chunks::default();
            let send = |version| {
                chunks
                    .push(version)
                    .is_none_or(|full| sender.blocking_send(full).is_ok())
            };
            visit_newest_versions(&RocksSstReader, &ssts, send)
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
