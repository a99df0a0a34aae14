//! Reading a whole cluster at one ts: is it empty, and what is the digest of what it shows.

use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::kv::{KvClient, KvError};
use pitr_failure::{Code, Failure};
use pitr_format::digest::{QuickDigest, ScanDigest};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::Cluster;

/// Regions that PD names at a time.
const PAGE: usize = 1024;
/// How long stores are asked how they keep their keys.
const PATIENCE: Duration = Duration::from_secs(3);

/// Whether no key is visible in any of the ranges at `ts`.
pub async fn is_empty(cluster: &Cluster, ranges: &[RawRange], ts: Ts) -> Result<bool, Failure> {
    Ok(cluster.kv().are_empty(ranges, ts).await?)
}

/// Divides the beginning of a range into parts of so many regions, and returns the rest. The bounds only divide the range: a region
/// that has split or merged since is read all the same.
pub async fn divide(
    cluster: &Cluster,
    range: &EncodedRange,
    regions_per_part: usize,
) -> Result<(Vec<RawRange>, Option<EncodedRange>), Failure> {
    let regions = cluster
        .pd
        .scan_regions(&range.start, &range.end, PAGE)
        .await?;
    let mut bounds: Vec<Bytes> = regions.into_iter().map(|it| it.meta.end_key).collect();
    bounds.retain(|bound| *bound > range.start && (range.end.is_empty() || *bound < range.end));
    let rest = bounds.last().filter(|_| bounds.len() >= PAGE);
    let rest = rest.map(|last| EncodedRange::new(last.clone(), range.end.clone()));
    if rest.is_none() {
        bounds.push(range.end.clone());
    }
    let ends = bounds.chunks(regions_per_part).filter_map(<[_]>::last);
    let starts = std::iter::once(&range.start).chain(ends.clone());
    let parts = starts
        .zip(ends)
        .filter_map(|(from, to)| EncodedRange::new(from.clone(), to.clone()).user_keys());
    Ok((parts.collect(), rest))
}

/// Refuses a TiKV that does not know these keys as those of transactions: its answer to a backup would be an empty one.
pub async fn refuse_other_api(cluster: &Cluster, ranges: &[RawRange]) -> Result<(), Failure> {
    let client = cluster.kv();
    let now = cluster.now().await?;
    let look = async {
        for (start, _) in ranges {
            let behind = [&start[..], &[0]].concat();
            client.first_keys(start.clone(), behind, now, 1).await?;
        }
        Ok(())
    };
    match timeout(PATIENCE, look).await {
        Ok(Err(error @ KvError::OtherApi { .. })) => Err(error.into()),
        // A store that does not answer now is the caller's to wait for.
        _ => Ok(()),
    }
}

/// Digest over (user key, value) of everything that is visible in the ranges at `ts`. `seen` is given each page.
pub async fn digest(
    cluster: &Cluster,
    ranges: &[RawRange],
    ts: Ts,
    mut seen: impl FnMut(&[(Bytes, Bytes)]),
) -> Result<ScanDigest, Failure> {
    let mut digest = ScanDigest::default();
    visit(&cluster.kv(), ranges, ts, |page| {
        page.iter().for_each(|(key, value)| digest.add(key, value));
        seen(page);
    })
    .await?;
    Ok(digest)
}

/// Like [`digest`], and many times cheaper. It runs as a task of its own, so that several use several processors.
pub async fn quick_digest<T: Default + Send + 'static>(
    client: &KvClient,
    ranges: Vec<RawRange>,
    ts: Ts,
    inspect: fn(&mut T, &[u8]),
) -> Result<(QuickDigest, T), Failure> {
    let client = client.clone();
    // It aborts the task when it is dropped.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let (mut digest, mut found) = (QuickDigest::default(), T::default());
        visit(&client, &ranges, ts, |page| {
            for (key, value) in page {
                digest.add(key, value);
                inspect(&mut found, key);
            }
        })
        .await?;
        Ok((digest, found))
    });
    match task.join_next().await {
        Some(Ok(result)) => result,
        _ => Err(Failure::new(
            Code::Internal,
            "the task of a scan ended without a result",
        )),
    }
}

async fn visit(
    client: &KvClient,
    ranges: &[RawRange],
    ts: Ts,
    mut see: impl FnMut(&[(Bytes, Bytes)]),
) -> Result<(), Failure> {
    for (start, end) in ranges {
        let mut scan = client.scan(start.clone(), end.clone(), ts);
        while let Some(page) = scan.next_page().await? {
            see(&page);
        }
    }
    Ok(())
}
