//! The coordinator in a process: stands for election, keeps the claim on the archive, grants it to the sidecars and raises the checkpoint.

use std::sync::Arc;
use std::time::Duration;

use pitr_authority::claim::grants::{Grant, GrantedClaims};
use pitr_authority::claim::renewal::ClaimRenewal;
use pitr_authority::election::{COORDINATORS, Candidate, Leader};
use pitr_cluster::tasks::TaskRegistry;
use tokio::time::{Instant, sleep};

use super::doubles::{Beliefs, SimPdIdentity};
use super::sidecar::Process;
use super::truth::TASK;

/// Time between two rounds of a leader.
const ROUND: Duration = Duration::from_millis(500);

/// Lives as long as its process.
pub async fn live(process: &Process, grants: &Arc<GrantedClaims>) {
    let beliefs = process.beliefs();
    let etcd = process.etcd(&beliefs);
    // Number of the claim that this process renewed last.
    let mut number = None;
    loop {
        sleep(ROUND).await;
        let stood = Candidate::stand(etcd.clone(), COORDINATORS, &process.name).await;
        let Ok(mut candidate) = stood else { continue };
        while candidate.beat().await {
            match candidate.leader().await {
                Ok(Some(Leader::Us)) => {
                    lead(process, &mut candidate, &beliefs, grants, &mut number).await;
                    break;
                }
                Ok(None) => break,
                Ok(Some(Leader::Other(_))) | Err(_) => candidate.wait().await,
            }
        }
    }
}

/// Leads until the lease may have ended, or the task is another one.
async fn lead(
    process: &Process,
    candidate: &mut Candidate,
    beliefs: &Beliefs,
    grants: &Arc<GrantedClaims>,
    number: &mut Option<String>,
) {
    let tasks = TaskRegistry::new(process.etcd(beliefs));
    let Ok(Some((task, registered))) = tasks.find(TASK).await else {
        return;
    };
    beliefs.lock().registered = registered;
    let Ok(authority) = candidate.authority().await else {
        return;
    };
    let periods = process.world.periods;
    let mut claim = ClaimRenewal::new(process.archive(beliefs), task, periods, false);
    let mut held: Option<(String, Instant)> = None;
    let mut due = Instant::now();
    while candidate.beat().await {
        let now = Instant::now();
        if now >= due {
            let known = number.clone().or_else(|| grants.number(registered));
            match claim.renew(&SimPdIdentity, &tasks, known.as_deref()).await {
                Ok(renewed) => {
                    *number = Some(renewed.clone());
                    held = Some((renewed, now + periods.write));
                    due = now + periods.renew;
                }
                Err(error) if error.is_other_history() || error.is_held_by_others() => held = None,
                Err(_) => {}
            }
        }
        if let Some((number, until)) = &held {
            grant(process, registered, number, *until).await;
            let durable = process.members.durable.lock().clone();
            let of_task = durable.iter().filter(|((task, _), _)| *task == registered);
            if let Some(checkpoint) = of_task.map(|(_, ts)| *ts).min() {
                if let Ok(permit) = authority.permit(TASK, registered).await {
                    let _ = permit.raise_global(&tasks, checkpoint).await;
                } else if authority.is_set_back().await {
                    return;
                }
            }
        }
        match tasks.registration(TASK).await {
            Ok(Some((_, revision))) if revision == registered => {}
            Err(_) => {}
            Ok(_) => return,
        }
        sleep(ROUND).await;
    }
}

/// Tells every sidecar of the cluster how long the claim lasts. A message may take long.
async fn grant(process: &Process, registered: i64, number: &str, until: Instant) {
    let members: Vec<_> = process.members.grants.lock().values().cloned().collect();
    for member in members {
        let moment = member.moment(Instant::now());
        let grant = Grant {
            moment,
            holds: until.saturating_duration_since(Instant::now()),
            number: number.to_owned(),
        };
        process.world.delay().await;
        member.take(registered, &grant, Instant::now());
    }
}
