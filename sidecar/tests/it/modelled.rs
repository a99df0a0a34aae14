//! An archive that the model of the life cycle has written, in a directory for the program.

use std::fs;
use std::path::PathBuf;

use pitr_format::Ts;
use pitr_format::catalog::MARKER;
use pitr_format::digest::ScanDigest;
use pitr_lifecycle::{Setup, Step, World};

use crate::command::{Ran, tikv_pitr};
use crate::system::Storage;

pub const CATALOG: &str = "tikv-pitr/catalog";

pub struct Modelled {
    pub world: World,
    pub storage: Storage,
}

impl Modelled {
    /// A log that began in a cluster with data.
    pub fn with_older_data() -> Self {
        Self::begin(true)
    }

    /// A log that has everything.
    pub fn from_empty() -> Self {
        Self::begin(false)
    }

    fn begin(has_older_data: bool) -> Self {
        let setup = Setup {
            has_older_data,
            ..Setup::default()
        };
        Modelled {
            world: World::new(setup),
            storage: Storage::new(),
        }
    }

    /// Runs steps, and writes all objects of the world into the directory. What commands have written there stays, apart from the catalog.
    pub fn steps(&mut self, steps: &[Step]) {
        self.world.run(steps).unwrap();
        self.remove_catalog();
        World::export(&self.world.storage, self.storage.dir());
    }

    /// Makes it an archive that has never had a catalog.
    pub fn remove_catalog(&self) {
        let _ = fs::remove_dir_all(self.path(CATALOG));
        let _ = fs::remove_file(self.path(MARKER));
    }

    /// Commits a value and flushes it.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Ts {
        let at = self.world.commit(key, Some(value));
        self.steps(&[Step::Flush]);
        at
    }

    /// Runs a verb on the archive.
    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Ran {
        tikv_pitr(&[args, &["--json", "-s", &self.storage.url()]].concat())
    }

    pub fn path(&self, object: &str) -> PathBuf {
        self.storage.dir().join(object)
    }

    /// The files of the objects of the world whose paths begin and end so, ascending.
    pub fn files(&self, prefix: &str, ending: &str) -> Vec<PathBuf> {
        let contents = self.world.storage.contents();
        let paths = contents.objects.keys();
        let found = paths.filter(|path| path.starts_with(prefix) && path.ends_with(ending));
        found.map(|path| self.path(path)).collect()
    }

    /// The digest of what the model has at a time.
    pub fn digest(&self, at: Ts) -> String {
        let mut digest = ScanDigest::default();
        for (key, value) in self.world.model.at(at) {
            digest.add(&key, &value);
        }
        digest.to_string()
    }

    #[track_caller]
    pub fn assert_restores(&self, at: Ts) {
        let verified = self
            .run(&["verify", "restore", "--at", &at.to_string()])
            .json();
        assert_eq!(verified["scan_digest"], self.digest(at), "{verified}");
    }
}

/// Changes one bit in the middle of a file.
pub fn flip_bit(file: &std::path::Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}
