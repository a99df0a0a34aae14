//! Remembers whose the claims on an archive were. A copy of a cluster may take the archive while the cluster itself is down, and its
//! objects look the same, except for the claim that its metas name. So PD remembers which claims were its own
//! ([`OWN`]`<storage>`); the PD of the copy remembers others.

use std::time::Duration;

use pitr_archive::lineage::{self, History, Lineage, Witness};
use pitr_cluster::etcd::{EtcdClient, EtcdError, compare, op};
use pitr_format::claim::{Claim, MAX_TERMS, Term, short_name};
use pitr_storage::SharedStorage;

use super::{ClaimObserver, ClaimState, object};
use crate::PdIdentity;
use crate::error::AuthorityError;

/// What PD keeps of the claims on each archive: its storage → JSON, the newest last.
pub const OWN: &str = "/tikv-pitr/v1/claims/";
/// Others may write it at the same time.
const ATTEMPTS: usize = 8;

/// Notes that this claim, and all that stand before it in the archive, are those of this cluster: to be called before it
/// stands there itself.
pub async fn remember(etcd: &EtcdClient, uri: &str, claim: &Claim) -> Result<(), AuthorityError> {
    let key = key(uri);
    let names = claim.terms.iter().map(|term| term.name);
    let names: Vec<_> = names.chain([short_name(&claim.number)]).collect();
    for _ in 0..ATTEMPTS {
        let (stored, revision) = read(etcd, uri).await?;
        let mut own = stored.unwrap_or_default();
        if names.iter().all(|name| own.contains(name)) {
            return Ok(());
        }
        // What was noted before stays for a while: somebody may be about to write it.
        own.retain(|name| !names.contains(name));
        own.extend(&names);
        let surplus = own.len().saturating_sub(4 * MAX_TERMS);
        own.drain(..surplus);
        // Numbers always have a JSON form.
        let value = serde_json::to_vec(&own).unwrap_or_default();
        let unchanged = vec![compare::unchanged(key.clone(), revision)];
        let put = vec![op::put(key.clone(), value)];
        if etcd.txn(unchanged, put).await?.succeeded {
            return Ok(());
        }
    }
    Err(AuthorityError::Contended {
        uri: uri.to_owned(),
        what: "cannot update PD's record of the claims on the archive: it keeps changing concurrently",
    })
}

/// The claims that others had since the last one of this cluster. None where PD remembers nothing, which says nothing.
pub async fn of_others(
    etcd: &EtcdClient,
    uri: &str,
    claim: &Claim,
) -> Result<Vec<Term>, AuthorityError> {
    if read(etcd, uri).await?.0.is_none() {
        return Ok(Vec::new());
    }
    let archive = History::of_terms(&claim.terms);
    let cluster = History::of_cluster(&own(etcd).await?, &archive);
    Ok(
        match lineage::compare(&cluster, &archive, Witness::Unavailable) {
            found if found.is_one_history() => Vec::new(),
            Lineage::ForkedAt(_) => claim.terms[cluster.terms.len()..].to_vec(),
            _ => archive.terms,
        },
    )
}

/// The claims of this cluster on any archive. Their names are random, and one archive may have been opened by several URLs.
pub async fn own(etcd: &EtcdClient) -> Result<Vec<u64>, AuthorityError> {
    let (found, _) = etcd.get_prefix(OWN.as_bytes()).await?;
    let lists = found
        .iter()
        .filter_map(|kv| serde_json::from_slice::<Vec<u64>>(&kv.value).ok());
    Ok(lists.flatten().collect())
}

/// Fails if another cluster has the archive, or has written into it since this one did.
pub async fn refuse_others(
    pd: &dyn PdIdentity,
    etcd: &EtcdClient,
    storage: &SharedStorage,
) -> Result<(), AuthorityError> {
    let Some(standing) = object::read(storage).await? else {
        return Ok(());
    };
    let (uri, claim) = (storage.uri(), &standing.claim);
    let others = of_others(etcd, &uri, claim).await?;
    let state =
        ClaimObserver::default().judge(Some(claim), &pd.member_urls(), None, Duration::ZERO);
    if !matches!(state, ClaimState::Wait(_)) {
        state.refuse(&uri, claim)?;
    }
    match others.first() {
        None => Ok(()),
        Some(first) => Err(AuthorityError::WrittenByOthers {
            uri,
            since: first.from,
        }),
    }
}

/// Forgets the earlier archive in this place.
pub async fn forget(etcd: &EtcdClient, uri: &str) -> Result<(), AuthorityError> {
    Ok(etcd.delete(key(uri).as_bytes()).await.map(drop)?)
}

fn key(uri: &str) -> String {
    format!("{OWN}{uri}")
}

/// With the revision of the last change. A value that cannot be decoded counts as none, but has a revision, so that it can be replaced.
async fn read(etcd: &EtcdClient, uri: &str) -> Result<(Option<Vec<u64>>, i64), EtcdError> {
    let found = etcd.get(key(uri).as_bytes()).await?;
    Ok(found.map_or((None, 0), |kv| {
        (serde_json::from_slice(&kv.value).ok(), kv.mod_revision)
    }))
}
