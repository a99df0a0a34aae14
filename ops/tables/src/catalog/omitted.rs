//! Finds the tables that a filter has left out of a backup of BR, which does not record its filter. The log shows only those whose
//! record or counter has changed since.

use std::collections::BTreeSet;

use pitr_format::Ts;
use pitr_rows::job::JobKind;

use super::records::Records;

/// The jobs that can write the first record of an id.
const INTRODUCING: [JobKind; 11] = [
    JobKind::CREATE_TABLE,
    JobKind::CREATE_TABLES,
    JobKind::CREATE_VIEW,
    JobKind::CREATE_SEQUENCE,
    JobKind::TRUNCATE_TABLE,
    JobKind::RECOVER_TABLE,
    JobKind::RECOVER_DATABASE,
    JobKind::EXCHANGE_TABLE_PARTITION,
    JobKind::REORGANIZE_PARTITION,
    JobKind::ALTER_TABLE_PARTITIONING,
    JobKind::REMOVE_PARTITIONING,
];

/// Returns the ids of the tables that a database had at a time, and of which no definition is known then.
pub(super) fn tables(records: &Records, database: i64, at: Ts) -> BTreeSet<i64> {
    let deletions_of = |id: i64| {
        let all = (id, i64::MIN, Ts::ZERO)..=(id, i64::MAX, Ts::MAX);
        records.deletions.range(all)
    };

    // DROP DATABASE, TRUNCATE and a move to another database delete a record without writing it first.
    let deleted = records.deletions.iter().filter(|(id, of, time)| {
        let mut versions = records.versions(*id).iter();
        *of == database && *time > at && !versions.any(|version| version.from < *time)
    });
    let counted = records.counted.iter().filter(|(id, of)| {
        *of == database && records.versions(*id).is_empty() && deletions_of(*id).next().is_none()
    });
    let firsts = records
        .tables
        .values()
        .filter_map(|versions| versions.first());
    let altered = firsts.filter(|first| {
        let id = first.value.id;
        first.database == database
            && first.from > at
            && !deletions_of(id).any(|(.., time)| *time <= first.from)
            && (records.job_of(first.from, |job| job.table_ids.contains(&id)))
                .is_some_and(|job| !INTRODUCING.contains(&job.kind))
    });

    let mut ids: BTreeSet<_> = deleted.map(|(id, ..)| *id).collect();
    ids.extend(counted.map(|(id, _)| *id));
    ids.extend(altered.map(|first| first.value.id));
    ids
}
