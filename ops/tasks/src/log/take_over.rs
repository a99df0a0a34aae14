//! `log start` into an archive that another cluster has claimed: refuses it, or takes it over if the operator says so.

use std::time::Duration;

use pitr_archive::lineage::History;
use pitr_archive::open::StandingClaim;
use pitr_authority::claim::{ClaimObserver, ClaimState, object, terms};
use pitr_authority::{AuthorityError, history};
use pitr_catalog::catalog;
use pitr_cluster::pd::is_history_lost;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::claim::{Claim, Term};
use pitr_format::object_name::MOVED_OUT_DIR;
use pitr_notation::time;
use pitr_storage::SharedStorage;
use pitr_tikv::cluster::Cluster;
use tokio::time::{Instant, sleep};

use super::move_out::move_out_or_close;
use super::new_log_advice;

/// How often the claim is read while nobody may renew it.
const CLAIM_READS: u32 = 24;

/// Fails if another cluster has the archive or has written into it, unless `take_over` is given and nobody renews its
/// claim any more: then what it wrote is taken out, and whoever coordinates the task takes the claim. Returns what the
/// caller should know.
pub async fn settle(
    cluster: &Cluster,
    storage: &SharedStorage,
    task: &str,
    take_over: bool,
    same_history: bool,
) -> Result<Option<String>, Failure> {
    let Some(stands) = object::read(storage).await? else {
        return Ok(None);
    };
    let (uri, pd) = (storage.uri(), cluster.pd.member_urls());
    let mut others = terms::of_others(&cluster.etcd, &uri, &stands.claim).await?;
    if same_history {
        // Somebody who knows says so.
        terms::remember(&cluster.etcd, &uri, &stands.claim).await?;
        others.clear();
    }
    let claim = &stands.claim;
    let state = ClaimObserver::default().judge(Some(claim), &pd, None, Duration::ZERO);
    let is_of_own_pd = matches!(state, ClaimState::Free | ClaimState::Wait(_));
    if is_of_own_pd && others.is_empty() {
        return Ok(None);
    }
    if state == ClaimState::Closed || !take_over {
        if !is_of_own_pd {
            state.refuse(&uri, claim)?;
        }
        return Err(written_by_others(uri, &others).into());
    }
    refuse_moved_out(cluster, storage).await?;
    if others.is_empty() {
        // A cluster that cannot continue the log must not take the claim from one that can.
        history::refuse_to_continue(&cluster.tasks, storage, same_history).await?;
    }
    let left = left_alone(storage, stands).await?;
    let mut next = Claim {
        cluster_id: cluster.pd.cluster_id(),
        task: task.to_owned(),
        pd,
        number: uuid::Uuid::new_v4().simple().to_string(),
        renewal: left.claim.renewal + 1,
        holder: String::new(),
        released: true,
        ..left.claim.clone()
    };
    let moved = if others.is_empty() {
        None
    } else {
        Some(take_out(cluster, storage, &left, &others).await?)
    };
    if let Some((_, proved)) = moved {
        next.checkpoint = proved;
        next.terms.truncate(next.terms.len() - others.len());
    } else {
        // That of the claim is as old as its last renewal.
        next.checkpoint = history::checkpoint(storage).await?;
    }
    let from = next.checkpoint;
    next.begin_term(from);
    terms::remember(&cluster.etcd, &uri, &next).await?;
    if !object::change(storage, Some(&left), &next).await? {
        return Err(still_renewed(&uri, &left.claim));
    }
    // The next coordinator records its own claim, so a failure only matters if the object is lost before then.
    if let Err(error) = object::record(storage, &next).await {
        tracing::warn!(%error, "cannot record the claim in the catalog");
    }
    Ok(moved.map(|(metas, proved)| {
        format!(
            "another cluster had written to the archive: its metas ({metas}) were moved to {MOVED_OUT_DIR}, and the \
             log continues from {}",
            time::line(proved)
        )
    }))
}

/// Fails if an earlier take-over has moved out the log of this cluster: it would continue after a gap, in place of a complete log.
async fn refuse_moved_out(cluster: &Cluster, storage: &SharedStorage) -> Result<(), Failure> {
    let (archive, own) = (
        catalog::open(storage).await?,
        terms::own(&cluster.etcd).await?,
    );
    let archive = History::of(&archive);
    if History::of_cluster(&own, &archive)
        .discarded_by(&archive)
        .is_none()
    {
        return Ok(());
    }
    let what = "another cluster has taken the archive over, and has moved out the log of this one";
    Err(Failure::new(Code::HistoryForked, what)
        .at(storage.uri())
        .effect("nothing was changed")
        .action(new_log_advice()))
}

/// Takes out what others wrote since the last claim of this cluster: how many metas, and up to where its own log
/// reaches.
async fn take_out(
    cluster: &Cluster,
    storage: &SharedStorage,
    stands: &StandingClaim,
    others: &[Term],
) -> Result<(usize, Ts), Failure> {
    let uri = storage.uri();
    let begin = others.first().map_or(Ts::ZERO, |term| term.from);
    // If the archive was ahead before they came, this cluster is not the one that wrote it until then.
    let proved = match history::left_by_stop(&cluster.tasks, &uri).await? {
        Some(proved) if begin <= proved => proved,
        known => {
            return Err(AuthorityError::Forked {
                uri,
                reached: begin,
                known: known.unwrap_or(Ts::ZERO),
                was_stopped: false,
            }
            .into());
        }
    };
    let gc = cluster.pd.gc_safe_point().await?;
    if is_history_lost(proved, gc) {
        let what = format!("history at {} may be removed already", time::line(proved));
        return Err(Failure::new(Code::HistoryGone, what)
            .at(format!("GC safepoint {}", time::line(gc)))
            .effect("nothing was changed; a log from that time would have a gap")
            .action(new_log_advice()));
    }
    let metas = move_out_or_close(storage, stands, others, proved).await?;
    history::continue_from(&cluster.tasks, &uri, proved).await?;
    Ok((metas, proved))
}

fn written_by_others(uri: String, others: &[Term]) -> AuthorityError {
    let since = others.first().map_or(Ts::ZERO, |term| term.from);
    AuthorityError::WrittenByOthers { uri, since }
}

/// Waits until a claim has not changed for as long as it says. Also of one that was released: sidecars may write for a
/// while after their coordinator has left.
async fn left_alone(
    storage: &SharedStorage,
    stands: StandingClaim,
) -> Result<StandingClaim, Failure> {
    let patience = Duration::from_millis(stands.claim.patience_ms);
    let began = Instant::now();
    while began.elapsed() < patience {
        sleep(patience / CLAIM_READS).await;
        if object::read(storage).await?.as_ref() != Some(&stands) {
            return Err(still_renewed(&storage.uri(), &stands.claim));
        }
    }
    Ok(stands)
}

fn still_renewed(uri: &str, claim: &Claim) -> Failure {
    let (uri, pd) = (uri.to_owned(), claim.pd.clone());
    Failure::from(AuthorityError::OtherPd { uri, pd })
        .effect("nothing was changed: it still writes there")
        .action("stop its log first, through its PD; or use a separate storage for this cluster")
}

#[cfg(test)]
mod tests {
    use pitr_storage::open_url;

    use super::*;

    fn claim(renewal: u64) -> Claim {
        Claim {
            cluster_id: 7,
            task: "t".to_owned(),
            pd: vec!["http://a:1".to_owned()],
            number: "9f".to_owned(),
            renewal,
            patience_ms: 240,
            checkpoint: Ts::new(5),
            holder: String::new(),
            released: false,
            closed: false,
            by_stores: false,
            terms: Vec::new(),
        }
    }

    #[tokio::test]
    async fn a_claim_is_taken_over_only_after_it_was_left_alone_for_the_whole_time() {
        let storage = open_url("memory://").unwrap();
        object::change(&storage, None, &claim(1)).await.unwrap();
        let stands = object::read(&storage).await.unwrap().unwrap();
        let patience = Duration::from_millis(240);
        let (began, waited) = (Instant::now(), left_alone(&storage, stands.clone()));
        assert_eq!(waited.await, Ok(stands.clone()));
        assert!(began.elapsed() >= patience);

        let renews = async {
            sleep(patience / 3).await;
            object::change(&storage, Some(&stands), &claim(2)).await
        };
        let (waited, _) = tokio::join!(left_alone(&storage, stands.clone()), renews);
        assert_eq!(waited.unwrap_err().code, Code::ArchiveHeld);
    }
}
