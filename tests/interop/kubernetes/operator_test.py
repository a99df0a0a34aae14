"""What the tests of the Kubernetes operator share: its installation, clusters to protect, and the objects that protect them."""

import datetime
import json
import time

from harness.parts import Cluster, Volume
from harness.workplace import Failure, wait_until
from interop.kubernetes.cluster_test import ClusterTest
from interop.launchers.storages import Minio

IMAGE = "registry.example/tikv-pitr"


class OperatorTest(ClusterTest):
    peer = "kubernetes"

    def setUp(self):
        super().setUp()
        self.minio = Minio(self.place).start()
        self.kubectl(f"label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted")
        keys = self.place.path("credentials.env")
        keys.write_text(f"AWS_ACCESS_KEY_ID={Minio.KEY}\nAWS_SECRET_ACCESS_KEY={Minio.KEY}\n")
        self.kubectl(f"create secret generic backup-keys --from-env-file={keys}")

    def run_kubectl(self, arguments):
        return self.cluster.run(f"kubectl --namespace {self.namespace} {arguments}")

    def kubectl(self, arguments):
        done = self.run_kubectl(arguments)
        if done.returncode != 0:
            raise Failure(f"kubectl {arguments}: {done.stderr}")
        return done.stdout

    def status(self, kind, name):
        return json.loads(self.kubectl(f"get {kind} {name} --output json")).get("status", {})

    def refusal(self, document):
        """What the API server says when it refuses a document."""
        file = self.place.path("refused.json")
        file.write_text(json.dumps(document))
        done = self.run_kubectl(f"apply -f {file}")
        self.assertNotEqual(done.returncode, 0, document)
        return done.stderr

    def install(self, volumes=False, **settings):
        """Applies the manifests of the operator, which looks at its objects every second here."""
        flags = ["--volumes"] if volumes else []
        manifests = json.loads(self.place.tikv_pitr("operator", "manifests", "--image", IMAGE, "--namespace", self.namespace, *flags))
        for item in manifests["items"]:
            if item["kind"] == "Deployment":
                item["spec"]["template"]["spec"]["containers"][0]["args"] += ["--interval", "1s"]
                item["spec"] |= settings
        file = self.place.path("operator.json")
        file.write_text(json.dumps(manifests))
        self.kubectl(f"apply --server-side -f {file}")
        self.kubectl("wait --for=condition=Established crd --all --timeout=60s")

    def source(self, name="source"):
        """A cluster with a volume, and what the volume holds."""
        cluster = Cluster(self.place, name).start()
        volume = Volume(self.place, cluster, "photos")
        volume.format()
        volume.mdtest("before", 3)
        return cluster, volume

    def location(self, folder="main"):
        return self.object("StorageLocation", "backups", {"url": self.minio.url_without_keys(folder), "credentials": "backup-keys"})

    def protected(self, cluster, **spec):
        address = {"pdAddresses": [cluster.pd]}
        return self.object("ProtectedCluster", "main", {"cluster": address, "storage": "backups", "flushInterval": "2s", **spec})

    def is_flushed(self, cluster):
        # 21: the lag of a log that has just begun may be too large.
        task = json.loads(self.place.tikv_pitr("log", "status", "-u", cluster.pd, "--json", ends=(0, 21)))["tasks"][0]
        return task["checkpoint"] > task["start_ts"]

    def object(self, kind, name, spec):
        return {"apiVersion": "tikv-pitr.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}

    def wait(self, what, condition, seconds=180):
        self.kubectl(f"wait {what} --for=condition={condition} --timeout={seconds}s")

    def tasks(self, cluster):
        """Names of the logs that PD has."""
        listed = self.place.tikv_pitr("log", "list", "-u", cluster.pd, "--json")
        return [task["name"] for task in json.loads(listed)["tasks"]]

    def now(self, cluster):
        """The next full second of PD's clock, as a Restore takes it. It has begun when this returns."""
        milliseconds = json.loads(self.place.tikv_pitr("log", "status", "-u", cluster.pd, "--json", ends=(0, 21)))["now"] >> 18
        second = milliseconds // 1000 + 1
        time.sleep(second + 0.1 - milliseconds / 1000)
        return datetime.datetime.fromtimestamp(second, datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    def uuid(self, volume):
        # TiKV's client logs to standard output, before and after the document.
        lines = volume.juicefs("status", volume.url).splitlines()
        document = "".join(line for line in lines if not line.startswith("["))
        return json.loads(document)["Setting"]["UUID"]

    def wait_logged(self, moment):
        """Waits until a moment can be restored."""
        logged = lambda: self.status("protectedcluster", "main")["recoverable"]["to"] >= moment  # noqa: E731
        wait_until(f"the log has {moment}", 60, logged)
