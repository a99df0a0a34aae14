"""Runs one pod from its assignment to the node until its end, and reports its status."""

import pathlib
import sys
import threading
import time
import traceback

from interop.launchers.kubernetes.kubernetes_client import STRATEGIC_MERGE, ApiError, KubernetesClient, Object
from interop.launchers.kubernetes.kubernetes_cluster import KubernetesCluster
from interop.launchers.kubernetes.pod_container import Container, Image, now
from interop.launchers.kubernetes.pod_sandbox import Identity, Mount, Task
from interop.launchers.kubernetes.pod_settings import NotReady, Settings, expand, variables
from interop.launchers.kubernetes.pod_volumes import Volumes

# How often the processes of a pod are looked at.
LOOK_SECONDS = 0.05
# How often its config maps and secrets are.
REFRESH_SECONDS = 2
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Where a container finds the programs of its image.
PROGRAMS = "/opt/image"
NOT_PROVIDED = ("hostNetwork", "hostPID", "hostIPC", "ephemeralContainers")


class RunningPod(threading.Thread):
    """`pod` is what the API server last told of it; `gone` is set when the object was deleted without waiting for the node, `hurried` if
    nobody will miss what it does in its grace period."""

    def __init__(self, cluster: KubernetesCluster, pod: Object, images: dict[str, Image], folder: pathlib.Path, address: str) -> None:
        super().__init__(name=f"pod {pod['metadata']['name']}", daemon=True)
        self.cluster, self.images, self.folder, self.address = cluster, images, folder, address
        self.client: KubernetesClient = cluster.api
        self.pod = pod
        self.uid, self.namespace = pod["metadata"]["uid"], pod["metadata"]["namespace"]
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{pod['metadata']['name']}"
        self.gone, self.hurried, self.node_stops = threading.Event(), threading.Event(), threading.Event()
        self.names = folder / "names"
        self.names.mkdir(parents=True, exist_ok=True)
        self.spec = pod["spec"]
        self.volumes = Volumes(self.client, pod, folder / "volumes", self.token)
        self.has_volumes = self.initialized = False
        self.first_containers = [self.container(spec, "initContainerStatuses") for spec in self.spec.get("initContainers", [])]
        self.containers = [self.container(spec, "containerStatuses") for spec in self.spec["containers"]]
        self.started_at = pod.get("status", {}).get("startTime") or now()
        self.reported: Object = {}
        self.retry_at = self.refresh_at = 0.0
        self.refused = ""

    def container(self, spec: Object, statuses: str) -> Container:
        before = next((known for known in self.pod.get("status", {}).get(statuses, []) if known["name"] == spec["name"]), None)
        grace = self.spec["terminationGracePeriodSeconds"]
        return Container(spec, self.folder / spec["name"], self.address, grace, lambda message: self.task(spec, message), before)

    def all_containers(self) -> list[Container]:
        return self.first_containers + self.containers

    def token(self) -> str:
        return self.cluster.account_token(self.namespace, self.spec["serviceAccountName"], self.pod)

    # The life of the pod.

    def run(self) -> None:
        try:
            while not self.node_stops.is_set():
                try:
                    self.step()
                    self.report()
                    if self.is_over():
                        break
                except ConnectionError:
                    # The API server is away; the next look tells it.
                    pass
                except ApiError as error:
                    # As a kubelet does, it tries again: a pod without its thread would never go away.
                    if str(error) != self.refused:
                        print(f"{self.name}: {error}", file=sys.stderr, flush=True)
                    self.refused = str(error)
                self.node_stops.wait(LOOK_SECONDS)
        except Exception:  # Without its thread a pod would stay as it is, and nobody would know why.
            print(f"{self.name}:\n{traceback.format_exc()}", file=sys.stderr, flush=True)
        finally:
            for container in self.all_containers():
                container.kill()
                container.look()

    def is_over(self) -> bool:
        if any(container.running() for container in self.all_containers()):
            return False
        if self.gone.is_set():
            return True
        if "deletionTimestamp" in self.pod["metadata"]:
            self.confirm_deletion()
            return True
        return self.phase() in ("Succeeded", "Failed")

    def confirm_deletion(self) -> None:
        try:
            self.client.delete(self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        except ApiError as error:
            # Gone, or there is another pod of the same name already.
            if error.status not in (404, 409):
                raise

    def step(self) -> None:
        for container in self.all_containers():
            container.look()
        if self.is_deleted():
            # Who deletes an object without waiting gives its processes little time.
            grace = 2 if self.gone.is_set() else self.pod["metadata"].get("deletionGracePeriodSeconds", 30)
            if self.hurried.is_set():
                grace = 0
            for container in self.all_containers():
                container.stop(grace)
        elif time.monotonic() >= self.retry_at:
            self.start_what_is_due()

    def is_deleted(self) -> bool:
        return self.gone.is_set() or "deletionTimestamp" in self.pod["metadata"]

    def start_what_is_due(self) -> None:
        try:
            self.check_features()
            if not self.has_volumes:
                self.volumes.make()
                self.has_volumes = True
            elif time.monotonic() >= self.refresh_at:
                self.volumes.refresh()
                self.refresh_at = time.monotonic() + REFRESH_SECONDS
        except NotReady as error:
            for container in self.all_containers():
                container.wait_because(error.reason, error.message)
            self.retry_at = time.monotonic() + 0.5
            return
        if self.over_for_good():
            for container in self.first_containers:
                container.stop(self.spec["terminationGracePeriodSeconds"])
            return
        for container in self.first_containers:
            self.start_if_due(container)
            if not self.lets_others_start(container):
                return
        for container in self.containers:
            self.start_if_due(container)

    def check_features(self) -> None:
        missing = [name for name in NOT_PROVIDED if self.spec.get(name)]
        for container in self.all_containers():
            missing += [name for name in ("lifecycle",) if name in container.spec]
            missing += [f"{kind} with grpc" for kind in ("startupProbe", "readinessProbe", "livenessProbe") if "grpc" in container.spec.get(kind, {})]
        if missing:
            raise NotReady("CreateContainerConfigError", f"the test bed does not provide {', '.join(missing)}")

    def start_if_due(self, container: Container) -> None:
        if container.running() or time.monotonic() < container.start_again_at:
            return
        if container.exit_code() is not None and not self.restarts(container):
            return
        try:
            container.start()
        except NotReady as error:
            container.wait_because(error.reason, error.message)
            self.retry_at = time.monotonic() + 0.5

    def stays(self, container: Container) -> bool:
        """Whether it is one of the first containers and runs beside the others."""
        return container.spec.get("restartPolicy") == "Always"

    def lets_others_start(self, container: Container) -> bool:
        return container.started() if self.stays(container) else container.exit_code() == 0

    def restarts(self, container: Container) -> bool:
        """Whether it runs again after its end."""
        if self.is_deleted():
            return False
        if self.stays(container):
            return not self.over_for_good()
        policy, code = self.spec["restartPolicy"], container.exit_code()
        if container in self.first_containers:
            return code != 0 and policy != "Never"
        return policy == "Always" or (policy == "OnFailure" and code != 0)

    def failed_to_start(self) -> bool:
        """Whether one of the first containers failed, and none follows."""
        never = self.spec["restartPolicy"] == "Never"
        return never and any(container.exit_code() for container in self.first_containers if not self.stays(container))

    def over_for_good(self) -> bool:
        if self.failed_to_start():
            return True
        return all(container.exit_code() is not None and not self.restarts(container) for container in self.containers)

    # What is reported.

    def phase(self) -> str:
        if self.over_for_good():
            if any(container.running() for container in self.first_containers):
                return "Running"
            failed = self.failed_to_start() or any(container.exit_code() for container in self.containers)
            return "Failed" if failed else "Succeeded"
        begun = any(container.running() or container.restarts or container.exit_code() is not None for container in self.containers)
        return "Running" if begun else "Pending"

    def report(self) -> None:
        phase = self.phase()
        self.initialized = self.initialized or all(self.lets_others_start(container) for container in self.first_containers)
        ready = phase == "Running" and all(container.ready() for container in self.containers)
        gates = [gate["conditionType"] for gate in self.spec.get("readinessGates", [])]
        others = {c["type"] for c in self.pod.get("status", {}).get("conditions", []) if c["status"] == "True"}
        conditions = {
            "PodReadyToStartContainers": self.has_volumes, "Initialized": self.initialized, "ContainersReady": ready,
            "Ready": ready and others.issuperset(gates),
        }
        status: Object = {
            "phase": phase, "hostIP": "127.0.0.1", "podIP": self.address, "podIPs": [{"ip": self.address}], "startTime": self.started_at,
            "containerStatuses": [container.status(self.restarts(container)) for container in self.containers],
            "conditions": [self.condition(kind, holds) for kind, holds in conditions.items()],
        }
        if self.first_containers:
            status["initContainerStatuses"] = [container.status(self.restarts(container)) for container in self.first_containers]
        if status == self.reported:
            return
        try:
            # The uid keeps the status away from a later pod of the same name.
            self.client.patch(f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status}, STRATEGIC_MERGE)
        except ApiError as error:
            if error.status not in (404, 409):
                raise
        self.reported = status

    def condition(self, kind: str, holds: bool) -> Object:
        before = next((known for known in self.reported.get("conditions", []) if known["type"] == kind), None)
        status = "True" if holds else "False"
        if before and before["status"] == status:
            return before
        return {"type": kind, "status": status, "lastTransitionTime": now()}

    # What a container runs.

    def task(self, spec: Object, message: Mount) -> Task:
        image = self.image(spec["image"])
        settings = Settings(self.client, self.namespace)
        name = self.pod["metadata"]["name"]
        # A field may ask for the address, which the API server has not heard of yet.
        pod = self.pod | {"status": self.pod.get("status", {}) | {"podIP": self.address, "hostIP": "127.0.0.1"}}
        environment = variables(pod, spec, settings, {
            "PATH": f"{PROGRAMS}:{SYSTEM_PATH}", "HOME": "/", "HOSTNAME": name,
            "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.cluster.port),
        })
        arguments = [expand(word, environment) for word in spec.get("args", [])]
        if "command" in spec:
            command = [expand(word, environment) for word in spec["command"]] + arguments
        else:
            command = [*image.entry_point, *(arguments or image.command)]
        if not command:
            raise NotReady("CreateContainerError", "no command specified")
        mounts = [Mount(self.names, "/etc/cluster-names", read_only=True), message, *self.volumes.mounts(spec, environment)]
        if image.folder:
            mounts.append(Mount(image.folder, PROGRAMS, read_only=True))
        return Task(
            command, environment, spec.get("workingDir", "/"), self.identity(spec, image), mounts,
            self.spec.get("hostname", name), spec.get("securityContext", {}).get("readOnlyRootFilesystem", False),
        )

    def image(self, name: str) -> Image:
        short = name.partition("@")[0].rpartition("/")[2].partition(":")[0]
        if short not in self.images:
            raise NotReady("ErrImagePull", f'the test bed has no image "{short}", only {", ".join(sorted(self.images))}')
        return self.images[short]

    def identity(self, spec: Object, image: Image) -> Identity:
        of_pod = self.spec.get("securityContext", {})
        context = of_pod | spec.get("securityContext", {})
        user = context.get("runAsUser")
        if user is None and context.get("runAsNonRoot"):
            if not image.user.isdigit():
                message = f"container has runAsNonRoot and image has non-numeric user ({image.user}), cannot verify user is non-root"
                raise NotReady("CreateContainerConfigError", message)
            if image.user == "0":
                raise NotReady("CreateContainerConfigError", "container has runAsNonRoot and image will run as root")
        if user is None:
            # The first that Debian gives to a service.
            user = int(image.user) if image.user.isdigit() else 999
        if user == 0 and context.get("runAsNonRoot"):
            raise NotReady("CreateContainerConfigError", "container's runAsUser breaks non-root policy")
        groups = [*of_pod.get("supplementalGroups", []), *([of_pod["fsGroup"]] if "fsGroup" in of_pod else [])]
        return Identity(
            user, context.get("runAsGroup", 0), tuple(groups), context.get("allowPrivilegeEscalation", True),
            "ALL" not in context.get("capabilities", {}).get("drop", []),
        )
