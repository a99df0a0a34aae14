//! Whether clients use a JuiceFS volume that was restored next to live data: who has mounted it, and what was written to it
//! since. Whatever is newer than the restored time comes from clients, except for the transactions of the restore, which are
//! marked, and the counter of file names ([`super::juicefs_counters`]).

use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;

/// Refuses a volume that clients have mounted for writing; others leave no trace in the metadata. Sessions that were
/// restored with it are those of the living volume.
pub(super) async fn refuse_sessions(
    cluster: &Cluster,
    volume: &str,
    restored: Ts,
) -> Result<(), Failure> {
    let client = cluster.kv();
    let now = cluster.now().await?;
    let (start, end) = juicefs::session_range(volume);
    let mut sessions = client.scan(start, end, now);
    let now = Duration::from_millis(now.physical_ms());
    let mut clients = 0;
    while let Some(page) = sessions.next_page().await? {
        for (key, value) in page {
            if juicefs::session_end(&value).is_some_and(|end| end > now) {
                let behind = [&key[..], &[0]].concat().into();
                let renewed = client.written_since(key, behind, restored, &[]);
                clients += usize::from(renewed.await?.is_some());
            }
        }
    }
    if clients == 0 {
        return Ok(());
    }
    let what = format!("the restored volume {volume:?} is mounted for writing; clients: {clients}");
    Err(Failure::new(Code::RestoredVolumeInUse, what).action(
        "unmount it everywhere and try again. The session of a crashed client expires after a few minutes",
    ))
}

/// What was written to a volume first, in words.
pub(super) async fn written_since(
    cluster: &Cluster,
    volume: &str,
    restored: Ts,
) -> Result<Option<String>, Failure> {
    match changed_counter(cluster, volume, restored).await? {
        None => first_write(cluster, volume, juicefs::range_of(volume), restored).await,
        found => Ok(found),
    }
}

/// A quick look for the same: counters are few. Each client that writes changes some, and so does `juicefs format`.
pub(super) async fn changed_counter(
    cluster: &Cluster,
    volume: &str,
    restored: Ts,
) -> Result<Option<String>, Failure> {
    first_write(cluster, volume, juicefs::counter_range(volume), restored).await
}

async fn first_write(
    cluster: &Cluster,
    volume: &str,
    (start, end): RawRange,
    restored: Ts,
) -> Result<Option<String>, Failure> {
    let client = cluster.kv();
    let next_chunk = juicefs::next_chunk_key(volume);
    let found = client.written_since(start, end, restored, &next_chunk);
    Ok(found.await?.map(|newer| {
        let key = newer.key.escape_ascii();
        match newer.commit_ts {
            Some(ts) => format!("the key {key} at {}", time::line(ts)),
            None => format!("the key {key}, by an open transaction"),
        }
    }))
}
