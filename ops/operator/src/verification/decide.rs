//! What has to be done for a Verification, and what its status says: a function of the facts alone.

use jiff::Timestamp;
use serde_json::Value;

use crate::job_progress::{JobProgress, Plan};
use crate::job_state::JobState;
use crate::kinds::verification::Check;
use crate::kinds::{Kind, Verification, VerificationStatus};
use crate::location::Location;
use crate::objects::Owner;
use crate::objects::job::Command;
use crate::problem::Problem;
use crate::second_of;

/// Name of its Job.
pub fn job_name(owner: &Owner) -> String {
    owner.name_of("verification")
}

/// Decides.
pub fn plan(
    verification: &Verification,
    image: &str,
    archive: &Result<Location, Problem>,
    job: &JobState,
    now: Timestamp,
) -> Plan<VerificationStatus> {
    let owner = Owner::of(verification);
    // Unlike a restore, a verification has no other result than its verdict.
    let job = &match job {
        JobState::Unverified(_, doubt) => JobState::Failed(doubt.clone()),
        other => other.clone(),
    };
    let progress = JobProgress::of(job, archive.as_ref().err());
    let create = match (job, archive) {
        (JobState::Absent, Ok(archive)) => {
            Some(command(verification, image, archive).job(&owner, &job_name(&owner), None))
        }
        _ => None,
    };
    let before = verification.conditions();
    let generation = verification.metadata.generation;
    let result = |pointer| progress.result.as_ref()?.pointer(pointer);
    let status = VerificationStatus {
        phase: progress.phase,
        conditions: progress.conditions(before, "The archive can be restored.", generation, now),
        moment: result("/moment/tso").and_then(Value::as_u64).map(second_of),
        keys: result("/keys").and_then(Value::as_i64),
        job: Some(job_name(&owner)),
        problem: progress
            .problem
            .as_ref()
            .map(|problem| problem.what.clone()),
        next_step: progress.problem.map(|problem| problem.next_step),
    };
    Plan { create, status }
}

fn command<'a>(verification: &Verification, image: &'a str, archive: &'a Location) -> Command<'a> {
    let spec = &verification.spec;
    let verb = match spec.check {
        Check::Restore => "restore",
        Check::Data => "data",
    };
    let mut args = ["verify", verb, "-s", &archive.url]
        .map(str::to_owned)
        .to_vec();
    if let Some(time) = &spec.time {
        args.extend(["--at".to_owned(), time.clone()]);
    }
    Command {
        image,
        args,
        pd: Vec::new(),
        storage: &archive.access,
        tls_secret: None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::phase::Phase;
    use crate::kinds::{ArchiveSource, VerificationSpec};
    use crate::objects::tests::args_of;

    fn planned(check: Check, time: Option<&str>, job: &JobState) -> Plan<VerificationStatus> {
        let spec = VerificationSpec {
            source: ArchiveSource::default(),
            check,
            time: time.map(str::to_owned),
        };
        let archive = Ok(Location::without_credentials("s3://b/p"));
        let verification = Verification::new("v", spec);
        plan(&verification, "image", &archive, job, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn each_check_is_a_command_of_its_own() {
        let command = |check, time| {
            let job = planned(check, time, &JobState::Absent).create.unwrap();
            args_of(&job)
        };
        assert_eq!(
            command(Check::Restore, Some("latest")),
            "verify restore -s s3://b/p --at latest --json"
        );
        assert_eq!(
            command(Check::Restore, None),
            "verify restore -s s3://b/p --json"
        );
        assert_eq!(command(Check::Data, None), "verify data -s s3://b/p --json");
    }

    #[test]
    fn the_document_of_the_command_becomes_the_status() {
        let document = json!({"moment": {"tso": 470_630_700_887_572_481_u64}, "keys": 641});
        let plan = planned(Check::Restore, None, &JobState::Succeeded(document));
        assert_eq!(plan.create, None);
        assert_eq!(plan.status.moment.as_deref(), Some("2026-11-22T02:14:07Z"));
        assert_eq!(
            (plan.status.phase, plan.status.keys),
            (Phase::Complete, Some(641))
        );
    }
}
