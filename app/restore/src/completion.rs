//! The result of a restore, kept in the target's PD, so that a user who has lost the output can run the command again.

use pitr_failure::{Advice, Code, Failure};
use pitr_format::Ts;
use pitr_foundation::cluster::Cluster;
use pitr_foundation::time;
use pitr_restore_worker::restore::Versions;
use pitr_timeline::{CheckedState, KeySelection};
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use super::volume_restore::VolumeOrigin;
use super::{Restored, Source, ledger};

/// What a restore has reported at its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// A time of the target's PD after the last write of the restore.
    completed_ts: u64,
    /// Whether the restore was verified.
    pub is_verified: bool,
    /// The result; `None` if the target could not be read.
    pub output: Option<Output>,
    /// What must be read before the target is used.
    pub warnings: Vec<Advice>,
    problem: Option<Problem>,
}

/// The result in both of its forms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// For people.
    pub text: String,
    /// For `--json`.
    pub document: serde_json::Value,
}

/// The stored form of a [`Failure`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Problem {
    code: String,
    what: String,
    place: String,
    effect: String,
    action: Advice,
}

impl Completion {
    /// When the restore ended.
    pub fn completed(&self) -> Ts {
        Ts::new(self.completed_ts)
    }

    /// "completed and verified at …", or that it was not verified.
    pub fn summary(&self) -> String {
        let state = match self.is_verified {
            true => "completed and verified",
            false => "completed, but not verified,",
        };
        format!("{state} at {}", time::show(self.completed()).to_second())
    }

    /// The failure with which the restore ended.
    pub fn problem(&self) -> Option<Failure> {
        let problem = self.problem.clone()?;
        Some(Failure {
            code: Code::parse(&problem.code).unwrap_or(Code::ProofNotMade),
            what: problem.what,
            place: problem.place,
            effect: problem.effect,
            action: problem.action,
        })
    }
}

/// Ends a restore that [deferred its completion](super::Options::defers_completion). Until then, the same command resumes it.
pub async fn record(
    cluster: &Cluster,
    restored: &Restored,
    versions: Versions,
    output: Option<Output>,
) -> Result<(), Failure> {
    let identity = Identity::of(&restored.plan, versions);
    if !restored.written.finishes {
        return ledger::clean_up(cluster, &identity).await;
    }

    let problem = restored.problem.clone().map(|failure| Problem {
        code: failure.code.to_string(),
        what: failure.what,
        place: failure.place,
        effect: failure.effect,
        action: failure.action,
    });
    let completion = Completion {
        completed_ts: cluster.now().await?.get(),
        is_verified: restored.is_verified,
        output,
        warnings: restored.warnings.clone(),
        problem,
    };
    match &restored.plan.volume {
        Some(rename) => VolumeOrigin::record(cluster, &rename.to, completion).await,
        None => ledger::record(cluster, &identity, completion).await,
    }
}

/// Handles the `refusal` of a target that is in use: returns the result of the same restore, if the target still holds exactly that.
pub async fn of_repeated(
    cluster: &Cluster,
    source: &Source,
    versions: Versions,
    refusal: Failure,
) -> Result<Completion, Failure> {
    let Some((identity, completion)) = find(cluster, source).await? else {
        return Err(refusal);
    };
    let plan = match source {
        Source::Log(source) => Identity::open_after(Some(&identity), source).await,
        Source::Snapshot(base, env) => CheckedState::of_snapshot(base.clone(), env.clone()).await,
    };
    let is_same = |plan: &CheckedState| {
        let asked = Identity::of(plan, versions);
        identity.difference(&asked).is_none()
    };
    let Some(plan) = plan.ok().filter(is_same) else {
        return Err(refusal);
    };

    let restored = time::line(identity.restored());
    let Some(completion) = completion else {
        let what = format!(
            "{}: it already holds this restore to {restored}, whose result was not recorded",
            refusal.what
        );
        return Err(Failure { what, ..refusal });
    };
    let (keys, now) = (plan.target_keys(), cluster.now().await?);
    let client = cluster.kv();
    let since = match client.find_change(&keys, completion.completed(), now).await {
        Ok(None) => return Ok(completion),
        Ok(Some(_)) => "has been written to",
        Err(_) => "may have changed",
    };
    let what = format!(
        "{}: this restore to {restored} was already {}, and the target {since} since",
        refusal.what,
        completion.summary()
    );
    Err(Failure { what, ..refusal })
}

/// The complete restore that occupies the keys of `source`.
async fn find(
    cluster: &Cluster,
    source: &Source,
) -> Result<Option<(Identity, Option<Completion>)>, Failure> {
    if let Source::Log(source) = source
        && let KeySelection::Volume(rename) = &source.keys
    {
        let origin = VolumeOrigin::read(cluster, &rename.to).await?;
        let origin = origin.filter(|origin| origin.whole.is_some() && origin.from == rename.from);
        return Ok(origin.and_then(|origin| Some((origin.identity?, origin.completion))));
    }
    let plan = ledger::Plan::read_complete(cluster).await?;
    Ok(plan.map(|plan| (plan.identity, plan.completion)))
}
