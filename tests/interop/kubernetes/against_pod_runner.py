"""The cluster in which the operator is tested does what a real one does: its controllers act, and its pods run."""

import sys

from harness.workplace import wait_until
from interop.kubernetes.cluster_test import ClusterTest
from interop.launchers.kubernetes.kubernetes_client import ApiError, Object

RESTRICTED = {
    "allowPrivilegeEscalation": False, "runAsNonRoot": True, "runAsUser": 65532, "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
SERVE = "import http.server, os; http.server.HTTPServer((os.environ['POD_IP'], 8080), http.server.SimpleHTTPRequestHandler).serve_forever()"
ASK = "import urllib.request; print(urllib.request.urlopen('http://web:8080/').status)"
# A status for each kind of object that the pod asks for.
ASK_THE_API = """
import os, ssl, urllib.error, urllib.request
folder = '/var/run/secrets/kubernetes.io/serviceaccount/'
namespace, token = open(folder + 'namespace').read(), open(folder + 'token').read()
context = ssl.create_default_context(cafile=folder + 'ca.crt')
server = os.environ['KUBERNETES_SERVICE_HOST'] + ':' + os.environ['KUBERNETES_SERVICE_PORT']
for kind in 'configmaps', 'secrets':
    request = urllib.request.Request(f'https://{server}/api/v1/namespaces/{namespace}/{kind}', headers={'Authorization': 'Bearer ' + token})
    try:
        print(kind, urllib.request.urlopen(request, context=context).status)
    except urllib.error.HTTPError as error:
        print(kind, error.code)
"""


def container(*command: str, **more: object) -> Object:
    return {"name": "main", "image": "tools", "command": list(command)} | more


def pod(name: str, container: Object, **more: object) -> Object:
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container], "restartPolicy": "Never"} | more}


def job(name: str, *command: str) -> Object:
    template = {"spec": {"restartPolicy": "Never", "containers": [container(*command)]}}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {"backoffLimit": 0, "template": template}}


def web() -> list[Object]:
    """A deployment of two servers, which use the same port, and their service."""
    labels = {"app": "web"}
    server = container(
        sys.executable, "-c", SERVE, env=[{"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        ports=[{"name": "http", "containerPort": 8080}], readinessProbe={"httpGet": {"path": "/", "port": "http"}},
    )
    template = {"metadata": {"labels": labels}, "spec": {"containers": [server], "terminationGracePeriodSeconds": 1}}
    return [
        {
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": template},
        },
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": labels, "ports": [{"port": 8080}]}},
    ]


class PodsOfACluster(ClusterTest):
    def phase(self, name: str) -> str:
        return self.cluster.api.get(self.path("pods", name))["status"]["phase"]

    def wait_for_end(self, name: str) -> str:
        """The phase in which a pod ended."""
        return wait_until(f"{name} ends", 60, lambda: self.phase(name) in ("Succeeded", "Failed") and self.phase(name))

    def wait_for_web(self) -> set[str]:
        """The names of the pods, when all are ready."""

        def ready() -> set[str] | None:
            status = self.cluster.api.get(self.path("apps/v1/deployments", "web"))["status"]
            pods = {item["metadata"]["name"] for item in self.items("pods", "app=web") if "deletionTimestamp" not in item["metadata"]}
            return pods if status.get("readyReplicas") == 2 and len(pods) == 2 else None

        return wait_until("the deployment is ready", 60, ready)

    def test_a_deployment_becomes_ready_and_a_lost_pod_is_replaced(self) -> None:
        self.apply(*web())
        lost, kept = sorted(self.wait_for_web())
        self.apply(job("ask", sys.executable, "-c", ASK))
        wait_until("a pod reaches the service", 60, lambda: self.job_status("ask").get("succeeded"))
        self.cluster.api.delete(self.path("pods", lost))
        wait_until("the pod is gone", 60, lambda: self.get("pods", lost) is None)
        self.assertIn(kept, self.wait_for_web())

    def test_a_container_that_crashes_is_restarted_in_its_pod(self) -> None:
        self.apply(*web())
        name = min(self.wait_for_web())
        self.runner.kill(self.namespace, name)
        end = self.wait_for_restart(name)["lastState"]["terminated"]
        self.assertEqual((end["exitCode"], end["reason"]), (137, "Error"))

    def test_a_node_that_lost_its_power_runs_its_pods_again(self) -> None:
        self.apply(*web(), pod("once", container("sleep", "1000")))
        names = self.wait_for_web()
        wait_until("the pod runs", 60, lambda: self.phase("once") == "Running")
        self.runner.stop()
        self.runner.start()
        for name in names:
            self.wait_for_restart(name)
        self.assertEqual(self.wait_for_end("once"), "Failed")

    def wait_for_restart(self, name: str) -> Object:
        """The status of a pod's container when it is ready for the second time."""

        def restarted() -> Object | None:
            status = self.cluster.api.get(self.path("pods", name))["status"]["containerStatuses"][0]
            return status if status["restartCount"] == 1 and status["ready"] else None

        return wait_until(f"{name} is ready again", 60, restarted)

    def job_status(self, name: str) -> Object:
        return self.cluster.api.get(self.path("batch/v1/jobs", name))["status"]

    def test_a_job_ends_with_the_exit_code_and_the_message_of_its_pod(self) -> None:
        self.apply(job("good", "true"), job("bad", "sh", "-c", "echo -n 'no space left' >/dev/termination-log; exit 3"))
        wait_until("the job succeeds", 60, lambda: self.job_status("good").get("succeeded"))
        wait_until("the job fails", 60, lambda: any(c["type"] == "Failed" for c in self.job_status("bad").get("conditions", [])))
        end = self.items("pods", "job-name=bad")[0]["status"]["containerStatuses"][0]["state"]["terminated"]
        self.assertEqual((end["exitCode"], end["message"]), (3, "no space left"))

    def test_what_an_object_owns_goes_with_it(self) -> None:
        empty = {"apiVersion": "v1", "kind": "ConfigMap"}
        owner = self.cluster.api.create(self.path("configmaps"), empty | {"metadata": {"name": "owner"}})
        reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]}
        self.cluster.api.create(self.path("configmaps"), empty | {"metadata": {"name": "owned", "ownerReferences": [reference]}})
        self.cluster.api.delete(self.path("configmaps", "owner"))
        wait_until("the owned object is gone", 60, lambda: self.get("configmaps", "owned") is None)

    def test_a_namespace_that_enforces_the_restricted_standard_refuses_other_pods(self) -> None:
        label = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        self.cluster.api.patch(f"/api/v1/namespaces/{self.namespace}", label)
        with self.assertRaises(ApiError) as refused:
            self.cluster.api.create(self.path("pods"), pod("free", container("true")))
        self.assertEqual(refused.exception.status, 403)
        self.assertIn('violates PodSecurity "restricted', refused.exception.message)
        self.apply(pod("restricted", container("sh", "-c", "id -u; grep CapBnd /proc/self/status", securityContext=RESTRICTED)))
        self.assertEqual(self.wait_for_end("restricted"), "Succeeded")
        self.assertEqual(self.runner.output(self.namespace, "restricted").split(), ["65532", "CapBnd:", "0000000000000000"])

    def test_a_pod_reads_its_settings_and_writes_to_its_volumes(self) -> None:
        folder = self.place.path("volume")
        self.cluster.add_volume(self.namespace, folder)
        self.addCleanup(self.cluster.api.delete, f"/api/v1/persistentvolumes/{self.namespace}")
        settings = {"apiVersion": "v1", "metadata": {"name": "settings"}}
        claim = {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": self.namespace, "resources": {"requests": {"storage": "1Gi"}}}
        script = "cat /etc/settings/color; echo $NAME $GREETING; echo kept >/data/file; sleep 0 >/scratch/file"
        self.apply(
            settings | {"kind": "ConfigMap", "data": {"color": "green\n"}},
            settings | {"kind": "Secret", "stringData": {"NAME": "Ada"}},
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
            pod(
                "reader",
                container(
                    "sh", "-c", script, envFrom=[{"secretRef": {"name": "settings"}}], env=[{"name": "GREETING", "value": "greets $(NAME)"}],
                    securityContext=RESTRICTED | {"readOnlyRootFilesystem": True},
                    volumeMounts=[{"name": name, "mountPath": path} for name, path in
                                  (("settings", "/etc/settings"), ("data", "/data"), ("scratch", "/scratch"))],
                ),
                securityContext={"fsGroup": 65532},
                volumes=[
                    {"name": "settings", "configMap": {"name": "settings"}}, {"name": "scratch", "emptyDir": {}},
                    {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
                ],
            ),
        )
        self.assertEqual(self.wait_for_end("reader"), "Succeeded")
        self.assertEqual(self.runner.output(self.namespace, "reader"), "green\nAda greets Ada\n")
        self.assertEqual((folder / "file").read_text(), "kept\n")

    def test_a_changed_config_map_reaches_a_running_pod(self) -> None:
        settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}
        reader = container(
            "sh", "-c", "cat /etc/settings/color; until grep blue /etc/settings/color; do sleep 0.1; done",
            volumeMounts=[{"name": "settings", "mountPath": "/etc/settings"}],
        )
        volumes = [{"name": "settings", "configMap": {"name": "settings"}}]
        self.apply(settings | {"data": {"color": "green\n"}}, pod("reader", reader, volumes=volumes))
        wait_until("it has read the first", 60, lambda: "green" in self.runner.output(self.namespace, "reader"))
        self.cluster.api.patch(self.path("configmaps", "settings"), {"data": {"color": "blue\n"}})
        self.assertEqual(self.wait_for_end("reader"), "Succeeded")

    def test_a_pod_has_the_rights_of_its_service_account(self) -> None:
        role = "kubectl create role reader --verb=get,list --resource=configmaps"
        binding = f"kubectl create rolebinding reader --role=reader --serviceaccount={self.namespace}:default"
        for command in (role, binding):
            done = self.cluster.run(f"{command} --namespace {self.namespace}")
            self.assertEqual(done.returncode, 0, done.stderr)
        self.apply(pod("asker", container(sys.executable, "-c", ASK_THE_API)))
        self.assertEqual(self.wait_for_end("asker"), "Succeeded")
        self.assertEqual(self.runner.output(self.namespace, "asker"), "configmaps 200\nsecrets 403\n")
        config = self.cluster.account_config(self.namespace, "default")
        codes = [self.cluster.run(f"kubectl get {kind} --namespace {self.namespace}", config).returncode for kind in ("configmaps", "secrets")]
        self.assertEqual(codes, [0, 1])

    def test_a_deleted_pod_is_asked_to_end(self) -> None:
        script = "trap 'echo asked; exit 0' TERM; echo begun; while :; do sleep 0.1; done"
        self.apply(pod("patient", container("sh", "-c", script), terminationGracePeriodSeconds=60))
        wait_until("it has begun", 60, lambda: "begun" in self.runner.output(self.namespace, "patient"))
        self.cluster.api.delete(self.path("pods", "patient"))
        wait_until("the pod is gone", 30, lambda: self.get("pods", "patient") is None)
        self.assertEqual(self.runner.output(self.namespace, "patient"), "begun\nasked\n")
