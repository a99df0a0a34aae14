//! What the counters of the stores say of range deletes and ingested files. No I/O.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_format::catalog::{UnloggedChange, UnloggedKind};
use serde::{Deserialize, Serialize};

use crate::own_log::{PROCESS_START, sum_of};

/// Begins the key under which the coordinator stores the [`Readings`] whose changes are recorded in an archive.
pub const COUNTERS: &str = "/tikv-pitr/v1/store-counters/";

/// Every replica counts the Raft commands that it applies.
const APPLIED: &str = "tikv_raftstore_write_cmd_total";
const REQUESTS: &str = "tikv_grpc_msg_duration_seconds_count";
const RAW_WRITES: [&str; 5] = [
    "\"raw_put\"",
    "\"raw_batch_put\"",
    "\"raw_delete\"",
    "\"raw_batch_delete\"",
    "\"raw_compare_and_swap\"",
];

/// What a store has counted since its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    started: u64,
    deletes: u64,
    destroys: u64,
    ingests: u64,
    /// When the version of the schema of TiDB was committed.
    schema: u64,
    /// The range deletes that its replicas have applied; `None` if the store does not show them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    applied_deletes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    raw_writes: Option<u64>,
    /// Whether the counts begin after the time of their reading, which stands still while stores cannot be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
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
            deletes: sum_of(&page, REQUESTS, "\"kv_delete_range\""),
            // Unlike the count of the requests, this one is never late.
            destroys: sum_of(
                &page,
                "tikv_gcworker_gc_task_duration_vec_count",
                "\"unsafe_destroy_range\"",
            ),
            ingests: sum_of(&page, "tikv_import_ingest_count_count", ""),
            schema: 0,
            applied_deletes: page
                .contains(APPLIED)
                .then(|| sum_of(&page, APPLIED, "\"delete_range\"")),
            raw_writes: Some(
                RAW_WRITES
                    .iter()
                    .map(|kind| sum_of(&page, REQUESTS, kind))
                    .sum(),
            ),
            is_partial: false,
        }
    }

    /// Returns the number of all requests in the metrics of a store; `None` unless it is a TiKV, whose threads buffer their counts.
    pub fn buffered_requests(page: &[u8]) -> Option<u64> {
        let page = String::from_utf8_lossy(page);
        page.contains(APPLIED).then(|| sum_of(&page, REQUESTS, ""))
    }

    /// Returns whether the counts alone rule out a change after `time`: the process is older, and has never seen one.
    pub fn are_clean_since(&self, time: Ts, has_tidb: bool) -> bool {
        self.started.saturating_mul(1000) <= time.physical_ms()
            && self.applied_deletes.unwrap_or_default() == 0
            && self.since(Counts::default(), has_tidb).next().is_none()
    }

    /// Returns whether a client has written RawKV data since `before`.
    pub fn has_raw_writes_since(&self, before: &Counts) -> bool {
        if self.has_restarted_since(before) {
            return self.raw_writes > Some(0);
        }
        before.raw_writes.is_some() && self.raw_writes > before.raw_writes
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

/// The range delete that a replica has applied between two readings. It reveals a request to a store whose own count is lost. A replica
/// may show a part of its count long after the request, and applies old commands again after a restart, so this is no use otherwise.
pub fn applied_delete(before: &Readings, after: &Readings, now: Ts) -> Option<UnloggedChange> {
    let risen = after.iter().filter_map(|(store, (_, counts))| {
        let (at, known) = before.get(store)?;
        let has_risen = counts.applied_deletes? > known.applied_deletes?;
        (has_risen && !counts.has_restarted_since(known)).then_some(*at)
    });
    Some(UnloggedChange {
        kind: UnloggedKind::RangeDelete,
        from: Ts::new(risen.min()?),
        to: now,
    })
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
    fn a_replica_reveals_a_range_delete_unless_it_has_restarted() {
        let reading = |started: u64, applied: u64| {
            let page = format!(
                "process_start_time_seconds {started}\n{APPLIED}{{type=\"delete\"}} 50\n{APPLIED}{{type=\"delete_range\"}} {applied}\n"
            );
            Readings::from([(1, (10, Counts::read(page.as_bytes())))])
        };
        let found =
            |before: &Readings, after| applied_delete(before, &after, Ts::new(20)).is_some();
        assert!(found(&reading(1, 3), reading(1, 4)));
        assert!(!found(&reading(1, 3), reading(1, 3)));
        assert!(!found(&reading(1, 3), reading(2, 6)));

        let released =
            r#"{"1":[10,{"started":1,"deletes":0,"destroys":0,"ingests":0,"schema":0}]}"#;
        assert!(!found(
            &serde_json::from_str(released).unwrap(),
            reading(1, 3)
        ));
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
