//! Where restored records go: regions that take SST files.
//!
//! The driver cuts files at the bounds of the regions it was told, and reloads them when the
//! target answers [`Class::Refresh`]. A cluster's adapter lives with the cluster's client; the
//! local one, a single engine, is here.

use std::any::Any;
use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_env::{Spawn, unblock};
use pitr_format::digest::PairChecksum;
use pitr_format::key_version::KeyVersion;
use pitr_format::{Class, EncodedRange, Ts};
use pitr_proto::backup::File;

use crate::base::Base;
use crate::engine::{Engine, ingest_into};
use crate::sst::SstFile;

/// Why the target did not take files.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct TargetError {
    /// What to do about it.
    pub class: Class,
    /// What failed, where.
    pub message: String,
    /// How long the target asks to be left alone before the next try.
    pub wait: Option<Duration>,
    cause: Option<Box<dyn Error + Send + Sync>>,
}

impl TargetError {
    /// An error of the given class.
    pub fn new(class: Class, message: impl fmt::Display) -> Self {
        TargetError {
            class,
            message: message.to_string(),
            wait: None,
            cause: None,
        }
    }

    /// Attaches the original error, so that the caller of the restore can get it back with its type.
    #[must_use]
    pub fn caused_by(mut self, cause: impl Error + Send + Sync + 'static) -> Self {
        self.cause = Some(Box::new(cause));
        self
    }

    /// Returns the error that was [attached](TargetError::caused_by), if it has this type.
    pub fn original<E: Error + 'static>(&self) -> Option<&E> {
        self.cause.as_ref()?.downcast_ref()
    }

    /// The same, to be repeated after `wait` at the earliest.
    #[must_use]
    pub fn after(mut self, wait: Option<Duration>) -> Self {
        self.wait = wait;
        self
    }

    /// What to do about it.
    pub fn class(&self) -> Class {
        self.class
    }
}

/// A region of the target.
#[derive(Clone)]
pub struct TargetRegion {
    /// Encoded bounds.
    pub range: EncodedRange,
    /// Whatever the target needs to address the region again (id, epoch, peers).
    pub handle: Arc<dyn Any + Send + Sync>,
}

impl TargetRegion {
    /// Returns the only region of a target that is not divided.
    pub fn whole() -> Self {
        TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }
    }
}

impl fmt::Debug for TargetRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TargetRegion")
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}

/// How a target wants to see the newest version of each key.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct VersionInput {
    /// The most versions in one call of [`Target::take_versions`].
    pub max_keys: usize,
    /// Whether the target ingests the files of each partition first. Otherwise no file is written.
    pub after_files: bool,
}

/// Reads what a target shows to its clients.
#[doc(hidden)]
#[async_trait]
pub trait TargetReader: Send + Sync {
    /// Returns a timestamp that is later than every write so far.
    async fn now(&self) -> Result<Ts, TargetError>;

    /// Returns whether no pair is visible in some ranges now.
    async fn is_empty(&self, ranges: &[EncodedRange]) -> Result<bool, TargetError>;

    /// Returns the values that ascending user keys have at a time.
    async fn values(&self, keys: &[Bytes], at: Ts) -> Result<HashMap<Bytes, Bytes>, TargetError>;

    /// Returns the checksum of the pairs that are visible in some ranges.
    async fn checksum(&self, ranges: &[EncodedRange], at: Ts) -> Result<PairChecksum, TargetError>;
}

/// Takes SST files region by region.
#[async_trait]
pub trait Target: Send + Sync {
    /// Regions that cover `range` without a hole, in key order. They may reach beyond it.
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError>;

    /// Gets ready for files that begin at these encoded keys, in ascending order. Called before the first file, and again where
    /// the records turn out to be more than a file should hold. A cluster would divide its regions there, so that its stores
    /// share the work.
    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        let _ = starts;
        Ok(())
    }

    /// Ingests files that lie inside `region`, those of `default` first. Files of one column
    /// family do not overlap. The call must be repeatable: after an error of class `Retry` it
    /// comes again with the same files, which must then still exist.
    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError>;

    /// Returns whether the target takes versions, for example to write them in transactions.
    #[doc(hidden)]
    fn version_input(&self) -> Option<VersionInput> {
        None
    }

    /// Takes the newest versions of some ascending keys of `region`. The call must be repeatable.
    #[doc(hidden)]
    async fn take_versions(
        &self,
        region: &TargetRegion,
        versions: &[KeyVersion],
    ) -> Result<(), TargetError> {
        let _ = (region, versions);
        let what = "this target takes only files";
        Err(TargetError::new(Class::Permanent, what))
    }

    /// Whether [`Target::fetch`] can take the files of this snapshot. Asked once, before anything is written.
    async fn can_fetch(&self, snapshot: &Base) -> bool {
        let _ = snapshot;
        false
    }

    /// Does the part of the same [`Target::fetch`] that readers do not see, and so checks the files. Called before the first write for
    /// files that the restore has not read, so that their damage leaves the target empty.
    async fn prefetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let _ = (region, keys, snapshot, files);
        Ok(())
    }

    /// Whether the target has found that this region cannot fetch these files after all. The restore then reads them, and passes their
    /// records to [`Target::ingest`]. Asked before each [`Target::fetch`], which should fail with [`Class::Refresh`] when the answer changes.
    fn needs_upload(&self, region: &TargetRegion, files: &[&File]) -> bool {
        let _ = (region, files);
        false
    }

    /// Lets the restore confirm partitions by their changes and a checksum. The target must fetch the same objects as this process sees.
    #[doc(hidden)]
    async fn reader(&self) -> Option<&dyn TargetReader> {
        None
    }

    /// How many partitions it can fetch or verify at a time without the help of this process.
    fn parallelism(&self) -> usize {
        0
    }

    /// Takes what these files of a snapshot have of `keys`, from the storage of the snapshot. The keys lie inside `region`, and the
    /// files were checked, now or for their summary. Repeatable, like [`Target::ingest`].
    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let _ = (region, keys, snapshot, files);
        let what = "this target fetches no files";
        Err(TargetError::new(Class::Permanent, what))
    }
}

/// One local engine as a single region, or as several for those who want files cut.
pub struct EngineTarget<E> {
    engine: Arc<E>,
    spawner: Arc<dyn Spawn>,
    bounds: Vec<EncodedRange>,
}

impl<E: Engine> EngineTarget<E> {
    /// The engine as one region; `spawner` runs its ingests.
    pub fn new(engine: Arc<E>, spawner: Arc<dyn Spawn>) -> Self {
        EngineTarget {
            engine,
            spawner,
            bounds: vec![EncodedRange::ALL],
        }
    }

    /// The engine as regions that are split at `keys` (encoded, ascending).
    pub fn with_splits(engine: Arc<E>, spawner: Arc<dyn Spawn>, keys: &[Bytes]) -> Self {
        let mut bounds = Vec::with_capacity(keys.len() + 1);
        let mut start = Bytes::new();
        for key in keys {
            bounds.push(EncodedRange::new(start, key.clone()));
            start = key.clone();
        }
        bounds.push(EncodedRange::new(start, Bytes::new()));
        EngineTarget {
            bounds,
            ..EngineTarget::new(engine, spawner)
        }
    }
}

#[async_trait]
impl<E: Engine> Target for EngineTarget<E> {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        let overlapping = self.bounds.iter().filter(|b| b.intersect(range).is_some());
        let region = |range: &EncodedRange| TargetRegion {
            range: range.clone(),
            handle: Arc::new(()),
        };
        Ok(overlapping.map(region).collect())
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        let engine = Arc::clone(&self.engine);
        let files: Vec<_> = ssts.iter().map(|sst| (sst.cf, sst.path.clone())).collect();
        let ingest = move || ingest_into(engine.as_ref(), &files);
        match unblock(self.spawner.as_ref(), ingest).await {
            Ok(result) => result.map_err(|e| TargetError::new(e.class(), e)),
            Err(lost) => {
                let what = format!("ingest task: {lost}");
                Err(TargetError::new(Class::Permanent, what))
            }
        }
    }
}
