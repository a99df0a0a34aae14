//! The process that maintains the second copy of an archive. It needs neither the cluster nor the master key.

use serde_json::{Value, json};

use super::Owner;
use super::pod::{Pod, StorageAccess, ip_variable};
use super::serve::STATUS_PORT;
use crate::kinds::protected_cluster::SecondCopy;

/// Begins the variables with the credentials of the copy.
const PREFIX: &str = "TIKV_PITR_COPY_";

/// A Deployment of `archive copy --follow`. Each storage is its URL, and how it is reached.
pub fn deployment(
    owner: &Owner,
    image: &str,
    spec: &SecondCopy,
    source: (&str, &StorageAccess),
    copy: (&str, &StorageAccess),
) -> Value {
    let status_addr = format!("$(POD_IP):{STATUS_PORT}");
    let mut args = vec![
        "archive",
        "copy",
        "-s",
        source.0,
        "--to",
        copy.0,
        "--follow",
        "--status-addr",
        &status_addr,
    ];
    for (flag, value) in [
        ("--retention", &spec.retention),
        ("--ratelimit", &spec.rate_limit),
    ] {
        args.extend(value.iter().flat_map(|value| [flag, value]));
    }
    let (source, copy) = (source.1, copy.1);
    let secrets = [("", &source.credentials), (PREFIX, &copy.credentials)];
    let env_from: Vec<_> = secrets
        .iter()
        .filter_map(|(prefix, name)| {
            Some(json!({"prefix": prefix, "secretRef": {"name": name.as_ref()?}}))
        })
        .collect();
    let access = StorageAccess {
        service_account: copy
            .service_account
            .clone()
            .or(source.service_account.clone()),
        master_key: None,
        ..source.clone()
    };
    let pod = Pod {
        image,
        container: json!({
            "args": args,
            "envFrom": env_from,
            "ports": [{"name": "pitr-status", "containerPort": STATUS_PORT}],
            "readinessProbe": {"httpGet": {"path": "/healthz", "port": STATUS_PORT}},
            "resources": {"requests": {"cpu": "100m", "memory": "768Mi"}, "limits": {"memory": "768Mi"}},
        }),
        env: [copy.renamed_variables(PREFIX), vec![ip_variable()]].concat(),
        storage: Some(&access),
        tls_secret: None,
        restart_policy: "Always",
    };
    owner.deployment(&owner.name_of("copy"), &pod)
}
