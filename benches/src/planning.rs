//! How long the plan of a restore takes for a long log, and in how much memory. Each meta is made when it is read, so that only what
//! the plan holds is measured.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use pitr_archive::plan::{Window, plan_with_scope};
use pitr_format::meta::{build_group, build_metadata, encode_metadata};
use pitr_format::object_name::MetaName;
use pitr_format::{EncodedKey, Ts};
use pitr_proto::backup::{DataFileInfo, FileType, Metadata};
use pitr_restore_worker::{Archive, Env};
use pitr_storage::{ObjectInfo, SharedStorage, open_url};

use crate::Result;
use crate::capture::runtime;
use crate::check::expect_count;
use crate::gaps::{resident, write_head};
use crate::generated_storage::GeneratedStorage;

/// Slices of each meta, one for each region.
const SLICES: u64 = 100;
/// Between two flushes.
pub const STEP: u64 = 1 << 20;

/// Prints seconds and the largest memory of the process above what it had before.
pub fn run(metas: u64) -> Result<()> {
    runtime()?.block_on(async {
        let end = Ts::new((metas + 2) * STEP);
        let heads = open_url("memory://")?;
        write_head(&heads, Ts::new(STEP), end).await?;
        let storage = with_generated_metas(heads, metas);
        let (dir, before, began) = (tempfile::tempdir()?, resident()?, Instant::now());
        let archive = Archive::open(storage, Env::default()).await?;
        let window = Window {
            start: None,
            restored: end,
            ranges: Vec::new(),
            log_only: true,
        };
        let (plan, _) = plan_with_scope(&archive, &window, Some(dir.path())).await?;
        let grown = resident()?.saturating_sub(before) >> 20;
        let (slices, seconds) = (plan.write.slices, began.elapsed().as_secs_f64());
        expect_count("slices in the plan", slices, metas * SLICES)?;
        println!("planning metas={metas} slices={slices} {seconds:.1} s, {grown} MiB");
        Ok(())
    })
}

/// What the slices of all metas have in common.
static SLICE_INFOS: LazyLock<Vec<DataFileInfo>> = LazyLock::new(|| {
    let key = |number: u64, ts| {
        let key = [b"t-region-", &number.to_be_bytes()[..]].concat();
        EncodedKey::encode(&key).at(ts).into_bytes()
    };
    let info = |region| DataFileInfo {
        cf: "write".to_owned(),
        r#type: FileType::Put as i32,
        start_key: key(2 * region, Ts::MAX),
        end_key: key(2 * region + 1, Ts::ZERO),
        sha256: vec![region as u8; 32].into(),
        number_of_entries: 100,
        length: 10_000,
        range_offset: region * 5_000,
        range_length: 5_000,
        ..DataFileInfo::default()
    };
    (0..SLICES).map(info).collect()
});

/// The metadata of a flush, counted from zero.
pub fn meta(flush: u64) -> Metadata {
    let mut infos = SLICE_INFOS.clone();
    for info in &mut infos {
        (info.min_ts, info.max_ts) = ((flush + 1) * STEP, (flush + 2) * STEP);
        info.min_begin_ts_in_default_cf = info.min_ts;
    }
    let group = build_group(log_path(flush), infos);
    build_metadata(1, Ts::ZERO, vec![group])
}

/// Adds the metas of a long log to `storage`. Their log files do not exist.
fn with_generated_metas(storage: SharedStorage, metas: u64) -> SharedStorage {
    let objects = (0..metas).map(|flush| {
        let meta = meta(flush);
        ObjectInfo {
            path: MetaName::of_flush(Ts::new((flush + 3) * STEP), &meta).write(),
            size: encode_metadata(&meta).len() as u64,
        }
    });
    let content = |flush| encode_metadata(&meta(flush));
    Arc::new(GeneratedStorage::new(storage, objects, content))
}

/// Adds the log files of [`meta`] to listings. They have no content.
pub fn with_listed_logs(storage: SharedStorage, metas: u64) -> SharedStorage {
    let size = meta(0).file_groups[0].length;
    let objects = (0..metas).map(|flush| ObjectInfo {
        path: log_path(flush),
        size,
    });
    Arc::new(GeneratedStorage::new(storage, objects, |_| {
        Default::default()
    }))
}

fn log_path(flush: u64) -> String {
    format!("v1/20261221/10/1/{flush:08}.log")
}
