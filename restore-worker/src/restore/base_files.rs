//! The files of a snapshot, fetched and proven. A restore sorts their records with those of the log; a check only counts.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use pitr_archive::damage::Damage;
use pitr_archive::fetch::fetch;
use pitr_archive::plan::Read;
use pitr_archive::scratch::Scratch;
use pitr_archive::table_file::TableObject;
use pitr_format::Cf;
use pitr_format::digest::{Crc64Xor, RecordDigest, ScanDigest};
use pitr_format::key::{DATA_PREFIX, decode_prefix_into, split_versioned};
use pitr_format::sha256::Sha256;
use pitr_format::write_cf::WriteView;
use pitr_proto::backup::File;
use pitr_storage::StorageError;

use crate::base::Base;
use crate::cut_error::CutError;
use crate::restore::error::{RestoreError, lost};
use crate::restore::options::RestoreOptions;
use crate::sst::traits::{SstError, SstTable};

/// Bytes of one request, at most.
const PIECE: u64 = 8 << 20;
/// Files that a check has on the disk at the same time.
const CHECKED_AT_ONCE: usize = 4;
/// Checks that are prepared at a time. Each takes some KiB, and a large cluster has a million files.
const PREPARED_AT_ONCE: usize = 1000;

/// What a check of a snapshot found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BaseCheck {
    /// Files that are whole.
    pub files: u64,
    /// Values in them.
    pub values: u64,
    /// Their size.
    pub bytes: u64,
    /// Files that are not, by name.
    pub problems: Vec<Damage>,
}

/// Reads every file of a snapshot, and compares it with its SHA-256, its counts and its checksum. Nothing is restored.
pub async fn check_base(base: &Base, options: &RestoreOptions) -> Result<BaseCheck, RestoreError> {
    let scratch = scratch_of(options)?;
    let mut found = BaseCheck::default();
    for files in base.files.chunks(PREPARED_AT_ONCE) {
        let checks: Vec<_> = files
            .iter()
            .map(|file| check_file(base, file, options, scratch.path()))
            .collect();
        let mut checks = futures::stream::iter(checks).buffer_unordered(CHECKED_AT_ONCE);
        while let Some(checked) = checks.next().await {
            match checked {
                Ok(file) => {
                    found.files += 1;
                    found.values += file.total_kvs;
                    found.bytes += file.size;
                }
                Err(RestoreError::Damage(damage)) => found.problems.push(damage),
                Err(other) => return Err(other),
            }
        }
    }
    found.problems.sort();
    Ok(found)
}

pub(super) fn scratch_of(options: &RestoreOptions) -> Result<Scratch, RestoreError> {
    let temp_dir = &options.temp_dir;
    let opened = Scratch::open(temp_dir, options.env.random.as_ref());
    opened.map_err(|source| disk_error(temp_dir, source))
}

/// What the metadata of a snapshot has to say of the entries in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableSums {
    /// Checksum over keys and values.
    pub crc64xor: u64,
    /// Values that lie in the file.
    pub values: u64,
    /// Bytes of these values and their keys.
    pub bytes: u64,
    /// Digest over the same, as a reader of the snapshot sees them.
    pub scan: ScanDigest,
    /// Digest over the entries, as a restore writes them.
    pub records: RecordDigest,
}

/// Reads a file of a new snapshot, whose entries are the newest version of each key.
pub fn sum_up(table: &dyn SstTable, cf: Cf) -> Result<TableSums, String> {
    let mut records = RecordDigest::default();
    let read = sums_of(table, cf, |key, value, _| records.add(cf, key, value));
    let sums = read.map_err(|error| error.to_string())??;
    Ok(TableSums { records, ..sums })
}

/// Reads files of a snapshot as [`check_base`] does, and returns what each shows to a reader, in their order. Damage ends it.
pub async fn scan_base(
    base: &Base,
    options: &RestoreOptions,
) -> Result<Vec<ScanDigest>, RestoreError> {
    let scratch = scratch_of(options)?;
    let mut found = Vec::with_capacity(base.files.len());
    for files in base.files.chunks(PREPARED_AT_ONCE) {
        let scans: Vec<_> = files
            .iter()
            .map(|file| scan_file(base, file, options, scratch.path()))
            .collect();
        let mut scans = futures::stream::iter(scans).buffered(CHECKED_AT_ONCE);
        while let Some(scanned) = scans.next().await {
            found.push(scanned?);
        }
    }
    Ok(found)
}

async fn scan_file(
    base: &Base,
    file: &File,
    options: &RestoreOptions,
    dir: &Path,
) -> Result<ScanDigest, RestoreError> {
    let expected = (file.total_kvs, file.total_bytes, file.crc64xor);
    read_file(base, file, options, dir, move |table, cf| {
        let sums = sums_of(table, cf, |_, _, _| ())?;
        Ok(sums.and_then(|sums| {
            compare((sums.values, sums.bytes, sums.crc64xor), expected)?;
            Ok(sums.scan)
        }))
    })
    .await
}

/// Sums of a table, whose versioned keys and values are shown, each with the digest of the pair that it holds.
pub(super) fn sums_of(
    table: &dyn SstTable,
    cf: Cf,
    mut see: impl FnMut(&[u8], &[u8], &ScanDigest),
) -> Result<Result<TableSums, String>, SstError> {
    let (mut scan, mut user_key, mut added) = (ScanDigest::default(), Vec::new(), Ok(()));
    table.visit(&mut |key, value| {
        added = Entry::parse(cf, key, value, &mut user_key).map(|entry| {
            let mut pair = ScanDigest::default();
            if let Some(inline) = entry.inline {
                pair.add(&user_key, inline);
            }
            scan.merge(&pair);
            see(entry.key, value, &pair);
        });
        added.is_ok()
    })?;
    let checksum = scan.checksum().unwrap_or_default();
    Ok(added.map(|()| TableSums {
        crc64xor: checksum.crc64xor,
        values: checksum.pairs,
        bytes: checksum.bytes,
        scan,
        records: RecordDigest::default(),
    }))
}

/// Compares one file with its metadata, and returns that.
pub(super) async fn check_file<'a>(
    base: &Base,
    file: &'a File,
    options: &RestoreOptions,
    dir: &Path,
) -> Result<&'a File, RestoreError> {
    let expected = file.clone();
    let check = move |table: &dyn SstTable, cf| {
        let (mut sums, mut added) = (Sums::default(), Ok(()));
        table.visit(&mut |key, value| {
            added = sums.add_entry(cf, key, value).map(drop);
            added.is_ok()
        })?;
        Ok(added.and_then(|()| sums.compare(&expected)))
    };
    read_file(base, file, options, dir, check).await?;
    Ok(file)
}

/// Fetches a file, compares its SHA-256, and reads it. The inner error of `read` is damage.
pub(super) async fn read_file<T: Send + 'static>(
    base: &Base,
    file: &File,
    options: &RestoreOptions,
    dir: &Path,
    read: impl FnOnce(&dyn SstTable, Cf) -> Result<Result<T, String>, SstError> + Send + 'static,
) -> Result<T, RestoreError> {
    let object = base.path_of(file);
    let cf = cf_of(file, &object)?;
    let path = download(base, file, dir, options).await?;
    let (tables, opened) = (base.tables.clone(), path.clone());
    let ended = options.env.unblock(move || {
        let open = opened.with_extension("open");
        read(tables.reader.open(&opened, &open)?.as_ref(), cf)
    });
    let ended = ended.await.map_err(lost)?;
    // The directory goes with the check.
    let _ = std::fs::remove_file(&path);
    let what = match ended {
        Ok(Ok(found)) => return Ok(found),
        Ok(Err(what)) => what,
        // The disk of this machine.
        Err(error) if error.is_io() => return Err(CutError::Sst(error).into()),
        Err(error) => error.message,
    };
    Err(Damage::new(object, what).into())
}

pub(super) fn unreadable(object: &str, error: &SstError) -> Damage {
    Damage::new(object, format!("{} (or encrypted)", error.message))
}

pub(super) fn cf_of(file: &File, object: &str) -> Result<Cf, Damage> {
    let unknown = || Damage::new(object, format!("unknown column family {:?}", file.cf));
    Cf::parse(&file.cf).ok_or_else(unknown)
}

/// Writes the plaintext of a file to a new one in `dir`, if it is the one that the metadata names.
pub(super) async fn download(
    base: &Base,
    file: &File,
    dir: &Path,
    options: &RestoreOptions,
) -> Result<PathBuf, RestoreError> {
    let object = base.object_of(file);
    if base.is_locked() {
        // Not damage, which would be recorded in the archive.
        return Err(StorageError::no_key(&object.path, base.storage.uri()).into());
    }
    let path = dir.join(format!("base-{}.sst", options.env.random.uuid()));
    let mut copy = LocalCopy {
        out: std::fs::File::create(&path).map_err(|source| disk_error(&path, source))?,
        path,
        object,
        digest: Sha256::new(),
    };
    // The sorters hold their share of the budget meanwhile, so a larger request could wait forever.
    let piece = PIECE.min(u64::from(options.inflight_bytes)).max(1);
    let mut at = 0;
    while at < file.size {
        let end = file.size.min(at + piece);
        let _memory = options.env.budget.reserve(end - at).await;
        let read = Read {
            object: copy.object.path.clone(),
            range: Some(at..end),
            slices: Vec::new(),
        };
        let clock = options.env.clock.as_ref();
        let bytes = fetch(base.storage.as_ref(), clock, &read, options.attempts).await?;
        let appended = options.env.unblock(move || copy.append(at, bytes));
        copy = appended.await.map_err(lost)??;
        at = end;
    }
    if copy.digest.finalize()[..] == file.sha256[..] {
        Ok(copy.path)
    } else {
        Err(Damage::new(copy.object.path, "its SHA-256 is not that of the metadata").into())
    }
}

/// A download in progress.
struct LocalCopy {
    object: TableObject,
    path: PathBuf,
    out: std::fs::File,
    digest: Sha256,
}

impl LocalCopy {
    fn append(mut self, offset: u64, mut bytes: Bytes) -> Result<Self, RestoreError> {
        self.digest.update(&bytes);
        if let Some(cipher) = &self.object.cipher {
            let mut plain = BytesMut::from(bytes);
            cipher(offset, &mut plain).map_err(|why| Damage::new(&self.object.path, why))?;
            bytes = plain.freeze();
        }
        let written = self.out.write_all(&bytes);
        written.map_err(|source| disk_error(&self.path, source))?;
        Ok(self)
    }
}

pub(super) fn disk_error(path: &Path, source: std::io::Error) -> RestoreError {
    RestoreError::TempDir {
        path: path.to_owned(),
        source,
    }
}

/// What the metadata of a file counts: the values that lie in it.
#[derive(Default)]
pub(crate) struct Sums {
    sum: Crc64Xor,
    values: u64,
    bytes: u64,
    pub(super) has_fences: bool,
    user_key: Vec<u8>,
}

/// An entry of a file.
struct Entry<'a> {
    /// Without the prefix.
    key: &'a [u8],
    /// The user's value, if it is in this entry.
    inline: Option<&'a [u8]>,
    has_fence: bool,
}

impl<'a> Entry<'a> {
    /// Decodes the key into `user_key` if the entry has the value.
    fn parse(
        cf: Cf,
        data_key: &'a [u8],
        value: &'a [u8],
        user_key: &mut Vec<u8>,
    ) -> Result<Self, String> {
        let key = data_key
            .strip_prefix(&[DATA_PREFIX])
            .ok_or("a key without the prefix of data")?;
        let (encoded, _) = split_versioned(key).map_err(|e| e.to_string())?;
        let (inline, has_fence) = match cf {
            Cf::Default => (Some(value), false),
            Cf::Write => {
                let write = WriteView::parse(value).map_err(|e| e.to_string())?;
                (write.short_value, write.gc_fence.is_some())
            }
        };
        if inline.is_some() {
            user_key.clear();
            decode_prefix_into(encoded, user_key).map_err(|e| e.to_string())?;
        }
        Ok(Entry {
            key,
            inline,
            has_fence,
        })
    }
}

impl Sums {
    /// Adds an entry as it stands in the file, and returns its key without the prefix.
    pub(super) fn add_entry<'a>(
        &mut self,
        cf: Cf,
        data_key: &'a [u8],
        value: &'a [u8],
    ) -> Result<&'a [u8], String> {
        let entry = Entry::parse(cf, data_key, value, &mut self.user_key)?;
        self.has_fences |= entry.has_fence;
        if let Some(inline) = entry.inline {
            self.sum.add(&self.user_key, inline);
            self.values += 1;
            self.bytes += (self.user_key.len() + inline.len()) as u64;
        }
        Ok(entry.key)
    }

    pub(super) fn compare(&self, file: &File) -> Result<(), String> {
        let found = (self.values, self.bytes, self.sum.get());
        compare(found, (file.total_kvs, file.total_bytes, file.crc64xor))
    }
}

/// Compares values, bytes and checksum of a file with those of its metadata.
pub(super) fn compare(found: (u64, u64, u64), told: (u64, u64, u64)) -> Result<(), String> {
    if found == told {
        Ok(())
    } else {
        Err(format!(
            "it holds {found:?} (values, bytes, checksum), its metadata says {told:?}"
        ))
    }
}
