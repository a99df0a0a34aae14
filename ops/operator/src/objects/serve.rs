//! The processes that run `tikv-pitr serve`: one for the cluster where TiKV writes the log, else one for each store.
//!
//! The configuration is a variable of the container and no ConfigMap. So a change of it replaces the pods, which a change of a ConfigMap does
//! not, and Kubernetes writes the address of the pod into it.

use pitr_notation::time::Schedule;
use serde_json::{Value, json};

use super::pod::{Pod, StorageAccess, certificate_paths};
use super::{OWNER_LABEL, Owner};
use crate::kinds::ProtectedClusterSpec;

/// Port of the admin pages.
pub const STATUS_PORT: u16 = 20190;
/// Port of the log backup service where it has a name.
const LOG_BACKUP_PORT: u16 = 20191;
/// Any of the processes may coordinate and run the jobs. `docs/sizing.md` has the memory that this needs in a large cluster.
const MEMORY: &str = "1Gi";

/// What a process works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It coordinates the logs that the TiKVs write.
    Coordinate,
    /// It writes the log of the store with this id.
    Store(u64),
    /// It is one of so many that only share the background jobs.
    Help(u32),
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
    /// What the user has asked for.
    pub spec: &'a ProtectedClusterSpec,
    /// When snapshots are taken.
    pub snapshot_schedule: Option<&'a Schedule>,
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
        let spec = self.spec;
        let schedule = self.snapshot_schedule.map(Schedule::to_string);
        for (key, value) in [
            ("snapshot-interval", spec.snapshot_interval()),
            ("snapshot-rate-limit", spec.snapshot_rate_limit.as_deref()),
            ("snapshot-schedule", schedule.as_deref()),
            ("br-backups", spec.br_backups.as_deref()),
            // The spelling that the images of all releases accept.
            (
                "snapshot-from-archive-after",
                spec.base_make_after.as_deref(),
            ),
            (
                "verify-restore-interval",
                spec.verification_interval.as_deref(),
            ),
        ] {
            let value = value.filter(|_| !matches!(work, Work::Help(_)));
            lines.extend(value.map(|value| format!("{key} = {}", text(value))));
        }
        match work {
            Work::Coordinate => lines.push("source = \"builtin\"".to_owned()),
            Work::Help(_) => lines.push("coordinator = false\njob-cpu-limit = \"100%\"".to_owned()),
            Work::Store(id) => lines.push(format!("store-id = {id}")),
        }
        if let (Some(host), Some(_)) = (host(work), &self.spec.cluster.tls_secret) {
            let host = format!("{host}.{}", names_domain(owner, self.namespace));
            lines.extend([
                format!("advertise-status-addr = \"{host}:{STATUS_PORT}\""),
                format!("log-backup-addr = \"$(POD_IP):{LOG_BACKUP_PORT}\""),
                format!("advertise-log-backup-addr = \"{host}:{LOG_BACKUP_PORT}\""),
            ]);
        }
        if let (Work::Store(_), Some(interval)) = (work, &spec.flush_interval) {
            lines.push(format!(
                "\n[log-backup]\nmax-flush-interval = {}",
                text(interval)
            ));
        }
        if spec.sort_log {
            lines.push("\n[log-sorting]\nenable = true".to_owned());
        }
        if spec.cluster.tls_secret.is_some() {
            let [ca, certificate, key] = certificate_paths();
            lines.push(format!(
                "\n[security]\nca-path = \"{ca}\"\ncert-path = \"{certificate}\"\nkey-path = \"{key}\""
            ));
            if !spec.cert_allowed_cn.is_empty() {
                lines.push(format!("cert-allowed-cn = {}", json!(spec.cert_allowed_cn)));
            }
        }
        lines.join("\n") + "\n"
    }

    /// A Deployment of one such process.
    pub fn deployment(&self, owner: &Owner, name: &str, work: Work) -> Value {
        let tls_secret = self.spec.cluster.tls_secret.as_deref();
        let probe = |path: &str| match tls_secret {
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
            Work::Help(_) => "1",
        };
        let run = "printf %s \"$TIKV_PITR_CONFIG\" >/tmp/tikv-pitr.toml && exec tikv-pitr serve --config /tmp/tikv-pitr.toml";
        let pod = Pod {
            image: self.image,
            container: json!({
                "command": ["sh", "-c", run],
                "ports": [{"name": "pitr-status", "containerPort": STATUS_PORT}],
                "readinessProbe": ready,
                "livenessProbe": alive,
                "resources": {"requests": {"cpu": cpu, "memory": MEMORY}, "limits": {"memory": MEMORY}},
            }),
            env: vec![
                crate::objects::pod::ip_variable(),
                json!({"name": "TIKV_PITR_CONFIG", "value": self.config(owner, work)}),
            ],
            storage: Some(self.storage),
            tls_secret,
            restart_policy: "Always",
        };

        let mut deployment = owner.deployment(name, &pod);
        if let Work::Help(pods) = work {
            deployment["spec"]["replicas"] = json!(pods);
        }
        let template = &mut deployment["spec"]["template"];
        // Time for the last flush.
        template["spec"]["terminationGracePeriodSeconds"] = json!(120);
        if let (Some(host), Some(_)) = (host(work), tls_secret) {
            template["spec"]["hostname"] = json!(host);
            template["spec"]["subdomain"] = json!(names_service(owner));
            template["metadata"]["labels"][OWNER_LABEL] = json!(owner.uid);
        }
        deployment
    }
}

/// The name of a process that others call.
fn host(work: Work) -> Option<String> {
    match work {
        Work::Coordinate | Work::Help(_) => None,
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

    fn spec(tls_secret: Option<&str>) -> ProtectedClusterSpec {
        let spec = json!({"cluster": {"tlsSecret": tls_secret}, "storage": "backups", "flushInterval": "1m"});
        serde_json::from_value(spec).unwrap()
    }

    fn serve<'a>(spec: &'a ProtectedClusterSpec, pd: &'a [String]) -> Serve<'a> {
        Serve {
            image: "image",
            pd,
            storage: &ACCESS,
            spec,
            snapshot_schedule: None,
            namespace: "ns",
        }
    }

    #[test]
    fn every_process_admits_only_the_allowed_names() {
        let pd = ["pd:2379".to_owned()];
        let spec = ProtectedClusterSpec {
            cert_allowed_cn: vec!["TiDB".to_owned(), "a \"b\"".to_owned()],
            ..spec(Some("certificates"))
        };
        for work in [Work::Coordinate, Work::Store(4), Work::Help(0)] {
            let config = serve(&spec, &pd).config(&owner(), work);
            let (_, security) = config.split_once("[security]").unwrap();
            assert!(
                security.contains(r#"cert-allowed-cn = ["TiDB","a \"b\""]"#),
                "{config}"
            );
        }
    }

    #[test]
    fn the_configuration_says_who_writes_the_log() {
        let pd = ["pd:2379".to_owned()];
        let spec = spec(None);
        let serve = serve(&spec, &pd);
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
        let spec = ProtectedClusterSpec {
            snapshot_schedule: Some("0 3 * * *".to_owned()),
            base_make_after: Some("50%".to_owned()),
            br_backups: Some("s3://b/full".to_owned()),
            sort_log: true,
            ..spec(None)
        };
        let serve = Serve {
            snapshot_schedule: Some(&schedule),
            ..serve(&spec, &[])
        };
        let config = serve.config(&owner(), Work::Coordinate);
        assert!(config.contains("\nsnapshot-schedule = \"0 3 * * * Europe/Berlin\"\n"));
        assert!(!config.contains("snapshot-interval"), "{config}");
        assert!(config.contains("\nbr-backups = \"s3://b/full\"\n"));
        assert!(
            config.contains("\nsnapshot-from-archive-after = \"50%\"\n"),
            "{config}"
        );
        assert!(
            config.contains("\n[log-sorting]\nenable = true\n"),
            "{config}"
        );
    }

    #[test]
    fn with_certificates_each_store_has_a_name() {
        let spec = spec(Some("certificates"));
        let encrypted = serve(&spec, &[]);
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
    fn every_process_has_the_memory_of_a_coordinator() {
        let spec = spec(None);
        for work in [Work::Coordinate, Work::Store(4)] {
            let deployment = serve(&spec, &[]).deployment(&owner(), "main-log", work);
            let resources = &deployment["spec"]["template"]["spec"]["containers"][0]["resources"];
            assert_eq!(resources["requests"]["memory"], "1Gi");
            assert_eq!(resources["limits"]["memory"], "1Gi");
        }
    }

    #[test]
    fn with_certificates_the_probes_need_none() {
        let pd = ["pd:2379".to_owned()];
        let plain = serve(&spec(None), &pd).deployment(&owner(), "main-log", Work::Coordinate);
        assert_known_fields::<Deployment>(&plain);
        assert!(plain.to_string().contains("httpGet"));
        let with_tls = spec(Some("certificates"));
        let encrypted = serve(&with_tls, &pd).deployment(&owner(), "main-log", Work::Coordinate);
        assert_known_fields::<Deployment>(&encrypted);
        assert!(!encrypted.to_string().contains("httpGet"));
        assert!(encrypted.to_string().contains("[security]"));
    }
}
