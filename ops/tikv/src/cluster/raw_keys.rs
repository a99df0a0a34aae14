//! RawKV data in the regions of a task. TiKV ends when a raw key shorter than 8 bytes is written in a
//! region whose changes are tailed (`pitr_cluster::kv::find_raw_keys`), and without a log it does not:
//! whoever starts one is told. `log start` refuses a cluster with any raw key, because its client may write a
//! short one next. If the user insists, it leaves `tikv-pitr/raw-keys.json` in the archive, from which `log status` and
//! `restore point` warn again.
//!
//! ```json
//! {"key":"757365727461626c653a3031","region_id":12,"seen_ts":470630700887572481,"keys":512,"regions_seen":2,"regions":2}
//! ```

use std::fmt;
use std::time::Duration;

use pitr_buckets::json;
use pitr_cluster::kv::{RawScope, RawSearch, find_raw_keys};
use pitr_cluster::stores::StoreChannels;
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts, object_name};
use pitr_notation::plural::counted;
use pitr_notation::ranges::RawRange;
use pitr_storage::{SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::source::Source;

/// Longest search.
const SEARCH_LIMIT: Duration = Duration::from_secs(10);
/// How long `log status` waits for the storage of a task, which it may not even reach.
const READ_LIMIT: Duration = Duration::from_secs(2);

/// What a look for RawKV data in the regions of a task saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RawKeys {
    /// A raw key that was found, hex; null if none was.
    pub key: Option<String>,
    /// The region that holds it, or begins with it.
    pub region_id: Option<u64>,
    /// When.
    pub seen_ts: u64,
    /// Keys that were looked at.
    pub keys: u64,
    /// Regions in which keys were looked at.
    pub regions_seen: usize,
    /// Regions of the task.
    pub regions: usize,
}

impl RawKeys {
    fn new(search: &RawSearch, now: Ts) -> Self {
        let found = search.found.as_ref();
        RawKeys {
            key: found.map(|found| hex::encode(&found.key)),
            region_id: found.map(|found| found.region_id),
            seen_ts: now.get(),
            keys: search.keys,
            regions_seen: search.looked_into,
            regions: search.regions,
        }
    }

    /// Returns whether the search found a raw key.
    pub fn were_found(&self) -> bool {
        self.key.is_some()
    }

    /// Fails if the search found a raw key.
    pub fn refuse(&self) -> Result<(), Failure> {
        if !self.were_found() {
            return Ok(());
        }
        let what = "there is RawKV data, which no log contains, and a write to a raw key shorter than 8 bytes crashes a TiKV whose changes are captured";
        Err(Failure::new(Code::ShortRawKeys, what).at(self.to_string()))
    }

    /// What a user should know: of what was found, or that not everything was looked at.
    pub fn note(&self) -> Option<String> {
        if self.key.is_some() {
            return Some(format!(
                "there is RawKV data in the regions of the task ({self}): it is not in the archive, and a write to a \
                 raw key shorter than 8 bytes crashes TiKV while its changes are captured"
            ));
        }
        (self.regions_seen < self.regions).then(|| {
            format!(
                "not every region was checked for RawKV data ({self}): a write to a raw key shorter than 8 bytes \
                 crashes TiKV while its changes are captured"
            )
        })
    }
}

impl fmt::Display for RawKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.key, self.region_id) {
            (Some(key), Some(region)) => write!(f, "key {key} in region {region}")?,
            _ => f.write_str("none found")?,
        }
        let (keys, seen, all) = (self.keys, self.regions_seen, self.regions);
        write!(
            f,
            "; checked {} in {seen} of {}",
            counted(keys, "key"),
            counted(all, "region")
        )
    }
}

/// Looks for raw keys where a log of these ranges would meet them. `None` if the stores keep raw keys apart (API V2).
pub async fn look(
    cluster: &Cluster,
    ranges: &[RawRange],
    source: Source,
    now: Ts,
) -> Result<Option<RawKeys>, Failure> {
    let scope = match source {
        Source::Cdc => RawScope::Regions,
        Source::Builtin | Source::Embedded => RawScope::Ranges,
    };
    let stores = StoreChannels::new(cluster.pd.clone());
    let ranges = EncodedRange::of_user_keys(ranges);
    let search = find_raw_keys(&stores, &ranges, scope, now, SEARCH_LIMIT).await?;
    Ok(search.map(|search| RawKeys::new(&search, now)))
}

/// Keeps what was found in the archive; what an earlier start found stays if this one found nothing.
pub async fn keep(storage: &SharedStorage, raw_keys: &RawKeys) -> Result<(), Failure> {
    if raw_keys.key.is_none() {
        return Ok(());
    }
    let text = json::encode(raw_keys);
    Ok(storage.put(object_name::RAW_KEYS, text.into()).await?)
}

/// What a start of the log found; `None` also if that cannot be read: a warning holds nothing up.
pub async fn kept(storage: &SharedStorage) -> Option<RawKeys> {
    let found = json::read(storage, object_name::RAW_KEYS).await;
    found
        .inspect_err(log_unread)
        .ok()??
        .inspect_err(|error| tracing::warn!(%error, "{} is damaged", object_name::RAW_KEYS))
        .ok()
}

/// The same of a registered task, whose storage this machine may not reach.
pub async fn kept_of_task(opened: Result<&SharedStorage, &StorageError>) -> Option<RawKeys> {
    let storage = opened.inspect_err(|error| log_unread(error)).ok()?;
    let kept = tokio::time::timeout(READ_LIMIT, kept(storage)).await;
    kept.ok().flatten()
}

fn log_unread(error: &StorageError) {
    if !error.is_not_found() {
        tracing::debug!(%error, "{} was not read", object_name::RAW_KEYS);
    }
}

#[cfg(test)]
mod tests {
    use pitr_cluster::kv::RawKey;

    use super::*;

    #[test]
    fn a_find_says_where_and_a_look_that_saw_all_and_found_nothing_says_nothing() {
        let mut search = RawSearch {
            keys: 300,
            looked_into: 2,
            regions: 2,
            ..RawSearch::default()
        };
        let seen = |search: &RawSearch| RawKeys::new(search, Ts::new(7));
        assert_eq!(seen(&search).note(), None);
        let all = "none found; checked 300 keys in 2 of 2 regions";
        assert_eq!(seen(&search).to_string(), all);
        search.regions = 3;
        assert!(seen(&search).note().unwrap().contains("2 of 3 regions"));
        search.found = Some(RawKey {
            key: "user:000001".into(),
            region_id: 5,
            is_bound: false,
        });
        let note = seen(&search).note().unwrap();
        assert!(
            note.contains("key 757365723a303030303031 in region 5"),
            "{note}"
        );
    }
}
