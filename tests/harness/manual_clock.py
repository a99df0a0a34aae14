"""A playground in which a stalled machine cannot divide a burst."""

import time
import urllib.request

from harness.parts import Cluster
from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, Workplace

# More than the pause that ends a burst.
PAUSE_SECONDS = 2
# An object that is newer than its commit counts as replaced, so the machine's clock must never overtake that of the cluster.
CLOCK_LEAD_SECONDS = 24 * 3600


class ManualClockCluster(Cluster):
    """Time passes in its timestamps only with `advance`."""

    def __init__(self, place: Workplace, name: str, start_seconds: int | None = None) -> None:
        super().__init__(place, name)
        self.admin, start_ms = f"127.0.0.1:{free_port()}", (start_seconds or int(time.time() + CLOCK_LEAD_SECONDS)) * 1000
        self.playground_flags = "--admin-addr", self.admin, "--manual-clock", start_ms, "--resolved-ts-interval", 200

    def advance(self, seconds: int) -> None:
        request = urllib.request.Request(f"http://{self.admin}/clock/advance/{seconds * 1000}", method="POST")
        urllib.request.urlopen(request, timeout=ANSWER_SECONDS).close()
