//! Small archives for unit tests. The crates that build on the catalog include this file too.

#![allow(dead_code, reason = "each crate uses only some of them")]

use pitr_format::Ts;
use pitr_format::object_name::checkpoint_path;
use pitr_format::start_probe::StartProbe;
use pitr_notation::ranges::RawRange;
use pitr_storage::SharedStorage;

use pitr_catalog::{Timeline, archive};

/// An empty storage.
pub fn storage() -> SharedStorage {
    pitr_storage::open_url("memory://").unwrap()
}

/// The archive of a log of cluster 7, without a checkpoint. `empty`: there was nothing before it.
pub async fn log(start_ts: Ts, empty: bool, keys: RawRange) -> SharedStorage {
    let probe = StartProbe {
        task: "t".to_owned(),
        start_ts,
        empty,
        ranges: vec![keys],
    };
    let storage = storage();
    archive::create(&storage, 7, "8.5.4", &probe).await.unwrap();
    storage
}

/// Moves the end of a log.
pub async fn set_checkpoint(storage: &SharedStorage, ts: Ts) {
    let (path, content) = (checkpoint_path(1), ts.get().to_le_bytes().to_vec());
    storage.put(&path, content.into()).await.unwrap();
}

/// Opens an archive.
pub async fn open(storage: &SharedStorage) -> Timeline {
    let opened = Timeline::open(storage.clone(), Default::default()).await;
    opened.unwrap()
}
