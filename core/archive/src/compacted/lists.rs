//! The tables of a compaction according to its lists, and the proof that no list is missing.
//!
//! The compaction knows the XOR of the hashes of all that it sorted at a time. Older versions of TiKV do not note everything that goes
//! into these hashes. There, a table that no list has shows that a list is gone, unless it is the copy that an interrupted
//! compaction left: such copies have the name of a listed table, but for the id at its end.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::{StreamExt, TryStreamExt};
use pitr_env::Clock;
use pitr_format::digest::crc64;
use pitr_format::migration::Compaction;
use pitr_format::{Cf, EncodedKey, Ts};
use pitr_proto::backup::{
    DataFileInfo, File, FileType, LogFileSubcompaction, LogFileSubcompactions, SpansOfFile,
};
use pitr_storage::{ObjectInfo, Storage, StorageError, if_exists};
use prost::Message;

use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};
use crate::slices::Slice;

const LIST_SUFFIX: &str = ".cmeta";
/// Lists that are read at once. TiKV ends one at 4 MiB.
const LISTS_AT_ONCE: usize = 4;
/// Largest list that is read.
const MAX_LIST: u64 = 1 << 30;

/// What was sorted at a time.
pub struct Sorted {
    /// The slices of the log that it was.
    pub sources: Vec<SpansOfFile>,
    /// The tables with their records.
    pub tables: Vec<FoundTable>,
}

/// A table that a list has.
pub struct FoundTable {
    /// It as a slice of the log.
    pub slice: Slice,
    /// What is wrong with the object, by its name and size.
    pub damage: Option<Damage>,
}

/// Shows everything that a compaction sorted. Missing lists are damage, whatever was shown before.
pub async fn read<E: From<Damage> + From<StorageError>>(
    storage: &dyn Storage,
    clock: &dyn Clock,
    compaction: &Compaction,
    mut see: impl FnMut(Sorted) -> Result<(), E>,
) -> Result<(), E> {
    let mut tables = Tables::list(storage, compaction).await?;
    let mut lists = list(storage, &compaction.lists).await?;
    lists.retain(|list| list.path.ends_with(LIST_SUFFIX));
    let mut proof = Proof::default();
    let mut lists = futures::stream::iter(lists)
        .map(|list| async move {
            if list.size > MAX_LIST {
                return Ok::<_, E>((Damage::new(&list.path, "it is larger than 1 GiB"), None));
            }
            let bytes = get(storage, clock, &list.path, ATTEMPTS).await?;
            let decoded = LogFileSubcompactions::decode(bytes);
            Ok((
                Damage::new(list.path, "it is not a list of tables"),
                decoded.ok(),
            ))
        })
        .buffered(LISTS_AT_ONCE);
    while let Some((damage, list)) = lists.try_next().await? {
        let Some(list) = list else {
            return Err(damage.into());
        };
        for sorted in list.subcompactions {
            // One that was interrupted may have done the same twice.
            if !proof.add(&sorted) {
                continue;
            }
            let outputs = sorted.sst_outputs.iter();
            let found: Option<_> = outputs.map(|table| tables.find(table)).collect();
            see(Sorted {
                tables: found.ok_or_else(|| damage.clone())?,
                sources: sorted.meta.unwrap_or_default().sources,
            })?;
        }
    }
    let is_whole = proof.proves(compaction.hash);
    if is_whole.unwrap_or_else(|| tables.are_listed()) {
        return Ok(());
    }
    let what =
        "lists of a compaction are missing, and with them records that are no longer in the log";
    Err(Damage::new(&compaction.lists, what).into())
}

/// The objects in a folder; none if there is no such folder.
async fn list(storage: &dyn Storage, folder: &str) -> Result<Vec<ObjectInfo>, StorageError> {
    let folder = format!("{}/", folder.trim_end_matches('/'));
    Ok(if_exists(storage.list(&folder).await)?.unwrap_or_default())
}

/// The objects of a compaction.
struct Tables {
    sizes: BTreeMap<String, u64>,
    listed: BTreeSet<String>,
}

impl Tables {
    async fn list(storage: &dyn Storage, compaction: &Compaction) -> Result<Self, StorageError> {
        let found = list(storage, &compaction.tables).await?;
        Ok(Tables {
            sizes: found
                .into_iter()
                .map(|object| (object.path, object.size))
                .collect(),
            listed: BTreeSet::new(),
        })
    }

    /// `None`: the list makes no sense.
    fn find(&mut self, table: &File) -> Option<FoundTable> {
        let wrong = match self.sizes.remove(&table.name) {
            None => Some("the object is missing".to_owned()),
            Some(size) if size != table.size => {
                Some(format!("it has {size} bytes instead of {}", table.size))
            }
            Some(_) => None,
        };
        self.listed.insert(without_id(&table.name).to_owned());
        Some(FoundTable {
            slice: slice_of(table)?,
            damage: wrong.map(|what| Damage::new(&table.name, what)),
        })
    }

    /// Whether every table is in a list, or the copy of one that is.
    fn are_listed(&self) -> bool {
        let mut others = self.sizes.keys();
        others.all(|table| self.listed.contains(without_id(table)))
    }
}

/// `{first ts}_{last ts}_{column family}_{region}_{id}.sst`
fn without_id(table: &str) -> &str {
    table.rsplit_once('_').map_or(table, |(name, _)| name)
}

/// A table as if it were a slice of the log. Nothing says how early the transactions of its write records began.
fn slice_of(table: &File) -> Option<Slice> {
    let versioned = |key: &[u8], ts| EncodedKey::encode(key).at(ts).into_bytes();
    // The end is no key of the table: it is the last one, and a zero.
    let last = table.end_key.strip_suffix(b"\0")?;
    let info = DataFileInfo {
        path: table.name.clone(),
        cf: table.cf.clone(),
        r#type: FileType::Put as i32,
        start_key: versioned(&table.start_key, Ts::MAX),
        end_key: versioned(last, Ts::ZERO),
        min_ts: table.start_version,
        max_ts: table.end_version,
        number_of_entries: i64::try_from(table.total_kvs).ok()?,
        length: table.total_bytes,
        range_length: table.size,
        crc64xor: table.crc64xor,
        sha256: table.sha256.clone(),
        ..DataFileInfo::default()
    };
    Some(Slice {
        object: table.name.clone(),
        cf: Cf::parse(&table.cf)?,
        info,
    })
}

/// Hashes of what was sorted at a time.
#[derive(Default)]
struct Proof {
    hashes: HashSet<u64>,
    /// Older versions do not note whether records were put or deleted, which is in the hash.
    has_kinds: bool,
}

impl Proof {
    /// Whether it is new.
    fn add(&mut self, sorted: &LogFileSubcompaction) -> bool {
        let meta = sorted.meta.clone().unwrap_or_default();
        self.has_kinds |= meta.ty == FileType::Put as i32;
        let spans = meta.sources.iter().flat_map(|source| {
            let spans = source.spans.iter();
            spans.map(|span| {
                let (offset, length) = (span.offset.to_le_bytes(), span.length.to_le_bytes());
                crc64(&[source.path.as_bytes(), &offset, &length].concat())
            })
        });
        let numbers = [
            meta.size,
            meta.input_min_ts,
            meta.input_max_ts,
            meta.compact_from_ts,
            meta.compact_until_ts,
        ];
        let of_all = [
            &meta.region_id.to_le_bytes()[..],
            meta.cf.as_bytes(),
            &numbers.map(u64::to_le_bytes).concat(),
            &meta.ty.to_le_bytes(),
            &meta.min_key,
            &meta.max_key,
        ];
        let hash = spans.fold(crc64(&of_all.concat()), |sum, span| sum ^ span);
        self.hashes.insert(hash)
    }

    /// Whether these are all; `None` if that is not known.
    fn proves(&self, hash: u64) -> Option<bool> {
        if self.hashes.is_empty() {
            return Some(hash == 0);
        }
        let sum = self.hashes.iter().fold(0, |sum, hash| sum ^ hash);
        self.has_kinds.then_some(sum == hash)
    }
}

/// Slices that tables have. Metas may still name them while another tool removes them.
#[derive(Default)]
pub struct Sources {
    slices: HashSet<u64>,
    objects: HashSet<u64>,
}

impl Sources {
    /// Adds what was sorted.
    pub fn add(&mut self, sources: &[SpansOfFile]) {
        for source in sources {
            let path = crc64(source.path.as_bytes());
            self.objects.insert(path);
            let offsets = source.spans.iter().map(|span| place(path, span.offset));
            self.slices.extend(offsets);
        }
    }

    /// Whether a table has the records of a slice.
    pub fn has(&self, slice: &Slice) -> bool {
        let path = crc64(slice.object.as_bytes());
        self.slices.contains(&place(path, slice.info.range_offset))
    }

    /// Whether tables have records of an object.
    pub fn meet(&self, object: &str) -> bool {
        self.objects.contains(&crc64(object.as_bytes()))
    }
}

fn place(path: u64, offset: u64) -> u64 {
    crc64(&[path.to_le_bytes(), offset.to_le_bytes()].concat())
}
