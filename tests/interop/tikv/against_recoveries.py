"""Restores and standbys whose source is TiKV's own log."""

import json
import re
import shlex
import shutil
import signal
import unittest

from harness.import_client import new
from harness.parts import Cluster
from harness.ports import free_port
from harness.restore_worker import RestoreWorker
from harness.standby import Standby
from harness.workplace import TARGET, Workplace, end
from interop.tikv.against_audit import HIDDEN_SOURCE
from interop.tikv.deployment import Deployment
from interop.tikv.shared_deployment import WithSharedDeployment


class Recoveries(WithSharedDeployment):
    def assert_restores(self, target: Cluster, at: int, *flags: object) -> str:
        """Returns all that the restore prints."""
        output = self.assert_exit(0, "restore", "point", "-u", target.pd, "-s", self.it.url, "--at", at, *flags)
        self.assertRegex(output, "verified: +yes")
        self.assertEqual(target.scan_digest(at), self.it.cluster.scan_digest(at))
        return output

    def start_standby(self, *flags: object) -> Standby:
        standby = Standby(self.it.place, self.start_playground(), self.it.url)
        self.follow(standby, "--interval", "1s", *flags)
        self.wait_for_standby(standby, self.it.log("before-standby"))
        return standby

    def test_transactions_that_the_change_stream_omits_are_restored(self) -> None:
        it = self.it
        for key in (b"hidden/%d" % number for number in range(10)):
            txn = it.client.begin()
            txn.prewrite(key, b"value", key, context=new("kvrpcpb.Context", txn_source=HIDDEN_SOURCE))
            txn.commit([key])
        at = it.client.now()
        it.wait_archived(at)

        keys = it.scan(at)[1]
        self.assertEqual(keys.count("hidden/"), 10, keys)
        self.assert_restores(self.start_playground(), at)

    def test_a_snapshot_that_was_taken_at_another_pd_is_refused_as_a_base(self) -> None:
        it = self.it
        own, foreign = it.place.path("own-snapshot"), it.place.path("foreign-snapshot")
        it.place.tikv_pitr("backup", "txn", "-u", it.pd, "-s", f"local://{own}")
        at = it.log("after-backup")

        # Only the address of its PD distinguishes the snapshot of a clone.
        shutil.copytree(own, foreign)
        file = foreign / "tikv-pitr/snapshot.json"
        head = json.loads(file.read_text())
        self.assertIn(it.pd, str(head.get("pd")), head)
        file.write_text(json.dumps(head | {"pd": [f"http://127.0.0.1:{free_port()}"]}))

        target = self.start_playground()
        refusal = self.assert_exit(11, "restore", "point", "-u", target.pd, "-s", it.url, "--at", at, "--snapshot", f"local://{foreign}", says="PITR1412")
        self.assertIn("clone", refusal)
        self.assert_restores(target, at, "--snapshot", f"local://{own}")

    def test_a_follower_waits_for_a_temporary_directory_that_has_worked(self) -> None:
        it = self.it
        directory = it.place.path("follower-temp")
        directory.mkdir()
        standby = self.start_standby("--ingest-threshold", "1B", "--temp-dir", directory)
        self.wait_for_standby(standby, it.log("with-directory"))

        moved = directory.rename(it.place.path("follower-temp-moved"))
        at = it.log("without-directory")
        it.wait("the follower reports the directory", lambda: standby.follower.poll() is not None or "PITR1509" in str(standby.status().get("problem")))
        moved.rename(directory)

        self.wait_for_standby(standby, at)

    def test_a_planned_switch_and_its_dry_run_both_refuse_a_log_that_does_not_advance(self) -> None:
        it = self.it
        standby = self.start_standby()

        def assert_refused(reason: str) -> None:
            promote = "standby", "promote", "-u", standby.cluster.pd, "--source-pd", it.pd, "--timeout", "3m"
            self.assert_exit(11, *promote, "--dry-run", says=reason)
            self.assert_exit(11, *promote, says=reason)

        it.stop_serve()
        assert_refused("no coordinator is running")

        it.place.tikv_pitr("log", "pause", "--task-name", "pitr", "-u", it.pd)
        assert_refused("is paused")
        it.place.tikv_pitr("log", "resume", "--task-name", "pitr", "-u", it.pd)

    def test_a_dry_run_lists_the_worker_and_the_advice_of_the_restore_protects_the_target(self) -> None:
        target, _, output = self.restore_through_worker("target", "--source", "builtin")

        advice = re.search(r"to protect the restored cluster, run `tikv-pitr (serve .*?)`", output)
        assert advice, output
        self.assertIn(target.pd, advice[1])
        self.assert_protects(target, shlex.split(advice[1]))

    def test_the_advice_for_a_worker_that_counts_as_a_sidecar_protects_the_target(self) -> None:
        target, worker, output = self.restore_through_worker("target-of-sidecar")

        advice = re.search(r"to protect the restored cluster, add `(.*?)`", output)
        assert advice, output
        end(worker.process, signal.SIGTERM)
        as_worker = ["--store-address", target.tikv.store, "--restore-addr", worker.address, "--restore-from", self.it.url]
        self.assert_protects(target, ["serve", "-u", target.pd, *as_worker, *shlex.split(advice[1])])

    def restore_through_worker(self, name: str, *flags: str) -> tuple[Deployment, RestoreWorker, str]:
        """Returns a new cluster, its worker and the output of the restore."""
        it = self.it
        at = it.log("restored")
        place = Workplace(it.place.path(name))
        self.addCleanup(place.stop_all)
        target = Deployment(place)
        self.addCleanup(target.stop)
        worker = RestoreWorker(place, target.pd, target.tikv.store, it.url, *flags)
        self.addCleanup(end, worker.process, signal.SIGTERM)

        self.assert_exit(0, "restore", "point", "-u", target.pd, "-s", it.url, "--at", at, "--dry-run", says=f"workers:  {worker.address}")
        output = self.assert_restores(target.cluster, at)
        self.assertIn("already completed and verified", self.assert_restores(target.cluster, at))
        return target, worker, output

    def assert_protects(self, target: Deployment, advice: list[str]) -> None:
        place = target.place
        command = [target.url if word == "URL" else word for word in advice]
        serve = target.serve = place.spawn("serve", TARGET / "tikv-pitr", *command, "--status-addr", target.address)

        target.wait("the advised `serve` protects the target", lambda: serve.poll() is not None or "protected: yes" in target.status())
        self.assertIsNone(serve.poll(), place.path("serve.log").read_text())
        keys = target.scan(target.log("after-restore"))[1]
        self.assertEqual((keys.count("restored/"), keys.count("after-restore/")), (20, 20), keys)


if __name__ == "__main__":
    unittest.main()
