//! Lists the generations and the DDL jobs of a catalog.

use std::collections::BTreeSet;

use pitr_failure::{Code, Failure};
use pitr_rows::job::Job;
use pitr_rows::keys::MetaKey;

use super::{Catalog, DdlJob, Generation, Kind, get};
use crate::Name;
use crate::table::decoding_failure;

impl Catalog {
    /// The generations that a name includes, or all, ordered by name and then by time. Fails if there are none.
    pub fn generations(&self, name: Option<&Name>) -> Result<Vec<&Generation>, Failure> {
        let all = self.generations.all.iter();
        let found: Vec<_> = all
            .filter(|it| name.is_none_or(|name| name.includes(&it.name)))
            .collect();
        if found.is_empty() {
            return Err(self.not_found(name));
        }
        Ok(found)
    }

    /// The jobs that finished in the period, oldest first. With a name, those on anything that it has included.
    pub fn jobs(&self, name: Option<&Name>) -> Vec<&DdlJob> {
        let named = self.generations(name).unwrap_or_default();
        let tables = named.iter().filter(|it| it.kind != Kind::Database);
        let table_ids: BTreeSet<_> = tables.map(|it| it.id).collect();
        let endings = named.iter().filter_map(|it| it.ending.as_ref());
        let job_ids: BTreeSet<_> = endings
            .filter_map(|ending| Some(ending.job.as_ref()?.id))
            .collect();
        let concerns = |job: &DdlJob, name: &Name| {
            let of_job = Name {
                database: job.database.clone(),
                table: Some(job.table.clone()),
            };
            name.includes(&of_job)
                || job_ids.contains(&job.id)
                || job.table_ids.iter().any(|id| table_ids.contains(id))
        };
        let jobs = self.records.jobs.iter().map(|job| &**job);
        jobs.filter(|job| job.finished >= self.period[0])
            .filter(|job| name.is_none_or(|name| concerns(job, name)))
            .collect()
    }

    /// Reads the statements of some jobs, in their order.
    pub async fn statements(&self, jobs: &[&DdlJob]) -> Result<Vec<String>, Failure> {
        let keys = jobs
            .iter()
            .map(|job| (MetaKey::Job { id: job.id }, job.finished));
        let stored = get(self.job_data.as_deref(), keys.collect()).await?;
        let mut statements = Vec::new();
        for (job, found) in jobs.iter().zip(stored) {
            let Some(value) = found.and_then(|found| found.value) else {
                let what = format!("the record of the DDL job {} is gone", job.id);
                return Err(Failure::new(Code::Internal, what));
            };
            let job = Job::parse(&value).map_err(|error| decoding_failure(&error))?;
            statements.push(job.query);
        }
        Ok(statements)
    }

    /// Says where the list of tables comes from, if it may be incomplete.
    pub fn list_note(&self) -> Option<String> {
        Some(format!(
            "the list of tables comes from the backup {}. If that was taken with a table filter, other tables are missing",
            self.backup.as_ref()?.uri()
        ))
    }
}
