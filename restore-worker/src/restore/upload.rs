//! Passes the records of snapshot files to a target that was expected to fetch them, but cannot.

use std::path::Path;
use std::sync::Arc;

use pitr_env::Random;
use pitr_format::{Cf, EncodedRange};
use pitr_proto::backup::File;

use super::base_files::{read_file, scratch_of};
use crate::base::Base;
use crate::cut_error::CutError;
use crate::restore::error::RestoreError;
use crate::restore::options::RestoreOptions;
use crate::sst::traits::{SstError, SstFactory, SstTable};
use crate::sst::{SstFile, SstWriter};

/// Files that are on the disk at a time, each with its copy. When a store cannot fetch, most partitions in progress need some.
pub(super) const UPLOADS_AT_A_TIME: usize = 4;

/// Downloads and verifies a file, and writes its records of `keys` to a new one in `dir`. `None` if it has none.
///
/// The file itself is never passed on: a store does not verify all of a file, and aborts if it cannot ingest one.
pub(super) async fn copy_keys(
    snapshot: &Base,
    file: &File,
    keys: &EncodedRange,
    options: &RestoreOptions,
    dir: &Path,
) -> Result<Option<SstFile>, RestoreError> {
    let (factory, random) = (Arc::clone(&options.sst), Arc::clone(&options.env.random));
    let (keys, copy_dir) = (keys.clone(), dir.to_owned());
    // A failed download leaves its file, and may be repeated.
    let downloads = scratch_of(options)?;
    let copied = read_file(
        snapshot,
        file,
        options,
        downloads.path(),
        move |table, cf| {
            let copy = Selected {
                factory: factory.as_ref(),
                random: random.as_ref(),
                dir: &copy_dir,
                keys: &keys,
            };
            copy.write(table, cf).map(Ok)
        },
    );
    Ok(copied.await?.map_err(CutError::Sst)?)
}

struct Selected<'a> {
    factory: &'a dyn SstFactory,
    random: &'a dyn Random,
    dir: &'a Path,
    keys: &'a EncodedRange,
}

impl<'a> Selected<'a> {
    /// The outer error is that of reading. The inner one is that of writing, which must not be reported as damage of the archive.
    fn write(
        &self,
        table: &dyn SstTable,
        cf: Cf,
    ) -> Result<Result<Option<SstFile>, SstError>, SstError> {
        let (mut writer, mut written) = (None, Ok(()));
        table.visit(&mut |data_key, value| {
            let key = data_key.get(1..).unwrap_or_default();
            if self.keys.contains(key) {
                written = self.put(&mut writer, cf, key, value);
            }
            written.is_ok()
        })?;
        Ok(written.and_then(|()| writer.map(SstWriter::finish).transpose()))
    }

    /// RocksDB cannot finish an empty file, so it is created with the first record.
    fn put(
        &self,
        writer: &mut Option<SstWriter<'a>>,
        cf: Cf,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), SstError> {
        let writer = match writer {
            Some(writer) => writer,
            None => writer.insert(SstWriter::create(self.factory, self.random, self.dir, cf)?),
        };
        writer.put(key, value)
    }
}
