//! A local engine that ingests the files of a snapshot unchanged, as a store does.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::File;

use super::base_files::{cf_of, download};
use crate::base::Base;
use crate::engine::Engine;
use crate::restore::error::{RestoreError, lost};
use crate::restore::options::RestoreOptions;
use crate::sst::SstFile;
use crate::target::{EngineTarget, Target, TargetError, TargetRegion};

/// It takes only whole files, so the restore must use [`KnownFiles::exclusive`](crate::restore::known_files::KnownFiles::exclusive).
pub struct FetchingEngine<E> {
    engine: Arc<E>,
    target: EngineTarget<E>,
    options: RestoreOptions,
    dir: PathBuf,
    has_failed: AtomicBool,
}

impl<E: Engine> FetchingEngine<E> {
    /// Files are downloaded to `dir`, which should be on the file system of the engine.
    pub fn new(engine: Arc<E>, options: RestoreOptions, dir: PathBuf) -> Self {
        FetchingEngine {
            target: EngineTarget::new(engine.clone(), options.env.spawner.clone()),
            engine,
            options,
            dir,
            has_failed: AtomicBool::new(false),
        }
    }

    /// Whether a file could not be fetched. It may be damaged, or in a format that only the engine cannot read.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    async fn fetch_file(&self, snapshot: &Base, file: &File) -> Result<(), RestoreError> {
        let cf = cf_of(file, &snapshot.path_of(file))?;
        let path = download(snapshot, file, &self.dir, &self.options).await?;
        let engine = self.engine.clone();
        let ingest = move || engine.ingest(cf.into(), &[path]);
        let ingested = self.options.env.unblock(ingest).await.map_err(lost)?;
        Ok(ingested.map_err(|error| TargetError::new(error.class(), error))?)
    }
}

#[async_trait]
impl<E: Engine> Target for FetchingEngine<E> {
    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.target.regions(range).await
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.target.ingest(region, ssts).await
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        true
    }

    async fn fetch(
        &self,
        _: &TargetRegion,
        _: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        for file in files {
            if let Err(error) = self.fetch_file(snapshot, file).await {
                self.has_failed.store(true, Relaxed);
                return Err(TargetError::new(Class::Permanent, error));
            }
        }
        Ok(())
    }
}
