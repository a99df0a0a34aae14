"""The operator protects an encrypted archive with a second copy, and a Standby of that copy takes over."""

import os

from harness.parts import Cluster, Volume
from harness.workplace import wait_until
from interop.kubernetes.operator_test import OperatorTest


class Failover(OperatorTest):
    def test_a_standby_follows_an_encrypted_copy_and_is_promoted(self) -> None:
        self.install()
        source, volume = self.source()
        key = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": {"master.key": os.urandom(32).hex() + "\n"}}
        archive, copy = self.location(), self.location("copy") | {"metadata": {"name": "copy"}}
        for location in archive, copy:
            location["spec"]["masterKeySecret"] = "key"
        self.apply(key, archive, copy, self.protected(source, copy={"storage": "copy"}))
        self.wait("protectedcluster/main", "Recoverable")
        tree, moment = volume.tree("source"), self.now(source)

        target = Cluster(self.place, "standby").start()
        spec = {"cluster": {"pdAddresses": [target.pd]}, "storage": "copy", "noPin": True}
        self.assertIn("exactly one of", self.refusal(self.object("Standby", "far", spec | {"promote": {}})))
        self.apply(self.object("Standby", "far", spec))
        self.wait("protectedcluster/main", "Copied", seconds=300)
        self.wait("standby/far", "Ready", seconds=300)
        wait_until("the standby has the volume", 300, lambda: self.status("standby", "far")["position"] >= moment)

        self.apply(self.object("Standby", "far", spec | {"promote": {"time": "latest"}}))
        self.wait("standby/far", "Promoted")
        self.assertEqual(Volume(self.place, target, "photos").tree("standby"), tree)
        wait_until("the follower is removed", 60, lambda: "far-follower" not in self.kubectl("get deployments"))
