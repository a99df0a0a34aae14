//! Compares what a running cluster shows at a moment with what the archive has: by a digest, and where that differs, key by key.

use std::cmp::Ordering;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_cluster::kv::KvClient;
use pitr_failure::Failure;
use pitr_format::digest::QuickDigest;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_foundation::cluster::{Cluster, scan};
use pitr_foundation::ranges::RawRange;
use pitr_restore_worker::Env;
use pitr_restore_worker::browse::{BrowseError, keys_at};
use pitr_restore_worker::engine::rocks::RocksEngine;

use crate::past::scan::read_engine;

/// A partition with more regions than this has small ones, whose scans mostly wait for answers.
const REGIONS_PER_SCAN: usize = 128;
/// For each partition.
const SCANS_AT_A_TIME: usize = 8;

/// See the module.
pub(super) struct LiveCluster {
    cluster: Cluster,
    client: KvClient,
    at: Ts,
}

/// Keys whose values differ, or that only one side has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RangeDifference {
    /// They lie in it.
    pub range: RawRange,
    /// How many there are.
    pub keys: u64,
    /// The first of them.
    pub first_key: Bytes,
}

/// The first key that differs, and how many do.
type Found = Option<(Bytes, u64)>;

impl LiveCluster {
    pub fn new(cluster: &Cluster, at: Ts) -> Self {
        LiveCluster {
            cluster: cluster.clone(),
            client: cluster.kv(),
            at,
        }
    }

    /// The digest of what the cluster shows in these ranges.
    pub async fn digest(&self, ranges: &[EncodedRange]) -> Result<QuickDigest, Failure> {
        let mut digest = QuickDigest::default();
        for range in ranges {
            let mut rest = Some(range.clone());
            while let Some(range) = rest {
                let parts;
                (parts, rest) = scan::divide(&self.cluster, &range, REGIONS_PER_SCAN).await?;
                let mut scans = futures::stream::iter(parts)
                    .map(|part| scan::quick_digest(&self.client, vec![part], self.at, |(), _| ()))
                    .buffer_unordered(SCANS_AT_A_TIME);
                while let Some((part, ())) = scans.try_next().await? {
                    digest.merge(&part);
                }
            }
        }
        Ok(digest)
    }

    /// Compares the keys of a range with those in `engine`.
    pub async fn compare(
        &self,
        engine: &RocksEngine,
        env: &Env,
        range: &EncodedRange,
    ) -> Result<Option<RangeDifference>, Failure> {
        let Some(keys) = range.user_keys() else {
            return Ok(None);
        };
        let mut scan = self.client.scan(keys.0.clone(), keys.1.clone(), self.at);
        let (mut found, mut start, mut is_end) = (Found::None, range.start.clone(), false);
        while !is_end {
            let page = scan.next_page().await?;
            is_end = page.is_none();
            let page = page.unwrap_or_default();
            let end = match page.last() {
                Some((last, _)) => EncodedKey::encode(&[last, &[0][..]].concat()).into_bytes(),
                None => range.end.clone(),
            };
            let (engine, at, part) = (
                engine.clone(),
                self.at,
                EncodedRange::new(start, end.clone()),
            );
            let differing =
                read_engine(env, move || compare_page(&engine, &part, at, &page)).await?;
            if let Some((key, count)) = differing {
                let (_, keys) = found.get_or_insert((key, 0));
                *keys += count;
            }
            start = end;
        }
        Ok(found.map(|(first_key, count)| RangeDifference {
            range: keys,
            keys: count,
            first_key,
        }))
    }
}

/// Compares all that the cluster has in a range with what the engine has.
fn compare_page(
    engine: &RocksEngine,
    range: &EncodedRange,
    at: Ts,
    page: &[(Bytes, Bytes)],
) -> Result<Found, BrowseError> {
    let mut found = Found::None;
    let mut differs = |key: &[u8]| {
        let (_, count) = found.get_or_insert((Bytes::copy_from_slice(key), 0));
        *count += 1;
    };
    let mut page = page.iter().peekable();
    for key in keys_at(engine, range, [at]) {
        let key = key?;
        let [version] = &key.versions;
        let Some(value) = key.value(engine, version.as_ref())? else {
            continue;
        };
        while let Some((only_there, _)) = page.next_if(|(other, _)| other[..] < key.user_key[..]) {
            differs(only_there);
        }
        let same_key =
            page.next_if(|(other, _)| other.as_ref().cmp(&key.user_key) == Ordering::Equal);
        if same_key.is_none_or(|(_, other)| *other != value) {
            differs(&key.user_key);
        }
    }
    page.for_each(|(only_there, _)| differs(only_there));
    Ok(found)
}
