//! Keeps the user keys of a partition's log in temporary files, so that its memory is free while the target fetches the snapshot.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use pitr_archive::merge::Sorted;
use pitr_env::Env;
use pitr_format::key::decode_prefix;
use pitr_format::record::{RecordIter, append_record};
use tempfile::TempDir;

use super::base_files::disk_error;
use super::changed_keys::encoded;
use crate::restore::error::{RestoreError, lost};

/// Distinct keys in ascending order, with one file for each batch.
pub(super) struct KeyBatches {
    directory: TempDir,
    batches: usize,
}

impl KeyBatches {
    /// Saves the keys of sorted write records. This blocks.
    pub fn write(
        records: &Sorted,
        scratch: &Path,
        batch_keys: usize,
    ) -> Result<Self, RestoreError> {
        let directory = TempDir::new_in(scratch).map_err(|error| disk_error(scratch, error))?;
        let mut saved = KeyBatches {
            directory,
            batches: 0,
        };
        let mut stream = records.stream()?;
        let mut previous = Vec::new();
        let mut batch = Vec::new();
        let mut count = 0;
        while let Some(entry) = stream.peek() {
            let key = encoded(entry.key);
            if key != previous {
                key.clone_into(&mut previous);
                append_key(&mut batch, key).map_err(|error| disk_error(scratch, error))?;
                count += 1;
                if count % batch_keys == 0 {
                    saved.push(&mut batch)?;
                }
            }
            stream.advance()?;
        }
        if !batch.is_empty() {
            saved.push(&mut batch)?;
        }
        Ok(saved)
    }

    /// Returns the number of batches.
    pub fn len(&self) -> usize {
        self.batches
    }

    /// Returns the keys of one batch.
    pub async fn read(&self, number: usize, env: &Env) -> Result<Vec<Bytes>, RestoreError> {
        let path = self.path(number);
        let read = move || read_keys(&path).map_err(|error| disk_error(&path, error));
        env.unblock(read).await.map_err(lost)?
    }

    fn push(&mut self, batch: &mut Vec<u8>) -> Result<(), RestoreError> {
        let path = self.path(self.batches);
        std::fs::write(&path, &batch).map_err(|error| disk_error(&path, error))?;
        batch.clear();
        self.batches += 1;
        Ok(())
    }

    fn path(&self, number: usize) -> PathBuf {
        self.directory.path().join(number.to_string())
    }
}

fn append_key(batch: &mut Vec<u8>, encoded_key: &[u8]) -> io::Result<()> {
    let (user_key, _) = decode_prefix(encoded_key).map_err(io::Error::other)?;
    append_record(batch, &user_key, &[]).map_err(io::Error::other)
}

fn read_keys(path: &Path) -> io::Result<Vec<Bytes>> {
    let batch = Bytes::from(std::fs::read(path)?);
    RecordIter::new(&batch)
        .map(|record| Ok(batch.slice_ref(record.map_err(io::Error::other)?.0)))
        .collect()
}
