"""Tests in a Kubernetes cluster that runs their pods."""

import atexit
import functools
import json
import shutil
import subprocess
import sys
import tempfile
import unittest

from harness.workplace import Workplace
from interop.launchers.kubernetes.kubernetes_client import Object
from interop.launchers.kubernetes.kubernetes_cluster import KubernetesCluster
from interop.launchers.kubernetes.pod_runner import PodRunner


@functools.cache
def shared_cluster() -> tuple[KubernetesCluster, PodRunner]:
    """Starts with the first test that needs it, and ends with the process: a start takes longer than most tests."""
    if subprocess.run(["bash", "-c", "unshare --mount true"], capture_output=True).returncode != 0:
        raise unittest.SkipTest("pods need root, and the right to mount")
    folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
    atexit.register(shutil.rmtree, folder)
    place = Workplace(folder)
    atexit.register(place.stop_all)
    cluster = KubernetesCluster(place).start()
    runner = PodRunner(cluster).start()
    atexit.register(runner.stop)
    return cluster, runner


class ClusterTest(unittest.TestCase):
    """Each test has a namespace of its own, `self.namespace`, and a folder for files and processes, `self.place`. If it fails, what its pods
    printed is shown."""

    peer = "kubernetes"
    shares_servers = True
    namespace = ""

    def setUp(self) -> None:
        self.cluster, self.runner = shared_cluster()
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.addCleanup(shutil.rmtree, folder)
        self.place = Workplace(folder)
        self.addCleanup(self.place.stop_all)
        made = self.cluster.api.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"generateName": "test-"}})
        self.namespace = made["metadata"]["name"]
        self.cluster.wait_for_namespace(self.namespace)

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult | None:
        result = result or self.defaultTestResult()
        before = len(result.failures) + len(result.errors)
        super().run(result)
        if self.namespace:
            if len(result.failures) + len(result.errors) > before:
                print(self.runner.report(self.namespace), file=sys.stderr, flush=True)
            self.runner.discard(self.namespace)
        return result

    def path(self, kind: str, name: str = "") -> str:
        """The API's path of objects in the test's namespace: `pods`, `apps/v1/deployments`."""
        group = f"/apis/{kind.rpartition('/')[0]}" if "/" in kind else "/api/v1"
        return f"{group}/namespaces/{self.namespace}/{kind.rpartition('/')[2]}{'/' if name else ''}{name}"

    def get(self, kind: str, name: str) -> Object | None:
        return self.cluster.api.find(self.path(kind, name))

    def items(self, kind: str, label: str = "") -> list[Object]:
        query = f"?labelSelector={label}" if label else ""
        return self.cluster.api.get(self.path(kind) + query)["items"]

    def apply(self, *objects: Object) -> None:
        """Gives them to `kubectl apply`, which checks them strictly."""
        manifest = self.place.path("manifest.json")
        manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
        done = self.cluster.run(f"kubectl apply --validate=strict --namespace {self.namespace} --filename {manifest}")
        self.assertEqual(done.returncode, 0, done.stderr)
