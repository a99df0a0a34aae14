//! Whether the disks of a target have room for a restore: asked before the first byte, since they could be full after hours.

use pitr_failure::{Code, Failure};
use pitr_reader::CheckedState;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::Versions;
use pitr_tikv::cluster::{Cluster, pages};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// How PD keeps data unless it is told otherwise.
const USUAL_REPLICAS: u64 = 3;
/// With less free space a store is full for any restore that may need more.
const FULL_BELOW: u64 = 256 << 20;

/// Bytes that are restored, of one replica. Nobody knows exactly how well the stores compress them, and how much of the log is
/// superseded by later changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredBytes {
    /// As they lie in the archive, without what may be left out.
    pub least: u64,
    /// Everything, not compressed.
    pub most: u64,
}

impl RestoredBytes {
    /// Of a plan.
    pub fn of(plan: &CheckedState, versions: Versions) -> Self {
        let (write, default) = (&plan.slices.write, &plan.slices.default);
        let snapshot = plan.base.as_ref().map_or(0, Base::bytes);
        let log = match versions {
            Versions::All => write.stored_bytes + default.stored_bytes,
            Versions::Newest => 0,
        };
        RestoredBytes {
            least: snapshot + log,
            most: snapshot + write.plain_bytes + default.plain_bytes,
        }
    }
}

/// The free space of a target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct StoreSpace {
    /// Stores of the target.
    pub stores: u64,
    /// Replicas that it keeps.
    pub replicas: u64,
    /// Free bytes of the store that has the least; absent if none has told PD.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub least_free: Option<u64>,
    /// The ID and address of that store.
    #[serde(skip)]
    fullest: String,
}

impl StoreSpace {
    /// Asks PD.
    pub async fn of(cluster: &Cluster) -> Result<Self, Failure> {
        let stores = cluster.tikv_stores().await?;
        let (mut least_free, mut fullest) = (None, String::new());
        for store in &stores {
            let stats = cluster.pd.store_stats(store.id).await?;
            if stats.capacity > 0 && least_free.is_none_or(|least| stats.available < least) {
                least_free = Some(stats.available);
                fullest = format!("store {} at {}", store.id, store.address);
            }
        }
        let stores = stores.len().max(1) as u64;
        let replicas = replicas(cluster).await.unwrap_or(USUAL_REPLICAS);
        Ok(StoreSpace {
            stores,
            replicas: replicas.min(stores),
            least_free,
            fullest,
        })
    }

    /// What each store gets of so many bytes.
    pub fn share(&self, bytes: u64) -> u64 {
        let all = u128::from(bytes) * u128::from(self.replicas);
        u64::try_from(all.div_ceil(u128::from(self.stores))).unwrap_or(u64::MAX)
    }

    /// Fails if a store cannot hold its share, and warns if it may not.
    pub fn judge(&self, bytes: &RestoredBytes) -> Result<Option<String>, Failure> {
        let Some(free) = self.least_free else {
            return Ok(None);
        };
        let (least, most) = (self.share(bytes.least), self.share(bytes.most));
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        if free < least.max(most.min(FULL_BELOW)) {
            let what = format!(
                "{} has {} MiB free, and its share of the data is {} MiB",
                self.fullest,
                free >> 20,
                mib(least.max(most.min(FULL_BELOW)))
            );
            return Err(Failure::new(Code::TargetFull, what).effect("nothing was written"));
        }
        Ok((free < most).then(|| {
            format!(
                "{} has {} MiB free, and its share of the data may be up to {} MiB",
                self.fullest,
                free >> 20,
                mib(most)
            )
        }))
    }
}

async fn replicas(cluster: &Cluster) -> Option<u64> {
    let config: Value = pages::get_from_pd(cluster, "/pd/api/v1/config/replicate").await?;
    config.get("max-replicas")?.as_u64().filter(|n| *n > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_without_room_for_its_share_is_full_and_one_that_may_have_none_is_a_warning() {
        let judged = |free_mib: u64, least_mib: u64, most_mib: u64| {
            let space = StoreSpace {
                stores: 6,
                replicas: 3,
                least_free: Some(free_mib << 20),
                fullest: String::new(),
            };
            let bytes = RestoredBytes {
                least: least_mib << 20,
                most: most_mib << 20,
            };
            space.judge(&bytes).map(|warning| warning.is_some())
        };
        assert!(matches!(judged(1000, 1900, 1900), Ok(false)));
        assert!(matches!(judged(1000, 1900, 2100), Ok(true)));
        assert!(judged(1000, 2100, 2100).is_err());
        // Nobody knows how much of a log is left.
        assert!(matches!(judged(300, 0, 100_000), Ok(true)));
        assert!(judged(200, 0, 100_000).is_err());
        assert!(matches!(judged(200, 0, 300), Ok(false)));
    }

    #[test]
    fn a_target_that_tells_nothing_of_its_disks_is_not_judged() {
        let space = StoreSpace {
            stores: 1,
            replicas: 1,
            least_free: None,
            fullest: String::new(),
        };
        let bytes = RestoredBytes {
            least: u64::MAX,
            most: u64::MAX,
        };
        assert!(matches!(space.judge(&bytes), Ok(None)));
    }
}
