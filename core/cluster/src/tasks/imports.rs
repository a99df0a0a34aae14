//! Who puts data into the cluster past its change stream, so that no log has it: BR, TiDB Lightning and
//! `restore point`. Each has a leased key below one prefix while it is at work; `log start` of ours and of BR looks there.
//!
//! The form is BR's: `/tidb/brie/import/<kind>/<name>`, an empty value, a lease of 3 minutes that is kept alive.
//! Source: pingcap/tidb `br/pkg/utils/register.go`, `br/pkg/task/restore.go`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_proto::etcdserverpb as pb;
use tokio::task::JoinHandle;

use crate::etcd::{EtcdClient, EtcdError, Lease, LeasedKey, compare, op};

/// What is at work now. BR lists it without a slash at its end too.
pub const RUNNING: &str = "/tidb/brie/import";
/// How the names of our own restores begin.
pub const OWN_NAME: &str = "tikv-pitr-";
/// Begins the names under which a standby is registered, so that no log and no restore starts in it.
pub const STANDBY_NAME: &str = "tikv-pitr-standby-";
/// Begins the names under which a restored volume is removed, which is our only use of a range delete.
pub const REMOVAL_NAME: &str = "tikv-pitr-removal-";
/// What the last restore of ours did; it stays, so that one that came and went is seen as well.
pub const LAST_RESTORE: &str = "/tikv-pitr/v1/restore";

/// How long the key of a process that died stays.
const TTL: Duration = Duration::from_secs(180);
/// Some may fail.
const RENEW_EVERY: Duration = Duration::from_secs(30);
/// Longest time for the end of a lease, which ends by itself.
const LEAVE_WITHIN: Duration = Duration::from_secs(5);

/// The keys of everything that is at work, and the revision they were read at.
pub async fn running(etcd: &EtcdClient) -> Result<(Vec<String>, i64), EtcdError> {
    let (found, revision) = running_since(etcd).await?;
    Ok((found.into_iter().map(|(key, _)| key).collect(), revision))
}

/// [`running`], each key with the revision of its registration.
pub(super) async fn running_since(
    etcd: &EtcdClient,
) -> Result<(Vec<(String, i64)>, i64), EtcdError> {
    let (kvs, revision) = etcd.get_prefix(RUNNING.as_bytes()).await?;
    let found = kvs.iter().map(|kv| {
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        (key, kv.create_revision)
    });
    Ok((found.collect(), revision))
}

/// Hold in a transaction only if nothing has begun after that revision. Of the tools of others one that came and went
/// is not seen: they leave nothing behind.
pub fn none_since(revision: i64) -> [pb::Compare; 2] {
    [RUNNING, LAST_RESTORE].map(|prefix| compare::none_written_after(prefix, revision))
}

/// Removes the key of a restore whose process has died, before its lease ends.
pub async fn forget_restore(etcd: &EtcdClient, name: &str) -> Result<(), EtcdError> {
    etcd.delete(key_of(name).as_bytes()).await.map(drop)
}

/// Whether a key is that of a process which works on the same restore.
pub fn is_helper(key: &str, restore: &str) -> bool {
    key.starts_with(&key_of(restore))
}

/// The key under which a restore of this name is registered.
pub fn key_of(restore: &str) -> String {
    format!("{RUNNING}/restore/{restore}")
}

/// [`RestoreKey::alone`] for the key that another process has written; `None` if there is no such key.
pub async fn conditions_of(
    etcd: &EtcdClient,
    restore: &str,
    name: &str,
) -> Result<Option<[pb::Compare; 3]>, EtcdError> {
    let key = key_of(name);
    if !is_helper(&key, restore) {
        return Ok(None);
    }
    let found = etcd.get(key.as_bytes()).await?;
    Ok(found.map(|found| alone(&key, &key_of(restore), found.create_revision)))
}

fn alone(key: &str, shared: &str, created: i64) -> [pb::Compare; 3] {
    let [before, behind] = compare::no_other_written_after(RUNNING, shared, created);
    [compare::created_at(key.to_owned(), created), before, behind]
}

/// The key of a restore that is at work.
pub struct RestoreKey {
    key: LeasedKey,
    /// How the keys of others begin that work on the same restore.
    shared: String,
    renewal: JoinHandle<()>,
}

impl RestoreKey {
    /// Writes the key if nobody else is at work; else the key of who is. `name` must be new. Others may work on the same restore:
    /// the names of all of them begin with `restore`, and those of no other restore do.
    pub async fn write(
        etcd: Arc<EtcdClient>,
        restore: &str,
        name: &str,
    ) -> Result<Result<RestoreKey, String>, EtcdError> {
        let (key, shared) = (key_of(name), key_of(restore));
        let lease = Lease::grant(etcd.clone(), TTL).await?;
        let alone = compare::no_other_written_after(RUNNING, &shared, 0).to_vec();
        let put = op::put_leased(key.clone(), Bytes::new(), lease.id());
        let look = op::get_prefix(RUNNING.as_bytes());
        let answer = etcd.txn_or(alone, vec![put], vec![look]).await?;
        let mut created = answer.revision;
        if !answer.succeeded {
            let found = answer.read(0);
            let other = found
                .iter()
                .find(|kv| !kv.key.starts_with(shared.as_bytes()));
            if let Some(other) = other {
                end(&lease).await;
                return Ok(Err(String::from_utf8_lossy(&other.key).into_owned()));
            }
            // The answer to the first attempt was lost.
            let own = found.iter().find(|kv| kv.key == key);
            created = own.map_or(0, |own| own.create_revision);
        }
        let renewal = tokio::spawn(renew(lease.clone()));
        Ok(Ok(RestoreKey {
            key: LeasedKey::existing(lease, key, created),
            shared,
            renewal,
        }))
    }

    /// Hold in a transaction only if the key was there without a break and no other import has begun: BR does not look before
    /// it begins.
    pub fn alone(&self) -> [pb::Compare; 3] {
        alone(self.key.key(), &self.shared, self.key.revision())
    }

    /// The lease of the key, for others that have to go with the process.
    pub fn lease(&self) -> i64 {
        self.key.lease.id()
    }

    /// Removes the key.
    pub async fn remove(self) {
        self.renewal.abort();
        end(&self.key.lease).await;
    }
}

impl Drop for RestoreKey {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// Keeps the lease alive until it has ended. A new one would hide that others may have come in between.
async fn renew(mut lease: Lease) {
    // A slow registration has used up a part of its time.
    if let Err(error) = lease.renew().await {
        tracing::warn!(%error, "the lease of the restore was not renewed");
    }
    lease.keep_alive(RENEW_EVERY).await;
}

async fn end(lease: &Lease) {
    if !lease.end(LEAVE_WITHIN).await {
        tracing::warn!("the restore stays registered in PD for up to {TTL:?}");
    }
}
