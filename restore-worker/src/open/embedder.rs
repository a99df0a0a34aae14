//! Opens states for embedders, who get only exact or unproven data.

use std::path::PathBuf;

use pitr_archive::plan::WorkFiles;
use pitr_archive::verdict::Grade;
use pitr_archive::{Archive, PlanError};
use pitr_format::Ts;

use super::hook::Hook;
use super::proof::open;
use super::request::{Begin, Request, Time};
use crate::sst::Tables;
use crate::state::State;

impl State {
    /// Opens the state after all commits up to and including `time`. Unencrypted temporary files are created below `temp_dir`.
    pub async fn at(
        archive: &Archive,
        time: Ts,
        temp_dir: impl Into<PathBuf>,
    ) -> Result<Self, PlanError> {
        Self::with_tables(archive, Some(time), Tables::portable(), temp_dir.into()).await
    }

    /// Like [`State::at`], for the latest time that the archive had when it was opened. If only its last few flushes are unproven,
    /// that is the time before them.
    pub async fn latest(
        archive: &Archive,
        temp_dir: impl Into<PathBuf>,
    ) -> Result<Self, PlanError> {
        Self::with_tables(archive, None, Tables::portable(), temp_dir.into()).await
    }

    /// Like [`State::at`], or [`State::latest`] without a `time`, for snapshots whose files only `tables` can read.
    pub async fn with_tables(
        archive: &Archive,
        time: Option<Ts>,
        tables: Tables,
        temp_dir: PathBuf,
    ) -> Result<Self, PlanError> {
        let request = Request {
            time: time.map_or(Time::Latest, Time::At),
            keys: None,
            begin: Begin::Newest,
            tolerance: Grade::Unproven,
        };
        let hook = Embedder { tables, temp_dir };
        let opened = open(archive, &request, &hook).await;
        let state = opened.map_err(|error| error.into_plan_error(archive))?;
        let uri = &archive.info.uri;
        if let Some(end) = state.start.unproven_end {
            tracing::warn!(archive = uri, proven = %state.time(), %end, "the unproven end of the log is left out");
        }
        if let Some(gap) = state.verdict().gaps().next() {
            tracing::warn!(archive = uri, %gap, "the state may be incomplete");
        }
        Ok(state)
    }
}

struct Embedder {
    tables: Tables,
    temp_dir: PathBuf,
}

impl Hook for Embedder {
    fn tables(&self) -> Tables {
        self.tables.clone()
    }

    fn work_files(&self) -> WorkFiles<'_> {
        WorkFiles {
            temp_dir: Some(&self.temp_dir),
            proof_cache: None,
        }
    }
}
