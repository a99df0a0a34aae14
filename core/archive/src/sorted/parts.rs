//! Which sorted parts there are, and which of them fit the log.
//!
//! A part fits as long as the log has exactly the metas that were sorted, by name and size. A truncation, a meta that came late or one
//! that another tool rewrote make it useless: the log is read then, and the next sorter removes the part and makes another.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use futures::StreamExt;
use pitr_format::object_name::MetaName;
use pitr_format::sorted_part::{MetaSum, SORTED_DIR, SortedIndex, SortedPartName};
use pitr_format::{Cf, Ts};
use pitr_storage::{ObjectInfo, SharedStorage, Storage, StorageError, if_exists};

use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::open::MetaNames;
use crate::slices::Slice;
use crate::truncation::delete;

/// Indexes read at once.
const CONCURRENT_READS: usize = 16;
/// Last bytes of a part that are read at once; nearly all indexes are shorter.
const TAIL: u64 = 128 << 10;

/// The store and the ts of a flush as parts count them. Older names have no store, and belong to store 0. An undated meta belongs to no
/// part, and is always read from the log.
pub(super) fn flush_of(path: &str) -> Option<(u64, Ts)> {
    let name = MetaName::parse(path)
        .ok()
        .filter(|name| !name.flush_ts.is_zero())?;
    Some((name.store_id.unwrap_or_default(), name.flush_ts))
}

/// All parts, in the order of their stores and times; of two that begin alike, the one that reaches further comes first.
pub(crate) async fn list(
    storage: &dyn Storage,
) -> Result<Vec<(SortedPartName, ObjectInfo)>, StorageError> {
    list_below(storage, SORTED_DIR).await
}

async fn list_below(
    storage: &dyn Storage,
    prefix: &str,
) -> Result<Vec<(SortedPartName, ObjectInfo)>, StorageError> {
    let listed = if_exists(storage.list(prefix).await)?.unwrap_or_default();
    let named = |object: ObjectInfo| Some((SortedPartName::parse(&object.path)?, object));
    let mut parts: Vec<_> = listed.into_iter().filter_map(named).collect();
    parts.sort_by_key(|(name, _)| (name.store_id, name.after, Reverse(name.until), name.id));
    Ok(parts)
}

/// The newest flush of each store that is in a part.
pub(super) async fn sorted_until(
    storage: &SharedStorage,
) -> Result<BTreeMap<u64, Ts>, StorageError> {
    let mut newest = BTreeMap::new();
    for (name, _) in list(storage.as_ref()).await? {
        let known = newest.entry(name.store_id).or_insert(name.until);
        *known = name.until.max(*known);
    }
    Ok(newest)
}

/// The newest flush of one store that is in a part; zero if it has none.
pub(super) async fn store_sorted_until(
    storage: &SharedStorage,
    store_id: u64,
) -> Result<Ts, StorageError> {
    let parts = list_below(storage.as_ref(), &format!("{SORTED_DIR}{store_id}/")).await?;
    let newest = parts.iter().map(|(name, _)| name.until).max();
    Ok(newest.unwrap_or_default())
}

/// Parts by store, for finding those of a flush.
#[derive(Default)]
struct Places(BTreeMap<u64, Vec<Place>>);

/// The time of a part.
struct Place {
    after: Ts,
    until: Ts,
    /// The last `until` of this part and those before it.
    reached: Ts,
    number: usize,
}

impl Places {
    /// `parts` are in the order of [`list`].
    fn of<'a>(parts: impl Iterator<Item = (usize, &'a SortedPartName)>) -> Self {
        let mut places = BTreeMap::<_, Vec<Place>>::new();
        for (number, name) in parts {
            let of_store = places.entry(name.store_id).or_default();
            let reached = of_store.last().map_or(Ts::ZERO, |last| last.reached);
            of_store.push(Place {
                after: name.after,
                until: name.until,
                reached: reached.max(name.until),
                number,
            });
        }
        Places(places)
    }

    /// The parts that have a flush, by their numbers.
    fn find(&self, path: &str) -> impl Iterator<Item = usize> {
        let (store_id, flush_ts) = flush_of(path).unwrap_or_default();
        let of_store = self.0.get(&store_id).map_or(&[][..], |places| &places[..]);
        let behind = of_store.partition_point(|place| place.after < flush_ts);
        let before = of_store[..behind].iter().rev();
        before
            .take_while(move |place| flush_ts <= place.reached)
            .filter(move |place| flush_ts <= place.until)
            .map(|place| place.number)
    }
}

/// What is in a part.
enum Content {
    /// Its slices, and the metas whose records these are.
    Known(Vec<Slice>, MetaSum),
    /// It is damaged.
    Damaged,
    /// It cannot be read now.
    Unreadable,
    /// The log has less to read.
    Unwanted,
}

/// Parts that may take the place of metas. What cannot be read is no part: the log has the same.
#[derive(Default)]
pub struct Candidates {
    parts: Vec<(SortedPartName, ObjectInfo)>,
    contents: Vec<Content>,
    places: Places,
    /// Of the metas that there are.
    found: Vec<MetaSum>,
}

impl Candidates {
    /// Finds those that are wanted, by their names and by what they have.
    pub async fn find(
        storage: &SharedStorage,
        is_near: impl Fn(&SortedPartName) -> bool,
        is_wanted: impl Fn(&[Slice]) -> bool,
    ) -> Self {
        let listed = list(storage.as_ref()).await;
        let mut parts = listed.unwrap_or_else(|error| {
            tracing::info!(%error, "sorted parts of the log cannot be listed, and are not used");
            Vec::new()
        });
        parts.retain(|(name, _)| is_near(name));
        let mut candidates = Candidates::read(storage.as_ref(), parts).await;
        for content in &mut candidates.contents {
            if matches!(content, Content::Known(slices, _) if !is_wanted(slices)) {
                *content = Content::Unwanted;
            }
        }
        candidates
    }

    /// Gives up all parts unless the keys of the storage open them. Release f2dccb1b encrypted a part only for the master key of its sorter,
    /// and the log has the same records.
    pub(crate) async fn drop_if_locked(&mut self, storage: &dyn Storage) {
        let Some(keys) = storage.keys() else { return };
        for content in &self.contents {
            let Content::Known(slices, _) = content else {
                continue;
            };
            let Some(slice) = slices.first() else {
                continue;
            };
            let Some(info) = &slice.info.file_encryption_info else {
                continue;
            };
            if let Err(error) = keys.of_slice(&slice.object, info).await {
                tracing::info!(%error, "the log is read instead of its sorted parts");
                return self.contents.fill_with(|| Content::Unreadable);
            }
        }
    }

    async fn read(storage: &dyn Storage, parts: Vec<(SortedPartName, ObjectInfo)>) -> Self {
        let reads = parts.iter().map(|(_, object)| read(storage, object));
        let contents = futures::stream::iter(reads)
            .buffered(CONCURRENT_READS)
            .boxed()
            .collect()
            .await;
        Candidates {
            places: Places::of(parts.iter().map(|(name, _)| name).enumerate()),
            found: vec![MetaSum::default(); parts.len()],
            contents,
            parts,
        }
    }

    /// Adds a meta that there is; whether a part may have its records.
    pub fn add(&mut self, meta: &ObjectInfo) -> bool {
        if self.parts.is_empty() {
            return false;
        }
        let mut is_known = false;
        for part in self.places.find(&meta.path) {
            self.found[part].add(&meta.path, meta.size);
            is_known |= matches!(self.contents[part], Content::Known(..));
        }
        is_known
    }

    /// Whether a part has just the metas that were added.
    fn fits(&self, part: usize) -> bool {
        matches!(&self.contents[part], Content::Known(_, metas) if *metas == self.found[part])
    }

    /// Parts that fit and do not overlap, by their numbers.
    fn chosen(&self) -> Vec<usize> {
        let mut last: Option<&SortedPartName> = None;
        let mut chosen: Vec<_> = (0..self.parts.len()).collect();
        chosen.retain(|part| {
            let name = &self.parts[*part].0;
            let overlaps =
                last.is_some_and(|last| last.store_id == name.store_id && name.after < last.until);
            let is_chosen = !overlaps && self.fits(*part);
            if is_chosen {
                last = Some(name);
            }
            is_chosen
        });
        chosen
    }

    /// The parts that fit the metas which were added.
    pub fn choose(mut self) -> SortedParts {
        let chosen = self.chosen();
        let names = chosen.iter().map(|part| (*part, &self.parts[*part].0));
        let places = Places::of(names);
        let mut slices = |part: &usize| match &mut self.contents[*part] {
            Content::Known(slices, _) => std::mem::take(slices),
            _ => Vec::new(),
        };
        SortedParts {
            places,
            slices: chosen.iter().map(&mut slices).collect(),
            names: chosen
                .iter()
                .map(|part| self.parts[*part].0.clone())
                .collect(),
        }
    }

    /// The flush after which the oldest part begins that may be used.
    pub fn first_flush(&self) -> Option<Ts> {
        let parts = self.parts.iter().zip(&self.contents);
        let known = parts.filter(|(_, content)| matches!(content, Content::Known(..)));
        known.map(|((name, _), _)| name.after).min()
    }

    /// Whether a part that may be used has this flush, or a later one.
    pub(crate) fn reaches(&self, flush_ts: Ts) -> bool {
        let mut parts = self.parts.iter().zip(&self.contents);
        parts.any(|((name, _), content)| {
            flush_ts <= name.until && matches!(content, Content::Known(..))
        })
    }

    /// The slices of each part that fits the metas which were added.
    pub fn chosen_slices(&self) -> impl Iterator<Item = &[Slice]> {
        self.chosen()
            .into_iter()
            .filter_map(|part| match &self.contents[part] {
                Content::Known(slices, _) => Some(&slices[..]),
                _ => None,
            })
    }

    /// Whether the parts that fit have the records of every meta that [`Candidates::add`] said a part may have.
    pub fn have_all_added(&self) -> bool {
        let is_added = |part: &usize| {
            matches!(self.contents[*part], Content::Known(..)) && self.found[*part].count() > 0
        };
        // Of two that overlap one is not chosen.
        (0..self.parts.len()).filter(is_added).eq(self.chosen())
    }

    /// Gives up the parts that do not fit the metas which were added.
    pub fn drop_unfit(&mut self) {
        let chosen = self.chosen();
        for (part, content) in self.contents.iter_mut().enumerate() {
            if chosen.binary_search(&part).is_err() {
                *content = Content::Unwanted;
            }
        }
    }

    /// Forgets the metas that were added, for another pass over them.
    pub fn rewind(&mut self) {
        self.found.fill(MetaSum::default());
    }
}

/// Parts that take the place of metas.
pub struct SortedParts {
    /// Whose flushes they have.
    pub names: Vec<SortedPartName>,
    /// What is in each.
    pub slices: Vec<Vec<Slice>>,
    places: Places,
}

impl SortedParts {
    /// Whether one of them has the records of a meta.
    pub fn has(&self, meta: &ObjectInfo) -> bool {
        self.places.find(&meta.path).next().is_some()
    }
}

async fn read(storage: &dyn Storage, object: &ObjectInfo) -> Content {
    match read_slices(storage, object).await {
        Ok((slices, metas)) => Content::Known(slices, metas),
        Err(FetchError::Damage(damage)) => {
            tracing::warn!(%damage, "a sorted part of the log is damaged, and not used");
            Content::Damaged
        }
        Err(FetchError::Storage(error)) => {
            tracing::warn!(%error, "a sorted part of the log cannot be read, and is not used");
            Content::Unreadable
        }
    }
}

/// The first slice of each intact part. All slices of a part have the same key.
pub async fn first_slices(storage: &dyn Storage) -> Result<Vec<Slice>, StorageError> {
    let mut found = Vec::new();
    for (_, object) in list(storage).await? {
        match read_slices(storage, &object).await {
            // Copied, or the whole index would stay in memory with it.
            Ok((slices, _)) => found.extend(
                slices
                    .first()
                    .and_then(|slice| Slice::decode(&slice.encode())),
            ),
            Err(FetchError::Damage(_)) => {}
            Err(FetchError::Storage(error)) => return Err(error),
        }
    }
    Ok(found)
}

/// What a part says that it has, and the metas whose records these are.
pub(crate) async fn read_slices(
    storage: &dyn Storage,
    object: &ObjectInfo,
) -> Result<(Vec<Slice>, MetaSum), FetchError> {
    let mut index = read_index(storage, object).await?;
    reveal_bounds(storage, &object.path, &mut index).await;
    let named = index.slices.into_iter().map(|info| {
        Some(Slice {
            object: object.path.clone(),
            cf: Cf::parse(&info.cf)?,
            info,
        })
    });
    let slices = named.collect::<Option<_>>();
    let damaged = || Damage::new(&object.path, "it has an unknown column family");
    Ok((slices.ok_or_else(damaged)?, index.metas))
}

/// The concealed bounds also cover the records, so a missing or wrong key is only reported when a slice is read.
async fn reveal_bounds(storage: &dyn Storage, path: &str, index: &mut SortedIndex) {
    let (Some(bounds), Some(keys)) = (&index.encrypted_bounds, storage.keys()) else {
        return;
    };
    let key = keys.of_slice(path, &bounds.encryption).await;
    if !key.is_ok_and(|key| index.reveal_bounds(&key).is_ok()) {
        tracing::debug!(path, "cannot decrypt the bounds of a sorted part");
    }
}

async fn read_index(storage: &dyn Storage, object: &ObjectInfo) -> Result<SortedIndex, FetchError> {
    let read = async |bytes: u64| {
        let begin = object.size.saturating_sub(bytes);
        let read = storage.get_range(&object.path, begin..object.size).await;
        read.map_err(|error| match Damage::from_read(&object.path, error) {
            Ok(damage) => FetchError::Damage(damage),
            Err(error) => FetchError::Storage(error),
        })
    };
    let damaged = |error| Damage::new(&object.path, error);
    let mut end = read(TAIL).await?;
    let length = SortedIndex::length(&end).map_err(damaged)?;
    if length > end.len() as u64 {
        end = read(length).await?;
    }
    Ok(SortedIndex::decode(&end, object.size).map_err(damaged)?)
}

/// Removes the parts that do not fit the log any more, and those that others make superfluous; how many. A reader that is using one takes
/// its records from the log.
pub async fn remove_useless(storage: &SharedStorage) -> Result<u64, StorageError> {
    let all = list(storage.as_ref()).await?;
    if all.is_empty() {
        return Ok(0);
    }
    let mut candidates = Candidates::read(storage.as_ref(), all).await;
    let mut names = MetaNames::all(storage);
    while let Some(meta) = names.next().await? {
        candidates.add(&meta.object);
    }
    let chosen = candidates.chosen();
    let mut removed = 0;
    for (part, (_, object)) in candidates.parts.iter().enumerate() {
        let is_unreadable = matches!(candidates.contents[part], Content::Unreadable);
        if !is_unreadable && !chosen.contains(&part) {
            delete(storage, &object.path).await?;
            removed += 1;
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(store_id: u64, after: u64, until: u64) -> SortedPartName {
        let id = "00000000-0000-0000-0000-000000000000";
        let path = format!("{SORTED_DIR}{store_id}/{after:016X}-{until:016X}-{id}.log");
        SortedPartName::parse(&path).unwrap()
    }

    #[test]
    fn a_flush_belongs_to_the_parts_of_its_store_that_reach_over_it() {
        let parts = [
            name(1, 0, 10),
            name(1, 2, 4),
            name(1, 20, 30),
            name(2, 5, 9),
        ];
        let places = Places::of(parts.iter().enumerate());
        let meta = |store: u64, flush: u64| {
            let zeros = "0".repeat(16);
            let path = format!(
                "v1/backupmeta/{flush:016X}{store:016X}-d{zeros}l{zeros}u{zeros}p{zeros}.meta"
            );
            places.find(&path).collect::<Vec<_>>()
        };
        assert_eq!((meta(1, 1), meta(1, 3)), (vec![0], vec![1, 0]));
        assert_eq!((meta(1, 10), meta(1, 11)), (vec![0], vec![]));
        assert_eq!((meta(1, 20), meta(1, 21)), (vec![], vec![2]));
        assert_eq!(
            (meta(2, 5), meta(2, 9), meta(3, 6)),
            (vec![], vec![3], vec![])
        );
        assert_eq!(places.find("v1/backupmeta/other").count(), 0);
    }

    #[test]
    fn of_overlapping_parts_the_first_that_fits_is_chosen() {
        let object = || ObjectInfo {
            path: String::new(),
            size: 0,
        };
        let fitting = || Content::Known(Vec::new(), MetaSum::default());
        let parts = [
            (name(1, 0, 10), Content::Damaged),
            (name(1, 0, 5), fitting()),
            (name(1, 4, 12), fitting()),
            (name(1, 5, 12), fitting()),
            (name(2, 4, 9), fitting()),
        ];
        let (names, contents): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
        let candidates = Candidates {
            places: Places::of(names.iter().enumerate()),
            found: vec![MetaSum::default(); names.len()],
            parts: names.into_iter().map(|name| (name, object())).collect(),
            contents,
        };
        assert_eq!(candidates.chosen(), [1, 3, 4]);
    }
}
