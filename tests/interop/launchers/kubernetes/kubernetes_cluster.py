"""A Kubernetes cluster without nodes: a kube-apiserver with its etcd, and the controllers of kube-controller-manager.

pod_runner.py adds a node that runs pods.
"""

import base64
import json
import os
import pathlib
import subprocess

from harness.ports import free_port
from harness.workplace import ROOT, Failure, Workplace, wait_until
from interop.launchers.kubernetes.kubernetes_client import ApiError, KubernetesClient, Object
from interop.launchers.pd import RealPd
from interop.launchers.programs import program

# Those that watch nodes or speak to a cloud have nothing to do here. Those of endpoints would fail again and again: the API server
# refuses the loopback addresses that the pods have.
CONTROLLERS = (
    "clusterrole-aggregation-controller", "cronjob-controller", "deployment-controller", "disruption-controller",
    "garbage-collector-controller", "job-controller", "namespace-controller", "persistentvolume-binder-controller",
    "persistentvolume-protection-controller", "persistentvolumeclaim-protection-controller", "replicaset-controller",
    "root-ca-certificate-publisher-controller", "serviceaccount-controller", "serviceaccount-token-controller",
    "statefulset-controller", "ttl-after-finished-controller",
)


class ApiServer:
    """A kube-apiserver. PD has an etcd in it, where the objects are kept."""

    TOKEN = "kubernetes-test-token"

    def __init__(self, place: Workplace) -> None:
        self.program, self.kubectl, self.place = program("kube-apiserver"), program("kubectl"), place
        self.port = free_port()
        self.config = place.path("kubeconfig")
        self.accounts_key, self.authority = place.path("accounts.key"), place.path("authority.crt")

    def start(self) -> ApiServer:
        etcd = RealPd(self.place, "kubernetes").start()
        self.place.run("openssl", "genrsa", "-out", self.accounts_key, "2048")
        tokens = self.place.path("tokens.csv")
        tokens.write_text(f"{self.TOKEN},admin,1,system:masters\n")
        self.process = self.place.spawn(
            "kube-apiserver", self.program, f"--etcd-servers=http://{etcd.addr}", f"--cert-dir={self.place.path('certificates')}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={self.port}",
            "--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self.accounts_key}", f"--service-account-signing-key-file={self.accounts_key}",
            f"--token-auth-file={tokens}", "--authorization-mode=RBAC", "--endpoint-reconciler-type=none",
        )
        wait_until("the API server is ready", 120, self.ready)
        self.config.write_text(self.config_for(self.TOKEN))
        wait_until("there is a namespace", 60, lambda: self.api.find("/api/v1/namespaces/default"))
        return self

    def ready(self) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"the API server ended; see {self.place.path('kube-apiserver')}.log")
        try:
            # It makes a certificate and the authority that signed it, which comes last in the file.
            certificates = self.place.path("certificates/apiserver.crt").read_text().split("-----BEGIN")
            self.authority.write_text(f"-----BEGIN{certificates[-1]}")
            self.api = KubernetesClient(self.port, self.authority, self.TOKEN)
            connection = self.api.connect(timeout=5)
            try:
                self.api.send(connection, "GET", "/readyz")
            finally:
                connection.close()
            return True
        except (OSError, ApiError):
            return False

    def config_for(self, token: str) -> str:
        """A kubeconfig for the owner of a token."""
        authority = base64.b64encode(self.authority.read_bytes()).decode()
        return json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {
                "server": f"https://127.0.0.1:{self.port}", "certificate-authority-data": authority,
            }}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        })

    def run(self, command: str, config: pathlib.Path | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a command line, in which kubectl speaks to this server: as administrator, or as whom a kubeconfig names."""
        environment = os.environ | {
            "KUBECONFIG": str(config or self.config), "PATH": f"{pathlib.Path(self.kubectl).parent}:{os.environ['PATH']}",
        }
        return subprocess.run(["bash", "-c", command], cwd=ROOT, env=environment, capture_output=True, text=True)


class KubernetesCluster(ApiServer):
    """An API server with controllers and service accounts."""

    def __init__(self, place: Workplace) -> None:
        super().__init__(place)
        self.controllers = program("kube-controller-manager")

    def start(self) -> KubernetesCluster:
        super().start()
        self.place.spawn(
            "kube-controller-manager", self.controllers, f"--kubeconfig={self.config}", f"--controllers={','.join(CONTROLLERS)}",
            f"--service-account-private-key-file={self.accounts_key}", f"--root-ca-file={self.authority}",
            "--leader-elect=false", "--secure-port=0",
        )
        self.wait_for_namespace("default")
        return self

    def wait_for_namespace(self, namespace: str) -> None:
        """Pods are refused until there is a service account for them, and do not start without the certificate of the authority."""
        path = f"/api/v1/namespaces/{namespace}"
        wait_until(f"{namespace} has a service account", 60, lambda: self.api.find(f"{path}/serviceaccounts/default"))
        wait_until(f"{namespace} has the certificate", 60, lambda: self.api.find(f"{path}/configmaps/kube-root-ca.crt"))

    def account_token(self, namespace: str, account: str, pod: Object | None = None) -> str:
        """A token of a service account, valid for an hour, or for as long as a pod exists."""
        spec: Object = {"expirationSeconds": 3600}
        if pod:
            spec["boundObjectRef"] = {"apiVersion": "v1", "kind": "Pod", "name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]}
        request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec}
        answer = self.api.create(f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token", request)
        return answer["status"]["token"]

    def account_config(self, namespace: str, account: str) -> pathlib.Path:
        """The path of a kubeconfig that has the rights of a service account, and no others."""
        path = self.place.path(f"kubeconfig-{namespace}-{account}")
        path.write_text(self.config_for(self.account_token(namespace, account)))
        return path

    def add_volume(self, name: str, folder: pathlib.Path, storage: str = "1Gi") -> None:
        """A persistent volume for claims without a storage class; its files are in a folder of this machine."""
        folder.mkdir(parents=True, exist_ok=True)
        self.api.create("/api/v1/persistentvolumes", {
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
            "spec": {
                "capacity": {"storage": storage}, "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": str(folder)},
            },
        })
