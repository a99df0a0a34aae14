//! The choice of flushes that become the next sorted part.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pitr_format::Ts;
use pitr_format::meta_index::position;
use pitr_format::object_name::MetaName;
use pitr_format::sorted_part::{MetaSum, SortedPartName};
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};

use super::pace::Pace;
use super::parts::{Candidates, flush_of, sorted_until};
use super::records::is_read;
use super::request::{SortError, SortRequest};
use crate::open::names::Names;
use crate::open::{Archive, read_one};
use crate::packed_list::PackedList;
use crate::slices::Slice;

/// What the metadata of a slice takes in memory, about.
const SLICE_MEMORY: u64 = 512;

/// Selects among the metas whose records are in no part.
async fn all_unsorted(
    storage: &SharedStorage,
    request: &SortRequest,
) -> Result<Unsorted, StorageError> {
    let (mut names, mut listed) = (Names::all(storage), PackedList::default());
    while let Some(meta) = names.next().await? {
        listed.push((meta.object.path, meta.object.size))?;
    }
    let mut candidates = Candidates::find(storage, |_| true, |_| true).await;
    listed.for_each(|(path, size)| {
        candidates.add(&ObjectInfo { path, size });
    })?;
    let (sorted, mut unsorted) = (candidates.choose(), Selection::new(request));
    for page in listed.pages() {
        for (path, size) in page? {
            let meta = ObjectInfo { path, size };
            if !sorted.has(&meta) {
                unsorted.add(meta)?;
            }
        }
    }
    unsorted.finish(sorted.names)
}

/// Selects among the metas behind the newest parts of their stores.
async fn newest_unsorted(
    storage: &SharedStorage,
    request: &SortRequest,
) -> Result<Unsorted, StorageError> {
    let sorted = sorted_until(storage).await?;
    let until = |store: &u64| sorted.get(store).copied().unwrap_or_default();
    let oldest = match &request.stores {
        Some(stores) => stores.iter().map(until).min(),
        None => sorted.values().copied().min(),
    };
    let begin = position(oldest.unwrap_or_default().next());
    let (mut names, mut unsorted) = (
        Names::between(storage, begin, None),
        Selection::new(request),
    );
    while let Some(meta) = names.next().await? {
        if flush_of(&meta.object.path).is_some_and(|(store, flush_ts)| until(&store) < flush_ts) {
            unsorted.add(meta.object)?;
        }
    }
    unsorted.finish(Vec::new())
}

/// The flushes of a store in the order of time. An idle store never has enough for a part, so these can be all of its flushes.
#[derive(Default)]
struct Flushes {
    first: VecDeque<(Ts, ObjectInfo)>,
    /// The time, the path and the size of the others.
    later: PackedList<(u64, String, u64)>,
}

impl Flushes {
    fn len(&self) -> usize {
        self.first.len() + self.later.len()
    }

    fn pop(&mut self) -> Result<Option<(Ts, ObjectInfo)>, StorageError> {
        if self.first.is_empty() {
            let unpack = |(at, path, size)| (Ts::new(at), ObjectInfo { path, size });
            self.first = self.later.pop_page()?.into_iter().map(unpack).collect();
        }
        Ok(self.first.pop_front())
    }
}

/// Collects the metas that a request asks for.
pub(super) struct Selection<'a> {
    request: &'a SortRequest,
    stores: BTreeMap<u64, Flushes>,
}

impl<'a> Selection<'a> {
    pub fn new(request: &'a SortRequest) -> Self {
        Selection {
            request,
            stores: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, meta: ObjectInfo) -> Result<(), StorageError> {
        let Some((store_id, flush_ts)) = flush_of(&meta.path) else {
            return Ok(());
        };
        let mut wanted = self.request.stores.iter();
        if wanted.all(|ids| ids.contains(&store_id)) && flush_ts <= self.request.until {
            let of_store = self.stores.entry(store_id).or_default();
            of_store
                .later
                .push((flush_ts.get(), meta.path, meta.size))?;
        }
        Ok(())
    }

    pub fn finish(mut self, parts: Vec<SortedPartName>) -> Result<Unsorted, StorageError> {
        for flushes in self.stores.values_mut() {
            flushes.later.sort_by_key(Clone::clone)?;
        }
        Ok(Unsorted {
            stores: self.stores,
            parts,
        })
    }
}

/// Flushes that are in no part yet. They are looked for once, and then taken from here part by part.
pub struct Unsorted {
    stores: BTreeMap<u64, Flushes>,
    /// Parts that there are: new ones do not overlap them.
    parts: Vec<SortedPartName>,
}

impl Unsorted {
    /// Looks for those that are asked for.
    pub async fn find(
        storage: &SharedStorage,
        request: &SortRequest,
    ) -> Result<Self, StorageError> {
        if request.looks_back {
            all_unsorted(storage, request).await
        } else {
            newest_unsorted(storage, request).await
        }
    }

    /// The number of flushes that are left.
    pub fn flushes(&self) -> u64 {
        self.stores.values().map(|metas| metas.len() as u64).sum()
    }

    /// Takes the oldest flushes of a store that are worth a part. Smaller rests are left out.
    pub(super) async fn take(
        &mut self,
        archive: &Archive,
        request: &SortRequest,
        pace: &Pace,
    ) -> Result<Option<Segment>, SortError> {
        while let Some(mut store) = self.stores.first_entry() {
            let of_store = |part: &&SortedPartName| part.store_id == *store.key();
            let parts: Vec<_> = self.parts.iter().filter(of_store).collect();
            let store_id = *store.key();
            let metas = store.get_mut();
            let found = Segment::take(archive, request, pace, store_id, metas, &parts).await?;
            if store.get().len() == 0 {
                store.remove();
            }
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }
}

/// Flushes of one store that become a part.
pub(super) struct Segment {
    pub store_id: u64,
    /// All of them are later.
    pub after: Ts,
    /// The last one.
    pub until: Ts,
    pub metas: MetaSum,
    pub slices: Vec<Slice>,
    plain_bytes: u64,
    /// The time of its oldest record.
    min_ts: Ts,
}

impl Segment {
    fn new(store_id: u64, first: Ts) -> Self {
        Segment {
            store_id,
            after: first.prev(),
            until: first,
            metas: MetaSum::default(),
            slices: Vec::new(),
            plain_bytes: 0,
            min_ts: Ts::MAX,
        }
    }

    /// Takes flushes until they are enough. `None`: the store has no more that are worth a part.
    async fn take(
        archive: &Archive,
        request: &SortRequest,
        pace: &Pace,
        store_id: u64,
        metas: &mut Flushes,
        parts: &[&SortedPartName],
    ) -> Result<Option<Segment>, SortError> {
        let most_slices = archive.env().budget.limit() / 4 / SLICE_MEMORY;
        let mut segment: Option<Segment> = None;
        while let Some((flush_ts, meta)) = metas.pop()? {
            // Flushes with one ts stay together.
            if let Some(open) = &segment {
                if open.until < flush_ts {
                    let is_full = open.plain_bytes >= request.part_bytes
                        || open.slices.len() as u64 >= most_slices
                        || open.is_before_snapshot(archive, &meta);
                    // Parts do not overlap.
                    let is_cut = parts
                        .iter()
                        .any(|part| open.until <= part.after && part.until < flush_ts);
                    if is_full || (is_cut && open.plain_bytes >= request.least_bytes) {
                        metas.first.push_front((flush_ts, meta));
                        return Ok(segment);
                    }
                    if is_cut {
                        segment = None;
                    }
                }
            }
            let began = archive.env().clock.now();
            let (size, requests) = (meta.size, (!is_empty(&meta)).into());
            let open = segment.get_or_insert_with(|| Segment::new(store_id, flush_ts));
            if !open.add(archive, flush_ts, meta).await? {
                // A damaged one belongs to no part.
                segment = None;
            }
            pace.since(began, size, requests).await;
        }
        let least = request.least_bytes.max(1);
        Ok(segment.filter(|open| open.plain_bytes >= least))
    }

    /// Whether a snapshot has some of its records, and none of the next flush. A reader that starts there uses only later parts.
    fn is_before_snapshot(&self, archive: &Archive, next: &ObjectInfo) -> bool {
        let next_min = MetaName::parse(&next.path).map_or(Ts::ZERO, |name| name.min_ts);
        let mut snapshots = archive.catalog().snapshots.iter();
        !is_empty(next) && snapshots.any(|entry| (self.min_ts..next_min).contains(&entry.at))
    }

    /// Adds a flush; whether it could be read.
    async fn add(
        &mut self,
        archive: &Archive,
        flush_ts: Ts,
        meta: ObjectInfo,
    ) -> Result<bool, SortError> {
        let (path, size) = (meta.path.clone(), meta.size);
        if !is_empty(&meta) {
            let clock = archive.env().clock.as_ref();
            let read = read_one(archive.storage().as_ref(), clock, meta.path).await?;
            let Ok(content) = read.content else {
                return Ok(false);
            };
            // An interrupted truncation leaves metas without their log files.
            if flush_ts <= archive.info.truncate_safepoint {
                let logs: BTreeSet<_> = content.slices.iter().map(|slice| &slice.object).collect();
                for log in logs {
                    if archive.storage().head(log).await?.is_none() {
                        return Ok(false);
                    }
                }
            }
            for slice in content.slices.into_iter().filter(is_read) {
                self.plain_bytes += slice.info.length;
                self.min_ts = self.min_ts.min(Ts::new(slice.info.min_ts));
                self.slices.push(slice);
            }
        }
        self.metas.add(&path, size);
        self.until = flush_ts;
        Ok(true)
    }
}

fn is_empty(meta: &ObjectInfo) -> bool {
    MetaName::parse(&meta.path).is_ok_and(|name| name.is_marked_empty())
}
