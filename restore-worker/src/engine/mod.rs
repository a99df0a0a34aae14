//! What restore needs of a storage engine, and the RocksDB that has it.

use std::path::PathBuf;

use pitr_format::{Cf, Class};

#[cfg(feature = "rocks")]
pub mod rocks;

/// The column families of a TiKV store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EngineCf {
    /// Long values.
    Default,
    /// Write records.
    Write,
    /// Locks.
    Lock,
}

impl EngineCf {
    /// All three, in the order in which they are opened.
    pub const ALL: [EngineCf; 3] = [EngineCf::Default, EngineCf::Lock, EngineCf::Write];

    /// RocksDB's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            EngineCf::Default => "default",
            EngineCf::Write => "write",
            EngineCf::Lock => "lock",
        }
    }
}

impl From<Cf> for EngineCf {
    fn from(cf: Cf) -> Self {
        match cf {
            Cf::Default => EngineCf::Default,
            Cf::Write => EngineCf::Write,
        }
    }
}

/// One change of the engine. Keys are data keys (`z` first).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineOp {
    /// Set a value.
    Put {
        /// Column family.
        cf: EngineCf,
        /// Data key.
        key: Vec<u8>,
        /// Value.
        value: Vec<u8>,
    },
    /// Remove a key.
    Delete {
        /// Column family.
        cf: EngineCf,
        /// Data key.
        key: Vec<u8>,
    },
}

impl EngineOp {
    /// The column family and the data key.
    pub fn position(&self) -> (EngineCf, &[u8]) {
        let (EngineOp::Put { cf, key, .. } | EngineOp::Delete { cf, key }) = self;
        (*cf, key)
    }

    /// The approximate size in a write batch or a Raft entry.
    pub fn encoded_size(&self) -> usize {
        const OVERHEAD: usize = 12;
        match self {
            EngineOp::Put { key, value, .. } => OVERHEAD + key.len() + value.len(),
            EngineOp::Delete { key, .. } => OVERHEAD + key.len(),
        }
    }
}

/// Why the engine refused.
#[derive(Debug, thiserror::Error)]
#[error("engine at {path}: {action}: {message}")]
pub struct EngineError {
    /// Directory of the engine.
    pub path: PathBuf,
    /// What was tried.
    pub action: &'static str,
    /// The engine's own words.
    pub message: String,
}

impl EngineError {
    /// Engine failures are disk and corruption failures: repeating does not help.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// A key and its value.
pub type Pair = (Box<[u8]>, Box<[u8]>);

/// The engine behind a store: column families of sorted keys. Keys are data keys.
pub trait Engine: Send + Sync + 'static {
    /// Applies all changes atomically.
    fn write(&self, ops: &[EngineOp]) -> Result<(), EngineError>;
    /// Takes SST files over (by move) into one column family; their keys must not overlap each other.
    fn ingest(&self, cf: EngineCf, files: &[PathBuf]) -> Result<(), EngineError>;
    /// Value of one key.
    fn get(&self, cf: EngineCf, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError>;
    /// Pairs of `[start, end)` in key order (an empty end is unbounded), from one snapshot.
    fn scan<'a>(
        &'a self,
        cf: EngineCf,
        start: &[u8],
        end: &[u8],
    ) -> Box<dyn Iterator<Item = Result<Pair, EngineError>> + 'a>;
}

/// Ingests the values before the write records that refer to them.
pub(crate) fn ingest_into(
    engine: &impl Engine,
    files: &[(Cf, PathBuf)],
) -> Result<(), EngineError> {
    for cf in [Cf::Default, Cf::Write] {
        let of_cf = files.iter().filter(|(own, _)| *own == cf);
        let paths: Vec<_> = of_cf.map(|(_, path)| path.clone()).collect();
        engine.ingest(cf.into(), &paths)?;
    }
    Ok(())
}
