"""The ways into the Kubernetes operator and out of it: its Helm chart, objects of TiDB Operator, archives that others left, and metrics."""

import json
import subprocess
import urllib.request

from harness.parts import Cluster
from harness.workplace import TARGET, wait_until
from interop.kubernetes.operator_test import IMAGE, OperatorTest
from interop.launchers.programs import program

TIDB_OPERATOR = """
apiVersion: pingcap.com/v1alpha1
kind: BackupSchedule
metadata: {name: nightly}
spec:
  schedule: "0 2 * * *"
  maxReservedTime: 168h
  backupTemplate:
    br: {cluster: main}
    s3: {provider: aws, region: eu-central-1, bucket: backups, prefix: tidb, secretName: s3-keys}
"""


class Packages(OperatorTest):
    def test_the_chart_installs_what_the_manifests_do(self):
        helm, chart = program("helm"), self.place.path("tikv-pitr.tgz")
        chart.write_bytes(subprocess.run([TARGET / "tikv-pitr", "operator", "chart"], check=True, capture_output=True).stdout)
        self.install(volumes=True, replicas=0)
        flags = f"--namespace {self.namespace} --set image={IMAGE},volumes=true,replicas=0"
        linted = self.cluster.run(f"{helm} lint --strict {chart} {flags}")
        self.assertEqual(linted.returncode, 0, linted.stdout + linted.stderr)
        rendered = self.cluster.run(f"{helm} template release {chart} {flags} --kube-version 1.36.0")
        self.assertEqual(rendered.returncode, 0, rendered.stderr)
        file = self.place.path("rendered.yaml")
        file.write_text(rendered.stdout)
        read = self.kubectl(f"create --dry-run=client --validate=false --output json -f {file}")
        flags = "--image", IMAGE, "--namespace", self.namespace, "--volumes"
        manifests = json.loads(self.place.tikv_pitr("operator", "manifests", *flags))["items"]
        self.assertEqual(self.essence(documents(read)), self.essence(manifests))
        missing = self.cluster.run(f"{helm} template release {chart} --kube-version 1.36.0")
        self.assertIn("set image to that of your registry", missing.stderr)

    def essence(self, manifests):
        """Without what an installation by Helm has to have beside."""
        found = {}
        for manifest in manifests:
            metadata = manifest["metadata"]
            metadata.get("annotations", {}).pop("helm.sh/resource-policy", None)
            if not metadata.get("annotations"):
                metadata.pop("annotations", None)
            if manifest["kind"] == "Deployment":
                manifest["spec"]["replicas"] = 0
            found[manifest["kind"], metadata["name"]] = manifest
        return found

    def test_objects_of_tidb_operator_become_ours(self):
        self.install(replicas=0)
        theirs = self.place.path("theirs.yaml")
        theirs.write_text(TIDB_OPERATOR)
        ours = self.place.path("ours.json")
        ours.write_text(self.place.tikv_pitr("operator", "import", theirs))
        applied = self.kubectl(f"apply -f {ours} --validate=strict")
        self.assertIn("protectedcluster.tikv-pitr.io/main created", applied)
        self.assertIn("storagelocation.tikv-pitr.io/main created", applied)

    def test_archives_that_another_kubernetes_left_are_found_and_restored(self):
        self.install()
        source, volume = self.source()
        url, keys = self.minio.url_without_keys("all/photos"), self.minio.url("all/photos")
        self.place.tikv_pitr("log", "start", "-u", source.pd, "--task-name", "old", "-s", keys, "--with-snapshot")
        self.place.tikv_pitr("log", "stop", "--wait", "0s", "-u", source.pd, "--task-name", "old")
        spec = {"url": url.replace("/photos", ""), "credentials": "backup-keys", "findArchives": True}
        self.apply(self.object("StorageLocation", "found", spec))
        found = lambda: "recoverable" in self.status("storagelocation", "found-photos")  # noqa: E731
        wait_until("the archive is found", 60, lambda: "found-photos" in self.kubectl("get storagelocations") and found())
        target = Cluster(self.place, "target").start()
        restore = {"source": {"storageLocation": "found-photos"}, "target": {"pdAddresses": [target.pd]}}
        self.apply(self.object("Restore", "drill", restore))
        self.wait("restore/drill", "Complete")
        self.assertTrue(self.status("restore", "drill")["verified"])

    def test_metrics_and_one_operator_at_a_time(self):
        self.install(replicas=2)
        self.apply(self.location())
        self.wait("storagelocation/backups", "Available")
        pods = self.items("pods", "app.kubernetes.io/name=tikv-pitr-operator")
        self.assertEqual(len(pods), 2)
        holder = self.get("coordination.k8s.io/v1/leases", "tikv-pitr-operator")["spec"]["holderIdentity"]
        self.assertTrue(holder)
        wanted = 'tikv_pitr_operator_condition{condition="Available",kind="StorageLocation",name="backups",status="true"} 1'
        # Only the one that works has pages.
        shown = [self.metrics(pod["status"]["podIP"]) for pod in pods]
        self.assertEqual(sum(wanted in page for page in shown), 1, shown)

    def metrics(self, address):
        try:
            with urllib.request.urlopen(f"http://{address}:8080/metrics", timeout=10) as page:
                return page.read().decode()
        except OSError:
            return ""


def documents(text):
    """JSON documents that follow each other."""
    decoder, found = json.JSONDecoder(), []
    while text := text.lstrip():
        document, end = decoder.raw_decode(text)
        found += document.get("items", [document])
        text = text[end:]
    return found
