//! The one place from which plans and proofs get the metas of an archive, whether the index has them or not.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use pitr_budget::Reservation;
use pitr_format::meta_index::{IndexedMeta, PartReader, position};
use pitr_format::object_name::{Generation, META_DIR, MOVED_OUT_DIR, MetaName};
use pitr_format::{Ts, meta};
use pitr_storage::{ObjectInfo, ObjectVersion, StorageError};

use super::key_reader::Section;
use super::parts::{Chosen, Part, choose, list};
use crate::fetch::{ATTEMPTS, get};
use crate::open::Archive;
use crate::open::names::{Names, date_of, undated_metas};
use crate::packed_list::PackedList;

/// A plan first reads the metas from this long before its window, because transactions that commit in it may have written their values
/// earlier. After a longer transaction, it reads them again.
pub(crate) const LOOK_BACK_MS: u64 = 60 * 60 * 1000;
/// Names are listed again from so long before the end of the index.
const LISTED_MS: u64 = 60 * 60 * 1000;
/// Where the index has fewer metas, all names are listed: it takes only a few requests more.
const WORTH_TRUST: u64 = 10_000;
/// If more metas are newer than the index, and more than a tenth of those in it, it is still being written. A reader that lists reads
/// more of them at a time.
const MOST_NEWER: u64 = 2000;
/// No proof can cache more metas than this, so a longer listing drops the versions, which do not compress.
const MAX_VERSIONS: usize = 200_000;
/// Copies that are handed out before others get a turn: there is nothing to wait for between them.
const TURN: u32 = 256;
/// A part is read for as many metas, or more. Fewer are read from their own objects.
const WORTH_A_PART: usize = 4;
/// Key sections that are fetched concurrently.
pub(crate) const SECTIONS_AT_ONCE: usize = 16;

/// A meta of the archive.
pub(crate) struct FoundMeta {
    /// Its object; without a version if it was not listed.
    pub listed: ObjectVersion,
    /// Its bytes. Without them, they are read from the object.
    pub content: Option<Bytes>,
}

/// The metas of an archive.
pub(crate) struct Metas {
    archive: Archive,
    /// Listed names, in order.
    listed: VecDeque<ObjectVersion>,
    /// The path, size and version of the listed metas that follow these. Empty if any names are `trusted`.
    later: PackedList<(String, u64, Option<String>)>,
    lacks_versions: bool,
    /// These names were not listed: the index says which there are.
    trusted: Range<String>,
    moved_out: BTreeSet<String>,
    parts: VecDeque<Chosen>,
    open: Option<OpenPart>,
    /// Copies since others had a turn.
    handed_out: u32,
}

struct OpenPart {
    metas: PartReader,
    next: Option<IndexedMeta>,
    /// What is still wanted of it.
    names: Range<String>,
    _memory: Reservation,
}

impl Metas {
    /// All metas there are, listed.
    pub async fn listing(archive: &Archive) -> Result<Metas, StorageError> {
        let (mut names, mut listed) = (Names::all(archive.storage()), PackedList::default());
        let (mut has_old_names, mut lacks_versions) = (false, false);
        while let Some(ObjectVersion { object, version }) = names.next().await? {
            has_old_names |=
                MetaName::parse(&object.path).is_ok_and(|name| name.generation < Generation::G2);
            lacks_versions = listed.len() >= MAX_VERSIONS;
            listed.push((
                object.path,
                object.size,
                version.filter(|_| !lacks_versions),
            ))?;
        }
        let mut metas = Metas::open(archive).await;
        // Names of before 2025 do not sort among the others.
        if metas.parts.is_empty() || has_old_names {
            metas.parts.clear();
            listed.sort_by_key(|(path, ..)| date_of(path))?;
        }
        (metas.later, metas.lacks_versions) = (listed, lacks_versions);
        Ok(metas)
    }

    /// The metas that the index has, and newer ones: some may be missing, which the caller has to find out. `None` if that saves
    /// little. `is_sealed`: seals can show that, for metas without a chain.
    pub async fn trusting(
        archive: &Archive,
        is_sealed: bool,
    ) -> Result<Option<Metas>, StorageError> {
        let mut metas = Metas::open(archive).await;
        if !metas.trust(Ts::ZERO, is_sealed).await? {
            return Ok(None);
        }
        if is_sealed {
            metas.add_listed(undated_metas(archive.storage(), Ts::ZERO).await?);
        }
        Ok(Some(metas))
    }

    /// The metas that were flushed at `first` or later. The caller has to find out whether it needs others. `None` if it could not:
    /// they have neither a chain nor a seal, or only older metas would show which keys the log has to cover.
    pub async fn since(
        archive: &Archive,
        first: Ts,
        is_sealed: bool,
    ) -> Result<Option<Metas>, StorageError> {
        if archive.info.start_probe.is_none() {
            return Ok(None);
        }
        let mut metas = Metas::open(archive).await;
        metas.parts.retain(|chosen| first < chosen.part.name.to);
        if let Some(oldest) = metas.parts.front_mut() {
            oldest.from = oldest.from.max(first);
        }
        if !metas.trust(first, is_sealed).await? {
            let names = Names::between(archive.storage(), position(first), None);
            metas.lacks_versions = true;
            let listing = names.visit_provable(is_sealed.then_some(first), |meta| {
                metas.later.push((meta.object.path, meta.object.size, None))
            });
            if !listing.await? {
                return Ok(None);
            }
        }
        if is_sealed {
            metas.add_listed(undated_metas(archive.storage(), first).await?);
        }
        Ok(Some(metas))
    }

    fn add_listed(&mut self, mut listed: Vec<ObjectVersion>) {
        listed.extend(std::mem::take(&mut self.listed));
        listed.sort();
        listed.dedup_by(|next, last| next.object.path == last.object.path);
        self.listed = listed.into();
    }

    /// Takes the names from `first` on from the index, and lists only those that it cannot know. Changes nothing, and returns false,
    /// if that saves little.
    async fn trust(&mut self, first: Ts, is_sealed: bool) -> Result<bool, StorageError> {
        let Some(end) = self.parts.back().map(|last| last.part.name.to) else {
            return Ok(false);
        };
        if self.indexed() < WORTH_TRUST {
            return Ok(false);
        }
        let until = end.earlier(LISTED_MS);
        let truncated = self.archive.info.truncate_safepoint;
        let from = if truncated.is_zero() {
            first
        } else {
            first.max(truncated.next())
        };
        if until <= from {
            return Ok(false);
        }
        let mut gaps = Vec::new();
        if first < from {
            gaps.push((position(first), Some(position(from))));
        }
        let mut reached = from;
        for chosen in &self.parts {
            if reached < chosen.from && reached < until {
                gaps.push((position(reached), Some(position(chosen.from.min(until)))));
            }
            reached = reached.max(chosen.part.name.to);
        }
        gaps.push((position(until), None));
        let mut listed = Vec::new();
        for (after, before) in gaps {
            let names = Names::between(self.archive.storage(), after, before);
            let Some(names) = names.collect_provable(is_sealed.then_some(first)).await? else {
                return Ok(false);
            };
            listed.extend(names);
        }
        let newer = position(end);
        let newer = listed.iter().filter(|listed| listed.object.path >= newer);
        if newer.count() as u64 > MOST_NEWER.max(self.indexed() / 10) {
            return Ok(false);
        }
        self.listed = listed.into();
        self.trusted = position(from)..position(until);
        Ok(true)
    }

    /// The number of metas in the index.
    pub fn indexed(&self) -> u64 {
        self.parts
            .iter()
            .map(|chosen| u64::from(chosen.part.name.metas))
            .sum()
    }

    /// Opens the key sections with metas since `first`, except where a truncation or a take-over may have changed one of their metas.
    pub async fn sections(
        &self,
        first: Ts,
        needs_metas: bool,
    ) -> Result<Vec<Section>, StorageError> {
        let truncated = self.archive.info.truncate_safepoint;
        let is_retained = |ts: Ts| truncated.is_zero() || truncated < ts;
        let mut opening = Vec::new();
        for Chosen { part, from } in &self.parts {
            let has_moved_out = self
                .moved_out
                .range(position(*from)..position(part.name.to))
                .next()
                .is_some();
            if first < part.name.to
                && *from == part.name.from
                && is_retained(*from)
                && !has_moved_out
            {
                opening.push(Section::open(
                    self.archive.storage(),
                    self.archive.env(),
                    part,
                    needs_metas,
                ));
            }
        }
        let opened: Vec<_> = futures::stream::iter(opening)
            .buffered(SECTIONS_AT_ONCE)
            .try_collect()
            .await?;
        let is_usable = |Section { directory, .. }: &Section| {
            directory.is_complete && directory.min_ts.map(Ts::new).is_none_or(is_retained)
        };
        Ok(opened.into_iter().flatten().filter(is_usable).collect())
    }

    /// Lists the metas of a period. The one without an end includes the undated metas. See [`Names::collect_provable`] for `None`.
    pub async fn between(
        &self,
        from: Ts,
        until: Option<Ts>,
        sealed_since: Option<Ts>,
    ) -> Result<Option<Metas>, StorageError> {
        let storage = self.archive.storage();
        let names = Names::between(storage, position(from.max(Ts::new(1))), until.map(position));
        let Some(listed) = names.collect_provable(sealed_since).await? else {
            return Ok(None);
        };
        let mut metas = Metas {
            archive: self.archive.clone(),
            listed: listed.into(),
            later: PackedList::default(),
            lacks_versions: false,
            trusted: Range::default(),
            moved_out: self.moved_out.clone(),
            parts: self
                .parts
                .iter()
                .filter(|chosen| from < chosen.part.name.to)
                .cloned()
                .collect(),
            open: None,
            handed_out: 0,
        };
        if let (Some(since), None) = (sealed_since, until) {
            metas.add_listed(undated_metas(storage, since).await?);
        }
        Ok(Some(metas))
    }

    /// Visits the names that were listed.
    pub fn for_each_listed(&self, mut visit: impl FnMut(&ObjectInfo)) -> Result<(), StorageError> {
        self.listed.iter().for_each(|listed| visit(&listed.object));
        self.later
            .for_each(|(path, size, _)| visit(&ObjectInfo { path, size }))
    }

    /// Leaves out some of the names that were listed.
    pub fn leave_out(
        &mut self,
        is_unwanted: impl Fn(&ObjectInfo) -> bool,
    ) -> Result<(), StorageError> {
        self.listed.retain(|listed| !is_unwanted(&listed.object));
        self.later = std::mem::take(&mut self.later).filter_map(|(path, size, version)| {
            let object = ObjectInfo { path, size };
            (!is_unwanted(&object)).then_some((object.path, size, version))
        })?;
        Ok(())
    }

    /// Whether all metas come with the versions by which a cache recognizes them.
    pub fn has_versions(&self) -> bool {
        !self.lacks_versions && !self.is_trusting()
    }

    /// Whether some names were taken from the index.
    pub fn is_trusting(&self) -> bool {
        !self.trusted.is_empty()
    }

    /// The index, as far as it can be used.
    pub async fn open(archive: &Archive) -> Metas {
        let storage = archive.storage();
        let found = async {
            if !archive.info.migrations.is_empty() {
                return Ok((Vec::new(), BTreeSet::new()));
            }
            let parts = list(storage).await?;
            let moved_out = if parts.is_empty() {
                Vec::new()
            } else {
                storage.list(MOVED_OUT_DIR).await?
            };
            let names = moved_out.iter().filter_map(|object| {
                let name = object.path.strip_prefix(MOVED_OUT_DIR)?;
                Some(format!("{META_DIR}{name}"))
            });
            Ok::<_, StorageError>((choose(&parts), names.collect()))
        };
        let (parts, moved_out) = found.await.unwrap_or_else(|error| {
            tracing::info!(%error, "the index of metas is not used");
            Default::default()
        });
        Metas {
            archive: archive.clone(),
            listed: VecDeque::new(),
            later: PackedList::default(),
            lacks_versions: false,
            trusted: String::new()..String::new(),
            moved_out,
            parts: parts.into(),
            open: None,
            handed_out: 0,
        }
    }

    /// One after the other, in the order of names.
    pub fn into_stream(self) -> impl Stream<Item = Result<FoundMeta, StorageError>> + Send {
        futures::stream::try_unfold(self, |mut metas| async move {
            let next = metas.next().await?;
            Ok(next.map(|meta| (meta, metas)))
        })
    }

    async fn next(&mut self) -> Result<Option<FoundMeta>, StorageError> {
        loop {
            // One iteration looks no further ahead.
            if self.listed.len() < WORTH_A_PART {
                for (path, size, version) in self.later.pop_page()? {
                    let object = ObjectInfo { path, size };
                    self.listed.push_back(ObjectVersion { object, version });
                }
            }
            let Some(open) = &mut self.open else {
                let Some(next) = self.parts.front() else {
                    return Ok(self.listed.pop_front().map(original));
                };
                let begin = position(next.from);
                if let Some(before) = self.pop_listed(|path| *path < *begin) {
                    return Ok(Some(original(before)));
                }
                if let Some(next) = self.parts.pop_front() {
                    self.open_part(next).await?;
                }
                continue;
            };
            let Some(indexed) = open.next.take() else {
                match open.metas.next() {
                    Some(Ok(meta)) if meta.path < open.names.start => {}
                    Some(Ok(meta)) if meta.path < open.names.end => open.next = Some(meta),
                    Some(Err(error)) => {
                        let rest = open.names.clone();
                        tracing::warn!(%error, from = rest.start, "metas are read one by one instead");
                        self.open = None;
                        self.list_again(rest).await?;
                    }
                    _ => self.open = None,
                }
                continue;
            };
            if let Some(before) = self.pop_listed(|path| *path < *indexed.path) {
                if let Some(open) = &mut self.open {
                    open.next = Some(indexed);
                }
                return Ok(Some(original(before)));
            }
            // What follows an error is listed from here on.
            if let Some(open) = &mut self.open {
                open.names.start.clone_from(&indexed.path);
            }
            let listed = self.pop_listed(|path| *path == *indexed.path);
            let is_moved_out = self.moved_out.contains(&indexed.path);
            if listed.is_some() || self.trusted.contains(&indexed.path) && !is_moved_out {
                self.handed_out += 1;
                if self.handed_out % TURN == 0 {
                    tokio::task::yield_now().await;
                }
                return Ok(Some(self.found(indexed, listed, is_moved_out)));
            }
        }
    }

    fn pop_listed(&mut self, is_wanted: impl Fn(&str) -> bool) -> Option<ObjectVersion> {
        let next = self.listed.front()?;
        if is_wanted(&next.object.path) {
            self.listed.pop_front()
        } else {
            None
        }
    }

    fn found(&self, meta: IndexedMeta, listed: Option<ObjectVersion>, is_moved: bool) -> FoundMeta {
        let IndexedMeta {
            path,
            size,
            content,
        } = meta;
        let is_same = listed
            .as_ref()
            .is_none_or(|listed| listed.object.size == size);
        let truncated = self.archive.info.truncate_safepoint;
        FoundMeta {
            content: content
                .filter(|bytes| is_same && !is_moved && !may_be_rewritten(&path, bytes, truncated)),
            listed: listed.unwrap_or(ObjectVersion {
                object: ObjectInfo { path, size },
                version: None,
            }),
        }
    }

    /// Opens a part, or lists what it should have.
    async fn open_part(&mut self, next: Chosen) -> Result<(), StorageError> {
        let names = position(next.from)..position(next.part.name.to);
        let wanted = self.listed.iter().take(WORTH_A_PART);
        let is_worth_it = wanted
            .filter(|listed| names.contains(&listed.object.path))
            .count()
            >= WORTH_A_PART;
        let is_trusted = names.start < self.trusted.end && self.trusted.start < names.end;
        if !is_worth_it && !is_trusted {
            return Ok(());
        }
        self.open = match self.load(&next, &names).await {
            None => self.load_replacement(&next, &names).await,
            loaded => loaded,
        };
        match self.open {
            Some(_) => Ok(()),
            None => self.list_again(names).await,
        }
    }

    async fn load(&self, chosen: &Chosen, names: &Range<String>) -> Option<OpenPart> {
        let (storage, env) = (self.archive.storage(), self.archive.env());
        // Together with what is chosen and read ahead, there is room for this.
        let most = env.budget.limit() / 8;
        let memory = env.budget.reserve(chosen.part.size.min(most)).await;
        let path = chosen.part.name.write();
        let read = get(storage.as_ref(), env.clock.as_ref(), &path, ATTEMPTS).await;
        let metas = read
            .map_err(|error| error.to_string())
            .and_then(|bytes| PartReader::new(bytes).map_err(|error| error.to_string()));
        match metas {
            Ok(metas) => Some(OpenPart {
                metas,
                next: None,
                names: names.clone(),
                _memory: memory,
            }),
            Err(error) => {
                tracing::info!(
                    object = path,
                    error,
                    "an object of the index of metas is not used"
                );
                None
            }
        }
    }

    /// A part that was merged into a larger one since the listing is there as a part of that.
    async fn load_replacement(&self, gone: &Chosen, names: &Range<String>) -> Option<OpenPart> {
        let parts = list(self.archive.storage()).await.ok()?;
        let replaces = |part: &Part| {
            let name = &part.name;
            *name != gone.part.name && name.from <= gone.from && gone.part.name.to <= name.to
        };
        let part = parts.into_iter().find(replaces)?;
        let from = gone.from;
        self.load(&Chosen { part, from }, names).await
    }

    /// The index cannot say which metas there are in this time.
    async fn list_again(&mut self, names: Range<String>) -> Result<(), StorageError> {
        let from = names.start.max(self.trusted.start.clone());
        let until = names.end.min(self.trusted.end.clone());
        if from < until {
            let names = Names::between(self.archive.storage(), from, Some(until));
            let listed = names.collect().await?;
            self.add_listed(listed);
        }
        Ok(())
    }
}

fn original(listed: ObjectVersion) -> FoundMeta {
    FoundMeta {
        listed,
        content: None,
    }
}

/// Whether `br log truncate` may have taken something out of a meta: it refers to a log object without a record above the safepoint.
fn may_be_rewritten(path: &str, content: &[u8], truncated: Ts) -> bool {
    let name = MetaName::parse(path).ok();
    if truncated.is_zero() || name.is_some_and(|name| name.min_ts > truncated) {
        return false;
    }
    match meta::outline(content) {
        Ok((_, logs)) => logs.iter().any(|log| log.max_ts <= truncated),
        Err(_) => true,
    }
}
