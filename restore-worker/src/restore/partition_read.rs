//! Passes one partition to a visitor, and proves that all of its records were selected or accounted for.

use std::sync::Arc;

use pitr_budget::Reservation;
use tokio::sync::mpsc::UnboundedSender;

use super::ledger::RestoredPartition;
use super::load::Loaded;
use super::schedule::Schedule;
use super::{RestoreError, lost};
use crate::join::Join;
use crate::reader::{PartitionReader, PartitionVisitor};

impl Schedule<'_> {
    /// Reads a partition. Its memory then goes to `free_shares`.
    pub async fn read(
        &self,
        loaded: Loaded,
        visitor: &PartitionVisitor,
        free_shares: &UnboundedSender<Reservation>,
    ) -> Result<RestoredPartition, RestoreError> {
        let records = loaded.records;
        let mut report = loaded.report;
        let visit = Arc::clone(visitor);
        let versions = self.versions;
        let needs_sha256 = self.needs_sha256;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let work = move || {
            let join = Join::new(&records)?
                .with_versions(versions)
                .with_sha256(needs_sha256);
            let mut reader = PartitionReader::new(join, caller);
            if let Err(error) = visit(&mut reader) {
                let damage = reader.into_error();
                return Err(damage.map_or(RestoreError::Visitor(error), RestoreError::from));
            }
            let (join, record_bytes) = reader.finish()?;
            let (tally, duplicates) = join.tally();
            report.add_selected(&tally, duplicates);
            report.written = tally.records;
            report.written_bytes = record_bytes;
            report.digest_out = tally.digest;
            Ok((report, join.superseded()))
        };
        let (report, superseded) = self.options.env.unblock(work).await.map_err(lost)??;
        // The receiver is gone only when the read has failed.
        let _ = free_shares.send(loaded.memory);

        self.progress.ingested(report.written_bytes, report.written);
        report.prove(superseded).map_err(RestoreError::NotProven)?;
        Ok(RestoredPartition {
            partition: loaded.partition,
            ranges: self.target_ranges(loaded.partition),
            log_records: loaded.log_records,
            report,
            superseded,
            parts: Vec::new(),
        })
    }
}
