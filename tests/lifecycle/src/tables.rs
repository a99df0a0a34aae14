//! Reads each distinct file of a snapshot through RocksDB only once. Opening a database for it takes longer than all the rest of a step.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_restore_worker::engine::Pair;
use pitr_restore_worker::sst::{SstError, SstReader, SstTable, Tables};

/// RocksDB's writer, and its reader with a cache.
pub fn cached() -> Tables {
    Tables {
        reader: Arc::new(CachingReader::default()),
        ..Tables::rocks()
    }
}

/// By the content of the file.
#[derive(Default)]
struct CachingReader(Mutex<HashMap<Vec<u8>, CachedTable>>);

#[derive(Clone)]
struct CachedTable(Arc<[Pair]>);

impl SstReader for CachingReader {
    fn open(&self, path: &Path, scratch: &Path) -> Result<Box<dyn SstTable>, SstError> {
        let content = std::fs::read(path).unwrap();
        if let Some(table) = self.0.lock().get(&content) {
            return Ok(Box::new(table.clone()));
        }
        let opened = Tables::rocks().reader.open(path, scratch)?;
        let table = CachedTable(opened.scan().collect::<Result<_, _>>()?);
        self.0.lock().insert(content, table.clone());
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
