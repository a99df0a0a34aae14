//! Sorts records and writes them as a part into a temporary file, in steps.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use pitr_env::Random;
use pitr_format::cipher::SliceCipher;
use pitr_format::digest::RecordDigest;
use pitr_format::frame::FrameEncoder;
use pitr_format::record::RecordIter;
use pitr_format::slice::{EncodedSlice, SliceBuildError, SliceId, verify_slice};
use pitr_format::sorted_part::{MetaSum, SortedIndex};
use pitr_format::{Cf, OpKind, RecordBatch};
use pitr_proto::backup::DataFileInfo;

use super::records::for_each;
use super::request::SortError;
use crate::merge::{EntryRef, FLOOR, MergeStream, Position, SortOptions, Sorted, Sorter, Tag};
use crate::open::Archive;
use crate::scratch::Scratch;
use crate::slices::{MAX_SLICE_BYTES, Read, Slice};

/// Plaintext of a slice: what a reader of one key has to read, and what is compressed at once.
const SLICE_BYTES: usize = 1 << 20;
/// Plaintext that is written before others may have the processor.
const STEP_BYTES: u64 = 8 << 20;
/// Both, in the order of a part.
const FAMILIES: [Cf; 2] = [Cf::Write, Cf::Default];

/// What encrypts the slices, and where their IVs come from.
type Encryption = (SliceCipher, Arc<dyn Random>);

/// Records of a column family on their way.
struct Family {
    sorter: Sorter,
    read: RecordDigest,
}

/// Records that are being sorted.
pub(super) struct Sorting {
    families: [Family; 2],
    scratch: Arc<Scratch>,
}

impl Sorting {
    /// `slices`: what will be sorted.
    pub async fn new(archive: &Archive, scratch: &Arc<Scratch>, slices: &[Slice]) -> Self {
        let budget = &archive.env().budget;
        let options = SortOptions {
            memory: usize::try_from(budget.limit() / 4).unwrap_or(usize::MAX),
            ..SortOptions::default()
        };
        let floors = [budget.reserve(FLOOR).await, budget.reserve(FLOOR).await];
        let mut names = ["write", "default"].into_iter();
        let mut families = floors.map(|floor| Family {
            sorter: Sorter::new(
                scratch.path(),
                names.next().unwrap_or_default(),
                options.clone(),
                floor,
            ),
            read: RecordDigest::new(),
        });
        for (family, cf) in families.iter_mut().zip(FAMILIES) {
            let of_family = slices.iter().filter(|slice| slice.cf == cf);
            let records =
                of_family.filter_map(|slice| u64::try_from(slice.info.number_of_entries).ok());
            family.sorter.expect(records.fold(0, u64::saturating_add));
        }
        Sorting {
            families,
            scratch: Arc::clone(scratch),
        }
    }

    pub fn add(mut self, read: &Read, bytes: &Bytes) -> Result<Self, SortError> {
        for_each::<SortError>(read, bytes, |slice, key, value| {
            let family = &mut self.families[usize::from(slice.cf == Cf::Default)];
            let tag = Tag::Value;
            family.read.add_hash(EntryRef { key, tag, value }.hash());
            Ok(family.sorter.push(key, tag, value)?)
        })?;
        Ok(self)
    }

    pub fn finish(self, encryption: Option<Encryption>) -> Result<PartFile, SortError> {
        let [write, default] = self.families;
        let path = self.scratch.path().join("part");
        let opened = File::options()
            .create_new(true)
            .read(true)
            .write(true)
            .open(&path);
        let file = opened.map_err(|source| SortError::TempDir {
            path: path.clone(),
            source,
        })?;
        Ok(PartFile {
            families: [
                (write.sorter.finish()?, write.read),
                (default.sorter.finish()?, default.read),
            ],
            at: Some(Place::default()),
            records: RecordBatch::default(),
            slices: SliceFile {
                file,
                path,
                encoder: FrameEncoder::new().map_err(SliceBuildError::from)?,
                frame: Vec::new(),
                encryption,
                infos: Vec::new(),
                records: 0,
                plain_bytes: 0,
                stored_bytes: 0,
            },
            _scratch: self.scratch,
        })
    }
}

/// How far a column family is written.
#[derive(Default)]
struct Place {
    /// In [`FAMILIES`].
    family: usize,
    position: Option<Position>,
    /// What was read back so far.
    back: RecordDigest,
    /// Repetitions that were left out so far.
    left_out: RecordDigest,
}

/// A part that is written to a temporary file.
pub(super) struct PartFile {
    families: [(Sorted, RecordDigest); 2],
    /// `None` at the end.
    at: Option<Place>,
    /// Those of one slice; the memory is kept for the next.
    records: RecordBatch,
    slices: SliceFile,
    /// Goes away after the runs of the sorters.
    _scratch: Arc<Scratch>,
}

/// A part that waits for its upload.
pub(super) struct WrittenPart {
    pub file: File,
    pub size: u64,
    pub records: u64,
    pub plain_bytes: u64,
}

impl PartFile {
    pub fn is_complete(&self) -> bool {
        self.at.is_none()
    }

    /// Writes some slices.
    pub fn add(mut self) -> Result<Self, SortError> {
        let Some(mut place) = self.at.take() else {
            return Ok(self);
        };
        let (sorted, read) = &self.families[place.family];
        let mut stream = match &place.position {
            Some(position) => sorted.stream_from(position)?,
            None => sorted.stream()?,
        };
        let enough = self.slices.plain_bytes + STEP_BYTES;
        while self.slices.plain_bytes < enough {
            let cf = FAMILIES[place.family];
            next_slice(&mut stream, cf, &mut self.records)?;
            if !self.records.is_empty() {
                place.back.merge(&self.slices.add(cf, &self.records)?);
                continue;
            }
            let mut all = place.back;
            for left_out in [place.left_out, stream.left_out(), sorted.left_out()] {
                all.merge(&left_out);
            }
            if all != *read {
                let (all, read) = (all.count(), read.count());
                return Err(SortError::NotProven(format!(
                    "{all} records, {read} in the log"
                )));
            }
            let family = place.family + 1;
            self.at = (family < FAMILIES.len()).then(|| Place {
                family,
                ..Place::default()
            });
            return Ok(self);
        }
        place.left_out.merge(&stream.left_out());
        place.position = Some(stream.position());
        self.at = Some(place);
        Ok(self)
    }

    /// Ends the file.
    pub fn close(self, metas: MetaSum) -> Result<WrittenPart, SortError> {
        let mut slices = self.slices;
        let mut index = SortedIndex {
            metas,
            records: self.families.map(|(_, read)| read),
            slices: std::mem::take(&mut slices.infos),
            encrypted_bounds: None,
        };
        if let Some((cipher, random)) = &slices.encryption {
            index.conceal_bounds(cipher, random.uuid());
        }
        slices.write(&index.encode()?)?;
        Ok(WrittenPart {
            file: slices.file,
            size: slices.stored_bytes,
            records: slices.records,
            plain_bytes: slices.plain_bytes,
        })
    }
}

/// Replaces `records` with those of the next slice; none at the end. All records of one versioned key are in one slice, so that its keys
/// say which records it has.
///
/// Sorted records lie all over the memory. Copying all before anything is computed lets the processor fetch several at a time.
fn next_slice(
    stream: &mut MergeStream<'_>,
    cf: Cf,
    records: &mut RecordBatch,
) -> Result<(), SortError> {
    records.clear();
    let mut last_key: Option<Vec<u8>> = None;
    while let Some(EntryRef { key, value, .. }) = stream.peek() {
        if last_key.as_ref().is_some_and(|last| last != key) {
            break;
        }
        records
            .push(cf, OpKind::Put, key, value)
            .map_err(SliceBuildError::from)?;
        if records.plain_len() >= SLICE_BYTES {
            last_key = Some(key.to_vec());
        }
        stream.advance()?;
    }
    Ok(())
}

/// The file with its slices.
struct SliceFile {
    file: File,
    path: PathBuf,
    encoder: FrameEncoder,
    /// Memory for compressing a slice.
    frame: Vec<u8>,
    encryption: Option<Encryption>,
    infos: Vec<DataFileInfo>,
    records: u64,
    plain_bytes: u64,
    stored_bytes: u64,
}

impl SliceFile {
    /// Writes a slice; the digest of its records, read back as every reader will.
    fn add(&mut self, cf: Cf, records: &RecordBatch) -> Result<RecordDigest, SortError> {
        let id = SliceId {
            table_id: 0,
            region_id: 0,
            cf,
            op: OpKind::Put,
            is_meta: false,
        };
        let encoded = EncodedSlice::of_batch(id, records, &mut self.encoder, &mut self.frame)?;
        let (mut stored, mut info) = (encoded.stored(), encoded.info);
        let not_proven = |error: &dyn std::fmt::Display| SortError::NotProven(error.to_string());
        let plain = verify_slice(&info, &stored, MAX_SLICE_BYTES).map_err(|e| not_proven(&e))?;
        let mut digest = RecordDigest::new();
        for record in RecordIter::new(&plain) {
            let (key, value) = record.map_err(|e| not_proven(&e))?;
            let tag = Tag::Value;
            digest.add_hash(EntryRef { key, tag, value }.hash());
        }
        self.records += digest.count();
        self.plain_bytes += plain.len() as u64;
        if let Some((cipher, random)) = &self.encryption {
            info.file_encryption_info =
                Some(cipher.encrypt(random.uuid(), std::slice::from_mut(&mut stored)));
        }
        self.infos.push(info);
        self.write(&stored)?;
        Ok(digest)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SortError> {
        self.stored_bytes += bytes.len() as u64;
        self.file
            .write_all(bytes)
            .map_err(|source| SortError::TempDir {
                path: self.path.clone(),
                source,
            })
    }
}
