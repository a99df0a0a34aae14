//! Of the JuiceFS volumes that share a bucket, only the owner may delete objects. The others carry a [guard](pitr_volume::guard).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use pitr_cluster::kv::KvClient;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_volume::guard;

use super::{Setting, all_volumes, get, no_such_volume, session_end, session_range, setting_key};
use crate::cluster::Cluster;

pub use pitr_volume::guard::all_keys as guard_keys;

/// The result of [`take`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// Whether the volume had a guard.
    pub was_guarded: bool,
    /// The volumes of the cluster that could delete the same objects, and are guarded now.
    pub former_owners: Vec<String>,
}

/// Keeps the clients of a volume from deleting objects. A volume whose settings name no bucket shares nothing, and is left alone.
pub async fn guard(cluster: &Cluster, volume: &str) -> Result<(), Failure> {
    let client = cluster.kv();
    let now = cluster.now().await?;
    let mut values = Values::new();
    for key in [
        setting_key(volume),
        guard::marker_key(volume),
        guard::trash_key(volume),
    ] {
        let value = get(&client, &key, now).await?;
        values.extend(value.map(|value| (key, value)));
    }
    let pairs = guard_pairs(volume, &values)?;
    if !pairs.is_empty() {
        client.put_restored(&pairs).await?;
    }
    Ok(())
}

/// Some keys of a volume with their values.
pub type Values = BTreeMap<Bytes, Bytes>;

/// Returns what [`guard()`] writes into a volume that has these values.
pub fn guard_pairs(volume: &str, values: &Values) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let has_bucket =
        |setting: &&Bytes| Setting::parse(setting).is_ok_and(|setting| setting.has_bucket());
    let Some(setting) = values.get(&setting_key(volume)).filter(has_bucket) else {
        return Ok(Vec::new());
    };
    let marker = values.get(&guard::marker_key(volume)).map(Bytes::as_ref);
    let has_trash = values.contains_key(&guard::trash_key(volume));
    guard::pairs(volume, setting, marker, has_trash).map_err(Failure::internal)
}

/// Whether a volume is a copy that may not delete objects.
pub async fn is_guarded(cluster: &Cluster, volume: &str, now: Ts) -> Result<bool, Failure> {
    let marker = get(&cluster.kv(), &guard::marker_key(volume), now).await?;
    Ok(marker.is_some())
}

/// Makes a volume the owner of its bucket, and guards the previous owner if that is in the same cluster. After an interruption, the same call
/// completes it.
pub async fn take(cluster: &Cluster, volume: &str) -> Result<Taken, Failure> {
    let client = cluster.kv();
    let now = cluster.now().await?;
    let setting = get(&client, &setting_key(volume), now)
        .await?
        .ok_or_else(|| no_such_volume(volume))?;
    let parsed = super::bucket::parse_setting(&setting)?;
    let former_owners = other_owners(cluster, volume, &parsed, now).await?;
    for owner in &former_owners {
        refuse_mounted(&client, owner, now).await?;
    }
    for owner in &former_owners {
        guard(cluster, owner).await?;
    }

    let marker = get(&client, &guard::marker_key(volume), now).await?;
    if let Some(marker) = &marker {
        let setting = guard::unguarded_setting(&setting, marker).map_err(Failure::internal)?;
        client.put(&setting_key(volume), &setting).await?;
        for key in guard::keys_to_delete(volume) {
            client.delete(&key).await?;
        }
    }
    Ok(Taken {
        was_guarded: marker.is_some(),
        former_owners,
    })
}

/// The other volumes without a guard that have the same folder in the same bucket.
async fn other_owners(
    cluster: &Cluster,
    volume: &str,
    own: &Setting,
    now: Ts,
) -> Result<Vec<String>, Failure> {
    let mut owners = Vec::new();
    for other in all_volumes(cluster, now).await? {
        let setting = get(&cluster.kv(), &setting_key(&other), now).await?;
        let shares_objects = setting
            .and_then(|setting| Setting::parse(&setting).ok())
            .is_some_and(|setting| setting.name == own.name && setting.has_bucket_of(own));
        if other != volume && shares_objects && !is_guarded(cluster, &other, now).await? {
            owners.push(other);
        }
    }
    Ok(owners)
}

async fn refuse_mounted(client: &KvClient, owner: &str, now: Ts) -> Result<(), Failure> {
    let (start, end) = session_range(owner);
    let mut sessions = client.scan(start, end, now);
    let is_client = |(key, value): &&(Bytes, Bytes)| {
        *key != guard::session_key(owner)
            && session_end(value).is_some_and(|end| end > Duration::from_millis(now.physical_ms()))
    };
    let mut clients = 0;
    while let Some(page) = sessions.next_page().await? {
        clients += page.iter().filter(is_client).count();
    }
    if clients == 0 {
        return Ok(());
    }
    let what = format!(
        "the volume {owner:?} owns the bucket, and is mounted for writing by {}",
        counted(clients, "client")
    );
    Err(Failure::new(Code::RestoredVolumeInUse, what)
        .effect("nothing was changed")
        .action("unmount it everywhere and try again. The session of a crashed client expires after a few minutes"))
}
