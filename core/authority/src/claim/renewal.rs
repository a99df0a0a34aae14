//! Renews the claim on the archive of one task, or takes it if nobody else writes there. Done by the coordinator of the task.

use std::time::Duration;

use bytes::Bytes;
use pitr_archive::open::StandingClaim;
use pitr_cluster::tasks::{Task, TaskRegistry};
use pitr_format::Ts;
use pitr_format::claim::Claim;
use pitr_format::object_name::BACKUP_META;
use pitr_storage::{SharedStorage, empty_if_oversized};
use tokio::time::Instant;

use super::{ClaimObserver, ClaimState, Periods, object, own_name, terms};
use crate::error::AuthorityError;
use crate::{PdIdentity, archive_identity, history};

/// How long a refusal counts that nothing can take back by itself.
const FOR_GOOD: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The claim on one archive, as its coordinator keeps it.
pub struct ClaimRenewal {
    archive: SharedStorage,
    task: Task,
    periods: Periods,
    /// The stores write the log themselves.
    by_stores: bool,
    /// `backupmeta` as it was when it last named our cluster.
    own_head: Option<Bytes>,
    /// `backupmeta` is lost or damaged, and the catalog names our cluster.
    lacks_head: bool,
    /// What the last renewal has written.
    renewed: Option<Claim>,
    observer: ClaimObserver,
    began: Instant,
    /// The number of a claim that is taken anew.
    number: String,
    /// The claim was renewed before, and nothing has ended it since.
    is_held: bool,
    /// Until when somebody else may write, as the last look at the claim says. A later look that fails takes nothing back.
    refused_until: Option<Instant>,
}

impl ClaimRenewal {
    /// Nothing is claimed yet.
    pub fn new(archive: SharedStorage, task: Task, periods: Periods, by_stores: bool) -> Self {
        ClaimRenewal {
            archive,
            task,
            periods,
            by_stores,
            own_head: None,
            lacks_head: false,
            renewed: None,
            observer: ClaimObserver::default(),
            began: Instant::now(),
            number: uuid::Uuid::new_v4().simple().to_string(),
            is_held: false,
            refused_until: None,
        }
    }

    /// The archive.
    pub fn archive(&self) -> &SharedStorage {
        &self.archive
    }

    /// The task.
    pub fn task(&self) -> &Task {
        &self.task
    }

    /// Whether somebody else may write into the archive now, as far as known.
    pub fn is_refused(&self) -> bool {
        self.refused_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// The claim, if the last renewal has succeeded. The archive then has the history of this cluster.
    pub fn renewed(&self) -> Option<&Claim> {
        self.renewed.as_ref()
    }

    /// Whether the last renewal found `backupmeta` lost or damaged.
    pub fn lacks_head(&self) -> bool {
        self.lacks_head
    }

    /// Renews the claim, or takes it if it is free, and returns its number. `known`: the claim that this process or the coordinator
    /// before it has renewed.
    pub async fn renew(
        &mut self,
        pd: &dyn PdIdentity,
        tasks: &TaskRegistry,
        known: Option<&str>,
    ) -> Result<String, AuthorityError> {
        self.renewed = None;
        let renewed = self.try_renew(pd, tasks, known).await;
        match &renewed {
            Ok(_) => self.is_held = true,
            Err(error) if error.is_other_history() || error.is_held_by_others() => {
                self.is_held = false;
            }
            Err(_) => {}
        }
        renewed
    }

    async fn try_renew(
        &mut self,
        pd: &dyn PdIdentity,
        tasks: &TaskRegistry,
        known: Option<&str>,
    ) -> Result<String, AuthorityError> {
        let now = Instant::now();
        self.check_archive(pd.cluster_id()).await?;
        let (archive, task) = (&self.archive, &self.task);
        let (uri, urls) = (archive.uri(), pd.member_urls());
        let standing = object::read(archive).await?;
        let claim = standing.as_ref().map(|standing| &standing.claim);
        let unknown = match (claim, known) {
            (None, None) => object::of_unknown_holder(archive, &urls, self.periods).await?,
            _ => None,
        };
        let judged = claim.or(unknown.as_ref());
        let state = self.observer.judge(judged, &urls, known, now - self.began);
        self.refused_until = match state {
            ClaimState::Free => None,
            ClaimState::Wait(left) => Some(now + left),
            ClaimState::OtherPd | ClaimState::Closed => Some(now + FOR_GOOD),
        };
        if let Some(claim) = judged {
            state.refuse(&uri, claim)?;
        }
        let renewed = claim.filter(|claim| Some(&claim.number[..]) == known);
        // The whole check before the checkpoint may rise for the first time: sidecars that outlived a step back of PD report what they
        // had reached before it.
        let same_history = match renewed.filter(|_| self.is_held) {
            Some(claim) => history::check_reached(tasks, archive, task, claim.checkpoint).await,
            None => history::check(tasks, archive, task).await,
        };
        if let Err(error) = same_history {
            // A claim that nobody here has renewed may be that of the cluster of which this one is a copy. Then PD remembers the fork,
            // and the archive stays open for the other one.
            if let (true, Some(standing), true) =
                (error.is_other_history(), &standing, renewed.is_some())
            {
                object::close(archive, standing, history::checkpoint(archive).await?).await?;
            }
            return Err(error);
        }
        if let (Some(claim), None) = (claim, renewed) {
            // Others may have written without a checkpoint.
            let others = terms::of_others(tasks.etcd(), &uri, claim).await?;
            if let Some(first) = others.first() {
                let since = first.from;
                return Err(AuthorityError::WrittenByOthers { uri, since });
            }
        }
        let published = tasks
            .storage_checkpoints(&task.name)
            .await?
            .into_iter()
            .map(|(_, ts)| ts)
            .max();
        let before = claim.map_or(Ts::ZERO, |claim| claim.checkpoint);
        let mut next = Claim {
            cluster_id: pd.cluster_id(),
            task: task.name.clone(),
            pd: urls,
            number: renewed.map_or(&self.number, |claim| &claim.number).clone(),
            renewal: claim.map_or(1, |claim| claim.renewal + 1),
            patience_ms: self.periods.patience.as_millis() as u64,
            checkpoint: published.unwrap_or(Ts::ZERO).max(before),
            holder: own_name(),
            released: false,
            closed: false,
            by_stores: self.by_stores,
            terms: claim.map_or_else(Vec::new, |claim| claim.terms.clone()),
        };
        if renewed.is_none() {
            next.begin_term(history::checked(tasks, archive, task).await?.reached());
            terms::remember(tasks.etcd(), &uri, &next).await?;
        }
        if !object::change(archive, standing.as_ref(), &next).await? {
            return Err(AuthorityError::Contended {
                uri,
                what: "the claim on the archive was changed concurrently",
            });
        }
        Ok(self.renewed.insert(next).number.clone())
    }

    /// Also fails where the storage is not mounted: nothing may be written into the hole.
    async fn check_archive(&mut self, own: u64) -> Result<(), AuthorityError> {
        self.lacks_head = false;
        let head = match empty_if_oversized(self.archive.get(BACKUP_META).await) {
            Ok(bytes) => Some(bytes),
            // It is still there.
            Err(error) if error.is_archived() && self.is_held => return Ok(()),
            Err(error) if error.is_archived() || error.is_not_found() => None,
            Err(error) => return Err(error.into()),
        };
        if head.is_some() && head == self.own_head {
            return Ok(());
        }

        let recorded = archive_identity::cluster_of_lost_head(&self.archive).await?;
        let found = match recorded {
            Some(cluster_id) => cluster_id,
            None => archive_identity::cluster_of(&self.archive).await?,
        };
        if found != own {
            let uri = self.archive.uri();
            return Err(AuthorityError::OtherCluster { uri, found, own });
        }

        self.lacks_head = recorded.is_some();
        self.own_head = head.filter(|_| recorded.is_none());
        Ok(())
    }
}

/// Writes the damaged checkpoints of an archive again. Fails if it holds another history.
pub async fn repair_checkpoints(
    tasks: &TaskRegistry,
    archive: &SharedStorage,
    task: &Task,
) -> Result<(), AuthorityError> {
    let stored = history::checked(tasks, archive, task).await?;
    stored.rewrite_damaged(tasks, archive, task, |_| true).await
}

/// Gives up a claim that this process renewed, so that a successor need not wait.
pub async fn release(archive: &SharedStorage, number: &str) -> Result<(), AuthorityError> {
    let standing = object::read(archive).await?;
    // Another process may continue with the same number by now.
    let is_ours = |standing: &StandingClaim| {
        let claim = &standing.claim;
        claim.number == number && claim.holder == own_name() && !claim.released
    };
    if let Some(standing) = standing.filter(is_ours) {
        let next = Claim {
            released: true,
            ..standing.claim.clone()
        };
        object::change(archive, Some(&standing), &next).await?;
    }
    Ok(())
}
