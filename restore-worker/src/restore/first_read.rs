//! Reads files of a snapshot that have no summary yet, and that the target fetches by itself.
//!
//! One pass checks and summarizes each file, and selects the old versions of the keys that the log has changed. The other records are
//! not sorted, so the restore continues exactly as if the summary had been stored.

use std::path::Path;

use super::changed_keys::ChangedKeys;
use super::file_groups::FileGroup;
use super::known_files::Content;
use super::load::Loader;
use super::summarize::has_one_write_file;
use crate::restore::error::RestoreError;
use crate::restore::known_files::TableSummary;
use crate::restore::selection::{FirstRead, Selection};

impl Loader<'_> {
    /// Reads the log and the files. Returns how many records the log had, and the content of each group; `None` if a group has unusual
    /// records, which have to be sorted.
    pub(super) async fn read_and_summarize(
        &self,
        partition: usize,
        groups: &[FileGroup<'_>],
        mut selection: Selection,
        dir: &Path,
    ) -> Result<Option<(Selection, u64, Vec<Content>)>, RestoreError> {
        let is_plain = groups.iter().all(|group| has_one_write_file(group.files()));
        let Some(base) = self.inputs.base.filter(|_| is_plain) else {
            return Ok(None);
        };
        selection.changed = Some(ChangedKeys::default());
        selection = self.read_log(partition, selection).await?;
        let log_records = selection.report.read;
        selection.first_read = selection.changed.take().map(|changed| FirstRead {
            changed: changed.hashes,
            ts: base.ts,
            tables: Vec::new(),
        });
        let files: Vec<_> = groups.iter().flat_map(FileGroup::files).collect();
        selection = self.add_files(selection, base, &files, dir).await?;
        let finished = selection.first_read.take();
        let mut tables = finished.into_iter().flat_map(|read| read.tables);
        let content_of = |group: &FileGroup<'_>| {
            let own: Vec<_> = tables.by_ref().take(group.files().count()).collect();
            TableSummary::join(&own)
        };
        let contents: Option<Vec<_>> = groups.iter().map(content_of).collect();
        Ok(contents.map(|contents| (selection, log_records, contents)))
    }
}
