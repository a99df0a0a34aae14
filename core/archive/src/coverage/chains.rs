//! The chains of all writers: which metas are missing, and what the others cover without them.
//!
//! A meta covers its ranges together with those of its writer before it. Where one of them is missing, its
//! records are: nothing in it was committed after its flush, so what the writer covers begins there anew.
//! A meta that held no record above the truncation bound is not missed. Nor is one whose records a compaction has
//! ([`crate::compacted`]): it is as if a writer without a chain had written it, because nothing proves that the compaction had all of it.

use std::collections::{BTreeMap, BTreeSet};

use pitr_format::catalog::MovedOut;
use pitr_format::chain::{ChainLink, ChainNote, CoveredRange, EarlierMetas};
use pitr_format::migration::Compaction;
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_format::{EncodedRange, Ts};

use super::map::{CoverageMap, Stretch};
use super::uncaptured::Uncaptured;

/// What is known of a meta.
pub(super) struct SeenMeta {
    pub name: Option<MetaName>,
    pub store_id: i64,
    pub link: Option<ChainLink>,
    pub note: Option<ChainNote>,
    /// Records that it refers to are missing: between these ts.
    pub lost: Option<(Ts, Ts)>,
}

impl SeenMeta {
    /// A meta of a chain whose content is unavailable. It proves nothing itself, but the next notes repeat what it has covered.
    pub fn of_name(path: &str) -> Option<Self> {
        let name = MetaName::parse(path).ok()?;
        Some(SeenMeta {
            store_id: i64::try_from(name.store_id?).ok()?,
            link: Some(ChainLink::of(path)?),
            name: Some(name),
            note: None,
            lost: None,
        })
    }

    /// Whether another cluster wrote it, from which the archive was taken back.
    pub fn is_in(&self, moved_out: &MovedOut) -> bool {
        let claim = self.note.as_ref().map(|note| note.claim);
        claim.is_some_and(|claim| moved_out.claims.contains(&claim))
    }
}

/// Metas that somebody wrote and that are not there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MissingMetas {
    /// The store that wrote them.
    pub store: i64,
    /// How many.
    pub count: u64,
    /// Ts of the last of their flushes.
    pub flush_ts: Ts,
}

impl MissingMetas {
    /// How the name of the last one begins. The rest of it is known to nobody.
    pub fn last_name(&self) -> String {
        format!("{META_DIR}{:016X}{:016X}-", self.flush_ts.get(), self.store)
    }
}

#[derive(Default)]
struct Writer {
    /// Numbers since the last note, that one included.
    seen: BTreeSet<u64>,
    /// Up to here a record may be missing.
    lost_until: Ts,
}

/// The metas of a store, whoever wrote them.
#[derive(Default)]
struct Store {
    /// What every key had reached at its meta before the last.
    since: Ts,
    last_was_silent: bool,
    /// Who wrote last, and who wrote before.
    writer: Option<u64>,
    replaced: BTreeSet<u64>,
}

/// All writers of an archive.
pub(super) struct Chains {
    /// Nothing at or below it is needed.
    start: Ts,
    writers: BTreeMap<u64, Writer>,
    stores: BTreeMap<i64, Store>,
    last_was_silent: bool,
    pub missing: Vec<MissingMetas>,
    pub uncaptured: Uncaptured,
    /// The newest record of the metas that are gone, and had none after `start`.
    pub removed_until: Ts,
    /// Parts of the log that were taken out of it.
    compactions: Vec<Compaction>,
    /// When the metas of such parts were flushed, and by which store, as long as the map does not know it.
    compacted: Vec<(i64, Ts)>,
}

impl Chains {
    pub fn new(start: Ts, compactions: Vec<Compaction>) -> Self {
        Chains {
            start,
            compactions,
            compacted: Vec::new(),
            writers: BTreeMap::new(),
            stores: BTreeMap::new(),
            last_was_silent: false,
            missing: Vec::new(),
            uncaptured: Uncaptured::default(),
            removed_until: Ts::ZERO,
        }
    }

    /// Takes the next meta, in the order of names.
    pub fn add(&mut self, meta: &SeenMeta, map: &mut CoverageMap) {
        if meta.link.is_some() {
            self.cover_idle(meta.store_id, flush_ts(meta), map);
        }
        match (&meta.link, &meta.note) {
            (Some(link), Some(note)) => self.add_chained(*link, note, meta, map),
            // A truncation dropped the note. The next ones say the same.
            (Some(link), None) => {
                let writer = self.writers.entry(link.writer).or_default();
                writer.seen.insert(link.number);
            }
            (None, _) => self.add_silent(meta, map),
        }
        let store = self.stores.entry(meta.store_id).or_default();
        store.since = map.lowest();
        store.last_was_silent = meta.link.is_none();
        self.last_was_silent = meta.link.is_none();
    }

    /// TiKV's own log backup writes no meta while nothing changes: the time between its last one of a store and the first
    /// of a sidecar may be covered.
    fn cover_idle(&self, store: i64, until: Ts, map: &mut CoverageMap) {
        let silent = self
            .stores
            .get(&store)
            .filter(|store| store.last_was_silent);
        if let Some(from) = silent
            .map(|store| store.since)
            .filter(|since| *since < until)
        {
            let (range, to) = (EncodedRange::ALL, until);
            map.cover(&Stretch { range, from, to }, false);
        }
    }

    /// Whether the writer of this meta had been replaced before it wrote it. Writers of a store follow one
    /// another: two at a time are two clusters that write into one archive.
    pub fn is_by_a_stranger(&mut self, meta: &SeenMeta) -> bool {
        let Some(link) = meta.link else {
            return false;
        };
        let store = self.stores.entry(meta.store_id).or_default();
        let before = store.writer.replace(link.writer);
        store
            .replaced
            .extend(before.filter(|before| *before != link.writer));
        store.replaced.contains(&link.writer)
    }

    /// Whether the writer of this meta may be a stranger, for a reader that has not seen the older metas. It is none if it has just
    /// begun, or if it was the store's writer at `snapshot` and nobody has replaced it since.
    pub fn may_be_by_a_stranger(&self, meta: &SeenMeta, snapshot: Ts) -> bool {
        let Some(link) = meta.link.filter(|link| link.number > 1) else {
            return false;
        };
        match self
            .stores
            .get(&meta.store_id)
            .and_then(|store| store.writer)
        {
            Some(last) => last != link.writer,
            None => snapshot < flush_ts(meta),
        }
    }

    fn add_chained(
        &mut self,
        link: ChainLink,
        note: &ChainNote,
        meta: &SeenMeta,
        map: &mut CoverageMap,
    ) {
        let flush_ts = meta.name.as_ref().map_or(Ts::MAX, |name| name.flush_ts);
        let store = meta.store_id;
        for old in note.inherited.iter().rev() {
            self.find_missing(old.link, &old.earlier, flush_ts, store);
            self.cover(old.link, &old.covered, map);
        }
        self.find_missing(link, &note.earlier, flush_ts, store);
        for (store, flush_ts) in std::mem::take(&mut self.compacted) {
            self.cover_silently(store, flush_ts, map);
        }
        if let Some((_, until)) = meta.lost {
            let writer = self.writers.entry(link.writer).or_default();
            writer.lost_until = writer.lost_until.max(until);
        }
        self.cover(link, &note.covered, map);
    }

    /// Looks for the metas of a writer since the last that told of the ones before it.
    fn find_missing(
        &mut self,
        link: ChainLink,
        earlier: &[EarlierMetas],
        flush_ts: Ts,
        store: i64,
    ) {
        let compactions = &self.compactions;
        let is_compacted = |last: Ts| {
            let mut compactions = compactions.iter();
            compactions.any(|compaction| compaction.times.meets(last.prev(), last))
        };
        let writer = self.writers.entry(link.writer).or_default();
        let first = writer.seen.first().copied().unwrap_or(0).saturating_add(1);
        let mut next = link.number;
        for metas in earlier {
            let from = next.saturating_sub(metas.count).max(first);
            let there = writer.seen.range(from..next.max(from)).count() as u64;
            let count = next.saturating_sub(from).saturating_sub(there);
            if count > 0 && metas.max_ts > self.start {
                let flush_ts = metas.flush_ts;
                writer.lost_until = writer.lost_until.max(flush_ts).max(metas.max_ts);
                if is_compacted(metas.max_ts) {
                    self.compacted.push((store, flush_ts));
                } else {
                    self.missing.push(MissingMetas {
                        store,
                        count,
                        flush_ts,
                    });
                }
            } else if count > 0 && !is_compacted(metas.max_ts) {
                self.removed_until = self.removed_until.max(metas.max_ts);
            }
            next = from;
        }
        // The list is cut: all of these were flushed before the oldest that it has.
        let oldest = earlier.last().map_or(flush_ts, |metas| metas.flush_ts);
        if first < next && oldest > self.start {
            writer.lost_until = writer.lost_until.max(oldest);
            if earlier
                .last()
                .is_some_and(|metas| is_compacted(metas.max_ts))
            {
                self.compacted.push((store, oldest));
            } else {
                self.missing.push(MissingMetas {
                    store,
                    count: next - first,
                    flush_ts: oldest,
                });
            }
        }
        self.advance(link);
    }

    /// Records that the metas of a writer are accounted for up to this one.
    pub fn advance(&mut self, link: ChainLink) {
        let writer = self.writers.entry(link.writer).or_default();
        let newest = writer.seen.last().copied().unwrap_or(0);
        writer.seen = BTreeSet::from([link.number.max(newest)]);
    }

    fn cover(&mut self, link: ChainLink, covered: &[CoveredRange], map: &mut CoverageMap) {
        self.uncaptured.add(link, covered);
        let lost_until = self
            .writers
            .get(&link.writer)
            .map_or(Ts::ZERO, |writer| writer.lost_until);
        for line in covered {
            let from = line.from.max(lost_until);
            if from < line.to {
                let (range, to) = (line.range.clone(), line.to);
                map.cover(&Stretch { range, from, to }, true);
            }
        }
    }

    /// A meta that tells nothing may cover whatever had not been covered at the one before it.
    fn add_silent(&mut self, meta: &SeenMeta, map: &mut CoverageMap) {
        let to = meta.name.as_ref().map_or(self.start, |name| name.flush_ts);
        self.cover_silently(meta.store_id, to, map);
        if let Some((from, to)) = meta.lost {
            let range = EncodedRange::ALL;
            map.lose(&Stretch { range, from, to });
        }
    }

    fn cover_silently(&self, store: i64, to: Ts, map: &mut CoverageMap) {
        let since = self.stores.get(&store).map(|store| store.since);
        let from = since.unwrap_or_else(|| map.lowest());
        if from < to {
            let range = EncodedRange::ALL;
            map.cover(&Stretch { range, from, to }, false);
        }
    }

    /// Where the last meta of all is by a writer without a chain, or in a compaction, the time after it may be covered too.
    pub fn finish(self, until: Ts, map: &mut CoverageMap) -> Vec<MissingMetas> {
        let ends = self
            .compactions
            .iter()
            .map(|compaction| compaction.times.to);
        let last = ends.max().map(|end| {
            if self.stores.is_empty() {
                until
            } else {
                end.min(until)
            }
        });
        let from = map.lowest();
        if let Some(to) = last.filter(|to| from < *to) {
            let range = EncodedRange::ALL;
            map.cover(&Stretch { range, from, to }, false);
        }
        if self.last_was_silent {
            for store in self.stores.keys() {
                self.cover_idle(*store, until, map);
            }
        }
        self.missing
    }
}

fn flush_ts(meta: &SeenMeta) -> Ts {
    meta.name.as_ref().map_or(Ts::ZERO, |name| name.flush_ts)
}
