//! Reads from a running cluster which kinds of job have changed the schema. TiDB stores that with each version of it.

use std::time::Duration;

use bytes::Bytes;
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges;
use pitr_rows::job::JobKind;
use pitr_tikv::cluster::Cluster;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::effect::{self, Effect};

/// A checkpoint may be waiting for the answer.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// TiDB commits a version in one transaction, and its description in the next.
const DESCRIPTION_DELAY: Duration = Duration::from_millis(300);

/// TiDB's `SchemaDiff`.
#[derive(Deserialize)]
struct Step {
    #[serde(rename = "type")]
    kind: JobKind,
}

/// Returns whether the schema has changed since `after`, and only by jobs that are entirely in the log. False if that cannot be read.
pub async fn are_all_logged(cluster: &Cluster, after: Ts) -> bool {
    let answer = timeout(READ_TIMEOUT, Box::pin(read_steps(cluster, after))).await;
    answer == Ok(Some(true))
}

async fn read_steps(cluster: &Cluster, after: Ts) -> Option<bool> {
    let now = cluster.now().await.ok()?;
    let (old, new) = (version(cluster, after).await?, version(cluster, now).await?);

    for version in old.checked_add(1)?..=new {
        let key = tidb_keys::schema_step(version);
        let value = match get(cluster, &key, now).await {
            Some(value) => value,
            None => {
                sleep(DESCRIPTION_DELAY).await;
                get(cluster, &key, cluster.now().await.ok()?).await?
            }
        };
        let step: Step = serde_json::from_slice(&value).ok()?;
        if effect::of(step.kind) != Effect::Logged {
            return Some(false);
        }
    }
    Some(old < new)
}

async fn version(cluster: &Cluster, at: Ts) -> Option<u64> {
    let value = get(cluster, &tidb_keys::schema_version(), at).await?;
    std::str::from_utf8(&value).ok()?.parse().ok()
}

async fn get(cluster: &Cluster, key: &[u8], at: Ts) -> Option<Bytes> {
    let (start, end) = ranges::of_key(key);
    let mut scan = cluster.kv().scan(start, end, at);
    let (_, value) = scan.next_page().await.ok()??.pop()?;
    Some(value)
}
