//! The keys that a rewind has to write, in a temporary file.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use pitr_failure::{Code, Failure};
use pitr_queries::key_join::Pages;
use prost::Message;

/// A batch is at most one transaction in each region.
const BATCH_KEYS: usize = 2048;
const BATCH_BYTES: usize = 2 << 20;

/// A key whose values at the ends of the period differ. `None` means that it has no value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Difference {
    /// The key in the cluster.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// Its value at the start of the period, which it gets back.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub wanted: Option<Bytes>,
    /// Its value at the end of the period.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub undone: Option<Bytes>,
    /// Whether the log has a write of this key after the period.
    #[prost(bool, tag = "4")]
    pub is_written_again: bool,
}

/// What a rewind does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// It was deleted in the period.
    PutBack,
    /// It was overwritten.
    Change,
    /// It was created.
    Delete,
}

/// What a [`Difference`] means for the present value of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The key is as the period has left it.
    Pending,
    /// It has the wanted value already.
    Rewound,
    /// A client has written it since.
    Conflict,
}

impl Difference {
    /// Returns what writing it does.
    pub fn kind(&self) -> Kind {
        match (&self.wanted, &self.undone) {
            (None, _) => Kind::Delete,
            (Some(_), None) => Kind::PutBack,
            (Some(_), Some(_)) => Kind::Change,
        }
    }

    /// Judges the present value of the key.
    pub fn standing(&self, present: Option<&Bytes>) -> Standing {
        if present == self.wanted.as_ref() {
            Standing::Rewound
        } else if present == self.undone.as_ref() && !self.is_written_again {
            Standing::Pending
        } else {
            Standing::Conflict
        }
    }

    pub(crate) fn written_bytes(&self) -> usize {
        self.key.len() + self.wanted.as_ref().map_or(0, Bytes::len)
    }
}

#[derive(Message)]
struct Batch {
    #[prost(message, repeated, tag = "1")]
    differences: Vec<Difference>,
}

/// Differences in the order of their keys. The file has no name, so a kill leaves nothing behind.
pub struct Differences {
    directory: PathBuf,
    file: File,
    /// Where each batch ends in the file.
    ends: Vec<u64>,
    /// The last batch, which is not in the file.
    last: Vec<Difference>,
    last_bytes: usize,
    count: u64,
    bytes: u64,
}

impl Differences {
    pub(crate) fn create(directory: &Path) -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(directory);
        Ok(Differences {
            file: file.map_err(|error| Failure::of_path(Code::BadTempDir, directory, error))?,
            directory: directory.to_owned(),
            ends: Vec::new(),
            last: Vec::new(),
            last_bytes: 0,
            count: 0,
            bytes: 0,
        })
    }

    pub(crate) fn push(&mut self, difference: Difference) -> Result<(), Failure> {
        let bytes = difference.encoded_len();
        let is_full = self.last.len() >= BATCH_KEYS || self.last_bytes + bytes > BATCH_BYTES;
        if is_full && !self.last.is_empty() {
            let differences = std::mem::take(&mut self.last);
            let encoded = Batch { differences }.encode_to_vec();
            let written = self.file.write_all(&encoded);
            written.map_err(|error| self.failure(error))?;
            self.ends
                .push(self.start_of(self.ends.len()) + encoded.len() as u64);
            self.last_bytes = 0;
        }
        self.last.push(difference);
        self.last_bytes += bytes;
        self.count += 1;
        self.bytes += bytes as u64;
        Ok(())
    }

    /// Returns their number.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The size of the keys with both values.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads them in batches, none of which is empty.
    pub fn batches(&self) -> impl Iterator<Item = Result<Vec<Difference>, Failure>> + Send {
        let stored = (0..self.ends.len()).map(|number| self.read(number));
        let last = std::iter::once(&self.last).filter(|last| !last.is_empty());
        let stored = stored.map(|batch| batch.map_err(|error| self.failure(error)));
        stored.chain(last.map(|last| Ok(last.clone())))
    }

    /// Reads them for a join.
    pub(crate) fn pages(&self) -> Pages<'_, Difference> {
        let by_key = |batch: Vec<Difference>| {
            let pairs = batch.into_iter().map(|it| (it.key.clone(), it));
            pairs.collect()
        };
        stream::iter(self.batches()).map_ok(by_key).boxed()
    }

    fn start_of(&self, batch: usize) -> u64 {
        self.ends[..batch].last().copied().unwrap_or_default()
    }

    fn read(&self, batch: usize) -> io::Result<Vec<Difference>> {
        let start = self.start_of(batch);
        let mut bytes = vec![0; (self.ends[batch] - start) as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        Ok(Batch::decode(Bytes::from(bytes))?.differences)
    }

    fn failure(&self, error: io::Error) -> Failure {
        Failure::of_path(Code::BadTempDir, &self.directory, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_bounded_and_keep_an_empty_value_apart_from_none() {
        let difference = |number: usize| Difference {
            key: number.to_be_bytes().to_vec().into(),
            wanted: Some(vec![7; if number == 3000 { BATCH_BYTES } else { 0 }].into()),
            undone: None,
            is_written_again: false,
        };
        let mut differences = Differences::create(&std::env::temp_dir()).unwrap();
        for number in 0..3002 {
            differences.push(difference(number)).unwrap();
        }

        let batches: Vec<_> = differences.batches().map(Result::unwrap).collect();
        let sizes: Vec<_> = batches.iter().map(Vec::len).collect();
        assert_eq!(sizes, [2048, 952, 1, 1]);
        assert!(batches.concat().into_iter().eq((0..3002).map(difference)));
    }
}
