"""One deployment for all tests of a class, which is replaced after a test that fails."""

import atexit
import contextlib
import signal
import subprocess
import tempfile
import unittest
from typing import ClassVar

from harness.parts import Cluster
from harness.standby import Standby
from harness.workplace import Workplace, end
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server
from interop.tikv.deployment import SETTINGS, Deployment, WithDeployment

SHOWN_LOG_BYTES = 6000

# The runner calls the fixtures of a class around each of its tests, so they cannot hold what the tests share.
DEPLOYMENTS: dict[type, Deployment] = {}
CLEANUPS = contextlib.ExitStack()
atexit.register(CLEANUPS.close)


def discard_deployment() -> None:
    DEPLOYMENTS.clear()
    CLEANUPS.close()


class WithSharedDeployment(WithDeployment):
    """A test that starts `serve` with other settings also stops it."""

    deployment_type: ClassVar[type[Deployment]] = Deployment
    settings: ClassVar[tuple[str, ...]] = SETTINGS

    @classmethod
    def setUpClass(cls) -> None:
        server()
        program("pd")

    def setUp(self) -> None:
        if type(self) not in DEPLOYMENTS:
            discard_deployment()
            DEPLOYMENTS[type(self)] = self.deploy()

        self.it = DEPLOYMENTS[type(self)]
        if not self.it.serve:
            self.it.start_serve(self.settings)
        self.it.wait_protected()

    def deploy(self) -> Deployment:
        place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tikv-"))
        CLEANUPS.callback(place.stop_all)

        deployment = self.deployment_type(place)
        CLEANUPS.callback(deployment.stop)
        deployment.write("older")
        return deployment

    def run(self, result: unittest.TestResult | None = None) -> unittest.TestResult:
        result = result or self.defaultTestResult()
        known_failures = len(result.errors + result.failures)
        super().run(result)

        if len(result.errors + result.failures) > known_failures:
            for deployment in DEPLOYMENTS.values():
                log = deployment.place.path("serve.log")
                if log.exists():
                    print(f"{self.id()}: the end of {log}:\n{log.read_text(errors='replace')[-SHOWN_LOG_BYTES:]}", flush=True)
            discard_deployment()
        return result

    def assert_exit(self, code: int, *arguments: object, says: str = "") -> str:
        """Runs a command, and returns all that it prints."""
        found, output = self.it.run(*arguments)
        self.assertEqual(found, code, f"{arguments}\n{output}")
        self.assertIn(says, output)
        return output

    def start_playground(self) -> Cluster:
        playground: Cluster = Cluster(self.it.place, f"playground-{len(self.it.place.processes)}").start()
        self.addCleanup(end, playground.process, signal.SIGKILL)
        return playground

    def follow(self, standby: Standby, *flags: object) -> subprocess.Popen[bytes]:
        """Starts a follower that ends with the test."""
        standby.follow("--send-snapshot", *flags)
        self.addCleanup(end, standby.follower, signal.SIGTERM)
        return standby.follower

    def wait_for_standby(self, standby: Standby, at: int) -> None:
        def has_arrived() -> bool:
            log = self.it.place.path(f"{standby.cluster.name}-follower.log")
            self.assertIsNone(standby.follower.poll(), log.read_text(errors="replace")[-SHOWN_LOG_BYTES:])
            return bool((standby.status().get("position") or {}).get("tso", 0) >= at)

        try:
            self.it.wait(f"the standby reaches {at}", has_arrived)
        except Exception:
            print(f"the standby: {standby.status()}", flush=True)
            raise
