//! Removes the begin of a log: the metas that no restore to a later moment reads, and what they refer to.
//!
//! A value may have been written long before the transaction that it belongs to was committed. So a meta stays if it
//! reaches up to the oldest value that a later commit may need. Each goes as a whole, its log objects first: what an
//! interrupted truncation leaves is found by the next one. Log files that no meta names are found by their folder: see [`Sweep`].
//!
//! `br log truncate` takes single log objects out of a meta (pingcap/tidb `br/pkg/stream/stream_metas.go`). Both may
//! follow one another on one archive.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt};
use pitr_format::chain::ChainLink;
use pitr_format::meta::{LogObject, outline};
use pitr_format::object_name::{MetaName, TRUNCATE_SAFEPOINT};
use pitr_format::{Cf, Ts, truncate_safepoint};
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind, empty_if_oversized};

use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};
use crate::meta_index;
use crate::migrations::old_table_lists;
use crate::open::{Archive, ArchiveError, MetaNames, MetaObject, read_one};
use crate::packed_list::PackedList;

/// Metas that are looked at, or removed, at a time.
const AT_A_TIME: usize = 32;
/// A meta that cannot be read may have commits that need values of this age. TiDB ends every transaction within this time.
const LONGEST_TRANSACTION_MS: u64 = 24 * 60 * 60 * 1000;
/// A log file that is this close to the checkpoint may belong to a flush whose meta is still being uploaded.
const FLUSH_MARGIN_MS: u64 = 60 * 60 * 1000;

/// What goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Truncation {
    /// Where the log begins afterwards.
    pub until: Ts,
    /// Names of the metas.
    pub metas: Vec<String>,
    /// Log objects to which they refer.
    pub logs: u64,
    /// Bytes of these.
    pub bytes: u64,
}

/// A [`Truncation`], and what it cannot find through the metas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sweep {
    /// The metas that go.
    pub truncation: Truncation,
    /// No remaining meta names a log file whose records are all older than this. A flush that was killed leaves such a file.
    pub unreferenced_before: Ts,
    /// Damaged metas whose names do not show that they have expired. They remain.
    pub unreadable: Vec<Damage>,
}

/// A meta, as far as it matters here.
enum Reach {
    /// Nothing in it is later than the new begin; its newest record.
    Old(String, Ts),
    /// It has later commits, which need values from here on.
    Needs(Ts),
    Unreadable(Damage),
}

impl Sweep {
    /// Finds what nobody needs who restores to `until` or later, and has everything before from elsewhere.
    pub async fn plan(archive: &Archive, until: Ts) -> Result<Sweep, ArchiveError> {
        let (mut sweep, metas) = Sweep::plan_packed(archive, until).await?;
        metas.for_each(|path| sweep.truncation.metas.push(path))?;
        Ok(sweep)
    }

    /// Like [`Sweep::plan`], but returns the metas separately, in much less memory. [`Truncation::metas`] is empty.
    pub async fn plan_packed(
        archive: &Archive,
        until: Ts,
    ) -> Result<(Sweep, PackedList<String>), ArchiveError> {
        let names = MetaNames::all(archive.storage());
        let paths = futures::stream::try_unfold(names, |mut names| async move {
            let next = names.next().await?;
            Ok::<_, ArchiveError>(next.map(|listed| (listed.object.path, names)))
        });
        let mut reaches = paths
            .map_ok(|path| reach(archive, path, until))
            .try_buffered(AT_A_TIME)
            .boxed();
        let (mut needed, mut oldest_retained) = (until, Ts::MAX);
        let (mut old, mut unreadable) = (PackedList::default(), Vec::new());
        let mut remaining = 0_usize;
        while let Some((reach, oldest)) = reaches.try_next().await? {
            remaining += 1;
            match reach {
                Reach::Old(path, newest) => old.push((path, newest.get(), oldest.get()))?,
                Reach::Needs(from) => {
                    needed = needed.min(from);
                    oldest_retained = oldest_retained.min(oldest);
                }
                Reach::Unreadable(damage) => {
                    needed = needed.min(until.earlier(LONGEST_TRANSACTION_MS));
                    oldest_retained = oldest_retained.min(oldest);
                    unreadable.push(damage);
                }
            }
        }
        unreadable.sort();

        let is_claimed = archive.claim().is_some_and(|claim| claim.by_stores);
        let metas = old.filter_map(|(path, newest, oldest)| {
            // TiKV writes no meta while nothing changes. Only its last one, or the claim, shows that such a log is not lost.
            let is_last_of_tikv = remaining == 1 && !is_claimed && ChainLink::of(&path).is_none();
            if Ts::new(newest) >= needed || is_last_of_tikv {
                oldest_retained = oldest_retained.min(Ts::new(oldest));
                return None;
            }
            remaining -= 1;
            Some(path)
        })?;

        let mut truncation = Truncation {
            until,
            ..Truncation::default()
        };
        for page in metas.pages() {
            truncation.count_logs(archive, &page?).await?;
        }
        let checkpoint = archive.info.log_max.unwrap_or_default();
        let sweep = Sweep {
            truncation,
            unreferenced_before: oldest_retained
                .min(needed)
                .min(checkpoint.earlier(FLUSH_MARGIN_MS)),
            unreadable,
        };
        Ok((sweep, metas))
    }
}

impl Truncation {
    /// The metas of [`Sweep::plan`].
    pub async fn plan(archive: &Archive, until: Ts) -> Result<Truncation, ArchiveError> {
        Ok(Sweep::plan(archive, until).await?.truncation)
    }

    async fn count_logs(
        &mut self,
        archive: &Archive,
        metas: &[String],
    ) -> Result<(), StorageError> {
        let mut outlines = futures::stream::iter(metas)
            .map(|path| logs_of(archive, path))
            .buffer_unordered(AT_A_TIME)
            .boxed();
        while let Some(outline) = outlines.next().await {
            let found = match outline {
                // The removal of this meta reports it, and the others can go.
                Err(error) if error.kind == StorageErrorKind::PermissionDenied => continue,
                outline => outline?,
            };
            self.logs += found.len() as u64;
            self.bytes += found.iter().map(|log| log.size).sum::<u64>();
        }
        Ok(())
    }

    /// Removes it. From the first step on the archive says that it begins at [`Truncation::until`]. `gone` hears of each
    /// meta.
    pub async fn carry_out(&self, archive: &Archive, gone: impl Fn()) -> Result<(), ArchiveError> {
        self.begin(archive).await?;
        Truncation::remove(archive, &self.metas, gone).await
    }

    /// The first step of [`Truncation::carry_out`]: the archive says from now on that it begins at [`Truncation::until`].
    pub async fn begin(&self, archive: &Archive) -> Result<(), ArchiveError> {
        let storage = archive.storage();
        if self.until > archive.info.truncate_safepoint {
            let text = truncate_safepoint::encode(self.until);
            storage
                .put(TRUNCATE_SAFEPOINT, text.into_bytes().into())
                .await?;
        }
        meta_index::truncate(storage, self.until).await?;
        for list in old_table_lists(storage.as_ref(), self.until).await? {
            delete(storage, &list.path).await?;
        }
        Ok(())
    }

    /// Removes some of [`Truncation::metas`], for callers that have something to do in between. `gone` hears of each. An object that
    /// cannot be deleted keeps only its own meta; the first error is returned after the others are removed.
    pub async fn remove(
        archive: &Archive,
        metas: &[String],
        gone: impl Fn(),
    ) -> Result<(), ArchiveError> {
        let storage = archive.storage();
        let removals = futures::stream::iter(metas).map(|path| async {
            for log in logs_of(archive, path).await? {
                delete(storage, &log.path).await?;
            }
            delete(storage, path).await?;
            gone();
            Ok::<_, ArchiveError>(())
        });
        let results: Vec<_> = removals.buffer_unordered(AT_A_TIME).collect().await;
        results.into_iter().collect()
    }
}

/// Returns the log files that an interrupted truncation has deleted or had yet to delete, although their metas remain.
pub(crate) async fn expired_logs(archive: &Archive) -> Result<HashSet<String>, ArchiveError> {
    // The safepoint has no checksum.
    let (until, mut paths) = (archive.catalog().truncated_to, HashSet::new());
    if !until.is_zero() {
        for meta in Truncation::plan(archive, until).await?.metas {
            paths.extend(
                logs_of(archive, &meta)
                    .await?
                    .into_iter()
                    .map(|log| log.path),
            );
        }
    }
    Ok(paths)
}

/// Names say it, but for those of old writers. A meta may have records that are newer than its flush: TiKV takes that ts before
/// it closes the files, and without PD it counts on from the last one.
///
/// Also returns a time that none of its records precedes.
async fn reach(archive: &Archive, path: String, until: Ts) -> Result<(Reach, Ts), ArchiveError> {
    let mut oldest_by_name = Ts::MAX;
    if let Ok(name) = MetaName::parse(&path) {
        let is_empty = name.is_marked_empty();
        let is_flushed = name.flush_ts <= until;
        if is_empty && is_flushed {
            return Ok((Reach::Old(path, Ts::ZERO), Ts::MAX));
        }
        if is_empty {
            return Ok((Reach::Needs(until), Ts::MAX));
        }
        if is_flushed && !name.max_ts.is_zero() && name.max_ts <= until {
            return Ok((Reach::Old(path, name.max_ts), name.min_ts));
        }
        if !name.max_ts.is_zero() && !name.min_begin_ts.is_zero() {
            return Ok((Reach::Needs(name.min_begin_ts), name.min_ts));
        }
        if !name.min_ts.is_zero() {
            oldest_by_name = name.min_ts;
        }
    }
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    let MetaObject { path, content, .. } = read_one(storage, clock, path).await?;
    let slices = match content {
        Ok(content) => content.slices,
        Err(damage) => return Ok((Reach::Unreadable(damage), oldest_by_name)),
    };
    let starts = slices.iter().map(|slice| slice.info.min_ts);
    let oldest = starts.min().map_or(Ts::MAX, Ts::new);
    let newest = slices.iter().map(|slice| slice.info.max_ts).max();
    let newest = Ts::new(newest.unwrap_or_default());
    if newest <= until {
        return Ok((Reach::Old(path, newest), oldest));
    }
    let writes = slices.iter().filter(|slice| slice.cf == Cf::Write);
    let begins = writes.map(|slice| slice.info.min_begin_ts_in_default_cf);
    Ok((Reach::Needs(begins.min().map_or(until, Ts::new)), oldest))
}

/// The log objects of an expired meta. There are none if it is gone, damaged, or in a tier that cannot be read: a [`Sweep`] finds those.
pub async fn logs_of(archive: &Archive, path: &str) -> Result<Vec<LogObject>, StorageError> {
    let (storage, clock) = (archive.storage().as_ref(), archive.env().clock.as_ref());
    match empty_if_oversized(get(storage, clock, path, ATTEMPTS).await) {
        Ok(bytes) => Ok(outline(&bytes).map(|(_, logs)| logs).unwrap_or_default()),
        Err(error) if error.is_not_found() || error.is_archived() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Removes an object, if it is there.
pub async fn delete(storage: &SharedStorage, path: &str) -> Result<(), StorageError> {
    match storage.delete(path).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
