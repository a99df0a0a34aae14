//! The processes that run `tikv-pitr serve`: one for the cluster where TiKV writes the log, else one for each store.
//!
//! The configuration is a variable of the container and no ConfigMap. So a change of it replaces the pods, which a change of a ConfigMap does
//! not, and Kubernetes writes the address of the pod into it.

use pitr_foundation::time::Schedule;
use serde_json::{Value, json};

use super::pod::{Pod, StorageAccess, certificate_paths};
use super::{OWNER_LABEL, Owner};

/// Port of the admin pages.
pub const STATUS_PORT: u16 = 20190;
/// Port of the log backup service where it has a name.
const LOG_BACKUP_PORT: u16 = 20191;

/// What a process works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It coordinates the logs that the TiKVs write.
    Coordinate,
    /// It writes the log of the store with this id.
    Store(u64),
}

/// Settings of the processes of one cluster.
#[derive(Clone, Debug)]
pub struct Serve<'a> {
    /// The image.
    pub image: &'a str,
    /// Addresses of PD.
    pub pd: &'a [String],
    /// How they get into the storage.
    pub storage: &'a StorageAccess,
    /// Secret with the certificates of the cluster.
    pub tls_secret: Option<&'a str>,
    /// Age at which a snapshot is followed by another one.
    pub snapshot_interval: Option<&'a str>,
    /// When snapshots are taken.
    pub snapshot_schedule: Option<&'a Schedule>,
    /// Share of a snapshot that the log may have before the next one is made out of the archive.
    pub base_make_after: Option<&'a str>,
    /// The location of the full backups of BR.
    pub br_backups: Option<&'a str>,
    /// Whether the log is sorted in the background.
    pub sort_log: bool,
    /// Time between two verifications.
    pub verification_interval: Option<&'a str>,
    /// Longest time between two flushes.
    pub flush_interval: Option<&'a str>,
    /// Namespace of the pods.
    pub namespace: &'a str,
}

/// Name of the Service that gives a name to each process of a store.
fn names_service(owner: &Owner) -> String {
    owner.name_of("sidecars")
}

/// The domain of these names. With TLS, the certificate of a cluster has to be valid for everything below it.
pub fn names_domain(owner: &Owner, namespace: &str) -> String {
    format!("{}.{namespace}.svc", names_service(owner))
}

impl Serve<'_> {
    /// The configuration, in which Kubernetes replaces `$(POD_IP)`.
    fn config(&self, owner: &Owner, work: Work) -> String {
        let text = |value: &str| Value::from(value).to_string();
        let pd: Vec<_> = self.pd.iter().map(|address| text(address)).collect();
        let mut lines = vec![
            format!("pd-endpoints = [{}]", pd.join(", ")),
            format!("status-addr = \"$(POD_IP):{STATUS_PORT}\""),
        ];
        if let Some(interval) = self.snapshot_interval {
            lines.push(format!("snapshot-interval = {}", text(interval)));
        }
        if let Some(schedule) = self.snapshot_schedule {
            lines.push(format!(
                "snapshot-schedule = {}",
                text(&schedule.to_string())
            ));
        }
        if let Some(url) = self.br_backups {
            lines.push(format!("br-backups = {}", text(url)));
        }
        if let Some(share) = self.base_make_after {
            lines.push(format!("base-make-after = {}", text(share)));
        }
        if let Some(interval) = self.verification_interval {
            lines.push(format!("verify-restore-interval = {}", text(interval)));
        }
        match work {
            Work::Coordinate => lines.push("source = \"builtin\"".to_owned()),
            Work::Store(id) => lines.push(format!("store-id = {id}")),
        }
        if let (Some(host), Some(_)) = (host(work), self.tls_secret) {
            let host = format!("{host}.{}", names_domain(owner, self.namespace));
            lines.extend([
                format!("advertise-status-addr = \"{host}:{STATUS_PORT}\""),
                format!("log-backup-addr = \"$(POD_IP):{LOG_BACKUP_PORT}\""),
                format!("advertise-log-backup-addr = \"{host}:{LOG_BACKUP_PORT}\""),
            ]);
        }
        if let (Work::Store(_), Some(interval)) = (work, self.flush_interval) {
            lines.push(format!(
                "\n[log-backup]\nmax-flush-interval = {}",
                text(interval)
            ));
        }
        if self.sort_log {
            lines.push("\n[log-sorting]\nenable = true".to_owned());
        }
        if self.tls_secret.is_some() {
            let [ca, certificate, key] = certificate_paths();
            lines.push(format!(
                "\n[security]\nca-path = \"{ca}\"\ncert-path = \"{certificate}\"\nkey-path = \"{key}\""
            ));
        }
        lines.join("\n") + "\n"
    }

    /// A Deployment of one such process.
    pub fn deployment(&self, owner: &Owner, name: &str, work: Work) -> Value {
        let probe = |path: &str| match self.tls_secret {
            // The kubelet has no certificate to show.
            Some(_) => json!({"tcpSocket": {"port": STATUS_PORT}}),
            None => json!({"httpGet": {"path": path, "port": STATUS_PORT}}),
        };
        let (mut ready, mut alive) = (probe("/readyz"), probe("/config"));
        ready["periodSeconds"] = json!(10);
        ready["timeoutSeconds"] = json!(5);
        // Any answer will do: a restart helps a process that hangs, and neither a storage nor a PD that is away.
        alive["periodSeconds"] = json!(30);
        alive["timeoutSeconds"] = json!(10);
        alive["failureThreshold"] = json!(5);
        let cpu = match work {
            Work::Coordinate => "100m",
            Work::Store(_) => "500m",
        };
        let run = "printf %s \"$TIKV_PITR_CONFIG\" >/tmp/tikv-pitr.toml && exec tikv-pitr serve --config /tmp/tikv-pitr.toml";
        let pod = Pod {
            image: self.image,
            container: json!({
                "command": ["sh", "-c", run],
                "ports": [{"name": "pitr-status", "containerPort": STATUS_PORT}],
                "readinessProbe": ready,
                "livenessProbe": alive,
                "resources": {"requests": {"cpu": cpu, "memory": "768Mi"}, "limits": {"memory": "768Mi"}},
            }),
            env: vec![
                crate::objects::pod::ip_variable(),
                json!({"name": "TIKV_PITR_CONFIG", "value": self.config(owner, work)}),
            ],
            storage: Some(self.storage),
            tls_secret: self.tls_secret,
            restart_policy: "Always",
        };
        let mut spec = pod.spec();
        // Time for the last flush.
        spec["terminationGracePeriodSeconds"] = json!(120);
        let mut labels = json!({"tikv-pitr.io/process": name});
        let selector = json!({"matchLabels": labels});
        if let (Some(host), Some(_)) = (host(work), self.tls_secret) {
            spec["hostname"] = json!(host);
            spec["subdomain"] = json!(names_service(owner));
            labels[OWNER_LABEL] = json!(owner.uid);
        }
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": owner.metadata(name),
            "spec": {
                "replicas": 1,
                // A store has one sidecar at a time: the next one would wait for the end of this one for ever.
                "strategy": {"type": "Recreate"},
                "selector": selector,
                "template": {"metadata": {"labels": labels}, "spec": spec},
            },
        })
    }
}

/// The name of a process that others call.
fn host(work: Work) -> Option<String> {
    match work {
        Work::Coordinate => None,
        Work::Store(id) => Some(format!("store-{id}")),
    }
}

/// Gives names to the processes of the stores. Certificates are for names, and the addresses of pods change.
pub fn service_for_names(owner: &Owner) -> Value {
    let port =
        |name, port| json!({"name": name, "port": port, "protocol": "TCP", "targetPort": port});
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": owner.metadata(&names_service(owner)),
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": {(OWNER_LABEL): owner.uid},
            "ports": [port("status", STATUS_PORT), port("log-backup", LOG_BACKUP_PORT)],
        },
    })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::Service;

    use super::*;
    use crate::objects::tests::{assert_known_fields, owner};

    const ACCESS: StorageAccess = StorageAccess {
        master_key: None,
        credentials: None,
        service_account: None,
    };

    fn serve(pd: &[String]) -> Serve<'_> {
        Serve {
            image: "image",
            pd,
            storage: &ACCESS,
            tls_secret: None,
            snapshot_interval: Some("1d"),
            snapshot_schedule: None,
            base_make_after: None,
            br_backups: None,
            sort_log: false,
            verification_interval: None,
            flush_interval: Some("1m"),
            namespace: "ns",
        }
    }

    #[test]
    fn the_configuration_says_who_writes_the_log() {
        let pd = ["pd:2379".to_owned()];
        let serve = serve(&pd);
        assert_eq!(
            serve.config(&owner(), Work::Coordinate),
            "pd-endpoints = [\"pd:2379\"]\nstatus-addr = \"$(POD_IP):20190\"\nsnapshot-interval = \"1d\"\nsource = \"builtin\"\n"
        );
        assert_eq!(
            serve.config(&owner(), Work::Store(4)),
            "pd-endpoints = [\"pd:2379\"]\nstatus-addr = \"$(POD_IP):20190\"\nsnapshot-interval = \"1d\"\nstore-id = 4\n\n\
             [log-backup]\nmax-flush-interval = \"1m\"\n"
        );
    }

    #[test]
    fn a_schedule_takes_the_place_of_the_interval() {
        let schedule = "0 3 * * * Europe/Berlin".parse().unwrap();
        let serve = Serve {
            snapshot_interval: None,
            snapshot_schedule: Some(&schedule),
            base_make_after: Some("50%"),
            br_backups: Some("s3://b/full"),
            sort_log: true,
            ..serve(&[])
        };
        let config = serve.config(&owner(), Work::Coordinate);
        assert!(config.contains("\nsnapshot-schedule = \"0 3 * * * Europe/Berlin\"\n"));
        assert!(!config.contains("snapshot-interval"), "{config}");
        assert!(config.contains("\nbr-backups = \"s3://b/full\"\n"));
        assert!(config.contains("\nbase-make-after = \"50%\"\n"), "{config}");
        assert!(
            config.contains("\n[log-sorting]\nenable = true\n"),
            "{config}"
        );
    }

    #[test]
    fn with_certificates_each_store_has_a_name() {
        let encrypted = Serve {
            tls_secret: Some("certificates"),
            ..serve(&[])
        };
        let config = encrypted.config(&owner(), Work::Store(4));
        let host = "store-4.main-sidecars.ns.svc";
        assert!(config.contains(&format!("\nadvertise-log-backup-addr = \"{host}:20191\"\n")));
        let deployment = encrypted.deployment(&owner(), "main-store-4", Work::Store(4));
        assert_known_fields::<Deployment>(&deployment);
        let service = service_for_names(&owner());
        assert_known_fields::<Service>(&service);
        let template = &deployment["spec"]["template"];
        assert_eq!(template["spec"]["subdomain"], service["metadata"]["name"]);
        let labels = &template["metadata"]["labels"];
        assert_eq!(
            labels[OWNER_LABEL],
            service["spec"]["selector"][OWNER_LABEL]
        );
    }

    #[test]
    fn with_certificates_the_probes_need_none() {
        let pd = ["pd:2379".to_owned()];
        let plain = serve(&pd).deployment(&owner(), "main-log", Work::Coordinate);
        assert_known_fields::<Deployment>(&plain);
        assert!(plain.to_string().contains("httpGet"));
        let encrypted = Serve {
            tls_secret: Some("certificates"),
            ..serve(&pd)
        };
        let encrypted = encrypted.deployment(&owner(), "main-log", Work::Coordinate);
        assert_known_fields::<Deployment>(&encrypted);
        assert!(!encrypted.to_string().contains("httpGet"));
        assert!(encrypted.to_string().contains("[security]"));
    }
}
