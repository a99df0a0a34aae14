//! Keeps restored JuiceFS volumes from harming the originals: they get names of their own for the files that they write next, and a
//! [guard](pitr_tikv::juicefs::ownership) against deletions.
//!
//! A restored volume shares its bucket with the living one, and both would count on from the same number: what one writes
//! would replace files of the other. So a restored volume counts on from a number that no volume reaches: the millisecond of
//! its restore, with room for a million names in each.
//!
//! The counter is `nextChunk`, little endian (juicedata/juicefs `pkg/meta/{tkv,base}.go`); it becomes a part of the names of
//! objects (`pkg/chunk/cached_store.go`).

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_failure::Failure;
use pitr_format::digest::ScanDigest;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;
use pitr_tikv::juicefs::ownership::{self, Values};

/// Log2 of the names for each millisecond between two restores.
const NAMES_PER_MS_BITS: u32 = 20;

/// Gives each volume new names and a guard. `restored_at`: when they were restored.
pub async fn separate_from_originals(
    cluster: &Cluster,
    volumes: &BTreeSet<String>,
    restored_at: Ts,
) -> Result<(), Failure> {
    set_next_chunk(cluster, volumes, restored_at).await?;
    for volume in volumes {
        ownership::guard(cluster, volume).await?;
    }
    Ok(())
}

/// Lets each volume name its next files as no other volume does. `restored_at`: when they were restored.
async fn set_next_chunk(
    cluster: &Cluster,
    volumes: &BTreeSet<String>,
    restored_at: Ts,
) -> Result<(), Failure> {
    let client = cluster.kv();
    let value = Bytes::copy_from_slice(&next_chunk(restored_at).to_le_bytes());
    for volume in volumes {
        client.put(&juicefs::next_chunk_key(volume), &value).await?;
    }
    Ok(())
}

/// Returns every key of a volume that [`separate_from_originals`] may write.
pub fn separation_keys(volume: &str) -> Vec<Bytes> {
    let mut keys = ownership::guard_keys(volume);
    keys.push(juicefs::next_chunk_key(volume));
    keys
}

/// The values of the [`separation_keys`] of a volume at one time.
pub struct VolumeKeys {
    /// The time of the read.
    pub at: Ts,
    /// The keys that exist.
    pub values: Values,
}

impl VolumeKeys {
    async fn read(cluster: &Cluster, volume: &str, at: Ts) -> Result<Self, Failure> {
        let client = cluster.kv();
        let mut values = Values::new();
        for key in separation_keys(volume) {
            let value = juicefs::get(&client, &key, at).await?;
            values.extend(value.map(|value| (key, value)));
        }
        Ok(VolumeKeys { at, values })
    }

    /// Returns the pairs that have the value which [`separate_from_originals`] derives from `before`. Any other change is a client's.
    pub fn own_pairs(
        &self,
        volume: &str,
        before: &VolumeKeys,
    ) -> Result<Vec<(Bytes, Bytes)>, Failure> {
        let mut pairs = ownership::guard_pairs(volume, &before.values)?;
        pairs.retain(|(key, value)| self.values.get(key) == Some(value));

        let own_counters = next_chunk(before.at)..=next_chunk(self.at);
        let counter_key = juicefs::next_chunk_key(volume);
        if let Some(value) = self.values.get(&counter_key)
            && let Ok(counter) = value[..].try_into().map(u64::from_le_bytes)
            && own_counters.contains(&counter)
        {
            pairs.push((counter_key, value.clone()));
        }
        Ok(pairs)
    }
}

/// What [`separate_from_originals`] has changed in some keys.
#[derive(Default)]
pub(super) struct OwnChanges {
    /// The pairs that it has replaced.
    pub before: ScanDigest,
    /// The pairs that it has written.
    pub after: ScanDigest,
}

/// Finds the pairs in `ranges` that have the value which a restore gives them. `volumes`: those whose settings or counter lie in the ranges.
pub(super) async fn own_changes(
    cluster: &Cluster,
    volumes: &BTreeSet<String>,
    ranges: &[EncodedRange],
    restored: Ts,
) -> Result<OwnChanges, Failure> {
    let is_inside = |key: &[u8]| {
        let encoded = EncodedKey::encode(key);
        ranges
            .iter()
            .any(|range| range.contains(encoded.as_bytes()))
    };
    // The ranges may have a part of a volume that includes neither of these keys.
    let bounds = ranges.iter().filter_map(EncodedRange::user_keys);
    let bounds: Vec<_> = bounds.flat_map(|(start, end)| [start, end]).collect();
    let mut paths: BTreeSet<_> = volumes.iter().map(String::as_str).collect();
    paths.extend(bounds.iter().filter_map(|key| juicefs::volume_of(key)));

    let now = cluster.now().await?;
    let mut changes = OwnChanges::default();
    for path in paths {
        let before = VolumeKeys::read(cluster, path, restored).await?;
        let after = VolumeKeys::read(cluster, path, now).await?;
        let pairs = after.own_pairs(path, &before)?;
        for (key, value) in pairs.iter().filter(|(key, _)| is_inside(key)) {
            changes.after.add(key, value);
            if let Some(replaced) = before.values.get(key) {
                changes.before.add(key, replaced);
            }
        }
    }
    Ok(changes)
}

/// Stays positive as a signed number until the year 2248.
fn next_chunk(restored_at: Ts) -> u64 {
    restored_at.physical_ms() << NAMES_PER_MS_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_begin_far_above_those_in_use_and_fit_into_a_signed_number() {
        let now = Ts::compose(1_796_000_000_000, 0);
        assert!(next_chunk(now) > 1 << 60 && i64::try_from(next_chunk(now)).is_ok());
    }
}
