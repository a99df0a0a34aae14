//! Lists the generations and the DDL jobs of a catalog.

use std::collections::BTreeSet;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_rows::job::Job;
use pitr_rows::keys::MetaKey;

use super::records::{Summary, Version};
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

    /// The last name of the table that had a physical id at a time.
    pub(crate) fn last_name_of(&self, physical_id: i64, at: Ts) -> Option<Name> {
        let has_id = |it: &&Version<Summary>| {
            it.contains(at) && it.value.writable_ids.contains(&physical_id)
        };
        // The id of a table without partitions is also its physical id.
        let mut own = self.records.versions(physical_id).iter();
        let mut all = self.records.tables.values().flatten();
        let id = own.find(has_id).or_else(|| all.find(has_id))?.value.id;
        let mut generations = self.generations.all.iter();
        let generation = generations.find(|it| {
            it.kind == Kind::Table && it.id == id && it.created <= Some(at) && at <= it.last
        })?;
        Some(self.generations.after_renames(generation).name.clone())
    }

    /// The last point in time before a job changed a definition. Rows are committed while it waits in the queue.
    pub fn last_time_before(&self, job: &DdlJob) -> Ts {
        let first_change = |id: &i64| {
            let is_own = |at: &Ts| {
                let maker = self
                    .records
                    .job_of(*at, |other| other.table_ids.contains(id));
                maker.is_some_and(|maker| maker.id == job.id)
            };
            let versions = self.records.versions(*id).iter();
            versions.flat_map(|it| [it.from, it.until]).find(is_own)
        };
        let first = job.table_ids.iter().filter_map(first_change).min();
        first.map_or(job.started, Ts::prev)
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
