//! Writes the index, a little at a time. Every step may be the last one of a process, and be done by two at once: an object is whole or
//! not there, and nothing is removed before another object has all of it.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_env::Env;
use pitr_format::Ts;

use pitr_format::meta_index::{
    IndexError, IndexPartName, IndexedMeta, PartReader, PartWriter, position,
};
use pitr_format::object_name::META_DIR;
use pitr_storage::{
    ObjectVersion, SharedStorage, StorageError, StorageErrorKind, empty_if_oversized, if_exists,
};

use super::key_reader::Section;
use super::key_writer::add_section;
use super::parts::{Chosen, MAX_PART, Part, choose, list};
use super::reader::LOOK_BACK_MS;
use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};
use crate::open::names::Names;
use crate::open::{ArchiveError, ArchiveInfo, MetaObject};

/// Fewer new metas are not worth a request.
const FEWEST: usize = 16;
/// Whoever may not delete can merge nothing, so his objects are large from the beginning.
const FEWEST_WITHOUT_MERGES: usize = MOST;
/// Nothing has this name. Whoever may delete it may delete the others.
const DELETION_PROBE: &str = "tikv-pitr/metas/none";
/// Most metas that one call copies, and most of their bytes.
const MOST: usize = 4096;
const MOST_BYTES: u64 = MAX_PART;
/// Metas that are read at a time.
const READ_AT_ONCE: usize = 16;
/// Objects of a size that become one of the next.
const FAN_IN: u32 = 4;
/// A merge looks for metas that came late, if they are not older than this before the checkpoint.
const LATE_MS: u64 = 24 * 60 * 60 * 1000;

/// Every step of a standby reads the metas of about this period. They are stored apart from older ones, because an object is read whole.
const RECENT_MS: u64 = LOOK_BACK_MS + 10 * 60 * 1000;

/// What a call of [`extend`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extension {
    /// Metas that were copied into the index.
    pub metas: u64,
    /// Objects that were written.
    pub written: u64,
    /// Whether there is nothing else to do for now. Otherwise the next call goes on.
    pub is_done: bool,
}

impl Extension {
    const DONE: Extension = Extension {
        metas: 0,
        written: 0,
        is_done: true,
    };
}

/// Copies metas that are not in the index yet, up to the checkpoint of the archive, and merges small objects of the index. A call
/// copies or merges a few megabytes at most, and asks two questions if there is nothing to do.
pub async fn extend(storage: &SharedStorage, env: &Env) -> Result<Extension, ArchiveError> {
    let mut parts = list(storage).await?;
    let mut chosen = choose(&parts);
    let newest = chosen.last().map_or(Ts::ZERO, |last| last.part.name.to);
    if merge_next(&chosen).is_none() {
        let found = storage
            .list_after(META_DIR, &position(newest), FEWEST)
            .await?;
        if found.len() < FEWEST {
            return Ok(Extension::DONE);
        }
    }
    let may_delete = match storage.delete(DELETION_PROBE).await {
        Err(error) if error.kind == StorageErrorKind::PermissionDenied => false,
        deleted => deleted.map(|()| true)?,
    };
    let info = ArchiveInfo::read(storage.as_ref(), env.clock.as_ref()).await?;
    // After migrations that took records out of the log no reader uses the index.
    let Some(checkpoint) = info.log_max.filter(|_| info.migrations.is_empty()) else {
        return Ok(Extension::DONE);
    };
    let writer = Writer {
        storage,
        env,
        checkpoint,
        fewest: if may_delete {
            FEWEST
        } else {
            FEWEST_WITHOUT_MERGES
        },
    };
    let truncated = info.truncate_safepoint;
    if may_delete {
        writer.remove_useless(&mut parts, truncated).await?;
        chosen = choose(&parts);
        if let Some(run) = merge_next(&chosen) {
            return writer.merge(&chosen[run]).await;
        }
    }
    // Readers list what lies below a truncation.
    let begin = if truncated.is_zero() {
        Ts::ZERO
    } else {
        truncated.next()
    };
    let (from, end) = first_gap(&chosen, begin);
    writer.copy(from, end).await
}

/// Rewrites the objects whose key section is missing, as in those of older versions, or has a damaged directory. This takes a
/// request for each object.
pub async fn add_key_sections(storage: &SharedStorage, env: &Env) -> Result<(), ArchiveError> {
    // No meta counts as late, so none is listed.
    let writer = Writer {
        storage,
        env,
        checkpoint: Ts::MAX,
        fewest: FEWEST,
    };
    for chosen in choose(&list(storage).await?) {
        if chosen.from == chosen.part.name.from
            && Section::open(storage, env, &chosen.part, false)
                .await?
                .is_none()
        {
            writer.merge(&[chosen]).await?;
        }
    }
    Ok(())
}

/// Where the index has nothing from `begin` on: up to the next object, if one was lost, or else behind the last one.
fn first_gap(chosen: &[Chosen], begin: Ts) -> (Ts, Option<Ts>) {
    let mut reached = begin;
    for chosen in chosen {
        if reached < chosen.from {
            return (reached, Some(chosen.from));
        }
        reached = reached.max(chosen.part.name.to);
    }
    (reached, None)
}

/// The size of a part as a step on a scale.
fn level(part: &Part) -> u32 {
    (part.name.metas / FEWEST as u32).max(1).ilog(FAN_IN)
}

/// Neighbors that should become one object. They are either all older than [`RECENT_MS`] or all newer.
fn merge_next(chosen: &[Chosen]) -> Option<Range<usize>> {
    let boundary = chosen.last()?.part.name.to.earlier(RECENT_MS);
    let old = chosen.partition_point(|chosen| chosen.part.name.to <= boundary);
    let recent = chosen.partition_point(|chosen| chosen.from < boundary);
    similar_neighbors(&chosen[..old]).or_else(|| {
        let run = similar_neighbors(&chosen[recent..])?;
        Some(recent + run.start..recent + run.end)
    })
}

fn similar_neighbors(chosen: &[Chosen]) -> Option<Range<usize>> {
    let is_full = |at: usize| chosen[at].part.size > MAX_PART / 2;
    let continues = |at: usize| at > 0 && chosen[at - 1].part.name.to == chosen[at].from;
    let highest = chosen.iter().map(|chosen| level(&chosen.part)).max()?;
    for wanted in 0..=highest {
        let mut run = 0..0;
        for at in 0..chosen.len() {
            if is_full(at) || level(&chosen[at].part) > wanted {
                run = at + 1..at + 1;
                continue;
            }
            if !continues(at) {
                run = at..at;
            }
            run.end = at + 1;
            let of_level = run.clone().filter(|at| level(&chosen[*at].part) == wanted);
            if of_level.count() >= FAN_IN as usize {
                let mut size = 0;
                let fitting = run.clone().take_while(|at| {
                    size += chosen[*at].part.size;
                    size <= MAX_PART
                });
                return Some(run.start..run.start + fitting.count());
            }
        }
    }
    None
}

struct Writer<'a> {
    storage: &'a SharedStorage,
    env: &'a Env,
    /// Every meta that was flushed before it is there.
    checkpoint: Ts,
    /// Fewer metas at the end of the log are left for later.
    fewest: usize,
}

impl Writer<'_> {
    /// Removes what was truncated, and what a larger object has too: an interrupted merge leaves it.
    async fn remove_useless(
        &self,
        parts: &mut Vec<Part>,
        truncated: Ts,
    ) -> Result<(), StorageError> {
        let rank = |part: &Part| (part.name.metas, part.name);
        let has_all_of = |other: &Part, part: &Part| {
            let (outer, inner) = (&other.name, &part.name);
            let covers = outer.from <= inner.from && inner.to <= outer.to;
            // Of two with the same bounds, one stays.
            covers && ((outer.from, outer.to) != (inner.from, inner.to) || rank(other) > rank(part))
        };
        let is_useless = |part: &Part| {
            let is_truncated = !truncated.is_zero() && part.name.to <= truncated.next();
            is_truncated || parts.iter().any(|other| has_all_of(other, part))
        };
        let (useless, useful) = parts.iter().cloned().partition::<Vec<_>, _>(is_useless);
        for part in useless {
            self.storage.delete(&part.name.write()).await?;
        }
        *parts = useful;
        Ok(())
    }

    /// Copies the metas from `from` on, up to `end` or the checkpoint.
    async fn copy(&self, from: Ts, end: Option<Ts>) -> Result<Extension, ArchiveError> {
        let until = end.unwrap_or(self.checkpoint);
        if until <= from {
            return Ok(Extension::DONE);
        }
        let mut names = Names::between(self.storage, position(from), Some(position(until)));
        let (mut metas, mut bytes, mut to) = (Vec::new(), 0, until);
        let (recent, mut old) = (position(self.checkpoint.earlier(RECENT_MS)), 0);
        while let Some(next) = names.peek().await? {
            // Names of one moment stay together.
            let next_ts = flushed_at(&next.object.path);
            let is_old = next.object.path < recent;
            old += usize::from(is_old);
            let ends_backlog = !is_old && old >= self.fewest * FAN_IN as usize;
            if metas.len() >= MOST || bytes >= MOST_BYTES || ends_backlog {
                if let Some(ts) = next_ts.filter(|ts| *ts > from) {
                    if metas
                        .last()
                        .is_some_and(|last: &ObjectVersion| last.object.path < position(ts))
                    {
                        to = ts;
                        break;
                    }
                }
            }
            bytes += next.object.size;
            metas.extend(names.next().await?);
        }
        if end.is_none() && to == until {
            if metas.len() < self.fewest {
                return Ok(Extension::DONE);
            }
            // What is flushed at the checkpoint may still be on its way.
            let last = metas.last().and_then(|last| flushed_at(&last.object.path));
            to = last.map_or(until, |last| last.next().min(until));
        }
        let count = metas.len() as u64;
        let mut writer = PartWriter::default();
        let mut read = futures::stream::iter(metas)
            .map(|listed| self.read(listed))
            .buffered(READ_AT_ONCE);
        while let Some(meta) = read.try_next().await? {
            if let Some(meta) = meta {
                writer.push(&meta).map_err(|error| self.failed(&error))?;
            }
        }
        drop(read);
        self.write(writer, from, to).await?;
        Ok(Extension {
            metas: count,
            written: 1,
            is_done: false,
        })
    }

    /// Makes one object of several neighbours, with metas that came late.
    async fn merge(&self, run: &[Chosen]) -> Result<Extension, ArchiveError> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else {
            return Ok(Extension::DONE);
        };
        let (from, to) = (first.from, last.part.name.to);
        let listed_from = from.max(self.checkpoint.earlier(LATE_MS));
        let mut names = Names::between(self.storage, position(listed_from), Some(position(to)));
        let mut writer = PartWriter::default();
        let mut metas = 0;
        for chosen in run {
            let path = chosen.part.name.write();
            let Some(bytes) = self.get(&path).await? else {
                // Somebody else merges the same objects.
                return Ok(Extension::DONE);
            };
            let is_whole = bytes.len() as u64 == chosen.part.size;
            match self
                .copy_part(chosen, bytes, &mut names, &mut writer)
                .await?
            {
                Ok(late) => metas += late,
                Err(error) => {
                    tracing::warn!(object = path, %error, "its metas are copied again");
                    // Otherwise it was only read badly.
                    if is_whole {
                        self.storage.delete(&path).await?;
                    }
                    return Ok(Extension::DONE);
                }
            }
        }
        let merged = self.write(writer, from, to).await?;
        for chosen in run {
            let old = chosen.part.name;
            if old != merged && merged.from <= old.from && old.to <= merged.to {
                self.storage.delete(&old.write()).await?;
            }
        }
        Ok(Extension {
            metas,
            written: 1,
            is_done: false,
        })
    }

    /// Copies the metas of an object into a larger one, with those that it lacks. How many these are.
    async fn copy_part(
        &self,
        chosen: &Chosen,
        bytes: Bytes,
        names: &mut Names<'_>,
        writer: &mut PartWriter,
    ) -> Result<Result<u64, IndexError>, ArchiveError> {
        let (begin, end) = (position(chosen.from), position(chosen.part.name.to));
        let indexed = match PartReader::new(bytes) {
            Ok(indexed) => indexed,
            Err(error) => return Ok(Err(error)),
        };
        let mut late = 0;
        for meta in indexed {
            let meta = match meta {
                Ok(meta) => meta,
                Err(error) => return Ok(Err(error)),
            };
            if meta.path < begin {
                continue;
            }
            late += self.add_late(names, &meta.path, writer).await?;
            if names
                .peek()
                .await?
                .is_some_and(|next| next.object.path == meta.path)
            {
                names.next().await?;
            }
            writer.push(&meta).map_err(|error| self.failed(&error))?;
        }
        late += self.add_late(names, &end, writer).await?;
        Ok(Ok(late))
    }

    /// Adds the listed metas before `until`: the index does not have them.
    async fn add_late(
        &self,
        names: &mut Names<'_>,
        until: &str,
        writer: &mut PartWriter,
    ) -> Result<u64, ArchiveError> {
        let mut late = 0;
        while names
            .peek()
            .await?
            .is_some_and(|next| *next.object.path < *until)
        {
            if let Some(listed) = names.next().await? {
                if let Some(meta) = self.read(listed).await? {
                    writer.push(&meta).map_err(|error| self.failed(&error))?;
                    late += 1;
                }
            }
        }
        Ok(late)
    }

    /// `None` if it is gone. Damaged metas may be repaired, so they are not copied.
    async fn read(&self, listed: ObjectVersion) -> Result<Option<IndexedMeta>, StorageError> {
        let (path, size) = (listed.object.path, listed.object.size);
        let Some(bytes) = self.get(&path).await? else {
            return Ok(None);
        };
        let is_whole = bytes.len() as u64 == size;
        let content = MetaObject::of(path.clone(), Ok(bytes.clone())).content;
        Ok(Some(IndexedMeta {
            path,
            size,
            content: (is_whole && content.is_ok()).then_some(bytes),
        }))
    }

    async fn write(
        &self,
        writer: PartWriter,
        from: Ts,
        to: Ts,
    ) -> Result<IndexPartName, ArchiveError> {
        let (bytes, metas) = writer.finish().map_err(|error| self.failed(&error))?;
        let name = IndexPartName { from, to, metas };
        let added = self
            .env
            .unblock(move || add_section(&name.write(), &bytes.into()))
            .await;
        let bytes = added
            .map_err(|error| self.failed(&error))?
            .map_err(|error| self.failed(&error))?;
        self.storage.put(&name.write(), bytes.into()).await?;
        Ok(name)
    }

    fn failed(&self, error: &dyn std::error::Error) -> ArchiveError {
        Damage::new("the index of metas", error).into()
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, StorageError> {
        let (storage, clock) = (self.storage.as_ref(), self.env.clock.as_ref());
        if_exists(empty_if_oversized(
            get(storage, clock, path, ATTEMPTS).await,
        ))
    }
}

/// The moment at which a name stands.
fn flushed_at(path: &str) -> Option<Ts> {
    let digits = path.strip_prefix(META_DIR)?.get(..16)?;
    let ts = Ts::new(u64::from_str_radix(digits, 16).ok()?);
    // Small letters sort elsewhere.
    path.starts_with(&position(ts)).then_some(ts)
}
