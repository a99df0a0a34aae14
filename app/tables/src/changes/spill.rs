//! A sorted map on disk, because the changes of a period need not fit into memory.

use std::path::Path;

use pitr_failure::{Code, Failure};
use pitr_foundation::ranges::prefix_range;
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::engine::{Engine, EngineCf, EngineError, EngineOp};

const MEMORY_BYTES: usize = 64 << 20;
const CF: EngineCf = EngineCf::Default;

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// See the module. A `section` is a separate space of keys.
pub struct Spill(RocksEngine);

impl Spill {
    /// Creates it inside a temporary directory, which must outlive it.
    pub fn create(parent: &Path) -> Result<Self, Failure> {
        let opened = RocksEngine::open_bounded(&parent.join("changes"), MEMORY_BYTES);
        opened.map(Spill).map_err(failure)
    }

    pub fn put(&self, section: u8, key: &[u8], value: Vec<u8>) -> Result<(), Failure> {
        let key = in_section(section, key);
        let put = EngineOp::Put { cf: CF, key, value };
        self.0.write(&[put]).map_err(failure)
    }

    pub fn remove(&self, section: u8, key: &[u8]) -> Result<(), Failure> {
        let key = in_section(section, key);
        let delete = EngineOp::Delete { cf: CF, key };
        self.0.write(&[delete]).map_err(failure)
    }

    pub fn get(&self, section: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.0.get(CF, &in_section(section, key)).map_err(failure)
    }

    /// The entries of a section in the order of their keys, as they are now.
    pub fn entries(&self, section: u8) -> impl Iterator<Item = Result<Entry, Failure>> + '_ {
        self.entries_below(section, &[])
    }

    /// Those whose keys begin with a prefix, without it.
    pub fn entries_below(
        &self,
        section: u8,
        prefix: &[u8],
    ) -> impl Iterator<Item = Result<Entry, Failure>> + use<'_> {
        let (start, end) = prefix_range(&in_section(section, prefix));
        self.0.scan(CF, &start, &end).map(move |pair| {
            let (key, value) = pair.map_err(failure)?;
            Ok((key[start.len()..].to_vec(), value.into_vec()))
        })
    }
}

fn in_section(section: u8, key: &[u8]) -> Vec<u8> {
    [&[section][..], key].concat()
}

fn failure(error: EngineError) -> Failure {
    Failure::from_error(Code::BadTempDir, &error)
}

/// Encodes numbers so that their order is that of the bytes.
pub fn pack(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|it| it.to_be_bytes()).collect()
}

/// Returns the first numbers of [`pack`], and the bytes after them.
pub fn unpack<const N: usize>(mut bytes: &[u8]) -> Result<([u64; N], &[u8]), Failure> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        let (first, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        (*number, bytes) = (u64::from_be_bytes(*first), rest);
    }
    Ok((numbers, bytes))
}

/// An entry is not as it was written.
pub fn damaged() -> Failure {
    Failure::new(Code::BadTempDir, "a temporary record is damaged")
}
