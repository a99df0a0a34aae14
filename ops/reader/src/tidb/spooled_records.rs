//! Keeps the keys of a state in temporary files. The DDL jobs are judged in several passes, and their history may not fit into memory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::scratch::Scratch;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::record::{RecordIter, append_record};
use pitr_notation::ranges::RawRange;
use pitr_restore_worker::reader::PartitionReader;

use super::jobs::{Records, Visitor};
use crate::checked_state::{CheckedState, Writing};

/// A file ends with the record that reaches this size.
const FILE_BYTES: usize = 1 << 20;

/// Each file has consecutive keys. The value of a record begins with the commit time.
pub(super) struct SpooledRecords {
    /// The files, by their last key.
    files: Mutex<BTreeMap<Vec<u8>, PathBuf>>,
    scratch: Scratch,
}

impl SpooledRecords {
    /// Reads all keys of a state that have a value.
    pub async fn read(state: &CheckedState, temp_dir: &Path) -> Result<Arc<Self>, Failure> {
        let scratch = Scratch::open(temp_dir, state.env.random.as_ref())
            .map_err(|error| Failure::of_path(Code::BadTempDir, temp_dir, error))?;
        let records = Arc::new(SpooledRecords {
            files: Mutex::default(),
            scratch,
        });
        let writing = Writing {
            needs_scan_digest: false,
            ..Writing::default()
        };
        let options = state.worker_options(temp_dir.to_owned());
        let shared = records.clone();
        state
            .read(
                move |reader| shared.add(reader),
                writing,
                options,
                Arc::default(),
            )
            .await?;
        Ok(records)
    }

    fn add(&self, reader: &mut PartitionReader<'_>) -> Result<(), Failure> {
        let mut content = Vec::new();
        let mut last_key = Vec::new();
        while let Some(version) = reader.next_version() {
            let Some(value) = version.value else { continue };
            let dated = [&version.commit_ts.get().to_be_bytes(), value].concat();
            append_record(&mut content, version.key, &dated).map_err(Failure::internal)?;
            version.key.clone_into(&mut last_key);
            if content.len() >= FILE_BYTES {
                self.write(&last_key, &content)?;
                content.clear();
            }
        }
        if content.is_empty() {
            return Ok(());
        }
        self.write(&last_key, &content)
    }

    fn write(&self, last_key: &[u8], content: &[u8]) -> Result<(), Failure> {
        let mut files = self.files.lock();
        let unused = self.scratch.path().join(files.len().to_string());
        let path = files.entry(last_key.to_vec()).or_insert(unused);
        fs::write(&path, content).map_err(|error| Failure::of_path(Code::BadTempDir, path, error))
    }
}

impl Records for SpooledRecords {
    fn visit(
        &self,
        (start, end): &RawRange,
        after: Ts,
        visitor: Visitor<'_>,
    ) -> Result<(), Failure> {
        for (_, path) in self.files.lock().range(start.to_vec()..) {
            let content =
                fs::read(path).map_err(|error| Failure::of_path(Code::BadTempDir, path, error))?;
            for record in RecordIter::new(&content) {
                let (key, dated) = record.map_err(Failure::internal)?;
                if !end.is_empty() && key >= &end[..] {
                    return Ok(());
                }
                let (time, value) = dated.split_first_chunk().ok_or_else(|| {
                    Failure::new(Code::BadTempDir, "a temporary file was changed")
                        .at(path.display().to_string())
                })?;
                let committed = Ts::new(u64::from_be_bytes(*time));
                if key >= &start[..] && committed > after {
                    visitor(key, committed, value);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use pitr_observer::{Env, Log};

    use super::*;
    use crate::{LogSource, fixture};

    #[tokio::test]
    async fn a_range_is_visited_in_order_across_files() {
        let key = |number: u64| format!("k{number:02}");
        let time = |number: u64| Ts::compose(1_000 + number, 0);
        let value = |number: u64| vec![number as u8; FILE_BYTES / 3];
        let storage = fixture::storage();
        let mut log = Log::create(storage.clone(), Ts::new(1), Env::default())
            .await
            .unwrap();
        for number in 0..20 {
            log.commit(time(number), [(key(number), Some(value(number)))])
                .await
                .unwrap();
        }
        log.commit(time(20), [(key(9), None::<Vec<u8>>)])
            .await
            .unwrap();
        log.flush_until(time(21)).await.unwrap();
        let state = LogSource::whole(fixture::open(&storage).await)
            .open()
            .await
            .unwrap();
        let temp = tempfile::tempdir().unwrap();

        let records = SpooledRecords::read(&state, temp.path()).await.unwrap();

        assert!(records.files.lock().len() > 5);
        for (after, first) in [(Ts::ZERO, 4), (time(6), 7)] {
            let mut visited = Vec::new();
            let range = (key(4).into(), key(14).into());
            let visitor: Visitor<'_> = &mut |key, committed, value| {
                visited.push((key.to_vec(), committed, value.to_vec()))
            };
            records.visit(&range, after, visitor).unwrap();
            let expected = (first..14)
                .filter(|number| *number != 9)
                .map(|number| (key(number).into_bytes(), time(number), value(number)));
            assert!(visited.into_iter().eq(expected), "after {after}");
        }
    }
}
