//! Manifests of the operator itself: definitions, permissions and its Deployment, for one namespace. [`crate::chart`] makes a Helm chart of the
//! same functions.
//!
//! It works in the namespace in which it runs, with a Role and no ClusterRole. So it reads no Secrets of others.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use crate::crds;
use crate::kinds::GROUP;
use crate::objects::pod::{Pod, ip_variable};

/// Name of everything that belongs to the operator.
const NAME: &str = "tikv-pitr-operator";
/// Port of its metrics.
const STATUS_PORT: u16 = 8080;

/// What an installation can choose.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Namespace in which the operator works.
    pub namespace: String,
    /// Image of the operator and of the pods that it creates.
    pub image: String,
    /// Operators. One works, the others wait until it ends.
    pub replicas: Value,
    /// Annotations of its service account, by which clouds know it.
    pub account_annotations: Value,
    /// Resources of its container.
    pub resources: Value,
    /// On which nodes it runs.
    pub node_selector: Value,
    /// What it tolerates of these nodes.
    pub tolerations: Value,
}

impl Settings {
    /// The usual settings.
    pub fn new(namespace: &str, image: &str) -> Self {
        Settings {
            namespace: namespace.to_owned(),
            image: image.to_owned(),
            replicas: json!(1),
            account_annotations: json!({}),
            resources: json!({"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"memory": "512Mi"}}),
            node_selector: json!({}),
            tolerations: json!([]),
        }
    }

    /// The operator and its permissions, without the definitions.
    pub fn operator(&self) -> Vec<Value> {
        let metadata = self.metadata(NAME);
        let mut account_metadata = metadata.clone();
        account_metadata["annotations"] = self.account_annotations.clone();
        let [role, binding] = self.role("Role", &metadata, rules());
        vec![
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account_metadata}),
            role,
            binding,
            json!({
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": metadata,
                "spec": self.deployment(),
            }),
        ]
    }

    /// What lets the operator make PersistentVolumes of the past. They belong to no namespace, so this takes a ClusterRole.
    pub fn volume_permissions(&self) -> Vec<Value> {
        let rules = json!([
            {"apiGroups": [""], "resources": ["secrets"], "verbs": ["create", "patch"]},
            {"apiGroups": [""], "resources": ["persistentvolumeclaims"], "verbs": ["create", "patch", "delete"]},
        ]);
        let in_namespace = self.role("Role", &self.metadata(&format!("{NAME}-volumes")), rules);

        // One for each namespace with an operator.
        let metadata = json!({
            "name": format!("{NAME}.{}", self.namespace),
            "labels": {"app.kubernetes.io/name": NAME},
        });
        let rules = json!([
            {"apiGroups": [""], "resources": ["persistentvolumes"], "verbs": ["get", "create", "patch", "delete"]},
        ]);
        [in_namespace, self.role("ClusterRole", &metadata, rules)].concat()
    }

    fn metadata(&self, name: &str) -> Value {
        json!({
            "name": name,
            "namespace": self.namespace,
            "labels": {"app.kubernetes.io/name": NAME},
        })
    }

    /// A Role or a ClusterRole of the operator, and its binding.
    fn role(&self, kind: &str, metadata: &Value, rules: Value) -> [Value; 2] {
        [
            json!({
                "apiVersion": "rbac.authorization.k8s.io/v1",
                "kind": kind,
                "metadata": metadata,
                "rules": rules,
            }),
            json!({
                "apiVersion": "rbac.authorization.k8s.io/v1",
                "kind": format!("{kind}Binding"),
                "metadata": metadata,
                "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": metadata["name"]},
                "subjects": [{"kind": "ServiceAccount", "name": NAME, "namespace": self.namespace}],
            }),
        ]
    }

    fn deployment(&self) -> Value {
        let image = &self.image;
        let status_addr = format!("$(POD_IP):{STATUS_PORT}");
        let pod = Pod {
            image,
            container: json!({
                "args": ["operator", "run", "--image", image, "--status-addr", status_addr],
                "ports": [{"name": "metrics", "containerPort": STATUS_PORT}],
                "resources": self.resources,
            }),
            env: vec![ip_variable()],
            storage: None,
            tls_secret: None,
            restart_policy: "Always",
        };
        let mut spec = pod.spec();
        spec["serviceAccountName"] = json!(NAME);
        spec["automountServiceAccountToken"] = json!(true);
        spec["nodeSelector"] = self.node_selector.clone();
        spec["tolerations"] = self.tolerations.clone();
        let labels = json!({"app.kubernetes.io/name": NAME});
        json!({
            "replicas": self.replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": spec},
        })
    }
}

/// The definitions of the custom resources.
pub fn definitions() -> Vec<Value> {
    crds::all().iter().map(definition).collect()
}

/// Everything that an installation needs, as one list: `kubectl apply` takes it. `volumes`: with [`Settings::volume_permissions`].
pub fn manifests(settings: &Settings, volumes: bool) -> Value {
    let mut items = definitions();
    items.extend(settings.operator());
    if volumes {
        items.extend(settings.volume_permissions());
    }
    list(items)
}

/// One document that `kubectl apply` takes.
pub fn list(items: Vec<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

/// A definition is made of texts, numbers and maps with texts as keys, which always have a JSON form.
fn definition(crd: &CustomResourceDefinition) -> Value {
    serde_json::to_value(crd).unwrap_or_default()
}

/// What the operator may do in its namespace.
fn rules() -> Value {
    let kinds = crds::all().into_iter().map(|crd| crd.spec.names.plural);
    let kinds: Vec<_> = kinds.collect();
    let statuses: Vec<_> = kinds.iter().map(|kind| format!("{kind}/status")).collect();
    json!([
        {"apiGroups": [GROUP], "resources": kinds, "verbs": ["get", "list", "watch"]},
        {"apiGroups": [GROUP], "resources": statuses, "verbs": ["patch"]},
        // Their finalizers.
        {"apiGroups": [GROUP], "resources": ["protectedclusters", "pastviews"], "verbs": ["patch"]},
        // Those of archives that it finds.
        {"apiGroups": [GROUP], "resources": ["storagelocations"], "verbs": ["create", "patch"]},
        {"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]},
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["list"]},
        {"apiGroups": ["events.k8s.io"], "resources": ["events"], "verbs": ["create", "patch"]},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get", "create", "patch"]},
        {"apiGroups": [""], "resources": ["services"], "verbs": ["create", "patch"]},
        {"apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["create", "patch"]},
        {"apiGroups": ["apps"], "resources": ["deployments"], "verbs": ["get", "list", "watch", "create", "patch", "delete"]},
        {"apiGroups": ["batch"], "resources": ["jobs"], "verbs": ["get", "list", "watch", "create", "patch", "delete"]},
        {"apiGroups": ["batch"], "resources": ["cronjobs"], "verbs": ["list", "create", "patch", "delete"]},
    ])
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::ServiceAccount;
    use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};

    use super::*;
    use crate::objects::tests::assert_known_fields;

    #[test]
    fn the_manifests_have_only_fields_that_kubernetes_knows() {
        let manifests = manifests(&Settings::new("backup", "image"), true);
        let of_kind = |kind: &str| {
            let mut items = manifests["items"].as_array().unwrap().iter();
            items.find(|item| item["kind"] == kind).unwrap()
        };
        assert_known_fields::<ServiceAccount>(of_kind("ServiceAccount"));
        assert_known_fields::<Role>(of_kind("Role"));
        assert_known_fields::<RoleBinding>(of_kind("RoleBinding"));
        assert_known_fields::<Deployment>(of_kind("Deployment"));
        assert_known_fields::<ClusterRole>(of_kind("ClusterRole"));
        assert_known_fields::<ClusterRoleBinding>(of_kind("ClusterRoleBinding"));
        assert_eq!(definitions().len(), crds::all().len());
    }
}
