//! The only way in which a step writes versions: recorded first, through Raft or as files, and read back.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use pitr_archive::scratch::Scratch;
use pitr_failure::{Code, Failure};
use pitr_format::key_version::KeyVersion;
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges;
use pitr_restore_worker::sst::SstWriter;
use pitr_restore_worker::target::TargetError;
use tokio::sync::OnceCell;

use crate::cluster::{Import, Lease};
use crate::seat::Seat;
use crate::state::Step;
use crate::{Standby, compare};

/// Limits of a chunk, which is one Raft entry for each column family and region. A larger version is written alone.
pub(super) const CHUNK_KEYS: usize = 512;
const CHUNK_BYTES: usize = 512 << 10;

/// Returns a commit timestamp that hides all versions up to `ts`.
pub(super) fn commit_after(ts: Ts) -> Ts {
    Ts::compose(ts.physical_ms() + 1, 0)
}

/// Returns the start timestamp of a version that the source does not have. It has the largest logical part, which PD never uses, so its
/// value replaces none of the log.
pub(super) fn start_before(commit_ts: Ts) -> Ts {
    Ts::compose(commit_ts.physical_ms(), 0).prev()
}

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

pub(super) struct Writer<'a> {
    pub standby: &'a Standby,
    pub seat: &'a Seat<'a>,
    pub lease: &'a dyn Lease,
    pub step: Step,
    begun: OnceCell<()>,
    import: OnceCell<Box<dyn Import>>,
    keys: AtomicU64,
}

impl<'a> Writer<'a> {
    pub fn new(standby: &'a Standby, seat: &'a Seat<'a>, lease: &'a dyn Lease, step: Step) -> Self {
        Writer {
            standby,
            seat,
            lease,
            step,
            begun: OnceCell::new(),
            import: OnceCell::new(),
            keys: AtomicU64::new(0),
        }
    }

    /// Records the step. This is done as late as possible, so that one whose first objects are damaged leaves nothing to undo.
    pub async fn begin(&self) -> Result<(), Failure> {
        let record = || {
            self.seat.update(|state| {
                state.data.begin(self.step.clone());
                state.problem = None;
            })
        };
        self.begun.get_or_try_init(record).await.map(drop)
    }

    pub async fn import(&self) -> Result<&dyn Import, Failure> {
        let register = || {
            self.lease
                .import(self.seat.state().archive, self.step.to.at)
        };
        Ok(self.import.get_or_try_init(register).await?.as_ref())
    }

    /// Writes one chunk.
    pub async fn write(&self, versions: &[KeyVersion]) -> Result<(), Failure> {
        if versions.is_empty() {
            return Ok(());
        }
        self.begin().await?;
        match self.lease.write(versions).await {
            // With its timestamp, the longest key of a transaction exceeds the limit of a raw request.
            Err(failure) if failure.code == Code::ClusterRefused => {
                tracing::info!(
                    reason = failure.what,
                    "ingesting records that the stores refuse"
                );
                self.ingest(versions).await
            }
            written => written,
        }
    }

    /// Describes the first key that does not read as it was written.
    pub async fn read_back(&self, versions: &[KeyVersion]) -> Result<Option<String>, Failure> {
        let keys: Vec<_> = versions.iter().map(|version| version.key.clone()).collect();
        let found = self.lease.read(&keys, self.step.to.read_at).await?;
        self.keys.fetch_add(keys.len() as u64, Relaxed);
        let wrong = versions
            .iter()
            .find(|version| found.get(&version.key) != version.value.as_ref());
        Ok(wrong.map(|version| compare::describe(&version.key, self.step.to.at)))
    }

    /// Returns the number of keys that were written, or the failure.
    pub async fn finish(self, result: Result<(), Failure>) -> Result<u64, Failure> {
        if let Some(import) = self.import.into_inner() {
            import.finish(result.is_ok()).await;
        }
        result.map(|()| self.keys.into_inner())
    }

    async fn ingest(&self, mut versions: &[KeyVersion]) -> Result<(), Failure> {
        let Standby {
            temp_dir,
            tables,
            env,
            ..
        } = self.standby;
        let bad_dir =
            |error: &dyn std::fmt::Display| Failure::of_path(Code::BadTempDir, temp_dir, error);
        let failed = |error: TargetError| {
            Failure::from_error(pitr_failure::code_of_cluster(error.class), &error)
        };
        let import = self.import().await?;
        let scratch =
            Scratch::open(temp_dir, env.random.as_ref()).map_err(|error| bad_dir(&error))?;
        while let Some(first) = versions.first() {
            let key = EncodedRange::of_user_keys(&[ranges::of_key(&first.key)]);
            let regions = import.regions(&key[0]).await.map_err(failed)?;
            let is_in = |range: &EncodedRange, version: &KeyVersion| {
                range.contains(EncodedKey::encode(&version.key).as_bytes())
            };
            let region = regions
                .iter()
                .find(|region| is_in(&region.range, first))
                .ok_or_else(|| {
                    Failure::new(Code::ClusterUnreachable, "PD knows no region for a key")
                })?;
            let (inside, rest) = versions
                .split_at(versions.partition_point(|version| is_in(&region.range, version)));
            let write_file = |cf| {
                let mut file = SstWriter::create(
                    tables.writer.as_ref(),
                    env.random.as_ref(),
                    scratch.path(),
                    cf,
                )?;
                for (key, value) in inside.iter().filter_map(|version| version.record(cf)) {
                    file.put(&key, &value)?;
                }
                file.finish()
            };
            let files: Result<Vec<_>, _> = [Cf::Default, Cf::Write]
                .into_iter()
                .filter(|cf| inside.iter().any(|version| version.record(*cf).is_some()))
                .map(write_file)
                .collect();
            self.lease.confirm().await?;
            import
                .ingest(region, &files.map_err(|error| bad_dir(&error))?)
                .await
                .map_err(failed)?;
            versions = rest;
        }
        Ok(())
    }
}
