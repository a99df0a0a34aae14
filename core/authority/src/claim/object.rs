//! Reads and changes the claim in the archive. A change is atomic: of several processes that try at the same time, one succeeds.
//!
//! A storage that can replace an object on a condition keeps one version. Elsewhere each change writes a new version, which fails if
//! another process has written the same one. A process whose version is not the newest has lost: versions are removed only once a
//! newer one exists.

use pitr_archive::catalog;
use pitr_archive::open::StandingClaim;
use pitr_env::SystemClock;
use pitr_format::Ts;
use pitr_format::claim::{self, Claim};
use pitr_storage::{SharedStorage, StorageError, StorageErrorKind};

use super::Periods;
use crate::error::AuthorityError;

/// Reads the claim; `None` if there is none.
pub async fn read(storage: &SharedStorage) -> Result<Option<StandingClaim>, AuthorityError> {
    Ok(StandingClaim::read(storage.as_ref()).await?)
}

/// Stands in for a damaged claim of which the catalog has no record; `None` if there is no damaged object.
///
/// Its holder may still run, and then writes it again with the next renewal. So all others wait as for a process of their own PD.
pub(crate) async fn of_unknown_holder(
    storage: &SharedStorage,
    pd: &[String],
    periods: Periods,
) -> Result<Option<Claim>, AuthorityError> {
    let stored = StandingClaim::read_object(storage.as_ref()).await?;
    let damaged = stored.filter(|(_, bytes)| claim::decode(bytes).is_err());
    Ok(damaged.map(|(version, _)| Claim {
        cluster_id: 0,
        task: String::new(),
        pd: pd.to_vec(),
        number: String::new(),
        renewal: version,
        patience_ms: periods.patience.as_millis() as u64,
        checkpoint: Ts::ZERO,
        holder: String::new(),
        released: false,
        closed: false,
        by_stores: false,
        terms: Vec::new(),
    }))
}

/// Replaces the claim `before`, or creates the first one. Returns false if another process was faster.
pub async fn change(
    storage: &SharedStorage,
    before: Option<&StandingClaim>,
    next: &Claim,
) -> Result<bool, AuthorityError> {
    let bytes = claim::encode(next)?;
    let stored = match before {
        Some(before) => (before.version > 0).then(|| (before.version, before.bytes.clone())),
        None => match StandingClaim::read_object(storage.as_ref()).await? {
            Some((_, found)) if claim::decode(&found).is_ok() => return Ok(false),
            damaged => damaged,
        },
    };
    if let Some((version, expected)) = &stored {
        let path = claim::path(*version);
        let replaced = storage.replace(&path, expected, bytes.clone().into());
        match replaced.await {
            Ok(()) => return Ok(true),
            // This storage cannot do it.
            Err(error) if error.kind == StorageErrorKind::InvalidConfig => {}
            Err(error) => return settle(storage, error, next).await,
        }
    }
    let version = stored.map_or(1, |(version, _)| version + 1);
    match storage.put_new(&claim::path(version), bytes.into()).await {
        Ok(()) => {}
        Err(error) => return settle(storage, error, next).await,
    }
    if StandingClaim::newest(storage.as_ref()).await? != Some(version) {
        return Ok(false);
    }
    remove_below(storage, version).await;
    Ok(true)
}

/// Records a claim in the catalog, where it stands in for the object. Returns false if the log has no catalog yet.
pub async fn record(storage: &SharedStorage, claim: &Claim) -> Result<bool, AuthorityError> {
    let clock = SystemClock::new();
    let updated = catalog::update(storage.as_ref(), &clock, |catalog| {
        if catalog.start.is_some() {
            catalog.claim = Some(claim.clone());
        }
    });
    Ok(updated.await?.start.is_some())
}

/// Ends the history of an archive at a point in time: nothing later is restored, and no log continues it.
pub async fn close(
    storage: &SharedStorage,
    standing: &StandingClaim,
    at: Ts,
) -> Result<(), AuthorityError> {
    let closed = Claim {
        checkpoint: at,
        closed: true,
        released: true,
        ..standing.claim.clone()
    };
    if !change(storage, Some(standing), &closed).await? {
        return Err(AuthorityError::Contended {
            uri: storage.uri(),
            what: "the claim on the archive was changed concurrently",
        });
    }
    let clock = SystemClock::new();
    let recorded = catalog::update(storage.as_ref(), &clock, |catalog| catalog.close(at));
    // The claim suffices as long as it is intact, and the next change of the catalog adopts it.
    if let Err(error) = recorded.await {
        tracing::warn!(%error, "cannot record the end of the archive in its catalog");
    }
    Ok(())
}

/// A write that failed may have succeeded, if its answer was lost.
async fn settle(
    storage: &SharedStorage,
    error: StorageError,
    next: &Claim,
) -> Result<bool, AuthorityError> {
    let stands = read(storage).await?;
    let is_ours = stands.is_some_and(|standing| standing.claim == *next);
    match error.kind {
        _ if is_ours => Ok(true),
        StorageErrorKind::AlreadyExists | StorageErrorKind::NotFound => Ok(false),
        _ => Err(error.into()),
    }
}

/// Where nothing may be removed, old versions stay and mean nothing.
async fn remove_below(storage: &SharedStorage, version: u64) {
    let Ok(found) = storage.list(claim::CLAIM_DIR).await else {
        return;
    };
    let versions = found.iter().filter_map(|o| claim::version_of(&o.path));
    for old in versions.filter(|old| *old < version) {
        if let Err(error) = storage.delete(&claim::path(old)).await {
            tracing::debug!(%error, "cannot delete an old version of the claim");
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use pitr_storage::fault::{FaultPlan, FaultyStorage, When};
    use pitr_storage::open_url;

    use super::*;

    fn claim(number: &str, renewal: u64) -> Claim {
        Claim {
            cluster_id: 7,
            task: "t".to_owned(),
            pd: Vec::new(),
            number: number.to_owned(),
            renewal,
            patience_ms: 120_000,
            checkpoint: Ts::new(5),
            holder: String::new(),
            released: false,
            closed: false,
            by_stores: false,
            terms: Vec::new(),
        }
    }

    async fn one_of_two_succeeds(storage: SharedStorage, versions: usize) {
        assert_eq!(read(&storage).await.unwrap(), None);
        assert!(change(&storage, None, &claim("a", 1)).await.unwrap());
        assert!(!change(&storage, None, &claim("b", 1)).await.unwrap());
        let first = read(&storage).await.unwrap().unwrap();
        for renewal in 2..5 {
            let stands = read(&storage).await.unwrap();
            let renewed = change(&storage, stands.as_ref(), &claim("a", renewal)).await;
            assert!(renewed.unwrap());
        }
        // Its versions are gone where they were removed, and it has lost all the same.
        let late = change(&storage, Some(&first), &claim("b", 2)).await;
        assert!(!late.unwrap());
        let stands = read(&storage).await.unwrap().unwrap();
        assert_eq!(stands.claim, claim("a", 4));
        let left = storage.list(claim::CLAIM_DIR).await.unwrap().len();
        assert!(left <= versions, "{left}");
    }

    #[tokio::test]
    async fn of_two_who_change_a_claim_one_succeeds_whatever_the_storage_can_do() {
        one_of_two_succeeds(open_url("memory://").unwrap(), 1).await;
        let dir = tempfile::tempdir().unwrap();
        let url = format!("local://{}", dir.path().display());
        // The one that was late stays until the next renewal.
        one_of_two_succeeds(open_url(&url).unwrap(), 2).await;
    }

    #[tokio::test]
    async fn a_change_whose_answer_was_lost_is_known_to_have_succeeded() {
        let inner = open_url("memory://").unwrap();
        let plan = FaultPlan::failing_writes(When::After, |_| true);
        let storage: SharedStorage = FaultyStorage::new(inner, plan);
        assert!(change(&storage, None, &claim("a", 1)).await.unwrap());
        let stands = read(&storage).await.unwrap();
        let changed = change(&storage, stands.as_ref(), &claim("a", 2)).await;
        assert!(changed.unwrap());
    }
}
