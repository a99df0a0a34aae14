//! Chooses where the rows of tables are read, and judges whether they are exact.

use std::collections::BTreeSet;

use pitr_catalog::When;
use pitr_failure::{Code, Exit, Failure, advice};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_reader::br::{self, TableBackup};
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource};

use super::records::Records;
use super::{Catalog, Source, describe_flashback, new_ids, read_records, source};
use crate::{Judgement, Table};

impl Catalog {
    /// The rows of some tables up to the end of `period`, from a snapshot at or before its start. `None` if they cannot have rows. Fails
    /// if a backup of BR lacks some of them.
    pub async fn rows(
        &self,
        tables: &[Table],
        period: [Ts; 2],
    ) -> Result<Option<LogSource>, Failure> {
        let mut ranges: Vec<_> = tables.iter().flat_map(Table::ranges).collect();
        ranges.sort();
        ranges.dedup();
        if ranges.is_empty() {
            return Ok(None);
        }

        let [from, to] = period;
        let (mut log, base) = match &self.source {
            Source::Log(log) => (source::narrowed(log, ranges, period).await?, None),
            Source::Br { archive, .. } => {
                let (_, backup) = archive.resolve(&When::at(from)).await?;
                let new_ids = self.new_ids(tables, &backup).await?;
                let log = archive.rows(&backup, to, ranges, new_ids);
                (source::without_volumes(log), Some(backup.ts()))
            }
        };
        if let Some(doubt) = self.unlogged_by_job(tables, &log, base, to).await? {
            log.policy.snapshot_doubt = Some(doubt);
        }
        if let Some(job) = self.records.flashback().filter(|job| job.started < to) {
            log.policy.snapshot_doubt = Some(describe_flashback(job));
        }
        Ok(Some(log))
    }

    /// The changes of all tables in a period, without the rows before it, and their keys.
    pub(crate) fn all_changes(&self, [from, to]: [Ts; 2]) -> (LogSource, Vec<RawRange>) {
        let (timeline, tables) = (self.source.timeline(), tidb_keys::all_tables());
        let logged = timeline.info().logged_ranges();
        let keys = logged.map_or(vec![tables.clone()], |logged| {
            ranges::within(&logged, &tables)
        });
        let mut log = LogSource::at(timeline.clone(), When::at(to));
        log.keys = KeySelection::Ranges(keys.clone());
        log.policy.begin = Begin::After(from);
        (log.policy.accept_gaps, log.policy.accept_doubts) = match &self.source {
            Source::Log(source) => (source.policy.accept_gaps, source.policy.accept_doubts),
            Source::Br { archive, .. } => (archive.accept_gaps, archive.accept_doubts),
        };
        (source::without_volumes(log), keys)
    }

    /// The physical ids of the tables that the backup does not have.
    async fn new_ids(
        &self,
        tables: &[Table],
        backup: &TableBackup,
    ) -> Result<BTreeSet<i64>, Failure> {
        let (backed_up, mut ids) = (backup.physical_ids().await?, BTreeSet::new());
        let mut later = None;
        for table in tables {
            for id in table.info.physical_ids() {
                if backed_up.contains(&id) {
                    continue;
                }
                let mut is_new = new_ids::is_new(&self.records, id, backup.ts());
                if !is_new {
                    // A job publishes an id before it ends, and only its end is recorded.
                    let records = match &mut later {
                        Some(records) => records,
                        unread => {
                            let read = self.records_until_latest(backup).await;
                            unread.insert(read.map_err(|cause| unknown_origin(table, id, cause))?)
                        }
                    };
                    is_new = new_ids::is_new(records, id, backup.ts());
                }
                if !is_new {
                    let what = format!(
                        "the backup does not contain {} (physical id {id}), and no DDL job that ended after the backup has created it",
                        table.name()
                    );
                    return Err(Failure::new(Code::RowsNotInBackup, what).at(backup.uri()));
                }
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    /// The records from a backup to the end of the log.
    async fn records_until_latest(&self, backup: &TableBackup) -> Result<Records, Failure> {
        let opening = self.source.open_until_latest(backup.ts(), &self.options);
        let opened = Box::pin(opening).await?;
        read_records(&opened).await
    }

    /// Describes a job in the part of the log that is read, whose changes of these tables may not be in it.
    async fn unlogged_by_job(
        &self,
        tables: &[Table],
        log: &LogSource,
        base: Option<Ts>,
        to: Ts,
    ) -> Result<Option<String>, Failure> {
        let definitions: Vec<_> = tables
            .iter()
            .map(|table| (table.database.id, &*table.info))
            .collect();
        let doubts = self.records.doubts(&definitions, to);
        let rewritten_after = |start: Ts| {
            tables.iter().find(|table| {
                let mut versions = self.records.versions(table.info.id).iter();
                versions.any(|it| it.value.is_rewritten && it.until > start && it.from <= to)
            })
        };
        // The rest takes requests.
        if doubts.is_empty() && rewritten_after(Ts::ZERO).is_none() {
            return Ok(None);
        }
        let start = match base {
            Some(start) => start,
            None => {
                let choosing = log.choose();
                choosing.await?.base.map_or(Ts::ZERO, |base| base.ts)
            }
        };
        if start >= to {
            return Ok(None);
        }
        if let Some((_, doubt)) = doubts.into_iter().find(|(finished, _)| *finished > start) {
            return Ok(Some(doubt));
        }
        if let Some(table) = rewritten_after(start)
            && br::has_older_writer(log.timeline.archive(), start).await?
        {
            return Ok(Some(format!(
                "sidecars before 0.2.1 did not log the rows that a column change of {} rewrote",
                table.name()
            )));
        }
        Ok(None)
    }

    /// Judges the rows that were opened from [`Catalog::rows`], together with this catalog. Omits the [warnings](Catalog::warnings) of
    /// the catalog.
    pub fn judge(&self, rows: Option<&CheckedState>) -> Judgement {
        let judged = rows.map(|rows| Judgement::of_rows(rows, &self.records.index_builds()));
        let mut judgement = judged.unwrap_or_default();
        judgement.merge(self.judgement.clone());
        judgement
            .warnings
            .retain(|warning| !self.warnings().contains(warning));
        judgement
    }
}

/// Explains why the log was read beyond the requested time, which has failed with `cause`.
fn unknown_origin(table: &Table, physical_id: i64, cause: Failure) -> Failure {
    if cause.exit() == Exit::TryAgain {
        return cause;
    }
    let what = format!(
        "the backup does not contain {} (physical id {physical_id}), and the log cannot be searched for the DDL job that created it: {}",
        table.name(),
        cause.what
    );
    // The log ends before the newest backup. The user did not specify that time, so the advice of the cause does not apply.
    if cause.code == Code::OutsideWindow {
        return Failure::new(Code::RowsNotInBackup, what).at(cause.place);
    }
    let action = advice![
        "if a DDL job was running on the table, specify a time just after its end. Otherwise specify a full backup that contains the table with `--snapshot URL`, or fix the cause: ",
        &cause.action
    ];
    Failure::new(cause.code, what)
        .at(cause.place)
        .effect("no rows were read")
        .action(action)
}
