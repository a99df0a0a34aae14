//! Decodes the files that the model of a standby ingests, as a store would read them.

use bytes::Bytes;
use pitr_format::key::{data_key, decode_prefix, split_versioned};
use pitr_format::key_version::KeyVersion;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, EncodedKey};
use pitr_restore_worker::sst::{SstError, SstFile, SstReader};

/// Returns the newest version of each key in the files of one batch.
pub(super) fn newest_versions(
    reader: &dyn SstReader,
    files: &[SstFile],
) -> Result<Vec<KeyVersion>, SstError> {
    let mut versions = Vec::new();
    let open = |file: &SstFile| reader.open(&file.path, &file.path.with_extension("open"));
    let of = |cf| files.iter().filter(move |file| file.cf == cf);
    let value_tables = of(Cf::Default).map(open).collect::<Result<Vec<_>, _>>()?;
    let mut values = value_tables.iter().flat_map(|table| table.scan());
    let mut decided = Vec::new();
    for file in of(Cf::Write) {
        let invalid = |message: &dyn ToString| SstError {
            path: file.path.clone(),
            action: "read",
            message: message.to_string(),
        };
        let table = open(file)?;
        for pair in table.scan() {
            let (stored, record) = pair?;
            let versioned = stored.get(1..).unwrap_or_default();
            let (encoded, commit_ts) = split_versioned(versioned).map_err(|e| invalid(&e))?;
            let write = WriteView::parse(&record).map_err(|e| invalid(&e))?;
            if encoded == decided || matches!(write.kind, WriteType::Lock | WriteType::Rollback) {
                continue;
            }
            encoded.clone_into(&mut decided);
            let value = match write.short_value {
                _ if write.kind == WriteType::Delete => None,
                Some(value) => Some(Bytes::copy_from_slice(value)),
                None => {
                    let version = EncodedKey::from_encoded(decided.clone()).at(write.start_ts);
                    let wanted = data_key(version.as_bytes());
                    let found =
                        values.find(|pair| !matches!(pair, Ok((key, _)) if key[..] != wanted[..]));
                    let (_, value) = found.ok_or_else(|| invalid(&"a value is missing"))??;
                    Some(Bytes::from(value.into_vec()))
                }
            };
            let (key, _) = decode_prefix(encoded).map_err(|e| invalid(&e))?;
            versions.push(KeyVersion {
                key: key.into(),
                value,
                start_ts: write.start_ts,
                commit_ts,
            });
        }
    }
    Ok(versions)
}
