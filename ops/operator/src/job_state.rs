//! How a Job of ours stands, and what its command said last.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use pitr_failure::Exit;
use serde_json::Value;

use crate::api::{ApiError, KubernetesApi};
use crate::problem::Problem;

/// Label that Kubernetes gives the pods of a Job.
const JOB_LABEL: &str = "batch.kubernetes.io/job-name";

/// How a Job stands.
#[derive(Clone, Debug, PartialEq)]
pub enum JobState {
    /// There is none.
    Absent,
    /// It is not finished. The problem is that of the last attempt.
    Running(Option<Problem>),
    /// Its command succeeded, and printed this document.
    Succeeded(Value),
    /// Its command did its work, printed this document, and exited with 23. It is not tried again.
    Unverified(Value, Problem),
    /// It is not tried again.
    Failed(Problem),
}

impl JobState {
    /// Reads the state of a Job.
    pub async fn read(api: &KubernetesApi, name: &str) -> Result<Self, ApiError> {
        let Some(job) = api.get::<Job>(name).await? else {
            return Ok(JobState::Absent);
        };
        let pods = api.list::<Pod>(JOB_LABEL, name).await?;
        Ok(JobState::of(&job, &pods))
    }

    fn of(job: &Job, pods: &[Pod]) -> Self {
        let name = job.metadata.name.as_deref().unwrap_or_default();
        let has = |kind: &str| {
            let status = job.status.as_ref();
            let mut conditions = status
                .and_then(|status| status.conditions.as_deref())
                .unwrap_or_default()
                .iter();
            conditions.any(|condition| condition.type_ == kind && condition.status == "True")
        };
        let said = last_document(pods);
        if has("Complete") {
            return JobState::Succeeded(said.unwrap_or_default());
        }
        let problem = said
            .as_ref()
            .and_then(problem_of)
            .or_else(|| not_started(pods));
        if has("Failed") {
            let unknown = || {
                Problem::new(
                    format!("Job {name:?} failed without an error message"),
                    format!("see `kubectl describe job {name}` and the logs of its pods"),
                )
            };
            let problem = problem.unwrap_or_else(unknown);
            return match said {
                Some(document) if document["error"]["exit_code"] == Exit::Unverified as u8 => {
                    JobState::Unverified(document, problem)
                }
                _ => JobState::Failed(problem),
            };
        }
        JobState::Running(problem)
    }
}

/// The last document that a command of these pods left.
fn last_document(pods: &[Pod]) -> Option<Value> {
    let ended = |pod: &Pod| {
        let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
        let ended = containers.first()?.state.as_ref()?.terminated.as_ref()?;
        let document = serde_json::from_str(ended.message.as_deref()?).ok()?;
        Some((ended.finished_at.clone().map(|at| at.0), document))
    };
    let documents = pods.iter().filter_map(ended);
    documents
        .max_by_key(|(at, _)| *at)
        .map(|(_, document)| document)
}

/// The failure that a document describes; `None` for any other document.
fn problem_of(document: &Value) -> Option<Problem> {
    let error = document.get("error")?;
    let text = |name: &str| error.get(name).and_then(Value::as_str).unwrap_or_default();
    let place = match text("place") {
        "" => String::new(),
        place => format!(" ({place})"),
    };
    Some(Problem::new(
        format!("{}: {}{place}", text("code"), text("message")),
        text("hint"),
    ))
}

/// Why a container does not start, such as an image that cannot be pulled.
fn not_started(pods: &[Pod]) -> Option<Problem> {
    let waits = |pod: &Pod| {
        let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
        let waiting = containers.first()?.state.as_ref()?.waiting.as_ref()?;
        let reason = waiting
            .reason
            .as_deref()
            .filter(|reason| *reason != "ContainerCreating")?;
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let message = waiting.message.as_deref().unwrap_or("no reason was given");
        Some(Problem::new(
            format!("pod {name:?} cannot start: {reason}: {message}"),
            format!("see `kubectl describe pod {name}`"),
        ))
    };
    pods.iter().find_map(waits)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn job(condition: &str) -> Job {
        let conditions = match condition {
            "" => json!([]),
            kind => {
                json!([{"type": "FailureTarget", "status": "True"}, {"type": kind, "status": "True"}])
            }
        };
        from_value(json!({"metadata": {"name": "j"}, "status": {"conditions": conditions}}))
            .unwrap()
    }

    fn pod(state: Value) -> Pod {
        let container = json!({"name": "tikv-pitr", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        from_value(json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [container]}}))
            .unwrap()
    }

    fn ended(at: &str, document: &Value) -> Pod {
        pod(
            json!({"terminated": {"exitCode": 0, "finishedAt": at, "message": document.to_string()}}),
        )
    }

    fn failure(message: &str) -> Value {
        json!({"error": {"code": "PITR1001", "message": message, "place": "pd:1", "hint": "start PD"}})
    }

    #[test]
    fn exit_code_23_keeps_the_result_of_the_command() {
        let mut document = failure("no proof");
        document["keys"] = json!(7);
        let state = |document: &Value| {
            JobState::of(&job("Failed"), &[ended("2026-01-01T00:00:09Z", document)])
        };
        assert!(matches!(state(&document), JobState::Failed(_)));
        document["error"]["exit_code"] = json!(23);
        assert!(matches!(state(&document), JobState::Unverified(result, _) if result["keys"] == 7));
    }

    #[test]
    fn the_newest_document_counts_whatever_the_order_of_the_pods() {
        let pods = [
            ended("2026-01-01T00:00:09Z", &json!({"keys": 7})),
            ended("2026-01-01T00:00:01Z", &failure("old")),
        ];
        assert_eq!(
            JobState::of(&job("Complete"), &pods),
            JobState::Succeeded(json!({"keys": 7}))
        );
    }

    #[test]
    fn a_job_between_two_attempts_tells_why_the_last_one_failed() {
        let pods = [ended("2026-01-01T00:00:01Z", &failure("PD is away"))];
        let expected = Problem::new("PITR1001: PD is away (pd:1)", "start PD");
        assert_eq!(
            JobState::of(&job(""), &pods),
            JobState::Running(Some(expected.clone()))
        );
        assert_eq!(
            JobState::of(&job("Failed"), &pods),
            JobState::Failed(expected)
        );
    }

    #[test]
    fn a_job_without_a_word_is_explained_all_the_same() {
        let waiting = |reason: &str| {
            [pod(
                json!({"waiting": {"reason": reason, "message": "not found"}}),
            )]
        };
        let JobState::Running(Some(problem)) = JobState::of(&job(""), &waiting("ErrImagePull"))
        else {
            panic!("no problem");
        };
        assert!(
            problem.what.contains("ErrImagePull: not found"),
            "{problem:?}"
        );
        assert_eq!(
            JobState::of(&job(""), &waiting("ContainerCreating")),
            JobState::Running(None)
        );
        let JobState::Failed(problem) = JobState::of(&job("Failed"), &[]) else {
            panic!("not failed");
        };
        assert!(problem.next_step.contains("describe job j"), "{problem:?}");
    }
}
