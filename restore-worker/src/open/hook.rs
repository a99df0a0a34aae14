//! Lets the caller of [`open`](crate::open::open) add facts and caches. No method decides what can be read.

use async_trait::async_trait;
use pitr_archive::inventory::{Inventory, Query};
use pitr_archive::plan::{JudgedPlan, WorkFiles};
use pitr_archive::snapshots::head::Head;
use pitr_archive::states::{self, State as LongTermState};
use pitr_archive::verdict::Facts;
use pitr_archive::{Archive, ArchiveError};

use super::error::OpenError;
use super::request::Time;
use super::start::Start;
use crate::base::Base;
use crate::sst::Tables;

/// The surroundings in which a state is opened.
#[async_trait]
pub trait Hook: Sync {
    /// Returns the reader of the files of snapshots.
    fn tables(&self) -> Tables;

    /// Returns the local files that a plan may use.
    fn work_files(&self) -> WorkFiles<'_>;

    /// Loads the facts of the archive.
    async fn inventory(&self, archive: &Archive, query: Query) -> Result<Inventory, ArchiveError> {
        Inventory::load(archive, &query).await
    }

    /// Returns the long-term state of a time.
    async fn long_term_state(
        &self,
        archive: &Archive,
        time: Time,
    ) -> Result<Option<LongTermState>, OpenError> {
        let index: states::Entries = states::read(archive.storage().as_ref()).await?;
        Ok(time.find_state(archive, &index.states))
    }

    /// Reads the head of a snapshot that the request has given.
    async fn head_of(&self, base: &Base) -> Result<Option<Head>, OpenError> {
        let head = Head::read(&base.storage, &base.folder).await;
        head.map_err(OpenError::Head)
    }

    /// Adds facts that the archive does not record, before the log is judged.
    fn add_facts(&self, _facts: &mut Facts) {}

    /// Returns a plan that takes less time than reading all metadata of the log. It is requested only for the first snapshot.
    async fn quick_plan(&self, _start: &Start) -> Result<Option<JudgedPlan>, OpenError> {
        Ok(None)
    }

    /// Sees each failed attempt to prove a log, also if another snapshot then succeeds. Returns the error to report for it.
    async fn review(&self, error: OpenError) -> OpenError {
        error
    }
}
