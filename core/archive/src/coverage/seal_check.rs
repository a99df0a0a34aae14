//! Compares the metas that a reader got with those that were [sealed](pitr_format::seal).

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use pitr_format::catalog::seal_sums::{SealSum, position, term};
use pitr_format::object_name::META_DIR;
use pitr_format::seal::{Loss, SealPart, SealedMeta, UPLOAD_MS, find_run};
use pitr_format::{EncodedRange, Ts};
use pitr_storage::StorageError;

use super::map::Stretch;
use super::name_map::{NameList, NameMap};
use super::outline::Outline;
use crate::compacted::CompactedLog;
use crate::damage::Damage;
use crate::open::Archive;
use crate::seals::parts::{self, name_hash};

/// The memory that the comparison of a full part takes.
const PART_MEMORY: u64 = 16 << 20;
const MAX_PARTS_AT_ONCE: u64 = 8;

/// Takes the metas in the order of their flushes.
pub(super) struct SealCheck {
    archive: Archive,
    /// The [`fingerprint`] of each meta that could be read.
    seen: NameList<u64>,
    /// The metas that are reported as damaged already.
    damaged: HashSet<u64>,
    /// Metas of the time of a loss, which may be those that were missing.
    near_losses: Vec<NearLoss>,
    summed: Option<Summed>,
}

/// Parts that are read only if the sums differ.
struct Summed {
    digests: HashSet<String>,
    sealed: SealSum,
    /// The sum of the metas that the reader got at those positions. Some of them are in the neighbouring parts.
    seen: u64,
}

struct NearLoss {
    name: u64,
    store: u64,
    flush_ts: Ts,
    sizes: Vec<u64>,
    /// When a seal has listed it.
    listed: Ts,
}

/// What the comparison found.
#[derive(Default)]
pub(super) struct SealFindings {
    /// Metas that are missing or changed, and what they held.
    pub lost: Vec<(Damage, Stretch)>,
    /// Sealed times that cannot be checked.
    pub unchecked: Vec<(Ts, Ts)>,
    /// The newest record of the metas that are gone, and had none after the start of the log.
    pub removed_until: Ts,
}

impl SealCheck {
    /// `None` if nothing of the archive is sealed.
    pub fn new(archive: &Archive) -> Option<Self> {
        (!archive.catalog().seals.is_empty()).then(|| SealCheck {
            archive: archive.clone(),
            seen: NameList::default(),
            damaged: HashSet::new(),
            near_losses: Vec::new(),
            summed: None,
        })
    }

    /// Compares the parts that lie within a window by their sums. Their objects are then not checked. Call it before adding metas.
    pub fn use_sums(&mut self, after: Ts, until: Ts) {
        let (catalog, mut digests) = (self.archive.catalog(), HashSet::new());
        let sums = catalog.seals.parts.iter().filter_map(|part| {
            let sum = catalog.seal_sum(part)?;
            let is_within = after < part.min_ts
                && after.get() < *sum.positions.start()
                && *sum.positions.end() <= until.get();
            (is_within && digests.insert(part.digest.clone())).then(|| sum.clone())
        });
        self.summed = sums.reduce(SealSum::join).map(|sealed| Summed {
            digests,
            sealed,
            seen: 0,
        });
    }

    /// Takes a meta that could be read.
    pub fn add(&mut self, outline: &Outline) {
        self.add_content(outline.path(), outline.size_and_checksum());
        let losses = &self.archive.catalog().seals.losses;
        if losses.is_empty() {
            return;
        }
        let flush_ts = outline.date();
        let (store, sizes) = outline.files();
        if losses.iter().any(|loss| is_near(loss, store, flush_ts)) {
            self.near_losses.push(NearLoss {
                name: name_hash(outline.path()),
                store,
                flush_ts,
                sizes,
                listed: Ts::MAX,
            });
        }
    }

    /// Takes the size and checksum of a meta. That is enough for [`SealCheck::proves`], which accepts no losses.
    pub fn add_content(&mut self, path: &str, content: (u64, u64)) {
        let name = name_hash(path);
        self.seen.push(name, fingerprint(content));
        if let Some(summed) = &mut self.summed {
            let at = position(path.strip_prefix(META_DIR).unwrap_or(path));
            if summed.sealed.positions.contains(&at) {
                summed.seen = summed.seen.wrapping_add(term(name, content.0, content.1));
            }
        }
    }

    /// Takes a meta that the caller reports as damaged.
    pub fn add_damaged(&mut self, path: &str) {
        self.damaged.insert(name_hash(path));
    }

    /// Whether the metas that were added have every change after `after` and up to `until`.
    pub async fn proves(self, after: Ts, until: Ts) -> Result<bool, StorageError> {
        if !self.archive.catalog().seals.proves(after, until) {
            return Ok(false);
        }
        let found = self
            .finish((after, until), after, &CompactedLog::default())
            .await?;
        Ok(found.lost.is_empty() && found.unchecked.is_empty())
    }

    /// Checks the sealed metas with records after `after` and up to `until`. Those without one after `start` may be gone.
    pub async fn finish(
        mut self,
        (after, until): (Ts, Ts),
        start: Ts,
        compacted: &CompactedLog,
    ) -> Result<SealFindings, StorageError> {
        let archive = self.archive.clone();
        let seals = &archive.catalog().seals;
        let is_open = |loss: &&Loss| after < loss.to && loss.from < until;
        let losses: Vec<_> = seals.losses.iter().filter(is_open).collect();
        // Undated metas may have been added before older ones.
        self.near_losses.sort_by_key(|meta| meta.flush_ts);
        let summed = self.summed.take().filter(|_| losses.is_empty());
        let seen = Arc::new(Seen {
            fingerprints: std::mem::take(&mut self.seen).into_map(),
            after,
            until,
            summed: summed.as_ref().map(|it| it.sealed.positions.clone()),
        });

        let (mut parts, mut summed_parts) = (Vec::new(), Vec::new());
        for part in &seals.parts {
            let is_near = |loss: &&Loss| loss.from.earlier(UPLOAD_MS) <= part.listed;
            let is_near = losses.iter().any(is_near);
            if (summed.as_ref()).is_some_and(|it| it.digests.contains(&part.digest)) {
                summed_parts.push(seen.read_part(&archive, part, is_near));
            } else if is_near || seen.is_needed(part.min_ts, part.max_ts) {
                parts.push(seen.read_part(&archive, part, is_near));
            }
        }
        let at_once = (archive.env().budget.limit() / 4 / PART_MEMORY).clamp(1, MAX_PARTS_AT_ONCE);
        let [parts, summed_parts] =
            [parts, summed_parts].map(|reads| stream::iter(reads).buffered(at_once as usize));
        let recent = stream::iter([Ok(Part::Undecided(seals.recent.clone()))]);

        let (mut findings, context) = (SealFindings::default(), (&*seen, start, compacted));
        let others = self
            .compare(parts.chain(recent).boxed(), context, &mut findings)
            .await?;
        if summed.is_some_and(|it| it.sealed.sum.wrapping_add(others) != it.seen) {
            self.compare(summed_parts.boxed(), context, &mut findings)
                .await?;
        }
        findings.unchecked.sort();
        // Without a part, it is not known which metas were there all the time.
        let is_back = |loss: &Loss| findings.unchecked.is_empty() && self.is_back(loss);
        let open: Vec<_> = losses.into_iter().filter(|loss| !is_back(loss)).collect();
        for loss in open {
            if loss.to <= start {
                findings.removed_until = findings.removed_until.max(loss.to);
            } else {
                findings.lost.push(describe(loss));
            }
        }
        Ok(findings)
    }

    /// Adds what is wrong with some parts to the findings. Returns the sum of their metas at the summed positions.
    async fn compare(
        &mut self,
        mut parts: BoxStream<'_, Result<Part, StorageError>>,
        (seen, start, compacted): (&Seen, Ts, &CompactedLog),
        findings: &mut SealFindings,
    ) -> Result<u64, StorageError> {
        let near_losses = self.near_losses.iter().enumerate();
        let near_losses: HashMap<_, _> = near_losses.map(|(at, meta)| (meta.name, at)).collect();
        let mut sum = 0_u64;
        while let Some(part) = parts.try_next().await? {
            let metas = match part {
                Part::Undecided(metas) => metas,
                Part::AllSeen(terms) => {
                    sum = sum.wrapping_add(terms);
                    continue;
                }
                Part::Unreadable(from, to) => {
                    findings.unchecked.push((from, to));
                    continue;
                }
            };
            for meta in &metas {
                let (name, content) = (name_hash(&meta.name), (meta.size, meta.checksum));
                sum = sum.wrapping_add(seen.term_of(&meta.name, content));
                if let Some(at) = near_losses.get(&name) {
                    self.near_losses[*at].listed = meta.listed;
                }
                let found = seen.fingerprints.get(name);
                let is_reported = found.is_none() && self.damaged.contains(&name);
                if seen.is_needed(meta.min_ts, meta.max_ts)
                    && !is_reported
                    && found != Some(fingerprint(content))
                    && !(found.is_some() && was_truncated(&self.archive, meta).await?)
                {
                    findings.add_difference(meta, found.is_some(), start, compacted);
                }
            }
        }
        Ok(sum)
    }

    /// Whether metas with exactly the missing files have appeared since.
    fn is_back(&self, loss: &Loss) -> bool {
        let is_new =
            |meta: &&NearLoss| meta.listed > loss.to && is_near(loss, meta.store, meta.flush_ts);
        let new = self.near_losses.iter().filter(is_new);
        let sizes: Vec<_> = new.flat_map(|meta| meta.sizes.iter().copied()).collect();
        loss.files > 0 && find_run(&sizes, loss.files, loss.bytes).is_some()
    }
}

/// The metas that a reader got, and the times that it needs.
struct Seen {
    fingerprints: NameMap<u64>,
    after: Ts,
    until: Ts,
    /// The positions of the [`Summed`] parts.
    summed: Option<RangeInclusive<u64>>,
}

enum Part {
    /// The reader got all of its metas that it needs. The number is the sum of those at the summed positions.
    AllSeen(u64),
    /// These metas have to be examined.
    Undecided(Vec<SealedMeta>),
    /// The part with the records of these times is missing or damaged.
    Unreadable(Ts, Ts),
}

impl Seen {
    fn is_needed(&self, min_ts: Ts, max_ts: Ts) -> bool {
        self.after < max_ts && min_ts <= self.until
    }

    /// Returns zero unless the meta lies among those of the summed parts.
    fn term_of(&self, name: &str, (size, checksum): (u64, u64)) -> u64 {
        match &self.summed {
            Some(summed) if summed.contains(&position(name)) => {
                term(name_hash(name), size, checksum)
            }
            _ => 0,
        }
    }

    /// Nearly all parts are in order, and a reader waits for them, so they are compared on other threads.
    async fn read_part(
        self: &Arc<Self>,
        archive: &Archive,
        part: &SealPart,
        is_near_loss: bool,
    ) -> Result<Part, StorageError> {
        let env = archive.env();
        let fetched = parts::fetch(archive.storage(), env.clock.as_ref(), part).await?;
        if let Some(bytes) = fetched.clone().filter(|_| !is_near_loss) {
            let (seen, own) = (self.clone(), part.clone());
            let comparing = env.unblock(move || {
                let mut sum = 0_u64;
                let is_all_seen = own.all(&bytes, |meta| {
                    let content = (meta.size, meta.checksum);
                    sum = sum.wrapping_add(seen.term_of(&meta.name, content));
                    !seen.is_needed(meta.min_ts, meta.max_ts)
                        || seen.fingerprints.get(name_hash(&meta.name))
                            == Some(fingerprint(content))
                });
                is_all_seen.then_some(sum)
            });
            if let Ok(Some(sum)) = comparing.await {
                return Ok(Part::AllSeen(sum));
            }
        }
        let unreadable = Part::Unreadable(part.min_ts.prev(), part.max_ts);
        let metas = fetched.and_then(|bytes| part.decode(&bytes));
        Ok(metas.map_or(unreadable, Part::Undecided))
    }
}

/// Combines the size and the checksum of a meta, so that a million of them take a third less memory.
fn fingerprint((size, checksum): (u64, u64)) -> u64 {
    checksum ^ size.rotate_left(32)
}

/// Whether `br log truncate` has taken log files out of a meta.
async fn was_truncated(archive: &Archive, meta: &SealedMeta) -> Result<bool, StorageError> {
    if meta.min_ts.prev() >= archive.info.truncate_safepoint {
        return Ok(false);
    }
    let path = format!("{META_DIR}{}", meta.name);
    let found = archive.storage().head(&path).await?;
    Ok(found.is_some_and(|found| found.size < meta.size))
}

impl SealFindings {
    fn add_difference(
        &mut self,
        meta: &SealedMeta,
        exists: bool,
        start: Ts,
        compacted: &CompactedLog,
    ) {
        let (from, to) = (meta.min_ts.prev(), meta.max_ts);
        let what = match exists {
            _ if compacted.meets(from, to) => return self.unchecked.push((from, to)),
            _ if to <= start => return self.removed_until = self.removed_until.max(to),
            true => "it has changed since it was sealed",
            false => "the object is missing",
        };
        let range = EncodedRange::of_user_keys(std::slice::from_ref(&meta.keys)).pop();
        let stretch = Stretch {
            range: range.unwrap_or(EncodedRange::ALL),
            from,
            to,
        };
        self.lost.push((
            Damage::new(format!("{META_DIR}{}", meta.name), what),
            stretch,
        ));
    }
}

fn is_near(loss: &Loss, store: u64, flush_ts: Ts) -> bool {
    loss.store == store && (loss.from.earlier(UPLOAD_MS)..=loss.to).contains(&flush_ts)
}

fn describe(loss: &Loss) -> (Damage, Stretch) {
    let &Loss {
        store,
        files,
        bytes,
        from,
        to,
    } = loss;
    let what = match files {
        0 => "is missing: the store has reported changes that its metas do not have".to_owned(),
        1 => format!(
            "is missing: the store has uploaded a log file of {bytes} bytes that no meta names"
        ),
        _ => format!(
            "is missing: the store has uploaded {files} log files of {bytes} bytes that no meta names"
        ),
    };
    let what = format!("a meta that store {store} flushed between the TSOs {from} and {to} {what}");
    let range = EncodedRange::ALL;
    (Damage::new(META_DIR, what), Stretch { range, from, to })
}

#[cfg(test)]
mod tests {
    use pitr_format::seal::Seals;

    use super::*;
    use crate::catalog;
    use pitr_env::Env;

    const PARTS: u64 = 3;
    const PER_PART: u64 = 300;
    const AFTER: Ts = Ts::new(1_500);
    const UNTIL: Ts = Ts::new(8_000);

    fn meta(number: u64) -> SealedMeta {
        let at = Ts::new(10 * number + 10);
        SealedMeta {
            name: format!("{:016X}.meta", at.get()),
            size: 100,
            checksum: number,
            min_ts: at,
            max_ts: at,
            keys: Default::default(),
            listed: at,
        }
    }

    /// Only the middle part lies within the window. The parts overlap, because the last meta of each was listed late.
    async fn sealed() -> Archive {
        let (storage, env) = (pitr_storage::open_url("memory://").unwrap(), Env::default());
        let mut numbers = Vec::from_iter(0..PARTS * PER_PART);
        for part in 1..PARTS {
            let first = (part * PER_PART) as usize;
            numbers.swap(first - 1, first);
        }
        let (mut seals, mut sums) = (Seals::default(), Vec::new());
        seals.until = Ts::new(10_000);
        for numbers in numbers.chunks(PER_PART as usize) {
            seals.recent = numbers.iter().copied().map(meta).collect();
            let storing = parts::store_recent(&storage, env.clock.as_ref(), &mut seals, UNTIL);
            sums.extend(storing.await.unwrap());
        }
        catalog::update(storage.as_ref(), env.clock.as_ref(), |catalog| {
            catalog.put_seals(seals.clone(), &sums);
        })
        .await
        .unwrap();
        Archive::open(storage, env).await.unwrap()
    }

    async fn proves(archive: &Archive, change: impl Fn(&mut Vec<SealedMeta>)) -> bool {
        let mut metas = Vec::from_iter((0..PARTS * PER_PART).map(meta));
        change(&mut metas);
        let mut check = SealCheck::new(archive).unwrap();
        check.use_sums(AFTER, UNTIL);
        for meta in metas {
            let path = format!("{META_DIR}{}", meta.name);
            check.add_content(&path, (meta.size, meta.checksum));
        }
        check.proves(AFTER, UNTIL).await.unwrap()
    }

    #[tokio::test]
    async fn sums_hide_no_missing_or_changed_meta() {
        let archive = sealed().await;
        assert!(proves(&archive, |_| ()).await);
        for at in [200, 298, 299, 300, 301, 450, 598, 599, 600, 601, 700] {
            assert!(!proves(&archive, |it| drop(it.remove(at))).await, "{at}");
            assert!(!proves(&archive, |it| it[at].checksum += 1).await, "{at}");
            assert!(!proves(&archive, |it| it[at].size -= 1).await, "{at}");
            let replace = |it: &mut Vec<SealedMeta>| it[at].name.insert(16, 'x');
            assert!(!proves(&archive, replace).await, "{at}");
        }
    }

    #[tokio::test]
    async fn a_summed_part_is_read_only_if_the_sums_differ() {
        let archive = sealed().await;
        let add_unsealed = |metas: &mut Vec<SealedMeta>| {
            let name = format!("{:016X}.meta", 4_505);
            metas.push(SealedMeta { name, ..meta(0) });
        };
        assert!(proves(&archive, add_unsealed).await);

        let middle = archive.catalog().seals.parts[1].path();
        archive.storage().delete(&middle).await.unwrap();
        assert!(proves(&archive, |_| ()).await);
        assert!(!proves(&archive, add_unsealed).await);
    }

    #[tokio::test]
    async fn the_catalog_drops_the_sum_of_a_part_that_it_no_longer_names() {
        let mut catalog = sealed().await.catalog().clone();
        let mut seals = catalog.seals.clone();
        let removed = seals.parts.remove(0);
        assert!(catalog.seal_sum(&removed).is_some());
        catalog.put_seals(seals, &[]);
        assert_eq!(catalog.seal_sum(&removed), None);
        assert!(catalog.seal_sum(&catalog.seals.parts[0]).is_some());
    }
}
