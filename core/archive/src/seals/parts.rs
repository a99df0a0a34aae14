//! The objects with older sealed metas. Small ones are merged, so that a million metas take about fifty.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::catalog::seal_sums::SealSum;
use pitr_format::object_name::META_DIR;
use pitr_format::seal::{self, SEALS_DIR, SealPart, SealedMeta, Seals};
use pitr_storage::{SharedStorage, StorageError, empty_if_oversized};

use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};
use crate::open::ArchiveError;

/// Metas of a part at most.
const MAX_METAS: usize = 32_768;
/// Parts of one size that become one of the next.
const FAN_IN: usize = 4;
/// How long a part stays after it was merged, for readers that have opened the archive before.
const GRACE_MS: u64 = 60 * 60 * 1000;

/// The metas of a part; `None` if it is missing or damaged.
pub(crate) async fn read(
    storage: &SharedStorage,
    clock: &dyn Clock,
    part: &SealPart,
) -> Result<Option<Vec<SealedMeta>>, StorageError> {
    let bytes = fetch(storage, clock, part).await?;
    Ok(bytes.and_then(|bytes| part.decode(&bytes)))
}

/// The object of a part; `None` if it is missing.
pub(crate) async fn fetch(
    storage: &SharedStorage,
    clock: &dyn Clock,
    part: &SealPart,
) -> Result<Option<Bytes>, StorageError> {
    match empty_if_oversized(get(storage.as_ref(), clock, &part.path(), ATTEMPTS).await) {
        Err(error) if error.is_not_found() || error.is_archived() => Ok(None),
        read => read.map(Some),
    }
}

/// The names in the newest parts, by the digests of those.
#[derive(Default)]
pub(super) struct PartCache(BTreeMap<String, Vec<u64>>);

impl PartCache {
    /// Checksums of names in parts, among them all that were listed since a time.
    pub async fn names_since(
        &mut self,
        storage: &SharedStorage,
        clock: &dyn Clock,
        seals: &Seals,
        since: Ts,
    ) -> Result<HashSet<u64>, StorageError> {
        let mut cached = std::mem::take(&mut self.0);
        for part in seals.parts.iter().filter(|part| part.listed >= since) {
            let names = match cached.remove(&part.digest) {
                Some(names) => names,
                None => {
                    let metas = read(storage, clock, part).await?.unwrap_or_default();
                    metas.iter().map(|meta| name_hash(&meta.name)).collect()
                }
            };
            self.0.insert(part.digest.clone(), names);
        }
        Ok(self.0.values().flatten().copied().collect())
    }
}

/// Moves the recent metas into a part, together with the last parts if these are as small. Returns the sums of the new parts.
pub(crate) async fn store_recent(
    storage: &SharedStorage,
    clock: &dyn Clock,
    seals: &mut Seals,
    now: Ts,
) -> Result<Vec<(String, SealSum)>, ArchiveError> {
    let mut metas = std::mem::take(&mut seals.recent);
    'merging: while let Some(first) = first_to_merge(&seals.parts, metas.len()) {
        let mut merged = Vec::new();
        for part in &seals.parts[first..] {
            // It stays in the catalog, so that readers know what is not proven.
            let Some(older) = read(storage, clock, part).await? else {
                break 'merging;
            };
            merged.extend(older);
        }
        merged.append(&mut metas);
        metas = merged;
        seals.parts.truncate(first);
    }
    let mut sums = Vec::new();
    for metas in metas.chunks(MAX_METAS) {
        let (part, bytes) =
            SealPart::encode(now, metas).map_err(|error| Damage::new(SEALS_DIR, error))?;
        storage.put(&part.path(), bytes.into()).await?;
        sums.extend(SealSum::of(metas).map(|sum| (part.digest.clone(), sum)));
        seals.parts.push(part);
    }
    Ok(sums)
}

/// Where the parts begin that are merged with so many `new` metas.
fn first_to_merge(parts: &[SealPart], new: usize) -> Option<usize> {
    // Four parts of this size may be too many for one, and each part takes room in a catalog that every round writes.
    if new > MAX_METAS / (2 * FAN_IN) {
        return (parts.last()?.metas + new <= MAX_METAS).then(|| parts.len() - 1);
    }
    let first = parts.len().checked_sub(FAN_IN - 1)?;
    let sizes = || parts[first..].iter().map(|part| part.metas);
    let is_similar = sizes().all(|size| size < 2 * new);
    (is_similar && sizes().sum::<usize>() + new <= MAX_METAS).then_some(first)
}

/// Removes the parts that the catalog has not named for a while. What cannot be removed only takes room.
pub(super) async fn remove_replaced(storage: &SharedStorage, seals: &Seals, now: Ts) {
    let named: HashSet<_> = seals.parts.iter().map(SealPart::path).collect();
    let is_replaced = |path: &String| {
        let created = SealPart::created_at(path).unwrap_or(Ts::MAX);
        let successor = seals.parts.iter().find(|part| part.created >= created);
        !named.contains(path) && successor.is_some_and(|part| part.created < now.earlier(GRACE_MS))
    };
    let listed = storage.list(SEALS_DIR).await.unwrap_or_default();
    for object in listed.iter().filter(|object| is_replaced(&object.path)) {
        if let Err(error) = storage.delete(&object.path).await {
            return tracing::debug!(%error, "cannot delete replaced seals from the archive");
        }
    }
}

/// What stands for the path of a meta in large sets.
pub(crate) fn name_hash(path: &str) -> u64 {
    seal::checksum(path.strip_prefix(META_DIR).unwrap_or(path).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalog_names_few_parts_for_the_largest_log() {
        const METAS: usize = 1_500_000;
        let (empty, _) = SealPart::encode(Ts::ZERO, &[]).unwrap();
        for batches in [&[32][..], &[33], &[43], &[100], &[33, 64, 35, 900, 32]] {
            let (mut parts, mut sealed, mut written) = (Vec::<SealPart>::new(), 0, 0);
            for mut metas in batches.iter().copied().cycle() {
                sealed += metas;
                while let Some(first) = first_to_merge(&parts, metas) {
                    metas += parts.drain(first..).map(|part| part.metas).sum::<usize>();
                }
                written += metas;
                parts.push(SealPart {
                    metas,
                    ..empty.clone()
                });
                assert!(parts.len() < 100 && metas <= MAX_METAS, "{batches:?}");
                if sealed >= METAS {
                    break;
                }
            }
            assert!(written < 10 * METAS, "{batches:?}: {written}");
        }
    }
}
