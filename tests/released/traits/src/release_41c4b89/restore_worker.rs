//! The traits of `pitr-restore-worker`.

use std::path::Path;

use pitr_format::Cf;
use pitr_restore_worker::engine::Pair;
use pitr_restore_worker::sst::{SstBuilder, SstError, SstFactory, SstTable};

/// Forwards all methods.
pub struct CompleteFactory(pub Box<dyn SstFactory>);

impl SstFactory for CompleteFactory {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        self.0.create(path)
    }

    fn create_for<'a>(&'a self, cf: Cf, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        self.0.create_for(cf, path)
    }
}

/// Forwards all methods.
pub struct CompleteTable(pub Box<dyn SstTable>);

impl SstTable for CompleteTable {
    fn entries(&self) -> u64 {
        self.0.entries()
    }

    fn scan(&self) -> Box<dyn Iterator<Item = Result<Pair, SstError>> + '_> {
        self.0.scan()
    }

    fn visit(&self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SstError> {
        self.0.visit(see)
    }
}
