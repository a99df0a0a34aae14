"""Runs the pods of a test cluster as local processes, in place of a scheduler, a kubelet and a cluster DNS.

    place = Workplace(folder)                                   # tests/harness/workplace.py
    cluster = KubernetesCluster(place).start()                  # tests/interop/launchers/kubernetes/kubernetes_cluster.py
    runner = PodRunner(cluster).start()                         # registers the node "test-node"
    cluster.run("kubectl apply -f manifest.yaml")               # as administrator; a CompletedProcess
    wait_until("it is ready", 60, lambda: …)
    runner.stop()                                               # before place.stop_all()

`ClusterTest` in tests/interop/kubernetes/cluster_test.py does that for tests: `self.cluster` and `self.runner` are shared by all, `self.namespace` and the
Workplace `self.place` are new for each. What the pods of that namespace printed is shown when the test fails.

For tests, besides the API of Kubernetes:

| Call | Does |
|---|---|
| `runner.kill(namespace, pod, container=None)` | SIGKILL, as if the process had crashed (exit code 137); the restart policy decides what follows |
| `runner.restart(namespace, pod, container=None)` | SIGTERM; returns when the container runs again. Only for containers whose policy is to restart |
| `runner.output(namespace, pod, container=None)` | what it printed, restarts included: empty before it started, and kept after its deletion |
| `runner.report(namespace)` | the state and the last output of each pod, for people |
| `runner.stop()`, then `runner.start()` | a node that lost its power and comes back; volumes and output are kept |

`cluster.config` is the path of the administrator's kubeconfig, `cluster.account_config(namespace, account)` that of a service account.
`cluster.api` speaks to the API server from Python (tests/interop/launchers/kubernetes/kubernetes_client.py).

**Images.** The name of an image, without registry and tag, selects an `Image`: a folder of programs that comes first in PATH, an entry
point and a default command. `tikv-pitr` is what was built (TARGET), with the entry point of scripts/release/image; `tools` has the
programs of this machine only, like `sh` and `sleep`. Pass `images={…}` for more. An unknown image stays in `ErrImagePull`.

**Files.** Each container has its own mount and process namespaces, in which volumes lie where `mountPath` says, so neither arguments nor
variables are changed. It sees this machine's files, but what it writes outside of its volumes is gone with it. To share files with the
test, for instance an archive at `file:///archive`, mount a `hostPath`, or a claim of a volume that `cluster.add_volume(name, folder)` made.
Its process has the id 1: one without a handler for SIGTERM ignores it, as in every container, and is killed after the grace period.

**Network.** All pods share this machine's loopback interface. Each has an address of its own, 127.x.y.z, in `status.podIP`. Two pods can
use the same port if they listen on this address; on 0.0.0.0 the second one fails. A server of the test at 127.0.0.1 is reached as such.
The API server refuses endpoints with loopback addresses, so there are no EndpointSlices, and cluster IPs lead nowhere. Instead
/etc/hosts of each pod names services as the cluster DNS does, with the addresses of their ready pods: `NAME`, `NAME.NAMESPACE`,
`NAME.NAMESPACE.svc`, `NAME.NAMESPACE.svc.cluster.local`, and the same after `POD.` for pods with a `subdomain`. The port is that of the pod:
`targetPort` is not translated.

**Faster than a kubelet.** A container that crashes again and again is restarted after 1, 2, 4, … seconds, not 10, 20, 40. Readiness and
startup probes run twice a second until the first success. Changed config maps and secrets reach their files within two seconds.

**As slow as a real cluster.** What an object of a new custom resource owns is deleted after it with a delay of up to 40 seconds: the garbage
collector looks for new kinds every 30 seconds.

**Not provided:** resource limits, gRPC probes, lifecycle hooks, `hostPort`, ephemeral containers, `kubectl exec`, `logs` and `port-forward`. A
pod that needs a volume or a probe of a kind that is missing here does not start, and says so in its status.
"""

import ipaddress
import itertools
import pathlib
import random
import threading

from harness.workplace import TARGET, Failure, wait_until
from interop.launchers.kubernetes.kubernetes_client import STRATEGIC_MERGE, ApiError, Follower, Object
from interop.launchers.kubernetes.kubernetes_cluster import KubernetesCluster
from interop.launchers.kubernetes.pod_container import Container, Image, now
from interop.launchers.kubernetes.pod_names import hosts_file
from interop.launchers.kubernetes.running_pod import RunningPod

NODE = "test-node"
IMAGES = {
    "tikv-pitr": Image(TARGET, ("tikv-pitr",), ("serve", "--config", "/etc/tikv-pitr/tikv-pitr.toml"), "tikv-pitr"),
    "tools": Image(),
}


class PodRunner:
    """A node that takes every pod of its cluster."""

    def __init__(self, cluster: KubernetesCluster, images: dict[str, Image] | None = None) -> None:
        self.cluster, self.images = cluster, IMAGES | (images or {})
        self.folder = cluster.place.path("pods")
        self.pods: dict[str, RunningPod] = {}
        # Runs at the same time must not share addresses.
        self.addresses = itertools.count(random.randrange(1 << 24))

    def start(self) -> PodRunner:
        self.register()
        self.changed, self.stopped = threading.Event(), threading.Event()
        self.known_pods = Follower(self.cluster.api, "/api/v1/pods", self.changed.set)
        self.services = Follower(self.cluster.api, "/api/v1/services", self.changed.set)
        self.thread = threading.Thread(target=self.run, name="pod runner", daemon=True)
        for follower in (self.known_pods, self.services):
            follower.start()
        for follower in (self.known_pods, self.services):
            wait_until(f"the runner {follower.name}", 30, follower.listed.is_set)
        self.thread.start()
        return self

    def stop(self) -> None:
        """Kills all pods and tells the API server nothing, like a node that lost its power."""
        self.stopped.set()
        self.changed.set()
        self.known_pods.stop()
        self.services.stop()
        self.thread.join(timeout=30)
        for pod in self.pods.values():
            pod.node_stops.set()
        for pod in self.pods.values():
            pod.join(timeout=30)

    def register(self) -> None:
        api = self.cluster.api
        if not api.find(f"/api/v1/nodes/{NODE}"):
            api.create("/api/v1/nodes", {"apiVersion": "v1", "kind": "Node", "metadata": {
                "name": NODE, "labels": {"kubernetes.io/hostname": NODE, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"},
            }})
        # Each new node gets a taint that only a controller of nodes takes away.
        api.patch(f"/api/v1/nodes/{NODE}", {"spec": {"taints": None}})
        room = {"cpu": "64", "memory": "256Gi", "pods": "250", "ephemeral-storage": "1Ti"}
        api.patch(f"/api/v1/nodes/{NODE}/status", {"status": {
            "capacity": room, "allocatable": room, "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "conditions": [{
                "type": "Ready", "status": "True", "reason": "KubeletReady", "message": "the runner of pods is there",
                "lastHeartbeatTime": now(), "lastTransitionTime": now(),
            }],
        }}, STRATEGIC_MERGE)

    def run(self) -> None:
        while not self.stopped.is_set():
            # Claims are not followed: pods that wait for one are looked at again after a moment.
            self.changed.wait(0.5)
            self.changed.clear()
            known = self.known_pods.objects
            for pod in known.values():
                try:
                    self.take(pod)
                except (ApiError, ConnectionError):
                    # Another change came first, or the API server is away. The next round has a newer pod.
                    pass
            uids = {pod["metadata"]["uid"] for pod in known.values()}
            for uid, running in self.pods.items():
                if uid not in uids:
                    running.gone.set()
                elif running.is_alive():
                    self.write_names(running)

    def take(self, pod: Object) -> None:
        """Assigns a new pod to the node; starts one that is assigned; passes on what became of one that runs."""
        uid, node = pod["metadata"]["uid"], pod["spec"].get("nodeName")
        running = self.pods.get(uid)
        if running and not running.node_stops.is_set():
            running.pod = pod
        elif not node:
            self.assign(pod)
        elif node == NODE and pod["status"].get("phase") not in ("Succeeded", "Failed"):
            name = f"{pod['metadata']['namespace']}_{pod['metadata']['name']}_{uid}"
            address = pod["status"].get("podIP") or self.new_address()
            running = RunningPod(self.cluster, pod, self.images, self.folder / name, address)
            self.write_names(running)
            self.pods[uid] = running
            running.start()

    def new_address(self) -> str:
        # From 127.1.0.0 on: this machine's own services may use those before.
        return str(ipaddress.IPv4Address("127.1.0.0") + next(self.addresses) % (253 << 16))

    def assign(self, pod: Object) -> None:
        if "deletionTimestamp" in pod["metadata"] or pod["spec"].get("schedulingGates"):
            return
        path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"
        obstacle = self.obstacle(pod)
        if not obstacle:
            self.cluster.api.create(f"{path}/binding", {
                "apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod["metadata"]["name"], "uid": pod["metadata"]["uid"]},
                "target": {"apiVersion": "v1", "kind": "Node", "name": NODE},
            })
        elif not any(known.get("message") == obstacle for known in pod["status"].get("conditions", [])):
            condition = {
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": obstacle, "lastTransitionTime": now(),
            }
            self.cluster.api.patch(f"{path}/status", {"status": {"conditions": [condition]}}, STRATEGIC_MERGE)

    def obstacle(self, pod: Object) -> str | None:
        """Why no node can take a pod."""
        labels = self.cluster.api.get(f"/api/v1/nodes/{NODE}")["metadata"]["labels"]
        if not pod["spec"].get("nodeSelector", {}).items() <= labels.items():
            return "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector."
        for volume in pod["spec"].get("volumes", []):
            if "persistentVolumeClaim" in volume:
                name = volume["persistentVolumeClaim"]["claimName"]
                claim = self.cluster.api.find(f"/api/v1/namespaces/{pod['metadata']['namespace']}/persistentvolumeclaims/{name}")
                if not claim:
                    return f'0/1 nodes are available: persistentvolumeclaim "{name}" not found.'
                if claim["status"].get("phase") != "Bound":
                    return "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims."
        return None

    def write_names(self, running: RunningPod) -> None:
        text = hosts_file(running.pod, running.address, self.services.objects.values(), self.known_pods.objects.values())
        path = running.names / "hosts"
        if not path.exists() or path.read_text() != text:
            new = running.names / "new"
            new.write_text(text)
            new.replace(path)

    # For tests.

    def find(self, namespace: str, pod: str) -> RunningPod | None:
        """The newest pod of that name."""
        found = [p for p in list(self.pods.values()) if (p.namespace, p.pod["metadata"]["name"]) == (namespace, pod)]
        return found[-1] if found else None

    def running(self, namespace: str, pod: str) -> RunningPod:
        found = self.find(namespace, pod)
        if not found:
            raise Failure(f"the runner has no pod {namespace}/{pod}")
        return found

    def chosen(self, namespace: str, pod: str, container: str | None) -> list[Container]:
        return [c for c in self.running(namespace, pod).containers if container in (None, c.name)]

    def kill(self, namespace: str, pod: str, container: str | None = None) -> None:
        for chosen in self.chosen(namespace, pod, container):
            chosen.kill()

    def restart(self, namespace: str, pod: str, container: str | None = None) -> None:
        running = self.running(namespace, pod)
        if running.spec["restartPolicy"] != "Always":
            raise Failure(f"{pod} would not start again: its restart policy is {running.spec['restartPolicy']}")
        for chosen in self.chosen(namespace, pod, container):
            restarts = chosen.restarts
            chosen.stop(running.spec["terminationGracePeriodSeconds"])
            wait_until(f"{chosen.name} of {pod} runs again", 60, lambda c=chosen, r=restarts: c.restarts > r and "running" in c.state)

    def discard(self, namespace: str) -> None:
        """Deletes a namespace. Its pods get no time to end: the servers that they would say goodbye to may be gone already."""
        self.cluster.api.delete(f"/api/v1/namespaces/{namespace}")
        for running in list(self.pods.values()):
            if running.namespace == namespace:
                running.hurried.set()

    def output(self, namespace: str, pod: str, container: str | None = None) -> str:
        found = self.find(namespace, pod)
        return "".join(read(c.log) for c in found.containers if container in (None, c.name)) if found else ""

    def report(self, namespace: str) -> str:
        lines = []
        for running in list(self.pods.values()):
            if running.namespace == namespace:
                lines.append(f"--- pod {running.pod['metadata']['name']}: {running.phase()}")
                for container in running.all_containers():
                    lines.append(f"container {container.name}, {container.restarts} restarts: {container.state}")
                    lines.append(read(container.log)[-4000:])
        return "\n".join(lines)


def read(log: pathlib.Path) -> str:
    return log.read_text(errors="replace") if log.exists() else ""
