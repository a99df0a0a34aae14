//! The result of a restore, kept in the target's PD, so that a user who has lost the output can run the command again.

use std::time::Duration;

use pitr_failure::{Advice, Code, Failure};
use pitr_format::Ts;
use pitr_format::digest::PairChecksum;
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use pitr_reader::{CheckedState, KeySelection, Purpose, RequestedTime};
use pitr_restore_worker::restore::Versions;
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use super::volume_restore::VolumeOrigin;
use super::write::Written;
use super::{Options, Restored, Source, ledger};

/// For this long, a command with a relative time such as `latest` repeats its restore. Later, as in a nightly job, it asks for a new one.
const RELATIVE_TIME_VALIDITY: Duration = Duration::from_secs(3600);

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
    /// What the target held. A range delete leaves no record, so only this shows it.
    contents: Option<Contents>,
    /// Whether JuiceFS volumes were left without a guard; `None` without volumes.
    keeps_counters: Option<bool>,
}

/// The state of the target right after the last write of a restore. The checks that follow may take hours.
pub(super) struct Baseline {
    at: Ts,
    contents: Option<Contents>,
    keeps_counters: Option<bool>,
}

impl Baseline {
    pub(super) async fn take(
        cluster: &Cluster,
        plan: &CheckedState,
        written: &Written,
        keeps_counters: bool,
    ) -> Result<Self, Failure> {
        let at = cluster.now().await?;
        let has_volumes = !written.volumes.is_empty();
        // A restore changes some keys of a JuiceFS volume after its proof.
        let contents = match &written.proof {
            Ok(_) if has_volumes => Contents::read(cluster, &plan.target_keys(), at).await,
            Ok(proof) => proof.now.checksum().map(Contents::from),
            Err(_) => None,
        };
        Ok(Baseline {
            at,
            contents,
            keeps_counters: has_volumes.then_some(keeps_counters),
        })
    }
}

/// The stored form of a [`PairChecksum`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Contents {
    crc64xor: u64,
    pairs: u64,
}

impl From<PairChecksum> for Contents {
    fn from(checksum: PairChecksum) -> Self {
        Contents {
            crc64xor: checksum.crc64xor,
            pairs: checksum.pairs,
        }
    }
}

impl Contents {
    async fn read(cluster: &Cluster, keys: &[RawRange], at: Ts) -> Option<Self> {
        cluster.kv().checksum(keys, at).await.ok().map(Self::from)
    }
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
            details: Box::default(),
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
    let baseline = restored.baseline.as_ref();
    let completed = match baseline {
        Some(baseline) => baseline.at,
        None => cluster.now().await?,
    };
    let completion = Completion {
        completed_ts: completed.get(),
        contents: baseline.and_then(|baseline| baseline.contents),
        keeps_counters: baseline.and_then(|baseline| baseline.keeps_counters),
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
    options: &Options,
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
        let asked = Identity::of(plan, options.versions);
        identity.difference(&asked).is_none()
    };
    let Some(mut plan) = plan.ok().filter(is_same) else {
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
    if let Some(difference) = difference(cluster, source, options, &plan, &completion).await? {
        let what = format!(
            "{}: this restore to {restored} was already {}, and {difference}",
            refusal.what,
            completion.summary()
        );
        return Err(Failure { what, ..refusal });
    }
    if completion.is_verified {
        // An audit may have found since then that the log is not exact at this time.
        plan.review_schema_changes(&options.temp_dir).await;
        plan.trust(Purpose::Keys).require()?;
    }
    Ok(completion)
}

/// Returns why the target no longer holds what the command asks for.
async fn difference(
    cluster: &Cluster,
    source: &Source,
    options: &Options,
    plan: &CheckedState,
    completion: &Completion,
) -> Result<Option<&'static str>, Failure> {
    const UNKNOWN: &str = "the target may have changed since";
    match completion.keeps_counters {
        Some(true) if !options.keep_counters => {
            return Ok(Some("its JuiceFS volumes were left without a guard"));
        }
        Some(false) if options.keep_counters => {
            return Ok(Some("it ran without `--keep-counters`"));
        }
        _ => {}
    }

    let now = cluster.now().await?;
    let completed = completion.completed();
    let age = Duration::from_millis(now.physical_ms().saturating_sub(completed.physical_ms()));
    if let Source::Log(source) = source
        && plan.requested != RequestedTime::Absolute
        && age > RELATIVE_TIME_VALIDITY
        && source.open().await?.restored != plan.restored
    {
        return Ok(Some("the command now selects a later time"));
    }

    let keys = plan.target_keys();
    match cluster.kv().find_change(&keys, completed, now).await {
        Ok(None) => {}
        Ok(Some(_)) => return Ok(Some("the target has been written to since")),
        Err(_) => return Ok(Some(UNKNOWN)),
    }
    let contents = Contents::read(cluster, &keys, now).await;
    Ok(match contents.zip(completion.contents) {
        Some((found, recorded)) => (found != recorded).then_some("the target has changed since"),
        None => completion.is_verified.then_some(UNKNOWN),
    })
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
