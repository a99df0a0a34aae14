//! What a PastView consists of: a process with a Service, and for a JuiceFS volume a PersistentVolume and its claim.

use serde_json::{Value, json};

use crate::kinds::PastView;
use crate::objects::pod::{Pod, StorageAccess};
use crate::objects::{Owner, with_digest};

/// Port of a PD.
const PD_PORT: u16 = 2379;
/// The label of the pods that may connect. Its value is the name of the view's Service.
const CLIENT_LABEL: &str = "tikv-pitr.io/view-client";
/// Written when clients can connect.
const READY_FILE: &str = "/tmp/view.json";

/// What the manifests are made of.
#[derive(Clone, Debug)]
pub struct Objects<'a> {
    /// The view.
    pub view: &'a PastView,
    /// Its namespace.
    pub namespace: &'a str,
    /// Image of its pod.
    pub image: &'a str,
    /// URL of the archive.
    pub url: &'a str,
    /// How a pod gets into it.
    pub storage: &'a StorageAccess,
    /// The moment that it shows.
    pub moment: &'a str,
}

/// Name of the Deployment and the Secret.
pub fn name(owner: &Owner) -> String {
    owner.name_of("view")
}

/// Where clients connect.
pub fn pd_address(owner: &Owner, namespace: &str) -> String {
    format!("{}.{namespace}:{PD_PORT}", owner.service_name("view"))
}

/// Name of the PersistentVolume. It has no namespace, so its name has that of the view; names with a dot are not ambiguous then.
pub fn volume_name(owner: &Owner, namespace: &str) -> String {
    format!("tikv-pitr.{namespace}.{}", owner.name)
}

impl Objects<'_> {
    /// All of them in the namespace. The Deployment comes last: where it is, all others are.
    pub fn namespaced(&self) -> Vec<Value> {
        let owner = Owner::of(self.view);
        let mut all = vec![self.network_policy(&owner), self.service(&owner)];
        if let Some(volume) = &self.view.spec.volume {
            all.extend([self.secret(&owner, volume), self.claim(&owner)]);
        }
        all.push(self.deployment(&owner));
        all.into_iter().map(with_digest).collect()
    }

    /// The PersistentVolume, if there is a volume.
    pub fn persistent_volume(&self) -> Option<Value> {
        self.view.spec.volume.as_ref()?;
        let owner = Owner::of(self.view);
        let name = volume_name(&owner, self.namespace);
        Some(json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name, "labels": {"app.kubernetes.io/managed-by": "tikv-pitr-operator"}},
            "spec": {
                "capacity": {"storage": "1Gi"},
                "accessModes": ["ReadOnlyMany"],
                // Deleting the claim must never delete anything of the volume, which the living one uses too.
                "persistentVolumeReclaimPolicy": "Retain",
                "storageClassName": "",
                "mountOptions": ["read-only", "no-bgjob"],
                "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": self.namespace, "name": owner.name},
                "csi": {
                    "driver": "csi.juicefs.com",
                    "volumeHandle": name,
                    "fsType": "juicefs",
                    "readOnly": true,
                    "nodePublishSecretRef": {"namespace": self.namespace, "name": self::name(&owner)},
                },
            },
        }))
    }

    fn deployment(&self, owner: &Owner) -> Value {
        let pod = Pod {
            image: self.image,
            container: json!({
                "args": [
                    "--result-file", READY_FILE, "view", "-s", self.url, "--at", self.moment, "--listen", format!("$(POD_IP):{PD_PORT}"),
                    "--advertise-addr", pd_address(owner, self.namespace), "--insecure", "--json",
                ],
                "ports": [{"name": "pd", "containerPort": PD_PORT}],
                // The port is open before the archive is read.
                "readinessProbe": {"exec": {"command": ["test", "-s", READY_FILE]}, "periodSeconds": 1},
                "resources": {"requests": {"cpu": "500m", "memory": "768Mi"}, "limits": {"memory": "1536Mi"}},
            }),
            env: vec![crate::objects::pod::ip_variable()],
            storage: Some(self.storage),
            tls_secret: None,
            restart_policy: "Always",
        };
        owner.deployment(&name(owner), &pod)
    }

    /// The view has no authentication, so only labeled pods of its namespace may connect, and the CSI driver that mounts its volume.
    fn network_policy(&self, owner: &Owner) -> Value {
        let mut clients = vec![
            json!({"podSelector": {"matchLabels": {CLIENT_LABEL: owner.service_name("view")}}}),
        ];
        if self.view.spec.volume.is_some() {
            clients.push(json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchExpressions": [
                    {"key": "app.kubernetes.io/name", "operator": "In", "values": ["juicefs-csi-driver", "juicefs-mount"]},
                ]},
            }));
        }
        json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": owner.metadata(&name(owner)),
            "spec": {
                "podSelector": {"matchLabels": {"tikv-pitr.io/process": name(owner)}},
                "policyTypes": ["Ingress"],
                "ingress": [{"from": clients, "ports": [{"port": PD_PORT, "protocol": "TCP"}]}],
            },
        })
    }

    fn service(&self, owner: &Owner) -> Value {
        let name = name(owner);
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": owner.metadata(&owner.service_name("view")),
            "spec": {
                "selector": {"tikv-pitr.io/process": name},
                "ports": [{"name": "pd", "port": PD_PORT, "protocol": "TCP", "targetPort": PD_PORT}],
            },
        })
    }

    /// Without `storage` and `bucket`, so that the driver does not change the settings of the volume when it mounts it.
    fn secret(&self, owner: &Owner, volume: &str) -> Value {
        let url = format!("tikv://{}/{volume}", pd_address(owner, self.namespace));
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": owner.metadata(&name(owner)),
            "type": "Opaque",
            "stringData": {"name": volume, "metaurl": url},
        })
    }

    fn claim(&self, owner: &Owner) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": owner.metadata(&owner.name),
            "spec": {
                "accessModes": ["ReadOnlyMany"],
                "storageClassName": "",
                "volumeName": volume_name(owner, self.namespace),
                "resources": {"requests": {"storage": "1Gi"}},
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Secret, Service};

    use super::*;
    use crate::kinds::{ArchiveSource, PastViewSpec};
    use crate::objects::tests::assert_known_fields;

    fn view(volume: Option<&str>) -> PastView {
        let spec = PastViewSpec {
            source: ArchiveSource::default(),
            time: "latest".to_owned(),
            volume: volume.map(str::to_owned),
        };
        PastView::new("before", spec)
    }

    const ACCESS: StorageAccess = StorageAccess {
        master_key: None,
        credentials: None,
        service_account: None,
    };

    fn objects(view: &PastView) -> Objects<'_> {
        Objects {
            view,
            namespace: "ns",
            image: "image",
            url: "s3://b/p",
            storage: &ACCESS,
            moment: "2026-11-22T10:00:00Z",
        }
    }

    #[test]
    fn a_view_of_a_volume_has_a_claim_that_its_driver_only_reads() {
        let view = view(Some("photos"));
        let objects = objects(&view);
        let [policy, service, secret, claim, deployment] = &objects.namespaced()[..] else {
            panic!("not five objects");
        };
        assert_known_fields::<k8s_openapi::api::networking::v1::NetworkPolicy>(policy);
        assert_eq!(
            policy["spec"]["podSelector"]["matchLabels"],
            service["spec"]["selector"]
        );
        assert_known_fields::<Service>(service);
        assert_known_fields::<Deployment>(deployment);
        assert_known_fields::<Secret>(secret);
        assert_known_fields::<PersistentVolumeClaim>(claim);
        let volume = objects.persistent_volume().unwrap();
        assert_known_fields::<PersistentVolume>(&volume);
        assert_eq!(
            secret["stringData"]["metaurl"],
            "tikv://before-view.ns:2379/photos"
        );
        assert_eq!(secret["stringData"].as_object().unwrap().len(), 2);
        assert_eq!(claim["spec"]["volumeName"], volume["metadata"]["name"]);
        assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    }

    #[test]
    fn a_view_of_a_cluster_has_no_volume() {
        let view = view(None);
        let all = objects(&view).namespaced();
        assert_eq!(all.len(), 3);
        let clients = json!([{"podSelector": {"matchLabels": {CLIENT_LABEL: "before-view"}}}]);
        assert_eq!(all[0]["spec"]["ingress"][0]["from"], clients);
        assert_eq!(objects(&view).persistent_volume(), None);
    }

    #[test]
    fn a_view_that_is_named_after_a_date_has_a_valid_service() {
        let mut view = view(None);
        view.metadata.name = Some("2026-11-22".to_owned());
        let service = &objects(&view).namespaced()[1];
        assert_eq!(service["metadata"]["name"], "x2026-11-22-view");
        assert_eq!(
            pd_address(&Owner::of(&view), "ns"),
            "x2026-11-22-view.ns:2379"
        );
    }
}
