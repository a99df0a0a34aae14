"""A real API server takes what docs/installing.md tells its readers to apply. It runs no pods."""

import json
import re
import shutil
import tempfile
import unittest

from harness.workplace import ROOT, Workplace
from interop.launchers.kubernetes.kubernetes_cluster import ApiServer


class Kubernetes(unittest.TestCase):
    peer = "kubernetes"

    def setUp(self):
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.addCleanup(shutil.rmtree, folder)
        self.place = Workplace(folder)
        self.addCleanup(self.place.stop_all)

    def test_the_manifest_is_taken_as_it_stands(self):
        server = ApiServer(self.place).start()
        # Whatever a pod does that the strictest standard forbids is told with the answer.
        server.run("kubectl label namespace default pod-security.kubernetes.io/warn=restricted")
        section = (ROOT / "docs" / "installing.md").read_text().partition("\n## Kubernetes\n")[2]
        commands = re.findall(r"^\$ (kubectl .*)", section, re.M)
        self.assertEqual(len(commands), 2)
        for command in commands:
            done = server.run(command)
            self.assertEqual((done.returncode, done.stderr), (0, ""), command)
        made = json.loads(server.run("kubectl get statefulset tikv --output json").stdout)
        names = [container["name"] for container in made["spec"]["template"]["spec"]["containers"]]
        self.assertEqual(names, ["tikv", "tikv-pitr"])
