//! The databases, tables and DDL jobs of a period, and where the rows of a table are read.
//!
//! ```text
//! source.rs       opens the keys of the catalog, from a snapshot or a backup of BR
//! records.rs      collects their versions, and the jobs
//! generations.rs  derives drops, truncations and renames, and resolves names
//! listings.rs     lists generations and jobs
//! definitions.rs  loads the definitions and counters of tables
//! partitions.rs   selects partitions, also lost ones
//! rows.rs         chooses where rows are read, and judges them
//! new_ids.rs      decides whether the log has the rows that a backup of BR lacks
//! omitted.rs      finds the tables that a filter has left out of such a backup
//! ```

mod definitions;
mod generations;
mod listings;
mod new_ids;
mod omitted;
mod partitions;
mod records;
mod rows;
mod source;

use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::plural::counted;
use pitr_notation::time;
use pitr_queries::scan::Found;
use pitr_queries::{Options, PastData};
use pitr_reader::br::TableBackup;
use pitr_rows::keys::{self, MetaKey};

use self::generations::Generations;
pub use self::generations::{Change, Ending, Generation};
use self::records::Records;
pub use self::records::{DdlJob, Kind};
use self::source::Opened;
pub use self::source::{Since, Source};
use crate::table::decoding_failure;
use crate::{Judgement, Name, Table};

/// See the module.
pub struct Catalog {
    source: Source,
    options: Options,
    period: [Ts; 2],
    skips_gap: bool,
    data: Option<Arc<PastData>>,
    job_data: Option<Arc<PastData>>,
    backup: Option<Arc<TableBackup>>,
    records: Records,
    generations: Generations,
    judgement: Judgement,
}

impl Catalog {
    /// Whether a file with rows of these tables must be private: they are decrypted, or may be accounts.
    pub(crate) fn is_confidential(&self, tables: &[Table]) -> bool {
        let is_encrypted = match &self.source {
            Source::Log(log) => pitr_buckets::storage::is_confidential(log.timeline.storage()),
            Source::Br { archive, .. } => archive.is_confidential(),
        };
        is_encrypted
            || tables
                .iter()
                .any(|table| table.database.name.lower == "mysql")
    }

    /// Reads the history of the catalog, up to the time of `source`.
    pub async fn read(source: Source, since: Since, options: &Options) -> Result<Self, Failure> {
        let opened = Box::pin(source.open(&since, options)).await?;
        let records = read_records(&opened).await?;
        let (period, data, backup) = (opened.period, opened.data, opened.backup);
        let generations = Generations::of(&records, period);

        let mut judgement = Judgement::default();
        for part in data.iter().chain(&opened.jobs) {
            judgement.merge(Judgement::of_catalog(part.plan()));
        }
        judgement.is_unproven |= opened.skips_gap;
        let warnings = &mut judgement.warnings;
        warnings.retain(|warning| !opened.warnings.contains(warning));
        warnings.extend(opened.warnings);
        if generations.without_database > 0 {
            let tables = counted(generations.without_database, "table");
            warnings.push(format!(
                "the database of {tables} is in no snapshot or backup that was read"
            ));
        }
        warnings.extend(records.flashback().map(describe_flashback));
        if !records.unreadable_jobs.is_empty() {
            let jobs = counted(records.unreadable_jobs.len(), "DDL job");
            warnings.push(format!("{jobs} cannot be decoded"));
        }
        Ok(Catalog {
            source,
            options: options.clone(),
            period,
            skips_gap: opened.skips_gap,
            data,
            job_data: opened.jobs,
            backup,
            records,
            generations,
            judgement,
        })
    }

    /// The first and the last point in time. The first may be later than was asked for, with a warning.
    pub fn period(&self) -> [Ts; 2] {
        self.period
    }

    /// Whether a gap lies between the time of [`Since::At`] and the [period](Catalog::period).
    pub fn skips_gap(&self) -> bool {
        self.skips_gap
    }

    /// What its user has to know.
    pub fn warnings(&self) -> &[String] {
        &self.judgement.warnings
    }

    fn not_found(&self, name: Option<&Name>) -> Failure {
        let subject = match name {
            Some(name) if name.table.is_some() => format!("table {name}"),
            Some(name) => format!("database {name}"),
            None => "database of TiDB".to_owned(),
        };
        let [from, to] = self.period.map(time::line);
        let what = if self.period[0] == self.period[1] {
            format!("there is no {subject} at {to}")
        } else {
            format!("there is no {subject} between {from} and {to}")
        };
        Failure::new(Code::TableNotFound, what).at(&self.source.timeline().info().uri)
    }
}

/// The newest version of each key up to its time. With a backup of BR, `None` means that it has not changed since.
async fn get(
    data: Option<&PastData>,
    keys: Vec<(MetaKey, Ts)>,
) -> Result<Vec<Option<Found>>, Failure> {
    let Some(data) = data.filter(|_| !keys.is_empty()) else {
        return Ok(vec![None; keys.len()]);
    };
    let keys = keys.into_iter().map(|(key, at)| (key.encode(), at));
    Box::pin(data.while_read(data.get_many(keys.collect()))).await
}

async fn read_records(opened: &Opened) -> Result<Records, Failure> {
    let (data, backup) = (opened.data.as_deref(), opened.backup.as_deref());
    let [_, to] = opened.period;
    let snapshot = data.and_then(|data| Some(data.plan().base.as_ref()?.ts));
    let start = backup.map(TableBackup::ts).or(snapshot).unwrap_or_default();
    let mut records = Records::new(start, backup.is_some());
    if let Some(backup) = backup {
        let reading = backup.schemas(|schema| {
            let added = records.add_schema(&schema.db, schema.table.as_deref());
            added.map_err(|error| decoding_failure(&error).at(backup.uri()))
        });
        reading.await?;
    }
    for (part, keys) in [
        (data, [tidb_keys::all_databases()]),
        (opened.jobs.as_deref(), [keys::job_history()]),
    ] {
        if let Some(part) = part {
            let visiting = part.visit_versions(&keys, [start, to], records);
            records = Box::pin(part.while_read(visiting)).await?;
        }
    }
    records.finish()
}

fn describe_flashback(job: &DdlJob) -> String {
    format!(
        "FLASHBACK CLUSTER has changed rows and definitions without logging at {}; use `--at` with an earlier time, or with one after the next snapshot",
        time::line(job.started)
    )
}

#[cfg(test)]
mod tests;
