//! Restores a point in time into a scratch engine, in which each partition is checked and then removed.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::scratch::Scratch;
use pitr_catalog::summary;
use pitr_failure::{Code, Failure, advice, code_of, command};
use pitr_format::Class;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::{FetchingEngine, KnownFiles, UnchangedFiles, unsummarized};
use pitr_restore_worker::{Progress, Report};

use super::differing_keys::DifferingKeys;
use super::live_cluster::{Live, LiveCluster};
use super::partition_checks::PartitionChecks;

/// Files of regions up to about this size are ingested unchanged. TiKV splits at 384 MiB by default.
const REGION_BYTES: u64 = 512 << 20;
/// The files of a smaller region are merged instead: the scratch engine holds each file open, and syncs the disk for each.
const MIN_FETCHED_BYTES: u64 = 4 << 20;
/// That cost does not matter for a snapshot with so few regions.
const FEW_REGIONS: usize = 16;

/// One verification.
pub(super) struct ScratchRestore<'a> {
    pub state: &'a CheckedState,
    pub temp_dir: &'a Path,
    /// A cluster that must show the same data.
    pub live: Option<Live<'a>>,
    /// Receives the keys in which it does not.
    pub differing: &'a Mutex<DifferingKeys>,
    pub progress: &'a Arc<Progress>,
    /// Merges the files that the log has changed. Otherwise their changed blocks are read in addition to the files.
    pub reads_once: bool,
}

/// How an attempt failed.
enum AttemptError {
    /// The scratch engine did not take an intact file of the snapshot, for example because of its compression.
    NotFetched(Failure),
    Other(Failure),
}

impl ScratchRestore<'_> {
    /// Uses the summary of the snapshot as a restore into a cluster does, and so checks it too.
    pub async fn run(&self) -> Result<Report, Failure> {
        let mut known = self.usable_summary().await;
        let mut result = self.attempt(&known).await;
        if let Err(AttemptError::NotFetched(failure)) = &result {
            tracing::info!(
                reason = failure.one_line(),
                "the files of the snapshot are read instead"
            );
            known = summary::empty().exclusive();
            result = self.attempt(&known).await;
        }
        let (AttemptError::NotFetched(failure) | AttemptError::Other(failure)) = match result {
            Ok(report) => return Ok(report),
            Err(error) => error,
        };
        match &self.state.base {
            Some(snapshot) if failure.code == Code::TargetDiffers && known.was_used() => {
                summary::remove(snapshot).await;
                let effect = "the summary of the snapshot may be wrong, and a restore that uses it may fail its verification";
                Err(failure.effect(effect).action(advice![format!("delete {} if it still exists, and run the command again. Report the problem with the output of ", summary::path(&snapshot.folder)), command!["diagnose", Cluster]]))
            }
            _ => Err(failure),
        }
    }

    /// The entries for the files that are ingested unchanged. Those of version 1 lack the digest that is compared.
    async fn usable_summary(&self) -> KnownFiles {
        let (state, usable) = (self.state, summary::empty());
        if let Some(snapshot) = state.base.as_ref().filter(|_| !state.needs_all_records()) {
            let mut regions = if self.reads_once {
                let unchanged =
                    UnchangedFiles::take(&mut snapshot.clone(), &state.slices).unwrap_or_default();
                unsummarized(&unchanged.files, &usable)
            } else {
                unsummarized(&snapshot.files, &usable)
            };
            if regions.len() > FEW_REGIONS {
                regions.retain(|files| {
                    files.iter().map(|file| file.size).sum::<u64>() >= MIN_FETCHED_BYTES
                });
            }
            usable.adopt(&state.summary().await, &regions.concat());
        }
        usable.exclusive()
    }

    async fn attempt(&self, known: &KnownFiles) -> Result<Report, AttemptError> {
        let (state, temp_dir, uri) = (self.state, self.temp_dir, &self.state.slices.uri);
        let scratch = Scratch::open(temp_dir, state.env.random.as_ref()).map_err(|error| {
            AttemptError::Other(Failure::of_path(Code::BadTempDir, temp_dir, error))
        })?;
        let engine = RocksEngine::open(&scratch.path().join("data")).map_err(|error| {
            AttemptError::Other(Failure::of_path(Code::BadTempDir, temp_dir, error))
        })?;
        let options = || state.worker_options(temp_dir.to_owned());
        let target = FetchingEngine::new(
            Arc::new(engine.clone()),
            options(),
            scratch.path().to_owned(),
        );
        let live = self.live.map(|live| LiveCluster::new(live, state.restored));
        let checks = PartitionChecks::new(
            engine,
            state.restored,
            state.env.clone(),
            live,
            self.differing,
        );
        let writing = Writing {
            ledger: Some(&checks),
            known_files: Some(known),
            region_bytes: (!known.is_empty()).then_some(REGION_BYTES),
            ..Writing::default()
        };
        match state
            .write_to(&target, writing, options(), self.progress.clone())
            .await
        {
            Ok(outcome) => {
                checks.judge(uri).map_err(AttemptError::Other)?;
                Ok(outcome.report)
            }
            Err(failure) if failure.code == Code::TargetDiffers => {
                let effect = "a restore to this point in time would fail its verification";
                Err(AttemptError::Other(failure.effect(effect).at(uri)))
            }
            Err(failure) => {
                let failure = failure.effect("nothing was proven").at(uri);
                if target.has_failed() && failure.code == code_of(Class::Permanent) {
                    Err(AttemptError::NotFetched(failure))
                } else {
                    Err(AttemptError::Other(failure))
                }
            }
        }
    }
}
