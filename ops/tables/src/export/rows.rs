//! Reads the rows of a state, and writes them to data files.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::reader::PartitionReader;
use pitr_rows::keys::split_row_key;

use super::data_file::{DataFile, Layout, Writer};

/// The stored size of the rows in a data file, and of a partition. Partitions have this size on any number of processors,
/// so the files do not depend on that number.
const BATCH_BYTES: u64 = 16 << 20;

/// Writes all rows of `state` into `dir`. Returns the files in the order of their keys, each with the position of its layout.
pub(super) async fn write(
    state: &CheckedState,
    layouts: Vec<Option<Layout>>,
    dir: &Path,
    temp_dir: &Path,
    progress: Arc<Progress>,
) -> Result<Vec<(usize, DataFile)>, Failure> {
    let files = Arc::new(Files::new(layouts, dir));
    let write_partition = {
        let files = files.clone();
        move |reader: &mut PartitionReader<'_>| files.write(reader)
    };
    let writing = Writing {
        region_bytes: Some(BATCH_BYTES),
        needs_scan_digest: false,
        ..Writing::default()
    };
    let options = state.worker_options(temp_dir.to_owned());
    let reading = state.read(write_partition, writing, options, progress);
    let outcome = reading
        .await
        .map_err(|failure| failure.effect("nothing was exported"))?;

    let mut written = std::mem::take(&mut *files.written.lock());
    let expected = outcome.report.expected_scan.count();
    if written.rows != expected {
        let what = format!(
            "{} rows were exported, but the archive has {expected}",
            written.rows
        );
        return Err(Failure::new(Code::Internal, what).effect("nothing was exported"));
    }
    (written.files).sort_unstable_by(|(_, a), (_, b)| a.first_key.cmp(&b.first_key));
    Ok(written.files)
}

/// What the threads that write data files share.
struct Files {
    /// By physical id: the position of the table, and its layout.
    layouts: HashMap<i64, (usize, Arc<Layout>)>,
    dir: PathBuf,
    created: AtomicU64,
    written: Mutex<Written>,
}

/// Data files, and the number of rows in them.
#[derive(Default)]
struct Written {
    files: Vec<(usize, DataFile)>,
    rows: u64,
}

/// Writes the rows of one batch, which come in the order of their keys.
struct Batch<'a> {
    files: &'a Files,
    open: Option<(usize, Writer<'a>)>,
    written: Written,
}

impl Files {
    fn new(layouts: Vec<Option<Layout>>, dir: &Path) -> Self {
        let mut by_id = HashMap::new();
        for (table, layout) in layouts.into_iter().enumerate() {
            if let Some(layout) = layout.map(Arc::new) {
                let ids = layout.physical_ids.iter();
                by_id.extend(ids.map(|id| (*id, (table, layout.clone()))));
            }
        }
        Files {
            layouts: by_id,
            dir: dir.to_owned(),
            created: AtomicU64::new(0),
            written: Mutex::default(),
        }
    }

    fn batch(&self) -> Batch<'_> {
        Batch {
            files: self,
            open: None,
            written: Written::default(),
        }
    }

    fn write(&self, reader: &mut PartitionReader<'_>) -> Result<(), Failure> {
        let mut batch = self.batch();
        let mut bytes = 0;
        while let Some(version) = reader.next_version() {
            let Some(value) = version.value else { continue };
            batch.add(version.key, value)?;
            bytes += version.record_bytes;
            if bytes >= BATCH_BYTES {
                self.keep(std::mem::replace(&mut batch, self.batch()))?;
                bytes = 0;
            }
        }
        self.keep(batch)
    }

    fn keep(&self, batch: Batch<'_>) -> Result<(), Failure> {
        let finished = batch.finish()?;
        let mut written = self.written.lock();
        written.files.extend(finished.files);
        written.rows += finished.rows;
        Ok(())
    }
}

impl Batch<'_> {
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        let files = self.files;
        let found = split_row_key(key).and_then(|(id, _)| files.layouts.get(&id));
        let Some((table, layout)) = found else {
            let what = "a key among the rows is not the key of a row";
            return Err(Failure::new(Code::UndecodableRecord, what)
                .at(format!("key {}", hex::encode_upper(key)))
                .effect("nothing was exported"));
        };

        let writer = match &mut self.open {
            Some((open, writer)) if open == table => writer,
            open => {
                if let Some((ended, writer)) = open.take() {
                    self.written.files.push((ended, writer.finish()?));
                }
                let number = files.created.fetch_add(1, Relaxed);
                let path = files.dir.join(format!("data-{number}"));
                let writer = Writer::create(layout, path, Bytes::copy_from_slice(key))?;
                &mut open.insert((*table, writer)).1
            }
        };
        writer.add(key, value)?;
        self.written.rows += 1;
        Ok(())
    }

    fn finish(mut self) -> Result<Written, Failure> {
        if let Some((table, writer)) = self.open {
            self.written.files.push((table, writer.finish()?));
        }
        Ok(self.written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::Format;
    use crate::export::data_file::tests::{row, table};
    use crate::zone::Timestamps;

    /// The ids of a table's partitions lie on both sides of another table's id.
    fn files(dir: &Path) -> Files {
        let partitions = r#""partition":{"enable":true,"type":2,"expr":"`id`","definitions":[{"id":8},{"id":9},{"id":12}]},"#;
        let layout = |id, name, more| {
            Layout::of(&table(id, name, more), Format::Csv, Timestamps::Utc).unwrap()
        };
        let layouts = vec![layout(7, "a", partitions), None, layout(10, "b", "")];
        Files::new(layouts, dir)
    }

    #[test]
    fn each_row_goes_into_a_file_of_its_own_table() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path());
        let mut batch = files.batch();
        for (physical_id, id) in [(8, 3), (9, 1), (10, 1), (12, 2)] {
            let (key, value) = row(physical_id, id, "x");
            batch.add(&key, &value).unwrap();
        }

        let written = batch.finish().unwrap();
        let found = written.files.iter().map(|(table, file)| {
            let text = std::fs::read_to_string(&file.path).unwrap();
            let rows: Vec<_> = text.lines().skip(1).collect();
            format!("{table}: {}", rows.join(" "))
        });
        assert_eq!(
            found.collect::<Vec<_>>(),
            [r#"0: 3,"x" 1,"x""#, r#"2: 1,"x""#, r#"0: 2,"x""#]
        );
        assert_eq!(written.rows, 4);
    }

    #[test]
    fn a_key_that_is_no_row_of_the_tables_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(dir.path());
        let (key, value) = row(8, 1, "x");
        for key in [&key[..key.len() - 1], &row(7, 1, "x").0[..]] {
            let refused = files.batch().add(key, &value).unwrap_err();
            assert_eq!(refused.code, Code::UndecodableRecord);
        }
    }
}
