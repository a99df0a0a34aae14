"""Three real stores that write their own log are killed together with `serve` and the advancer of BR, while a client writes.

PITR_ROUNDS sets how often."""

import os
import random
import signal
import tempfile
import time
import unittest

from chaos import regions
from chaos.__main__ import isolate_environment
from chaos.deployment import Deployment
from chaos.oracle import Oracle
from chaos.restores import empty_playground
from chaos.settings import BUILTIN, Settings
from harness.workplace import TARGET, Workplace, end, say
from interop.launchers.br import Br
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server

SETTINGS = Settings(
    seed=1, seconds=0, mode=BUILTIN, real_tikv=True, program=TARGET / "tikv-pitr", playground=TARGET / "tikv-pitr-playground", rate=2, faults=[],
    encryption="none", retention="off", copy="off", existing_keys="some", flushes="default",
)


class TotalLoss(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 7200

    def setUp(self) -> None:
        server()
        for peer in "pd", "minio", "client-go", "br":
            program(peer)
        isolate_environment()
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tikv-"))
        self.addCleanup(self.place.stop_all)
        self.chance = random.Random(1)
        self.deployment = Deployment(self.place, SETTINGS)
        self.deployment.start_cluster()
        for change in [regions.split, regions.move_leader] * 3:
            regions.apply(self.deployment, change, self.chance)
        self.deployment.start_log()

    def wait_until_exact(self) -> int:
        """After a restart of all stores, the present is unproven until `serve` has taken a snapshot."""
        product = self.deployment.product
        self.deployment.wait("PD answers", self.deployment.read_status)
        began: int = self.deployment.status["now"]["tso"]
        self.deployment.wait("the present is exact", lambda: product.run("log", "flush", "-u", product.pd).returncode == 0, 3)
        return began

    def test_the_default_restore_is_exact(self) -> None:
        deployment = self.deployment
        client, product, source = deployment.client, deployment.product, deployment.source
        oracle = Oracle(client.journal, client.commit_times)
        for number in range(int(os.environ.get("PITR_ROUNDS", "3"))):
            started = time.monotonic()
            advancer = Br(self.place, source.pd).advancer("pitr")
            client.start()
            began = self.wait_until_exact()
            settled = time.monotonic() - started
            time.sleep(self.chance.uniform(0, 2 * SETTINGS.flush_seconds))

            deployment.check_alive()
            self.assertIsNone(advancer.poll())
            victims = [advancer, *product.serves.values(), *map(source.process, source.stores)]
            for process in victims:
                process.kill()
            for process in victims:
                end(process, signal.SIGKILL)
            product.serves.clear()
            source.stopped.update(source.stores)
            client.stop(signal.SIGKILL)

            with empty_playground(deployment) as (pd, _):
                report = product.report("restore", "point", "-u", pd, "-s", product.archive)
                restored = client.dump(pd)
            at = report["restored"]["tso"]
            self.assertTrue(report["verified"])
            self.assertGreater(at, began)

            # The oracle asks the source for the outcome of unknown commits.
            for store in source.stores:
                source.restart_store(store)
            product.start_serves(source.stores)
            oracle.check(f"the restore after loss {number}", at, restored)
            say(f"loss {number}: exact at {at}, {len(restored)} keys; the present had been exact after {settled:.0f} s; warnings: {report.get('warnings', [])}")
