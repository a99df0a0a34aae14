//! A pod that runs `tikv-pitr`. It meets the Pod Security Standard "restricted", and has no token for the Kubernetes API.

use serde_json::{Value, json};

use crate::credentials::{CA, CERTIFICATE, KEY, TIDB_OPERATOR_KEYS};

/// Where the certificates of a cluster are in a pod.
const CERTIFICATES: &str = "/etc/tikv-pitr-tls";
/// Where the Secret with a master key is in a pod, and the name of the key in it.
const KEY_DIR: &str = "/etc/tikv-pitr-key";
/// See [`KEY_DIR`].
pub(crate) const KEY_FILE: &str = "master.key";
/// User of the processes.
const USER: u32 = 65532;

/// How a pod gets into a storage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageAccess {
    /// Secret with credentials, as variables.
    pub credentials: Option<String>,
    /// Service account of the pod, to which the cloud gives rights.
    pub service_account: Option<String>,
    /// What encrypts the archive.
    pub master_key: Option<MasterKeySource>,
}

/// Where a master key is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterKeySource {
    /// In a KMS, with this URL.
    Kms(String),
    /// In the Secret with this name.
    Secret(String),
}

impl StorageAccess {
    /// The variables that a Secret of TiDB Operator has under other names, after `prefix`. One that is missing changes nothing.
    pub(super) fn renamed_variables(&self, prefix: &str) -> Vec<Value> {
        let Some(secret) = &self.credentials else {
            return Vec::new();
        };
        let variable = |(name, key): &(&str, &str)| {
            let key = json!({"name": secret, "key": key, "optional": true});
            json!({"name": format!("{prefix}{name}"), "valueFrom": {"secretKeyRef": key}})
        };
        TIDB_OPERATOR_KEYS.iter().map(variable).collect()
    }

    fn variables(&self) -> Vec<Value> {
        let url = self.master_key.iter().map(|key| match key {
            MasterKeySource::Kms(url) => url.clone(),
            MasterKeySource::Secret(_) => format!("local://{KEY_DIR}/{KEY_FILE}"),
        });
        let key = url.map(|url| json!({"name": "TIKV_PITR_MASTER_KEY", "value": url}));
        self.renamed_variables("").into_iter().chain(key).collect()
    }
}

/// The one container of a pod, and what it needs.
#[derive(Clone, Debug)]
pub struct Pod<'a> {
    /// The image, whose entry point is `tikv-pitr`.
    pub image: &'a str,
    /// Members of the container beside those that all have: `args`, `command`, `ports`, probes, `resources`.
    pub container: Value,
    /// Variables of its environment.
    pub env: Vec<Value>,
    /// How it gets into the storage, if it needs one.
    pub storage: Option<&'a StorageAccess>,
    /// Secret with the certificates of the cluster.
    pub tls_secret: Option<&'a str>,
    /// `Always` or `Never`.
    pub restart_policy: &'static str,
}

impl Pod<'_> {
    /// The `spec` of the pod.
    pub fn spec(&self) -> Value {
        // What was read of an archive is kept there until the pod ends.
        let cache = json!({"name": "XDG_CACHE_HOME", "value": "/tmp/cache"});
        let of_storage = self.storage.map(StorageAccess::variables);
        let env: Vec<_> = std::iter::once(cache)
            .chain(of_storage.unwrap_or_default())
            .chain(self.env.iter().cloned())
            .collect();
        let mut container = json!({
            "name": "tikv-pitr",
            "image": self.image,
            "env": env,
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
            },
        });
        let mut mounts = vec![json!({"name": "temp", "mountPath": "/tmp"})];
        let mut volumes = vec![json!({"name": "temp", "emptyDir": {}})];
        if let Some(secret) = self.storage.and_then(|access| access.credentials.as_ref()) {
            container["envFrom"] = json!([{"secretRef": {"name": secret}}]);
        }
        let key_secret = match self.storage.and_then(|access| access.master_key.as_ref()) {
            Some(MasterKeySource::Secret(secret)) => Some(secret.as_str()),
            _ => None,
        };
        for (name, path, secret) in [
            ("tls", CERTIFICATES, self.tls_secret),
            ("master-key", KEY_DIR, key_secret),
        ] {
            if let Some(secret) = secret {
                mounts.push(json!({"name": name, "mountPath": path, "readOnly": true}));
                volumes.push(json!({"name": name, "secret": {"secretName": secret}}));
            }
        }
        container["volumeMounts"] = mounts.into();
        if let (Value::Object(all), Value::Object(own)) = (&mut container, &self.container) {
            all.extend(own.clone());
        }
        let mut spec = json!({
            "restartPolicy": self.restart_policy,
            "automountServiceAccountToken": false,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": USER,
                "runAsGroup": USER,
                "fsGroup": USER,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [container],
            "volumes": volumes,
        });
        if let Some(account) = self
            .storage
            .and_then(|access| access.service_account.as_ref())
        {
            spec["serviceAccountName"] = json!(account);
        }
        spec
    }
}

/// The variable with which Kubernetes replaces `$(POD_IP)` in arguments and in later variables.
pub fn ip_variable() -> Value {
    json!({"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}})
}

/// The paths of the CA, our certificate and its key in a pod with certificates.
pub fn certificate_paths() -> [String; 3] {
    [CA, CERTIFICATE, KEY].map(|file| format!("{CERTIFICATES}/{file}"))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;

    use super::*;
    use crate::objects::tests::assert_known_fields;

    #[test]
    fn secrets_are_mounted_only_where_they_are_needed() {
        let pod = Pod {
            image: "image",
            container: json!({"args": ["version"]}),
            env: Vec::new(),
            storage: None,
            tls_secret: None,
            restart_policy: "Never",
        };
        let plain = pod.spec();
        assert!(plain.pointer("/containers/0/envFrom").is_none());
        assert_eq!(plain["volumes"].as_array().unwrap().len(), 1);
        let access = StorageAccess {
            master_key: None,
            credentials: Some("keys".to_owned()),
            service_account: Some("backup".to_owned()),
        };
        let with_secrets = Pod {
            storage: Some(&access),
            tls_secret: Some("certificates"),
            ..pod
        };
        let spec = with_secrets.spec();
        assert_eq!(
            spec["containers"][0]["envFrom"][0]["secretRef"]["name"],
            "keys"
        );
        assert_eq!(spec["volumes"][1]["secret"]["secretName"], "certificates");
        assert_eq!(spec["serviceAccountName"], "backup");
        assert_eq!(spec["containers"][0]["args"][0], "version");
        assert_known_fields::<PodSpec>(&spec);
    }
}
