//! A Job that runs one command to its end.
//!
//! Kubernetes repeats it: a pod that ended with an exit code after which another try makes sense is followed by another one, later each
//! time. All our commands continue what an earlier run began. After any other exit code the Job fails at once, so that nobody waits for
//! an hour to read that a password is wrong.

use pitr_failure::Exit;
use serde_json::{Value, json};

use super::Owner;
use super::pod::{Pod, StorageAccess, certificate_paths};

/// Exit codes after which the same command would end the same way.
const PERMANENT: [Exit; 10] = [
    Exit::Usage,
    Exit::Config,
    Exit::NotFound,
    Exit::Conflict,
    Exit::Auth,
    Exit::Damage,
    Exit::Lag,
    Exit::Gap,
    Exit::Unverified,
    Exit::Internal,
];
/// Attempts after the first one. Kubernetes waits for up to six minutes between two, so this is about an hour.
const RETRIES: u32 = 15;
/// Where a container leaves its last words.
const TERMINATION_MESSAGE: &str = "/dev/termination-log";

/// A command of `tikv-pitr`, and what its pod needs.
#[derive(Clone, Debug)]
pub struct Command<'a> {
    /// The image.
    pub image: &'a str,
    /// Verb and flags, without `--json` and certificates.
    pub args: Vec<String>,
    /// Addresses of the cluster that it works on; none for a command that needs the storage alone.
    pub pd: Vec<String>,
    /// How it gets into the storage.
    pub storage: &'a StorageAccess,
    /// Secret with the certificates of the cluster.
    pub tls_secret: Option<&'a str>,
}

impl Command<'_> {
    /// Its arguments, with the addresses and certificates of the cluster.
    pub fn all_args(&self) -> Vec<String> {
        let mut args = self.args.clone();
        if !self.pd.is_empty() {
            args.extend(["-u".to_owned(), self.pd.join(",")]);
            if self.tls_secret.is_some() {
                let flags = ["--ca", "--cert", "--key"];
                for (flag, path) in flags.into_iter().zip(certificate_paths()) {
                    args.extend([flag.to_owned(), path]);
                }
            }
        }
        args
    }

    /// The `spec` of a Job. `keep_for`: seconds for which it stays when it has ended; `None` as long as its owner.
    pub fn job_spec(&self, keep_for: Option<u32>) -> Value {
        let mut args = vec!["--result-file".to_owned(), TERMINATION_MESSAGE.to_owned()];
        args.extend(self.all_args());
        args.push("--json".to_owned());
        let pod = Pod {
            image: self.image,
            container: json!({
                "args": args,
                "resources": {"requests": {"cpu": "500m", "memory": "768Mi"}, "limits": {"memory": "1536Mi"}},
            }),
            env: Vec::new(),
            storage: Some(self.storage),
            tls_secret: self.tls_secret.filter(|_| !self.pd.is_empty()),
            restart_policy: "Never",
        };

        // The API server wants them in order.
        let mut permanent = PERMANENT.map(|exit| exit as u8);
        permanent.sort_unstable();
        let mut spec = json!({
            "backoffLimit": RETRIES,
            "podFailurePolicy": {"rules": [{
                "action": "FailJob",
                "onExitCodes": {"containerName": "tikv-pitr", "operator": "In", "values": permanent},
            }]},
            "template": {"spec": pod.spec()},
        });
        if let Some(seconds) = keep_for {
            spec["ttlSecondsAfterFinished"] = json!(seconds);
        }
        spec
    }

    /// A Job that runs it once.
    pub fn job(&self, owner: &Owner, name: &str, keep_for: Option<u32>) -> Value {
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": owner.metadata(name),
            "spec": self.job_spec(keep_for),
        })
    }

    /// A CronJob that runs it at these times, in UTC.
    pub fn cron_job(&self, owner: &Owner, name: &str, schedule: &str) -> Value {
        json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": owner.metadata(name),
            "spec": {
                "schedule": schedule,
                "timeZone": "Etc/UTC",
                "concurrencyPolicy": "Forbid",
                "successfulJobsHistoryLimit": 1,
                "failedJobsHistoryLimit": 1,
                "jobTemplate": {"spec": self.job_spec(None)},
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::batch::v1::{CronJob, Job};

    use super::*;
    use crate::objects::tests::{args_of, assert_known_fields, owner};

    const ACCESS: StorageAccess = StorageAccess {
        master_key: None,
        credentials: None,
        service_account: None,
    };

    fn command() -> Command<'static> {
        Command {
            image: "image",
            args: vec!["log".to_owned(), "start".to_owned()],
            pd: vec!["a:1".to_owned(), "b:2".to_owned()],
            storage: &ACCESS,
            tls_secret: Some("certificates"),
        }
    }

    #[test]
    fn a_job_runs_the_command_with_the_certificates_of_the_cluster() {
        let job = command().job(&owner(), "main-log", Some(600));
        assert_eq!(
            args_of(&job),
            "log start -u a:1,b:2 --ca /etc/tikv-pitr-tls/ca.crt \
             --cert /etc/tikv-pitr-tls/tls.crt --key /etc/tikv-pitr-tls/tls.key --json"
        );
        assert_known_fields::<Job>(&job);
        assert_known_fields::<CronJob>(&command().cron_job(&owner(), "main-log", "7 3 * * *"));
    }

    #[test]
    fn a_command_without_a_cluster_sees_no_certificates() {
        let command = Command {
            pd: Vec::new(),
            ..command()
        };
        let job = command.job(&owner(), "x", None);
        assert!(!job.to_string().contains("certificates"), "{job}");
        assert!(job["spec"].get("ttlSecondsAfterFinished").is_none());
    }

    #[test]
    fn an_interrupted_command_is_repeated_and_a_refused_one_is_not() {
        let job = command().job(&owner(), "x", None);
        let codes = job
            .pointer("/spec/podFailurePolicy/rules/0/onExitCodes/values")
            .unwrap();
        let ends = |exit: Exit| codes.as_array().unwrap().contains(&json!(exit as u8));
        assert!(ends(Exit::Auth) && ends(Exit::Damage) && ends(Exit::Conflict));
        assert!(!ends(Exit::TryAgain) && !ends(Exit::Partial) && !ends(Exit::Interrupted));
    }
}
