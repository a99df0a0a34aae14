//! Runs the follower of a Standby as a Deployment and its promotion as a Job. The status comes from the standby's PD.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use kube::runtime::controller::Action;
use pitr_failure::Code;
use pitr_standby::status::{self, MAX_LAG, Phase};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::api::ApiError;
use crate::conditions::{Finding, Truth, conditions_of, holds};
use crate::context::Context;
use crate::job_state::JobState;
use crate::kinds::standby::Promotion;
use crate::kinds::{Kind, Standby, StandbyStatus};
use crate::location::{Location, read_secret};
use crate::objects::job::Command;
use crate::objects::pod::{Pod, StorageAccess, ip_variable};
use crate::objects::serve::STATUS_PORT;
use crate::objects::{Owner, is_applied, with_digest};
use crate::problem::Problem;
use crate::second_of;

const READY: &str = "Ready";
const PROMOTED: &str = "Promoted";

/// Brings a standby up to date.
pub async fn reconcile(standby: Arc<Standby>, context: Arc<Context>) -> Result<Action, ApiError> {
    let api = &context.api;
    let owner = Owner::of(&*standby);
    let follower = api.get::<Deployment>(&owner.name_of("follower")).await?;
    if holds(standby.conditions(), PROMOTED) {
        context.connections.forget(&owner.uid);
        if follower.is_some() {
            api.delete::<Deployment>(&owner.name_of("follower")).await?;
        }
        return Ok(Action::await_change());
    }
    let location = Location::read(api, &standby.spec.storage).await?;
    let objects = Objects {
        standby: &standby,
        owner: &owner,
        image: &context.image,
        pd: standby.spec.cluster.pd_addresses(api.namespace()),
    };
    if let Ok(location) = &location {
        let wanted = objects.follower(location);
        if !follower.is_some_and(|found| is_applied(&found.metadata, &wanted)) {
            api.apply(&wanted).await?;
        }
    }
    let mut problem = location.as_ref().err().cloned();
    let promotion = standby.spec.promote.as_ref();
    if let Some((name, job)) =
        promotion.and_then(|promotion| objects.promotion(promotion, location.as_ref().ok()))
    {
        match JobState::read(api, &name).await? {
            JobState::Absent => api.apply(&job).await?,
            JobState::Running(Some(failed))
            | JobState::Failed(failed)
            | JobState::Unverified(_, failed) => problem = Some(failed),
            JobState::Running(None) | JobState::Succeeded(_) => {}
        }
    }
    let certificates = read_secret(api, standby.spec.cluster.tls_secret.as_deref()).await?;
    let reading = async {
        let cluster = context
            .connections
            .get(&owner.uid, &objects.pd, certificates?.as_ref())
            .await?;
        status::StandbyStatus::poll(&cluster)
            .await
            .map_err(|failure| match failure.code {
                Code::NotAStandby => Problem::new(
                    "the follower has not begun",
                    format!(
                        "see `kubectl logs deployment/{}`",
                        owner.name_of("follower")
                    ),
                ),
                _ => failure.into(),
            })
    };
    let found = reading.await;
    if found.is_err() {
        context.connections.forget(&owner.uid);
    }
    let status = status_of(&standby, found, problem, Timestamp::now());
    let is_settled = holds(&status.conditions, READY) && promotion.is_none();
    context.finish(&*standby, &status, is_settled).await
}

struct Objects<'a> {
    standby: &'a Standby,
    owner: &'a Owner,
    image: &'a str,
    pd: Vec<String>,
}

impl Objects<'_> {
    fn command<'a>(&'a self, args: &[&str], storage: &'a StorageAccess) -> Command<'a> {
        Command {
            image: self.image,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            pd: self.pd.clone(),
            storage,
            tls_secret: self.standby.spec.cluster.tls_secret.as_deref(),
        }
    }

    fn follower(&self, location: &Location) -> Value {
        let (spec, status_addr) = (&self.standby.spec, format!("$(POD_IP):{STATUS_PORT}"));
        // Without the flag, a delay that was removed from the object would stay.
        let delay = spec.delay.as_deref().unwrap_or("0s");
        let mut args = vec![
            "standby",
            "follow",
            "-s",
            &location.url,
            "--delay",
            delay,
            "--status-addr",
            &status_addr,
        ];
        args.extend(spec.no_pin.then_some("--no-pin"));
        args.extend(spec.accept_tidb.then_some("--accept-tidb"));
        let command = self.command(&args, &location.access);
        let pod = Pod {
            image: self.image,
            container: json!({
                "args": command.all_args(),
                "ports": [{"name": "pitr-status", "containerPort": STATUS_PORT}],
                "readinessProbe": {"httpGet": {"path": "/healthz", "port": STATUS_PORT}},
                "resources": {"requests": {"cpu": "200m", "memory": "768Mi"}, "limits": {"memory": "1536Mi"}},
            }),
            // The pod restarts when the credentials change.
            env: vec![
                ip_variable(),
                json!({"name": "SECRET_VERSION", "value": location.secret_version}),
            ],
            storage: Some(&location.access),
            tls_secret: command.tls_secret,
            restart_policy: "Always",
        };
        with_digest(self.owner.deployment(&self.owner.name_of("follower"), &pod))
    }

    /// The name and the manifest of the Job; `None` if it needs a storage that is missing. Another request gets another Job.
    fn promotion(
        &self,
        promotion: &Promotion,
        location: Option<&Location>,
    ) -> Option<(String, Value)> {
        let no_access = StorageAccess::default();
        let command = match &promotion.time {
            Some(time) => self.command(
                &["standby", "promote", "-s", &location?.url, "--at", time],
                &location?.access,
            ),
            None => self.command(&["standby", "promote", "--without-archive"], &no_access),
        };
        let name = self.owner.name_of(&format!(
            "promote-{}",
            hex::encode(&Sha256::digest(command.args.join(" "))[..4])
        ));
        let job = command.job(self.owner, &name, None);
        Some((name, job))
    }
}

fn status_of(
    standby: &Standby,
    found: Result<status::StandbyStatus, Problem>,
    problem: Option<Problem>,
    now: Timestamp,
) -> StandbyStatus {
    let shown = found.as_ref().ok();
    let is_promoted = shown.map(|shown| shown.phase == Phase::Promoted);
    let of_standby = match &found {
        Ok(shown) if shown.phase == Phase::Promoted => shown.warnings.first().map(|doubt| {
            Problem::new(
                format!("promoted, but {doubt}"),
                Code::PromotedWithDoubts.page().action,
            )
        }),
        Ok(shown) => shown.judge(MAX_LAG).err().map(Problem::from),
        Err(problem) => Some(problem.clone()),
    };
    let (reason, message) = match &of_standby {
        Some(problem) => ("Problem", problem.what.clone()),
        None => ("UpToDate", "Nothing is known to be wrong.".to_owned()),
    };
    let ready = Finding {
        kind: READY,
        truth: shown.map_or(Truth::Unknown, |_| of_standby.is_none().into()),
        reason,
        message,
    };
    let (reason, message) = match is_promoted {
        Some(true) => (
            "Promoted",
            "Clients can use the cluster. Stop those of the old one, and create a ProtectedCluster for this one.",
        ),
        _ => ("NotPromoted", "The cluster must have no clients."),
    };
    let promoted = Finding {
        kind: PROMOTED,
        truth: is_promoted.map_or(Truth::Unknown, Truth::from),
        reason,
        message: message.to_owned(),
    };
    let problem = problem.filter(|_| is_promoted != Some(true)).or(of_standby);
    StandbyStatus {
        conditions: conditions_of(standby, vec![ready, promoted], now),
        phase: shown.map(|shown| shown.phase.as_str().to_owned()),
        position: shown.and_then(|shown| Some(second_of(shown.position.as_ref()?.tso))),
        lag_seconds: shown.and_then(|shown| shown.lag_seconds?.try_into().ok()),
        problem: problem.as_ref().map(|problem| problem.what.clone()),
        next_step: problem.map(|problem| problem.next_step),
    }
}
