//! Writes the files of a snapshot as the stores do, for two regions.

use std::path::Path;

use bytes::Bytes;
use pitr_catalog::snapshot_head::Head;
use pitr_env::Random;
use pitr_format::cipher::DataKey;
use pitr_format::digest::Crc64Xor;
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_format::{Cf, Ts};
use pitr_notation::ranges;
use pitr_proto::backup::File;
use pitr_restore_worker::sst::{SstFactory, SstWriter};
use sha2::{Digest as _, Sha256};

use crate::storage::ModelStorage;
use crate::world::CLUSTER_ID;
use crate::writer::records_of;

/// The bounds of the regions.
const REGIONS: [(&[u8], &[u8]); 2] = [(b"", b"n"), (b"n", b"")];

/// A key, when it was committed, and its value.
pub type Version = (Vec<u8>, Ts, Vec<u8>);

/// Writes the object with which a snapshot begins.
pub fn write_head(storage: &ModelStorage, folder: &str, key: Option<&DataKey>, at: Ts) {
    let mut head = Head::new(CLUSTER_ID, at, &[ranges::everything()]);
    head.key_id = key.map(DataKey::id);
    let head = serde_json::to_vec(&head).unwrap();
    storage
        .contents()
        .set(&format!("{folder}{SNAPSHOT_HEAD}"), head.into());
}

/// Writes everything but the list of the files, and returns that.
pub fn write_files(
    factory: &dyn SstFactory,
    (storage, folder, key): (&ModelStorage, &str, Option<&DataKey>),
    at: Ts,
    versions: &[Version],
    random: &dyn Random,
    temp_dir: &Path,
) -> SnapshotMeta {
    write_head(storage, folder, key, at);
    let mut files = Vec::new();
    for (region, (start, end)) in REGIONS.into_iter().enumerate() {
        for cf in [Cf::Default, Cf::Write] {
            let (mut file, mut sum, mut entries) =
                (File::default(), Crc64Xor::default(), Vec::new());
            for (key, commit, value) in versions {
                let (long, write) = records_of(key, Some(value), commit.prev(), *commit);
                if key[..] < *start || (!end.is_empty() && key[..] >= *end) {
                    continue;
                }
                if long.is_some() == (cf == Cf::Default) {
                    sum.add(key, value);
                    file.total_kvs += 1;
                    file.total_bytes += (key.len() + value.len()) as u64;
                }
                entries.extend(if cf == Cf::Write { Some(write) } else { long });
            }
            if entries.is_empty() {
                continue;
            }
            let mut writer = SstWriter::create(factory, random, temp_dir, cf).unwrap();
            for entry in entries {
                writer.put(&entry.key, &entry.value).unwrap();
            }
            let mut bytes = std::fs::read(writer.finish().unwrap().path).unwrap();
            if let Some(key) = key {
                file.cipher_iv = random.uuid().as_bytes().to_vec().into();
                key.apply(&file.cipher_iv, 0, &mut bytes).unwrap();
            }
            let name = format!("1/{region}_{cf}.sst");
            files.push(File {
                sha256: Sha256::digest(&bytes).to_vec().into(),
                start_key: Bytes::from_static(start),
                end_key: Bytes::from_static(end),
                end_version: at.get(),
                crc64xor: sum.get(),
                cf: cf.as_str().to_owned(),
                size: bytes.len() as u64,
                name: name.clone(),
                ..file
            });
            storage
                .contents()
                .set(&format!("{folder}{name}"), bytes.into());
        }
    }
    SnapshotMeta {
        cluster_id: CLUSTER_ID,
        cluster_version: "8.5.7".to_owned(),
        ts: at,
        files,
    }
}
