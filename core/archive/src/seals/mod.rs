//! Writes the [seals](pitr_format::seal) of a log that TiKV writes. Readers check them in [`crate::coverage`].
//!
//! A flush writes its log files, then its meta, then counts the files, and then reports its progress. So metas that are listed after the
//! counters were read must name every counted file, and the progress that was reported before needs no others.
//!
//! `tally` compares, `unexplained` finds the files of a clone, `recount` delays a seal that newer counters would improve, and `parts` keeps the catalog small.

pub(crate) mod parts;
mod recount;
mod tally;
mod unexplained;

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_env::Env;
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::chain::ChainLink;
use pitr_format::finding::{Finding, FindingKind};
use pitr_format::key::{decode_prefix, prefix_end};
use pitr_format::meta::{decode_metadata, file_groups};
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_format::seal::{self, Loss, PendingFile, Round, SealedMeta, Seals, UPLOAD_MS};
use pitr_proto::backup::DataFileInfo;
use pitr_storage::{SharedStorage, StorageError};

use self::parts::{PartCache, name_hash};
use self::recount::{Flushed, Recounts, has_restarted};
use self::tally::{Comparison, compare};
use crate::catalog;
use crate::open::names::{dated_since, sort_by_date, undated_metas};
use crate::open::{Archive, ArchiveError, ArchiveInfo, MetaObject, read_bytes};

/// Metas that the catalog holds before they are moved into a part.
const RECENT_METAS: usize = 32;
const METAS_READ_AT_ONCE: usize = 16;
/// How far back a meta is searched before it counts as lost.
const SEARCH_MS: u64 = 24 * 60 * 60 * 1000;
/// Rounds that are tried while other processes change the seals.
const CONTENDED_ROUNDS: usize = 4;
/// Bytes of a key that a seal keeps.
const KEY_PREFIX_LEN: usize = 32;

/// Seals one archive. Several may work at the same time: the catalog takes only a seal that follows its newest one.
pub struct Sealer {
    storage: SharedStorage,
    env: Env,
    cache: PartCache,
    /// The catalog after the last seal. It saves a read, because the update checks whether it is still current.
    last_catalog: Option<Catalog>,
    recounts: Recounts,
    /// The newest record of each meta whose name has no date, by [`name_hash`]. Every listing includes these metas, however old they are.
    dates: HashMap<u64, Ts>,
    /// See `RECENT_METAS`.
    pub recent_metas: usize,
}

impl Sealer {
    /// Reads and writes nothing yet.
    pub fn new(storage: SharedStorage, env: Env) -> Self {
        Sealer {
            storage,
            env,
            cache: PartCache::default(),
            last_catalog: None,
            recounts: Recounts::default(),
            dates: HashMap::new(),
            recent_metas: RECENT_METAS,
        }
    }

    /// Seals the log up to the candidate of a round, and returns the losses that this has found.
    pub async fn seal(&mut self, round: &Round) -> Result<Vec<Loss>, ArchiveError> {
        Ok(self.attempt(round, false).await?.unwrap_or_default())
    }

    /// Like [`Sealer::seal`], but writes nothing and returns `None` if a flush may have ended after the counters were read, and that
    /// would cost the proof. Call it again with new counters. This happens only a few times for one seal.
    pub async fn try_seal(&mut self, round: &Round) -> Result<Option<Vec<Loss>>, ArchiveError> {
        self.attempt(round, true).await
    }

    async fn attempt(
        &mut self,
        round: &Round,
        can_recount: bool,
    ) -> Result<Option<Vec<Loss>>, ArchiveError> {
        let (storage, clock) = (self.storage.clone(), self.env.clock.clone());
        for _ in 0..CONTENDED_ROUNDS {
            let cached = self
                .last_catalog
                .take()
                .filter(|last| last.seals.until < round.candidate);
            let is_routine = cached.is_some();
            let current = match cached {
                Some(cached) => cached,
                None => {
                    catalog::read(storage.as_ref(), clock.as_ref())
                        .await?
                        .catalog
                }
            };
            let before = current.seals.clone();
            // The counters are older than that seal.
            if before.registration == round.registration && before.until >= round.candidate {
                return Ok(Some(Vec::new()));
            }
            let (mut next, comparison, flushed) = self
                .next_seal(&before, current.findings(), round, is_routine)
                .await?;
            if can_recount && comparison.needs_recount && self.recounts.request(round, &flushed) {
                return Ok(None);
            }
            let has_new_part = next.recent.len() >= self.recent_metas;
            let mut sums = Vec::new();
            if has_new_part {
                sums = parts::store_recent(&storage, clock.as_ref(), &mut next, round.now).await?;
            }
            let stored = catalog::update(storage.as_ref(), clock.as_ref(), |catalog| {
                if catalog.seals == before && catalog.findings() == current.findings() {
                    catalog.put_seals(next.clone(), &sums);
                }
            })
            .await?;
            if stored.seals == next {
                self.last_catalog = Some(stored);
                if has_new_part {
                    parts::remove_replaced(&storage, &next, round.now).await;
                }
                self.recounts = Recounts::default();
                return Ok(Some(comparison.losses));
            }
        }
        Err(catalog::contended(storage.as_ref(), "write").into())
    }

    async fn next_seal(
        &mut self,
        before: &Seals,
        findings: &[Finding],
        round: &Round,
        is_routine: bool,
    ) -> Result<(Seals, Comparison, Flushed), ArchiveError> {
        let mut continued = tally::continue_for(before, round);
        exclude_lost_history(&mut continued, findings);

        let mut since = continued.until.earlier(UPLOAD_MS);
        let oldest = continued.from.earlier(UPLOAD_MS);
        let search_since = oldest.max(continued.until.earlier(SEARCH_MS));
        let mut is_truncated = None;
        loop {
            let mut next = continued.clone();
            let (metas, flushed) = self
                .read_new(&next, since, round, is_routine && is_truncated.is_none())
                .await?;
            next.recent.extend(metas);
            let comparison = compare(
                &mut next,
                round,
                &flushed,
                &self.recounts,
                is_truncated == Some(true),
            );
            if comparison.losses.is_empty() || is_truncated.is_some() {
                return Ok((next, comparison, flushed));
            }
            // After the listing: a truncation states its end before it removes anything.
            let info = ArchiveInfo::read(self.storage.as_ref(), self.env.clock.as_ref()).await?;
            is_truncated = Some(info.truncate_safepoint > continued.until);
            since = search_since.min(since);
        }
    }

    /// The metas since a time that are not sealed yet, and their log files by store. `is_routine`: this sealer has written the last
    /// seal, and nothing seems to be missing.
    async fn read_new(
        &mut self,
        seals: &Seals,
        since: Ts,
        round: &Round,
        is_routine: bool,
    ) -> Result<(Vec<SealedMeta>, Flushed), StorageError> {
        let (storage, clock) = (&self.storage, self.env.clock.as_ref());
        let mut known: HashSet<_> = self.cache.names_since(storage, clock, seals, since).await?;
        known.extend(seals.recent.iter().map(|meta| name_hash(&meta.name)));
        let mut paths = dated_since(storage, since, |_| true).await?;
        paths.retain(|path| !known.contains(&name_hash(path)));
        if !is_routine || may_have_undated(seals, round, &paths) {
            let undated = undated_metas(storage, since).await?;
            paths.extend(undated.into_iter().map(|listed| listed.object.path));
            let listed: HashSet<_> = paths.iter().map(|path| name_hash(path)).collect();
            self.dates.retain(|name, _| listed.contains(name));
        }
        sort_by_date(&mut paths);
        known.extend(
            self.dates
                .iter()
                .filter(|(_, date)| **date < since)
                .map(|(name, _)| *name),
        );
        paths.retain(|path| needs_seal(path) && !known.contains(&name_hash(path)));
        let mut reads = futures::stream::iter(paths)
            .map(|path| async move {
                let bytes = read_bytes(storage.as_ref(), clock, &path).await?;
                Ok::<_, StorageError>(
                    bytes
                        .ok()
                        .and_then(|bytes| describe(path, bytes, round.now)),
                )
            })
            .buffered(METAS_READ_AT_ONCE);
        let (mut metas, mut flushed) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        while let Some(described) = reads.try_next().await? {
            // A damaged meta counts as missing.
            if let Some((meta, store, files)) = described {
                let name = MetaName::parse(&format!("{META_DIR}{}", meta.name));
                if name.is_ok_and(|name| name.date().is_none()) {
                    self.dates.insert(name_hash(&meta.name), meta.max_ts);
                    if meta.max_ts < since {
                        continue;
                    }
                }
                metas.push(meta);
                flushed.entry(store).or_default().extend(files);
            }
        }
        Ok((metas, flushed))
    }
}

/// Whether a seal of changes after `time` is lost or damaged. It cannot be rebuilt, because it records what the stores had counted.
pub async fn is_lost_after(archive: &Archive, time: Ts) -> Result<bool, StorageError> {
    let (storage, clock) = (archive.storage(), archive.env().clock.as_ref());
    for part in &archive.catalog().seals.parts {
        if part.max_ts > time && parts::read(storage, clock, part).await?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The counters add up even where GC removed changes before TiKV read them. No seal may prove such a time.
fn exclude_lost_history(seals: &mut Seals, findings: &[Finding]) {
    for finding in findings {
        if finding.kind == FindingKind::HistoryLost && finding.to > seals.until {
            let from = finding.from.max(seals.until);
            seals.add_uncounted(from, finding.to, finding.detail.clone());
        }
    }
}

/// Whether a store may have counted a flush with an undated name, which takes two more listings to find. The versions of TiKV that put
/// the store into a name always date it. `unsealed` are the new dated metas.
fn may_have_undated(seals: &Seals, round: &Round, unsealed: &[String]) -> bool {
    let dating_stores: HashSet<_> = unsealed
        .iter()
        .filter(|path| needs_seal(path))
        .filter_map(|path| MetaName::parse(path).ok()?.store_id)
        .collect();
    round.stores.iter().any(|reading| {
        let tally = seals.stores.iter().find(|it| it.store == reading.store);
        let counters = tally.and_then(|tally| tally.counters).zip(reading.counters);
        counters.is_none_or(|(before, now)| {
            has_restarted(before, now) || (before != now && !dating_stores.contains(&reading.store))
        })
    })
}

/// A sidecar's meta has its chain, and an empty one has no log file that a store could count.
fn needs_seal(path: &str) -> bool {
    ChainLink::of(path).is_none() && !MetaName::parse(path).is_ok_and(|name| name.is_marked_empty())
}

/// The entry of a meta, its store and its log files; `None` if it is damaged.
fn describe(path: String, bytes: Bytes, now: Ts) -> Option<(SealedMeta, u64, Vec<PendingFile>)> {
    let date = MetaName::parse(&path).ok()?.date();
    let content = MetaObject::of(path.clone(), Ok(bytes.clone()))
        .content
        .ok()?;
    let groups = file_groups(decode_metadata(&bytes).ok()?);
    let slices = || content.slices.iter().map(|slice| &slice.info);
    let max_ts = slices().map(|slice| Ts::new(slice.max_ts)).max()?;
    let files = groups.iter().map(|group| PendingFile {
        flush_ts: date.unwrap_or(max_ts),
        listed: now,
        bytes: group.length,
        is_doubtful: false,
    });
    let meta = SealedMeta {
        name: path.strip_prefix(META_DIR)?.to_owned(),
        size: bytes.len() as u64,
        checksum: seal::checksum(&bytes),
        min_ts: slices().map(|slice| Ts::new(slice.min_ts)).min()?,
        max_ts,
        keys: keys_of(slices()).unwrap_or_default(),
        listed: now,
    };
    Some((meta, u64::try_from(content.store_id).ok()?, files.collect()))
}

/// See [`SealedMeta::keys`]; `None` if a slice does not state its keys.
fn keys_of<'a>(slices: impl Iterator<Item = &'a DataFileInfo>) -> Option<(Bytes, Bytes)> {
    let mut keys = Vec::new();
    for bound in slices.flat_map(|slice| [&slice.start_key, &slice.end_key]) {
        keys.push(decode_prefix(bound).ok()?.0);
    }
    let (first, last) = (keys.iter().min()?, keys.iter().max()?);
    let end = if last.len() < KEY_PREFIX_LEN {
        [last, &[0][..]].concat()
    } else {
        prefix_end(&last[..KEY_PREFIX_LEN]).unwrap_or_default()
    };
    let start = Bytes::copy_from_slice(&first[..first.len().min(KEY_PREFIX_LEN)]);
    Some((start, end.into()))
}
