//! What the counters of the stores say of range deletes and ingested files. No I/O.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use serde::{Deserialize, Serialize};

use crate::own_log::{PROCESS_START, sum_of};

/// Begins the key under which the coordinator stores the [`Readings`] whose changes are recorded in an archive.
pub const COUNTERS: &str = "/tikv-pitr/v1/store-counters/";

/// What a store has counted since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    started: u64,
    deletes: u64,
    destroys: u64,
    ingests: u64,
    /// When the version of the schema of TiDB was committed.
    schema: u64,
}

/// By store: a time before its counts were read, and these.
pub type Readings = BTreeMap<u64, (u64, Counts)>;

impl Counts {
    /// The version of the schema of TiDB, as if a store had counted it.
    pub fn of_schema(changed_at: Ts) -> Self {
        Counts {
            schema: changed_at.get(),
            ..Counts::default()
        }
    }

    /// Reads the metrics of a store.
    pub fn read(page: &[u8]) -> Self {
        let page = String::from_utf8_lossy(page);
        Counts {
            started: sum_of(&page, PROCESS_START, ""),
            deletes: sum_of(
                &page,
                "tikv_grpc_msg_duration_seconds_count",
                "\"kv_delete_range\"",
            ),
            // Unlike the count of the requests, this one is never late.
            destroys: sum_of(
                &page,
                "tikv_gcworker_gc_task_duration_vec_count",
                "\"unsafe_destroy_range\"",
            ),
            ingests: sum_of(&page, "tikv_import_ingest_count_count", ""),
            schema: 0,
        }
    }

    /// Returns whether the counts belong to a later process of the store.
    pub fn has_restarted_since(&self, before: &Counts) -> bool {
        self.started != before.started
    }

    /// What has happened since `before`. TiDB's garbage collection destroys the ranges of dropped tables, which nobody reads any more.
    fn since(self, before: Counts, has_tidb: bool) -> impl Iterator<Item = UnloggedKind> {
        let before = if before.started == self.started {
            before
        } else {
            Counts::default()
        };
        let has_deleted =
            self.deletes > before.deletes || (self.destroys > before.destroys && !has_tidb);
        let kinds = [
            has_deleted.then_some(UnloggedKind::RangeDelete),
            (self.ingests > before.ingests).then_some(UnloggedKind::Ingest),
            (self.schema > before.schema).then_some(UnloggedKind::SchemaChange),
        ];
        kinds.into_iter().flatten()
    }
}

/// One change of each kind that a store has counted between two readings.
pub fn changes(
    before: &Readings,
    after: &Readings,
    now: Ts,
    has_tidb: bool,
) -> Vec<UnloggedChange> {
    let mut earliest = BTreeMap::new();
    for (store, (_, counts)) in after {
        let Some((at, known)) = before.get(store) else {
            continue;
        };
        for kind in counts.since(*known, has_tidb) {
            let from = earliest.entry(kind).or_insert(*at);
            *from = (*at).min(*from);
        }
    }
    let change = |(kind, from)| UnloggedChange {
        kind,
        from: Ts::new(from),
        to: now,
    };
    earliest.into_iter().map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::UnloggedKind::{Ingest, RangeDelete};
    use super::*;

    fn page(started: u64, [deletes, destroys, ingests]: [u64; 3]) -> Counts {
        let requests = "tikv_grpc_msg_duration_seconds_count";
        let text = format!(
            "process_start_time_seconds {started}\n{requests}{{priority=\"unknown\",type=\"kv_delete_range\"}} {deletes}\n\
             {requests}{{priority=\"unknown\",type=\"kv_get\"}} {started}\n\
             tikv_gcworker_gc_task_duration_vec_count{{task=\"unsafe_destroy_range\"}} {destroys}\ntikv_import_ingest_count_count {ingests}\n"
        );
        Counts::read(text.as_bytes())
    }

    #[test]
    fn a_counter_that_rises_is_a_change_and_a_restart_is_none() {
        let before = page(1, [3, 3, 3]);
        for (after, has_tidb, expected) in [
            (page(1, [3, 3, 3]), false, &[][..]),
            (page(2, [0, 0, 0]), false, &[]),
            (page(2, [1, 0, 0]), false, &[RangeDelete]),
            (page(1, [3, 4, 4]), false, &[RangeDelete, Ingest]),
            (page(1, [3, 4, 3]), true, &[]),
            (page(1, [4, 3, 3]), true, &[RangeDelete]),
        ] {
            assert_eq!(
                Vec::from_iter(after.since(before, has_tidb)),
                expected,
                "{after:?}"
            );
        }
    }

    #[test]
    fn a_change_may_be_as_old_as_the_last_reading_of_its_store() {
        let (idle, deleted) = (page(1, [0, 0, 0]), page(1, [1, 0, 0]));
        let before = Readings::from([(1, (10, idle)), (2, (20, idle)), (3, (5, idle))]);
        let after = Readings::from([(1, (30, deleted)), (2, (30, deleted)), (4, (30, deleted))]);
        let change = UnloggedChange {
            kind: RangeDelete,
            from: Ts::new(10),
            to: Ts::new(31),
        };
        assert_eq!(changes(&before, &after, Ts::new(31), false), [change]);
    }
}
