"""A real API server validates our objects for TiDB Operator and the Prometheus Operator against the definitions in PITR_CRDS."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest

from harness.workplace import ROOT, TARGET, Workplace, wait_until
from interop.launchers.kubernetes.kubernetes_cluster import ApiServer
from interop.launchers.programs import program

TLS = {
    "ca": {"secret": {"name": "client", "key": "ca.crt"}}, "cert": {"secret": {"name": "client", "key": "tls.crt"}},
    "keySecret": {"name": "client", "key": "tls.key"}, "serverName": "store-1.main-sidecars.default.svc",
}


class OtherOperators(unittest.TestCase):
    peer = "kubernetes"

    def setUp(self) -> None:
        definitions = os.environ.get("PITR_CRDS")
        if not definitions:
            self.skipTest("PITR_CRDS does not name a folder with the CRDs of TiDB Operator and the Prometheus Operator")
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.addCleanup(shutil.rmtree, folder)
        self.place = Workplace(folder)
        self.addCleanup(self.place.stop_all)
        self.server = ApiServer(self.place).start()
        self.succeed(f"kubectl create -f {os.path.abspath(definitions)}")
        # It fails at once for a definition that has no status yet.
        established = "kubectl wait crd --all --for=condition=Established"
        wait_until("the definitions are established", 180, lambda: self.server.run(established).returncode == 0)

    def succeed(self, command: str) -> str:
        done = self.server.run(command)
        self.assertEqual(done.returncode, 0, f"{command}: {done.stderr}")
        return str(done.stdout)

    def test_the_sidecars_match_the_schemas_of_tidb_operator(self) -> None:
        for version in ("1.6", "2.0"):
            with self.subTest(version=version):
                manifest = f"deploy/packaging/tidb-operator/sidecars-{version}.yaml"
                create = "kubectl create --validate=strict --dry-run=server -f -"
                self.succeed(f"{create} <{manifest}")
                # The schema reaches into the container.
                self.assertIn("unknown field", self.server.run(f"sed s/mountPath/mountedAt/ {manifest} | {create}").stderr)

    def test_the_chart_matches_the_schemas_of_the_prometheus_operator(self) -> None:
        chart, values = self.place.path("tikv-pitr.tgz"), self.place.path("values.json")
        chart.write_bytes(subprocess.run([TARGET / "tikv-pitr", "operator", "chart"], check=True, capture_output=True).stdout)
        enabled = {"image": "image", "podMonitor": True, "prometheusRule": True, "dashboard": True}
        for more in ({}, {"podMonitorTls": TLS, "monitoringLabels": {"release": "prometheus"}}):
            values.write_text(json.dumps(enabled | more))
            self.succeed(f"{program('helm')} lint --strict {chart} --values {values}")
            render = f"{program('helm')} template release {chart} --values {values} --kube-version 1.36.0 --show-only templates/monitoring.yaml"
            self.succeed(f"{render} | kubectl apply --server-side --validate=strict -f -")

        monitor, rule, dashboard = (
            json.loads(self.succeed(f"kubectl get {name} --output json"))
            for name in ("podmonitor/tikv-pitr", "prometheusrule/tikv-pitr", "configmap/tikv-pitr-dashboard")
        )
        self.assertEqual([endpoint.get("tlsConfig") for endpoint in monitor["spec"]["podMetricsEndpoints"]], [TLS, None])
        self.assertEqual(rule["metadata"]["labels"], {"release": "prometheus"})
        self.assertEqual(len(rule["spec"]["groups"][0]["rules"]), (ROOT / "deploy" / "monitoring" / "alerts.yml").read_text().count("- alert: "))
        self.assertIn("{{ $labels.instance }}", json.dumps(rule["spec"]))
        self.assertEqual(dashboard["data"]["tikv-pitr.json"], (ROOT / "deploy" / "monitoring" / "dashboard.json").read_text())
