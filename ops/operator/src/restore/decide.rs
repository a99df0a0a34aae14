//! What has to be done for a Restore, and what its status says: a function of the facts alone.

use jiff::Timestamp;
use serde_json::Value;

use crate::job_progress::{JobProgress, Plan};
use crate::job_state::JobState;
use crate::kinds::{Kind, Restore, RestoreStatus};
use crate::objects::Owner;
use crate::objects::job::Command;
use crate::objects::pod::StorageAccess;
use crate::problem::Problem;
use crate::second_of;

/// What is read and where it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    /// URL of the archive.
    pub url: String,
    /// How a pod gets into it.
    pub storage: StorageAccess,
    /// Addresses of the target's PD.
    pub pd: Vec<String>,
    /// Secret with the target's certificates.
    pub tls_secret: Option<String>,
}

/// Name of its Job.
pub fn job_name(owner: &Owner) -> String {
    owner.name_of("restore")
}

/// Decides.
pub fn plan(
    restore: &Restore,
    image: &str,
    path: &Result<Path, Problem>,
    job: &JobState,
    now: Timestamp,
) -> Plan<RestoreStatus> {
    let owner = Owner::of(restore);
    let progress = JobProgress::of(job, path.as_ref().err());
    let create = match (job, path) {
        (JobState::Absent, Ok(path)) => Some(manifest(restore, &owner, image, path)),
        _ => None,
    };
    let before = restore.conditions();
    let generation = restore.metadata.generation;
    let result = |pointer| progress.result.as_ref()?.pointer(pointer);
    let status = RestoreStatus {
        phase: progress.phase,
        conditions: progress.conditions(before, "The restore is complete.", generation, now),
        restored_to: result("/restored/tso")
            .and_then(Value::as_u64)
            .map(second_of),
        verified: match job {
            JobState::Unverified(..) => Some(false),
            _ => result("/verified").and_then(Value::as_bool),
        },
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

fn manifest(restore: &Restore, owner: &Owner, image: &str, path: &Path) -> Value {
    let spec = &restore.spec;
    let mut args = ["restore", "point", "-s", &path.url, "--at", &spec.time]
        .map(str::to_owned)
        .to_vec();
    if let Some(volume) = &spec.volume {
        args.extend(["--volume".to_owned(), volume.clone()]);
        // A pod that was killed stays registered for some minutes, and the refusal of the next one would fail the Job.
        args.extend(["--wait-for-imports", "1h"].map(str::to_owned));
    }
    if let Some(name) = &spec.new_name {
        args.extend(["--as".to_owned(), name.clone()]);
    }
    let command = Command {
        image,
        args,
        pd: path.pd.clone(),
        storage: &path.storage,
        tls_secret: path.tls_secret.as_deref(),
    };
    command.job(owner, &job_name(owner), None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::job_progress::is_finished;
    use crate::kinds::phase::Phase;
    use crate::kinds::{ArchiveSource, RestoreSpec};
    use crate::objects::tests::args_of;

    fn restore() -> Restore {
        let spec = RestoreSpec {
            source: ArchiveSource::default(),
            time: "2026-11-22T10:00:00Z".to_owned(),
            target: None,
            volume: Some("photos".to_owned()),
            new_name: Some("before".to_owned()),
        };
        Restore::new("r", spec)
    }

    fn path() -> Result<Path, Problem> {
        Ok(Path {
            url: "s3://b/p".to_owned(),
            storage: StorageAccess::default(),
            pd: vec!["new:2379".to_owned()],
            tls_secret: None,
        })
    }

    fn planned(job: &JobState) -> Plan<RestoreStatus> {
        plan(&restore(), "image", &path(), job, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn a_new_restore_gets_a_job_with_its_command() {
        let Plan { create, status } = planned(&JobState::Absent);
        assert_eq!(
            args_of(&create.unwrap()),
            "restore point -s s3://b/p --at 2026-11-22T10:00:00Z --volume photos --wait-for-imports 1h --as before -u new:2379 --json"
        );
        assert_eq!(status.phase, Phase::Pending);
    }

    #[test]
    fn without_a_source_nothing_is_created() {
        let unknown = Err(Problem::new("there is no StorageLocation", "create it"));
        let Plan { create, status } = plan(
            &restore(),
            "image",
            &unknown,
            &JobState::Absent,
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!((create, status.phase), (None, Phase::Pending));
        assert_eq!(status.next_step.as_deref(), Some("create it"));
    }

    #[test]
    fn an_unproven_restore_is_complete_and_unverified_and_is_not_repeated() {
        let doubt = Problem::new("PITR1539: no proof", "accept it");
        let job = JobState::Unverified(json!({"keys": 641}), doubt);
        let Plan { create, status } = planned(&job);
        assert_eq!((create, status.phase), (None, Phase::Complete));
        assert_eq!((status.verified, status.keys), (Some(false), Some(641)));
        assert_eq!(status.problem.as_deref(), Some("PITR1539: no proof"));
        assert!(is_finished(&status.conditions));
    }

    #[test]
    fn the_document_of_the_command_becomes_the_status() {
        let document = json!({"restored": {"tso": 470_630_700_887_572_481_u64}, "verified": true, "keys": 641});
        let Plan { create, status } = planned(&JobState::Succeeded(document));
        assert_eq!(create, None);
        assert_eq!(status.restored_to.as_deref(), Some("2026-11-22T02:14:07Z"));
        assert_eq!((status.verified, status.keys), (Some(true), Some(641)));
        assert!(is_finished(&status.conditions));
    }
}
