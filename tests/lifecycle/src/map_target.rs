//! The target of most restores in the model.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::digest::ScanDigest;
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, Class, EncodedKey, EncodedRange};
use pitr_proto::backup::File;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::engine::Pair;
use pitr_restore_worker::sst::{SstBuilder, SstError, SstFactory, SstFile};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};

use crate::model::State;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// A target whose files and column families are maps.
#[derive(Clone, Default)]
pub(crate) struct MapTarget {
    files: Arc<Mutex<BTreeMap<PathBuf, Pairs>>>,
    /// By versioned key: `default`, and `write`.
    families: Arc<Mutex<[Pairs; 2]>>,
    /// Where it opens the files of a snapshot; `None` if it fetches none.
    fetch_dir: Option<PathBuf>,
}

impl MapTarget {
    pub fn new(fetch_dir: Option<PathBuf>) -> Self {
        MapTarget {
            fetch_dir,
            ..MapTarget::default()
        }
    }

    pub fn visible(&self) -> State {
        visible(&self.families.lock())
    }

    /// Like TiKV, it checks the blocks of a file, and not its SHA-256.
    async fn read(&self, snapshot: &Base, file: &File) -> Result<Vec<Pair>, Box<dyn Error>> {
        let mut bytes = snapshot
            .storage
            .get(&snapshot.path_of(file))
            .await?
            .to_vec();
        if let Some(decrypt) = &snapshot.decrypt {
            decrypt(&file.cipher_iv, 0, &mut bytes)?;
        }
        let dir = tempfile::tempdir_in(self.fetch_dir.as_ref().unwrap())?;
        let path = dir.path().join("fetched.sst");
        std::fs::write(&path, bytes)?;
        let table = snapshot
            .tables
            .reader
            .open(&path, &dir.path().join("open"))?;
        Ok(table.scan().collect::<Result<_, _>>()?)
    }
}

/// A restore into a cluster is verified with these digests, which may come from a summary.
pub(crate) fn assert_expected(found: &State, expected: &ScanDigest) {
    let mut digest = ScanDigest::default();
    found.iter().for_each(|(key, value)| digest.add(key, value));
    assert_eq!(digest, *expected);
    if expected.quick().is_some() {
        assert_eq!(
            (digest.quick(), digest.checksum()),
            (expected.quick(), expected.checksum())
        );
    }
}

/// The newest version of each key in the column families `default` and `write`.
pub(crate) fn visible([values, writes]: &[Pairs; 2]) -> State {
    let mut newest = BTreeMap::new();
    for (versioned, record) in writes {
        let (key, _) = decode_prefix(split_versioned(versioned).unwrap().0).unwrap();
        let write = WriteView::parse(record).unwrap();
        let long = || values[&EncodedKey::encode(&key).at(write.start_ts).into_bytes()[..]].clone();
        let value = (write.kind == WriteType::Put)
            .then(|| write.short_value.map_or_else(long, <[u8]>::to_vec));
        newest.entry(key).or_insert(value);
    }
    newest
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

struct MapFile<'a> {
    target: &'a MapTarget,
    path: PathBuf,
    pairs: Pairs,
}

impl SstFactory for MapTarget {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(Box::new(MapFile {
            target: self,
            path: path.to_owned(),
            pairs: Pairs::new(),
        }))
    }
}

impl SstBuilder for MapFile<'_> {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.pairs.insert(data_key[1..].to_vec(), value.to_vec());
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<u64, SstError> {
        let size = self.pairs.len() as u64;
        self.target.files.lock().insert(self.path, self.pairs);
        Ok(size)
    }
}

#[async_trait]
impl Target for MapTarget {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        for sst in ssts {
            let pairs = self.files.lock().remove(&sst.path).unwrap();
            self.families.lock()[usize::from(sst.cf == Cf::Write)].extend(pairs);
        }
        Ok(())
    }

    async fn can_fetch(&self, _: &Base) -> bool {
        self.fetch_dir.is_some()
    }

    async fn fetch(
        &self,
        _: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        for file in files {
            let read = self.read(snapshot, file).await;
            let pairs = read.map_err(|error| TargetError::new(Class::Retry, error))?;
            let records = pairs
                .into_iter()
                .map(|(key, value)| (key[1..].to_vec(), value.into_vec()));
            self.families.lock()[usize::from(file.cf == "write")]
                .extend(records.filter(|(key, _)| keys.contains(key)));
        }
        Ok(())
    }
}
