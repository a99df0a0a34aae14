//! Decides whether the log has all rows of a physical id that a backup of BR lacks.
//!
//! That an id first appears in the log proves nothing. Its table may have been left out of the backup, been dropped before it and
//! recovered after it, or been filled by a repartitioning that ran during it. Only the job that allocated the id does.

use pitr_format::Ts;
use pitr_rows::job::JobKind;

use super::records::Records;

/// Returns whether `physical_id` had no rows at the time of `backup`.
pub(super) fn is_new(records: &Records, physical_id: i64, backup: Ts) -> bool {
    // An exchange moves an id from one table to another.
    let versions = records.tables.values().flatten();
    let first = versions
        .filter(|version| version.value.physical_ids.contains(&physical_id))
        .min_by_key(|version| version.from);
    let Some(first) = first.filter(|first| first.from > backup) else {
        return false;
    };
    let table = first.value.id;
    let Some(job) = records.job_of(first.from, |job| job.table_ids.contains(&table)) else {
        return false;
    };

    // Without the previous version, the other partitions of the table would count as new too.
    let mut versions = records.versions(table).iter();
    let is_added = versions.any(|version| version.until == first.from);
    match job.kind {
        JobKind::CREATE_TABLE | JobKind::CREATE_TABLES => true,
        JobKind::TRUNCATE_TABLE => job.table_ids.first() != Some(&table),
        JobKind::ADD_TABLE_PARTITION | JobKind::TRUNCATE_TABLE_PARTITION => is_added,
        JobKind::REORGANIZE_PARTITION
        | JobKind::ALTER_TABLE_PARTITIONING
        | JobKind::REMOVE_PARTITIONING => is_added && job.started > backup,
        _ => false,
    }
}
