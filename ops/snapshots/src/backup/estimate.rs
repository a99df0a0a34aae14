//! How much a snapshot will be, before it begins: PD knows the sizes of regions (`/pd/api/v1/stats/region`).

use std::collections::BTreeMap;
use std::time::Duration;

use pitr_format::EncodedRange;
use pitr_tikv::cluster::{Cluster, pages};
use serde::Deserialize;

use super::REQUESTS_PER_STORE;

/// What PD says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// Regions.
    pub regions: u64,
    /// Bytes of all versions of all keys, not compressed. A snapshot has one version of each key, compressed.
    pub bytes: u64,
    /// The same of the store that leads the most: it is done last.
    pub largest_store: u64,
}

/// A part of the answer; sizes in MiB.
#[derive(Deserialize)]
struct Stats {
    count: u64,
    storage_size: u64,
    #[serde(default)]
    store_leader_size: BTreeMap<String, u64>,
}

impl Estimate {
    /// Asks PD; `None` if it does not say.
    pub async fn of(cluster: &Cluster, ranges: &[EncodedRange]) -> Option<Estimate> {
        let mut all = Estimate::default();
        let mut by_store = BTreeMap::<String, u64>::new();
        for range in ranges {
            let path = format!(
                "/pd/api/v1/stats/region?start_key={}&end_key={}",
                escape(&range.start),
                escape(&range.end)
            );
            let stats: Stats = pages::get_from_pd(cluster, &path).await?;
            all.regions += stats.count;
            all.bytes += stats.storage_size << 20;
            for (store, size) in stats.store_leader_size {
                *by_store.entry(store).or_default() += size << 20;
            }
        }
        all.largest_store = by_store.into_values().max().unwrap_or(all.bytes);
        Some(all)
    }

    /// How long it takes at most where each store writes so many bytes a second; `None` without a limit.
    pub fn takes(&self, bytes_per_second: u64) -> Option<Duration> {
        let seconds = self.rated_bytes().checked_div(bytes_per_second)?;
        Some(Duration::from_secs(seconds))
    }

    /// The bytes that the slowest store could write at the full rate while it works. Its last region gets only the share of one request.
    pub fn rated_bytes(&self) -> u64 {
        let region = self.bytes.checked_div(self.regions).unwrap_or(0);
        self.largest_store + region.min(self.largest_store) * (REQUESTS_PER_STORE as u64 - 1)
    }
}

/// PD takes the bytes of a key as they are.
fn escape(key: &[u8]) -> String {
    key.iter().map(|byte| format!("%{byte:02X}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_with_most_data_decides_how_long_it_takes() {
        let estimate = Estimate {
            regions: 30,
            bytes: 3000,
            largest_store: 2000,
        };
        assert_eq!(estimate.takes(100), Some(Duration::from_secs(23)));
        let single = Estimate {
            regions: 1,
            ..estimate
        };
        assert_eq!(single.takes(100), Some(Duration::from_secs(80)));
        assert_eq!(estimate.takes(0), None);
        assert_eq!(escape(b"\x00a"), "%00%61");
    }
}
