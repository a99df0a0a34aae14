//! What the storage of a log needs that is flushed every ten seconds: three stores, a gigabyte of rows, a tenth of which changes in a day.
//! Compared with the bytes that clients wrote.

use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use pitr_archive::sorted::SortRequest;
use pitr_archive::sorted::pace::Limits;
use pitr_archive::{Archive, Env, meta_index};
use pitr_catalog::Timeline;
use pitr_checks::replayed_state;
use pitr_format::object_name::{META_DIR, META_INDEX_DIR, SNAPSHOTS_DIR};
use pitr_format::sorted_part::SORTED_DIR;
use pitr_format::{RecordBatch, Ts};
use pitr_reader::LogSource;
use pitr_snapshots::derived_snapshot;
use pitr_storage::{SharedStorage, open_url};
use pitr_tasks::log::compact::{self, LEAST_BYTES, PART_BYTES};

use crate::Result;
use crate::capture::runtime;
use crate::check::expect_count;
use crate::first_read::delayed;
use crate::gaps::write_head;
use crate::log_store::{LogStore, REGIONS, STORES, region_start};
use crate::rows::{Row, Rows, Shape};

/// Flushes of a store in a day.
const DAY: u64 = 24 * 3600 / 10;
/// Between two of them.
const STEP: u64 = 10_000 << 18;
/// Flushes between two extensions of the index of metas. The coordinator does that more often; here it takes a listing of everything.
const EXTENSION: u64 = DAY / 8;
/// Rows that a store writes between two flushes: 100 MB in a day of all stores.
const ROWS: u64 = 5;
/// Keys of a region: a gigabyte in all.
const KEYS: u64 = 14_000;

/// The index leaves out the newest metas until they are worth a request.
const MAX_UNINDEXED_METAS: u64 = 32;

/// What a log has in its storage, and where.
const KINDS: [(&str, &str); 4] = [
    ("metas", META_DIR),
    ("index of metas", META_INDEX_DIR),
    ("sorted log", SORTED_DIR),
    ("log", "v1/"),
];

/// Prints the size of everything in the archive after so many flushes of all stores.
pub fn run(flushes: u64) -> Result<()> {
    runtime()?.block_on(async {
        let storage = open_url("memory://")?;
        let rounds = flushes / STORES;
        let written = write(&storage, rounds).await?;
        let metas = storage.list(META_DIR).await?.len() as u64;
        expect_count("metas written", metas, rounds * STORES)?;
        let sizes = Size::of_kinds(&storage, &KINDS).await?;
        let mut all = Size::default();
        for ((name, _), size) in KINDS.iter().zip(sizes) {
            size.print(name);
            all.objects += size.objects;
            all.bytes += size.bytes;
        }
        println!(
            "month days={:.1} wrote {:.1} MB: {} objects, {:.1} MB, {:.2} of it",
            rounds as f64 / DAY as f64,
            written.bytes as f64 / 1e6,
            all.objects,
            all.bytes as f64 / 1e6,
            all.bytes as f64 / written.bytes as f64
        );
        compare_restores(&storage).await?;
        let archive = Archive::open(storage.clone(), Env::default()).await?;
        let dir = tempfile::tempdir()?;
        let source = LogSource::whole(Timeline::of(archive).await?);
        let made = derived_snapshot::make(source, dir.path().to_owned(), Default::default());
        let keys = written.keys.len() as u64;
        expect_count("keys in the snapshot", made.await?.keys, keys)?;
        let snapshot = [("new snapshot", SNAPSHOTS_DIR)];
        for size in Size::of_kinds(&storage, &snapshot).await? {
            size.print(snapshot[0].0);
        }
        Ok(())
    })
}

/// Prints how long a restore into nothing takes at 20 ms per request, with and without the sorted log.
async fn compare_restores(storage: &SharedStorage) -> Result<()> {
    let mut digests = Vec::new();
    for kind in ["sorted", "unsorted"] {
        let (slow, dir, began) = (
            delayed(storage.clone()),
            tempfile::tempdir()?,
            Instant::now(),
        );
        let mut archive = Archive::open(slow.clone(), Env::default()).await?;
        if kind == "unsorted" {
            archive.ignore_sorted_parts();
        }
        let state = LogSource::whole(Timeline::of(archive).await?)
            .open()
            .await?;
        digests.push(replayed_state::digest(&state, dir.path()).await?);
        let (seconds, requests) = (
            began.elapsed().as_secs_f64(),
            slow.change.requests.load(Relaxed),
        );
        println!("month {kind} restore: {seconds:.1} s, {requests} requests");
    }
    if digests[0] != digests[1] {
        return Err("the sorted log has other data".into());
    }
    Ok(())
}

/// Objects and their bytes.
#[derive(Clone, Default)]
struct Size {
    objects: usize,
    bytes: u64,
}

impl Size {
    /// The size of each kind. An object is of the first one in whose folder it lies.
    async fn of_kinds(storage: &SharedStorage, kinds: &[(&str, &str)]) -> Result<Vec<Self>> {
        let mut sizes = vec![Size::default(); kinds.len()];
        for object in storage.list("").await? {
            let kind = kinds
                .iter()
                .position(|(_, folder)| object.path.starts_with(folder));
            if let Some(size) = kind.and_then(|kind| sizes.get_mut(kind)) {
                size.objects += 1;
                size.bytes += object.size;
            }
        }
        Ok(sizes)
    }

    fn print(&self, name: &str) {
        let megabytes = self.bytes as f64 / 1e6;
        println!("month {name}: {} objects, {megabytes:.1} MB", self.objects);
    }
}

/// What clients wrote.
#[derive(Default)]
struct Written {
    /// Of keys and values.
    bytes: u64,
    keys: HashSet<Vec<u8>>,
}

/// Writes the log, and keeps it as sidecars do.
async fn write(storage: &SharedStorage, rounds: u64) -> Result<Written> {
    write_head(storage, Ts::new(STEP), Ts::new(STEP)).await?;
    let mut stores = Vec::new();
    for store in 0..STORES {
        stores.push(LogStore::start(storage, store, STEP, DAY / 24).await?);
    }
    let (rows, dir) = (Rows::new(Shape::Long), tempfile::tempdir()?);
    let mut written = Written::default();
    let (mut indexed_metas, mut log_bytes, mut sorted_bytes) = (0, 0, 0);
    // Less than a day of this log is too little for a part; a short run is to sort something too.
    let least_bytes = if rounds < DAY { 0 } else { LEAST_BYTES };
    for round in 1..=rounds {
        for (number, store) in (0..).zip(&mut stores) {
            let mut changes = Vec::new();
            for change in 0..ROWS {
                let n = (round * STORES + number) * ROWS + change;
                // Any key, in no order.
                let random = n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
                let (region, key) = ((random >> 32) % REGIONS, (random >> 16) % KEYS);
                let row = rows.version(region, key as u32, n);
                let ts = round * STEP + (change << 18);
                let row = Row {
                    key: [
                        &region_start(number * REGIONS + region)[..],
                        &key.to_be_bytes(),
                    ]
                    .concat(),
                    start_ts: Ts::new(ts + 1),
                    commit_ts: Ts::new(ts + 2),
                    ..row
                };
                written.bytes += (row.key.len() + row.value.len()) as u64;
                written.keys.insert(row.key.clone());
                let mut records = RecordBatch::default();
                row.records(Shape::Long, &mut records)?;
                log_bytes += records.plain_len() as u64;
                changes.push((region as usize, records));
            }
            store.flush(round, changes).await?;
        }
        if round % EXTENSION == 0 || round == rounds {
            let end = Ts::new((round + 1) * STEP);
            write_head(storage, Ts::new(STEP), end).await?;
            loop {
                let extension = meta_index::extend(storage, &Env::default()).await?;
                indexed_metas += extension.metas;
                if extension.is_done {
                    break;
                }
            }
        }
        if round % DAY == 0 || round == rounds {
            let archive = Archive::open(storage.clone(), Env::default()).await?;
            let request = SortRequest {
                stores: None,
                looks_back: false,
                until: Ts::new((round + 1) * STEP),
                part_bytes: PART_BYTES,
                least_bytes,
                temp_dir: dir.path().to_owned(),
                limits: Limits::default(),
            };
            compact::sort_all(&archive, &request, |part| sorted_bytes += part.plain_bytes).await?;
        }
    }
    let metas = rounds * STORES;
    if indexed_metas + MAX_UNINDEXED_METAS < metas {
        return Err(format!("only {indexed_metas} of {metas} metas are in the index").into());
    }
    // Each store may be left with its last flush, and with what is too little for a part.
    let flush_bytes = ROWS * Shape::Long.row_bytes() as u64;
    if sorted_bytes + STORES * (flush_bytes + least_bytes) < log_bytes {
        return Err(format!("only {sorted_bytes} of {log_bytes} bytes are sorted").into());
    }
    Ok(written)
}
