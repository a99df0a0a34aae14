//! Targets for `pitr-format`: everything that lies in an archive.

use bytes::Bytes;
use pitr_format::catalog::Catalog;
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::ingested_ssts::Run;
use pitr_format::key_ring::KeyRing;
use pitr_format::meta_index::{Entries, PartReader, PartWriter, key_section};
use pitr_format::object_name::MetaName;
use pitr_format::record::{RecordIter, append_record};
use pitr_format::table::{DataBlock, TableError, TableIndex, block};
use pitr_format::write_cf::{WriteRecord, start_ts_of};
use pitr_format::{
    EncodedKey, VersionedKey, backup_meta, checkpoint_ts, compress, key, meta, migration, pd_value,
    slice, start_probe, table_blocklist, truncate_safepoint,
};
use pitr_proto::backup::DataFileInfo;
use prost::Message;
use sha2::{Digest as _, Sha256};

/// Largest plaintext that a target lets a decoder make.
const PLAIN_LIMIT: u64 = 1 << 20;

/// Memcomparable keys, with and without a ts.
pub fn key(data: &[u8]) {
    if let Ok((raw, used)) = key::decode_prefix(data) {
        assert_eq!(EncodedKey::encode(&raw).as_bytes(), &data[..used]);
    }
    if let Ok((encoded, ts)) = key::split_versioned(data) {
        let versioned = EncodedKey::from_encoded(encoded.to_vec()).at(ts);
        assert_eq!(versioned.as_bytes(), data);
    }
    if let Ok(versioned) = VersionedKey::from_bytes(data.to_vec()) {
        let _ = versioned.decode();
        assert_eq!(versioned.split().1, versioned.ts());
    }
    let _ = slice::classify(data);
    let _ = slice::classify_encoded(data);
}

/// Values of the write column family.
pub fn write_record(data: &[u8]) {
    let _ = start_ts_of(data);
    let value = Bytes::copy_from_slice(data);
    if let Ok(record) = WriteRecord::parse(&value) {
        let again = WriteRecord::parse(&record.to_bytes());
        assert_eq!(again.ok(), Some(record));
    }
}

/// The record stream of a slice.
pub fn records(data: &[u8]) {
    let mut stream = Vec::new();
    let mut failed = false;
    for record in RecordIter::new(data) {
        match record {
            Ok((key, value)) => assert!(append_record(&mut stream, key, value).is_ok()),
            Err(_) => failed = true,
        }
    }
    assert!(data.starts_with(&stream));
    assert!(failed || stream == data);
}

/// One zstd frame and nothing after it.
pub fn zstd_frame(data: &[u8]) {
    let Some((len, stored)) = data.split_first_chunk::<4>() else {
        return;
    };
    let len = u64::from(u32::from_le_bytes(*len)).min(PLAIN_LIMIT);
    if let Ok(plain) = compress::decompress(stored, len) {
        assert_eq!(plain.len() as u64, len);
    }
}

/// A slice with what its meta says about it: length of the info (u16, little endian), info, bytes.
pub fn slice(data: &[u8]) {
    let Some((len, rest)) = data.split_first_chunk::<2>() else {
        return;
    };
    let Some((info, stored)) = rest.split_at_checked(usize::from(u16::from_le_bytes(*len))) else {
        return;
    };
    let Ok(info) = DataFileInfo::decode(info) else {
        return;
    };
    if let Ok(plain) = slice::verify_slice(&info, stored, PLAIN_LIMIT) {
        assert_eq!(plain.len() as u64, info.length);
        let mut count = 0;
        for record in RecordIter::new(&plain) {
            assert!(record.is_ok());
            count += 1;
        }
        assert_eq!(count, info.number_of_entries);
    }
}

/// A `.meta` object, both layouts.
pub fn metadata(data: &[u8]) {
    let _ = meta::outline(data);
    if let Ok(Some(note)) = ChainNote::find(data) {
        let again = ChainNote::find(&note.append_to(&[], "v1/x.log"));
        assert_eq!(again, Ok(Some(note)));
    }
    let Ok(metadata) = meta::decode_metadata(data) else {
        return;
    };
    let again = meta::decode_metadata(&meta::encode_metadata(&metadata));
    assert_eq!(again.as_ref().ok(), Some(&metadata));
    for group in meta::file_groups(metadata) {
        for file in &group.data_files_info {
            assert_eq!(file.path, group.path);
        }
    }
}

/// An object of the index of metas; and one of its blocks, which a checksum would hide from most mutations.
pub fn meta_index(data: &[u8]) {
    let data = Bytes::copy_from_slice(data);
    let _ = key_section::Directory::read(&data);
    if let Ok(reader) = PartReader::new(data.clone()) {
        let _ = reader.take_while(Result::is_ok).count();
    }
    let (mut entries, mut writer) = (Entries::of(data), PartWriter::default());
    let mut metas = Vec::new();
    while let Ok(Some(meta)) = entries.read() {
        assert!(writer.push(&meta).is_ok());
        metas.push(meta);
    }
    // Such names belong to the key section, which the reader skips.
    metas.retain(|meta| !meta.path.starts_with("v1/backupmeta/!"));
    let written = writer.finish().map(|(object, _)| object.into());
    let again =
        written.map(|object| PartReader::new(object).map(Iterator::collect::<Result<Vec<_>, _>>));
    assert_eq!(again.ok(), Some(Ok(Ok(metas))));
}

/// A RocksDB table; and its bytes as a block, which a checksum would hide from most mutations.
pub fn table(data: &[u8]) {
    let see = |_: &[u8], _: &[u8]| Ok::<_, TableError>(());
    let _ = block::for_each_value(data, see);
    let size = data.len() as u64;
    let begin = TableIndex::begin(data, size);
    let Ok(index) = begin.and_then(|begin| TableIndex::decode(&data[begin as usize..], begin))
    else {
        return;
    };
    for DataBlock { handle, .. } in index.blocks {
        let stored = usize::try_from(handle.offset)
            .ok()
            .and_then(|at| data.get(at..));
        if let Ok(plain) = index.checksum.open(stored.unwrap_or_default(), handle) {
            let _ = block::for_each_value(&plain, see);
        }
    }
}

/// The name of a `.meta` object, every form.
pub fn object_name(data: &[u8]) {
    let Ok(path) = std::str::from_utf8(data) else {
        return;
    };
    if let Some(link) = ChainLink::of(path) {
        assert_eq!(
            ChainLink::of(&link.add_to("v1/backupmeta/0-.meta")),
            Some(link)
        );
    }
    if let Ok(name) = MetaName::parse(path) {
        let written = name.write();
        let again = MetaName::parse(&written);
        assert_eq!(again.map(|name| name.write()).ok(), Some(written));
    }
}

/// Objects and PD values of a few bytes. The first byte chooses.
pub fn small_objects(data: &[u8]) {
    let Some((kind, data)) = data.split_first() else {
        return;
    };
    let _ = migration::read(migration::BASE, data);
    let _ = Run::decode("v1/ext_backups/backup-1/extbackupmeta", data);
    let _ = table_blocklist::read("v1/log_restore_tables_blocklists/x", data);
    // With a valid checksum, which mutations would never get past.
    let text = [b"tikv-pitr catalog 1\n", data].concat();
    if let Ok(catalog) = Catalog::decode(&[&text[..], &Sha256::digest(&text)].concat()) {
        // Encoding adds the members that were absent, so the stored forms are compared.
        let stored = catalog.encode();
        let again = Catalog::decode(&stored).map(|again| again.encode());
        assert_eq!(again, Ok(stored));
    }
    let text = [b"tikv-pitr keys 1\n", data].concat();
    if let Ok(ring) = KeyRing::decode(&[&text[..], &Sha256::digest(&text)].concat()) {
        assert_eq!(KeyRing::decode(&ring.encode()), Ok(ring));
    }
    match kind % 5 {
        0 => {
            if let Ok(ts) = checkpoint_ts::decode(data) {
                assert_eq!(checkpoint_ts::encode(ts), data);
            }
        }
        1 => {
            if let Ok(ts) = pd_value::decode(data) {
                assert_eq!(pd_value::encode_checkpoint(ts), data);
            }
        }
        2 => {
            if let Ok(meta) = backup_meta::decode(data) {
                let again = backup_meta::decode(&backup_meta::encode(&meta));
                assert_eq!(again.ok(), Some(meta));
            }
        }
        3 => {
            if let Ok(probe) = start_probe::decode(data) {
                assert!(start_probe::encode(&probe).is_ok());
            }
        }
        _ => {
            if let Ok(ts) = truncate_safepoint::decode(data) {
                let text = truncate_safepoint::encode(ts);
                assert_eq!(truncate_safepoint::decode(text.as_bytes()).ok(), Some(ts));
            }
        }
    }
}
