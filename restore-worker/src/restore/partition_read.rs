//! Passes one partition to a visitor, and proves that all of its records were selected or accounted for.

use std::sync::Arc;

use pitr_budget::Reservation;
use tokio::sync::mpsc::UnboundedSender;

use super::context::Context;
use super::ledger::RestoredPartition;
use super::load::Loaded;
use crate::join::{Join, SortedRecords, Tally};
use crate::reader::{PartitionReader, PartitionVisitor};
use crate::restore::error::{RestoreError, lost};
use crate::restore::report::Report;

/// The counts and digests of the records that a visitor was offered.
pub(super) struct Visited {
    tally: Tally,
    duplicates: u64,
    record_bytes: u64,
    /// Records that were left out because of newer versions.
    pub superseded: u64,
}

impl Visited {
    /// Counts the records as selected and as delivered.
    pub fn add_to(&self, report: &mut Report) {
        report.add_selected(&self.tally, self.duplicates);
        report.written = self.tally.records;
        report.written_bytes = self.record_bytes;
        report.digest_out = self.tally.digest;
    }
}

impl Context<'_> {
    /// Reads a partition. Its memory then goes to `free_shares`.
    pub async fn read(
        &self,
        loaded: Loaded,
        visitor: &PartitionVisitor,
        free_shares: &UnboundedSender<Reservation>,
    ) -> Result<RestoredPartition, RestoreError> {
        self.progress.check_guard()?;
        let records = Arc::new(loaded.records);
        let visited = self.visit(records, Arc::clone(visitor)).await?;
        // Without a receiver, the memory returns to the budget.
        let _ = free_shares.send(loaded.memory);

        let mut report = loaded.report;
        visited.add_to(&mut report);
        self.progress.ingested(report.written_bytes, report.written);
        let superseded = visited.superseded;
        report.prove(superseded).map_err(RestoreError::NotProven)?;
        Ok(RestoredPartition {
            partition: loaded.partition,
            ranges: self.target_ranges(loaded.partition),
            log_records: loaded.log_records,
            report,
            superseded,
            parts: Vec::new(),
            is_confirmed: false,
        })
    }

    /// Calls a visitor on a blocking thread, and then checks the records that it has not read.
    pub async fn visit(
        &self,
        records: Arc<SortedRecords>,
        visitor: PartitionVisitor,
    ) -> Result<Visited, RestoreError> {
        let versions = self.versions;
        let needs_sha256 = self.needs_sha256;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let work = move || {
            let join = Join::new(&records)?
                .with_versions(versions)
                .with_sha256(needs_sha256);
            let mut reader = PartitionReader::new(join, caller);
            if let Err(error) = visitor(&mut reader) {
                let damage = reader.into_error();
                return Err(damage.map_or(RestoreError::Visitor(error), RestoreError::from));
            }
            let (join, record_bytes) = reader.finish()?;
            let (tally, duplicates) = join.tally();
            Ok(Visited {
                tally,
                duplicates,
                record_bytes,
                superseded: join.superseded(),
            })
        };
        self.options.env.unblock(work).await.map_err(lost)?
    }
}
