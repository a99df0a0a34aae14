//! A target that takes a snapshot by itself gets only what the log adds, with the deletions that hide a part of the snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pitr_archive::merge::{FLOOR, SortOptions, Sorter, Tag};
use pitr_budget::MemoryBudget;
use pitr_env::SystemRandom;
use pitr_format::key::DATA_PREFIX;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_restore_worker::cut::{CutOptions, Cutter};
use pitr_restore_worker::digest::scan_digest;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineOp};
use pitr_restore_worker::join::{Join, SortedRecords, Versions};
use pitr_restore_worker::regions::RegionTable;
use pitr_restore_worker::target::TargetRegion;
use proptest::prelude::*;

use super::memory_engine::MemoryEngine;

/// The moment of the snapshot.
const SNAPSHOT: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Deed {
    Short,
    Long,
    Delete,
}

/// What was committed, by key and ts.
type History = BTreeMap<Vec<u8>, BTreeMap<u64, Deed>>;

fn history() -> impl Strategy<Value = History> {
    let key = prop::collection::vec(prop::sample::select(b"abc".to_vec()), 1..3);
    let deed = prop::sample::select(vec![Deed::Short, Deed::Long, Deed::Delete]);
    let versions = prop::collection::btree_map((1u64..50).prop_map(|ts| 2 * ts), deed, 1..5);
    prop::collection::btree_map(key, versions, 1..10)
}

fn value(ts: u64) -> Bytes {
    Bytes::from(format!("committed at {ts}"))
}

/// The records of a commit: column family, versioned key, value.
fn records(key: &[u8], ts: u64, deed: Deed) -> Vec<(EngineCf, Vec<u8>, Bytes)> {
    let at = |ts| {
        let key = EncodedKey::encode(key).at(Ts::new(ts));
        key.as_bytes().to_vec()
    };
    let start = Ts::new(ts - 1);
    let write = match deed {
        Deed::Short => WriteRecord::put(start, Some(value(ts))),
        Deed::Long => WriteRecord::put(start, None),
        Deed::Delete => WriteRecord::delete(start),
    };
    let mut records = vec![(EngineCf::Write, at(ts), write.to_bytes())];
    if deed == Deed::Long {
        records.push((EngineCf::Default, at(ts - 1), value(ts)));
    }
    records
}

fn visible(history: &History, at: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let newest = |versions: &BTreeMap<u64, Deed>| {
        let (ts, deed) = versions.range(..=at).next_back()?;
        (*deed != Deed::Delete).then(|| value(*ts).to_vec())
    };
    let keys = history.iter();
    keys.filter_map(|(key, versions)| Some((key.clone(), newest(versions)?)))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn readers_see_what_was_committed_whatever_the_log_did_to_keys_of_the_snapshot(
        history in history(),
        newest_only in any::<bool>(),
        batch_bytes in 1u64..400,
    ) {
        let (dir, engine) = (tempfile::tempdir().unwrap(), MemoryEngine::default());
        let budget = MemoryBudget::new(64 << 20);
        let sorter = |name| {
            let memory = budget.try_reserve(FLOOR).unwrap();
            Sorter::new(dir.path(), name, SortOptions::default(), memory)
        };
        let (mut default, mut write) = (sorter("default"), sorter("write"));
        for (key, versions) in &history {
            let snapshot = versions.range(..=SNAPSHOT).next_back();
            let snapshot = snapshot.filter(|(_, deed)| **deed != Deed::Delete);
            let log = versions.range(SNAPSHOT + 1..);
            for (ts, deed) in snapshot.into_iter().chain(log) {
                for (cf, key, value) in records(key, *ts, *deed) {
                    let sorter = if cf == EngineCf::Write { &mut write } else { &mut default };
                    sorter.push(&key, Tag::Value, &value).unwrap();
                    if *ts <= SNAPSHOT {
                        // What the target has taken by itself.
                        let key = [&[DATA_PREFIX][..], &key].concat();
                        engine.write(&[EngineOp::Put { cf, key, value: value.to_vec() }]).unwrap();
                    }
                }
            }
        }
        let sorted = SortedRecords {
            default: default.finish().unwrap(),
            write: write.finish().unwrap(),
        };
        let options = CutOptions {
            factory: Arc::new(engine.clone()),
            random: Arc::new(SystemRandom),
            dir: dir.path().to_owned(),
            sst_bytes: 1 << 20,
            batch_bytes,
        };
        let mut regions = RegionTable::default();
        let whole = TargetRegion { range: EncodedRange::ALL, handle: Arc::new(()) };
        regions.replace(&EncodedRange::ALL, vec![whole]).unwrap();
        let versions = if newest_only { Versions::Newest } else { Versions::All };
        let join = Join::new(&sorted).unwrap();
        let join = join.with_versions(versions).with_fetched(Ts::new(SNAPSHOT));
        let mut cutter = Cutter { join, options };
        let before = engine.records().len();
        let mut written = 0;
        while let Some(batch) = cutter.next_batch(&regions).unwrap() {
            for file in batch.ssts {
                written += file.entries;
                engine.ingest(file.cf.into(), &[file.path]).unwrap();
            }
        }

        let end = 1_000;
        let seen: BTreeMap<_, _> = engine.visible(end).into_iter().collect();
        assert_eq!(seen, visible(&history, end));
        let (tally, _) = cutter.join.tally();
        assert_eq!(tally.expected_scan, scan_digest(&engine, Ts::new(end)).unwrap());
        assert_eq!(written + cutter.join.fetched().records, tally.records);
        assert_eq!(engine.records().len(), before + written as usize, "nothing is written twice");
        if versions == Versions::All {
            for at in SNAPSHOT..100 {
                let seen: BTreeMap<_, _> = engine.visible(at).into_iter().collect();
                assert_eq!(seen, visible(&history, at), "at {at}");
            }
        }
    }
}
