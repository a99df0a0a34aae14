//! RocksDB's files, with a cache of their pairs. Opening a database to read one takes longer than all the rest of a step, so only files
//! that were not written here, or were changed since, are read by RocksDB, once.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_format::Cf;
use pitr_restore_worker::engine::Pair;
use pitr_restore_worker::sst::{SstBuilder, SstError, SstFactory, SstReader, SstTable, Tables};

/// See the module.
pub fn cached() -> Tables {
    let cache = Arc::new(Cache {
        rocks: Tables::rocks(),
        by_content: Mutex::default(),
    });
    Tables {
        writer: cache.clone(),
        reader: cache,
    }
}

struct Cache {
    rocks: Tables,
    by_content: Mutex<HashMap<Vec<u8>, CachedTable>>,
}

#[derive(Clone)]
struct CachedTable(Arc<[Pair]>);

struct CachingBuilder<'a> {
    cache: &'a Cache,
    rocks: Box<dyn SstBuilder + 'a>,
    path: PathBuf,
    pairs: Vec<Pair>,
}

impl SstFactory for Cache {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        self.rocks.writer.create(path)
    }

    fn create_for<'a>(&'a self, cf: Cf, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(Box::new(CachingBuilder {
            cache: self,
            rocks: self.rocks.writer.create_for(cf, path)?,
            path: path.to_owned(),
            pairs: Vec::new(),
        }))
    }
}

impl SstBuilder for CachingBuilder<'_> {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.pairs.push((data_key.into(), value.into()));
        self.rocks.put(data_key, value)
    }

    fn finish(self: Box<Self>) -> Result<u64, SstError> {
        let size = self.rocks.finish()?;
        let (content, table) = (
            std::fs::read(self.path).unwrap(),
            CachedTable(self.pairs.into()),
        );
        self.cache.by_content.lock().insert(content, table);
        Ok(size)
    }
}

impl SstReader for Cache {
    fn open(&self, path: &Path, scratch: &Path) -> Result<Box<dyn SstTable>, SstError> {
        // A killed process has lost its directory while this thread still ran.
        let Ok(content) = std::fs::read(path) else {
            return self.rocks.reader.open(path, scratch);
        };
        if let Some(table) = self.by_content.lock().get(&content) {
            return Ok(Box::new(table.clone()));
        }
        let opened = self.rocks.reader.open(path, scratch)?;
        let table = CachedTable(opened.scan().collect::<Result<_, _>>()?);
        self.by_content.lock().insert(content, table.clone());
        Ok(Box::new(table))
    }
}

impl SstTable for CachedTable {
    fn entries(&self) -> u64 {
        self.0.len() as u64
    }

    fn scan(&self) -> Box<dyn Iterator<Item = Result<Pair, SstError>> + '_> {
        Box::new(self.0.iter().cloned().map(Ok))
    }
}
