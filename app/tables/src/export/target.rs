//! The target of the restore that reads the rows: it turns each sorted batch into data files.

use std::collections::HashMap;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::available_parallelism;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use pitr_archive::scratch::Scratch;
use pitr_failure::{Code, Failure};
use pitr_format::digest::QuickDigest;
use pitr_format::{Class, EncodedRange};
use pitr_restore_worker::sst::{SstFile, Tables, visit_newest};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_restore_worker::{Env, Progress, RestoreOptions};
use pitr_rows::keys::split_row_key;
use pitr_timeline::{CheckedState, Writing};
use tokio::sync::Semaphore;

use super::data_file::{DataFile, Layout, Writer};

/// The stored size of the rows in a data file, and of a partition. A restore makes partitions of this size on any number of processors,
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
    let processors = available_parallelism().map_or(1, NonZero::get);
    let options = RestoreOptions {
        // These files are read once and at once, so they are not compressed.
        sst: Tables::portable().writer,
        batch_bytes: BATCH_BYTES,
        ingests: processors,
        ..state.worker_options(temp_dir.to_owned())
    };
    let scratch = Scratch::open(temp_dir, state.env.random.as_ref())
        .map_err(|error| Failure::of_path(Code::BadTempDir, temp_dir, error))?;
    let partitioning = Writing {
        region_bytes: Some(BATCH_BYTES),
        needs_scan_digest: false,
        ..Writing::default()
    };
    let index = state.index(partitioning, &options, scratch.path()).await?;
    let writing = Writing {
        index: Some(&index),
        // The target has no regions to divide, which saves a pass over each large partition.
        region_bytes: Some(u64::MAX),
        ..partitioning
    };

    let target = FileTarget {
        env: state.env.clone(),
        files: Arc::new(Files::new(layouts, dir)),
        turns: Semaphore::new(processors),
        written: Mutex::default(),
        failure: Mutex::default(),
    };
    let ended = state.write_to(&target, writing, options, progress).await;
    if let Some(failure) = target.failure.into_inner() {
        return Err(failure);
    }
    let outcome = ended.map_err(|failure| failure.effect("nothing was exported"))?;

    let (mut written, expected) = (target.written.into_inner(), outcome.report.expected_scan);
    if Some(written.digest) != expected.quick() {
        let what = format!(
            "the {} exported rows differ from the {} in the archive",
            written.digest.count(),
            expected.count()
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
}

/// Data files, and the digest of the keys and values in them.
#[derive(Default)]
struct Written {
    files: Vec<(usize, DataFile)>,
    digest: QuickDigest,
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
        }
    }

    fn batch(&self) -> Batch<'_> {
        Batch {
            files: self,
            open: None,
            written: Written::default(),
        }
    }

    fn write(&self, ssts: &[SstFile]) -> Result<Written, Failure> {
        let (mut batch, mut added) = (self.batch(), Ok(()));
        let read = visit_newest(Tables::portable().reader.as_ref(), ssts, |key, value| {
            added = batch.add(&key, &value);
            added.is_ok()
        });
        read.map_err(|error| Failure::from_error(Code::BadTempDir, &error))?;
        added?;
        batch.finish()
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
        self.written.digest.add(key, value);
        Ok(())
    }

    fn finish(mut self) -> Result<Written, Failure> {
        if let Some((table, writer)) = self.open {
            self.written.files.push((table, writer.finish()?));
        }
        Ok(self.written)
    }
}

struct FileTarget {
    env: Env,
    files: Arc<Files>,
    /// Limits the batches of all partitions together, and with that their threads and buffers.
    turns: Semaphore,
    written: Mutex<Written>,
    /// The first one. A restore passes on only the text of an error.
    failure: Mutex<Option<Failure>>,
}

impl FileTarget {
    async fn add(&self, ssts: Vec<SstFile>) -> Result<(), Failure> {
        let _turn = self.turns.acquire().await.map_err(Failure::internal)?;
        let files = self.files.clone();
        let batch = self
            .env
            .unblock(move || files.write(&ssts))
            .await
            .map_err(Failure::internal)??;

        let mut written = self.written.lock();
        written.files.extend(batch.files);
        written.digest.merge(&batch.digest);
        Ok(())
    }
}

#[async_trait]
impl Target for FileTarget {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.add(ssts.to_vec()).await.map_err(|failure| {
            let error = TargetError::new(Class::Permanent, &failure.what);
            self.failure.lock().get_or_insert(failure);
            error
        })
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
        assert_eq!(written.digest.count(), 4);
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
