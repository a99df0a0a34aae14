"""Everything that runs during the test: the cluster, the storage, the client and the product."""

import time
from collections.abc import Callable
from typing import Any

from chaos.client import Client
from chaos.clusters import PlaygroundSource, TikvSource
from chaos.offers import Offers
from chaos.product import Product, ServeExited
from chaos.settings import BUILTIN, PROGRESS_SECONDS, Settings
from harness.workplace import Failure, Workplace, say
from interop.launchers.storages import Minio

# How many first bytes are in use before the log starts. With "some", lowercase letters appear only afterwards.
EXISTING_FIRST_BYTES = {"none": 0, "some": ord("a"), "all": 256}


class Deployment:
    def __init__(self, place: Workplace, settings: Settings) -> None:
        self.place, self.settings = place, settings
        self.storage = Minio(place)
        self.source = TikvSource(place, settings) if settings.real_tikv else PlaygroundSource(place, settings)
        self.client = Client(place, self.source.pd, settings)
        self.product = Product(place, self.source.pd, self.storage.url, settings)
        self.offers, self.copy_offers = Offers(), Offers()
        self.status: dict[str, Any] = {}
        # The points in time at which the audit has confirmed the log, and those at which `verify live` has.
        self.confirmations: set[int] = set()
        self.live_comparisons: set[int] = set()

    def start_cluster(self) -> None:
        self.storage.start()
        self.source.start()
        self.wait("every region has three replicas", self.source.is_replicated)
        if first_bytes := EXISTING_FIRST_BYTES[self.settings.existing_keys]:
            self.write_briefly(f"-first-bytes={first_bytes}")

    def write_briefly(self, *flags: str) -> int:
        """Returns the timestamp of the last commit."""
        enough = len(self.client.commits()) + 25
        self.client.start(*flags)
        self.wait("the client writes", lambda: len(self.client.commits()) >= enough)
        self.client.stop()
        return self.client.commits()[-1]

    def start_log(self) -> None:
        try:
            self.protect(self.settings.encryption)
        except ServeExited as refusal:
            is_unsafe = (self.settings.mode, self.settings.encryption) == (BUILTIN, "kms")
            if not (is_unsafe and "KMS" in str(refusal) and "local://" in str(refusal)):
                raise
            say(f"using a key file, as the refusal advises: {refusal}")
            self.protect("key-file")

    def protect(self, encryption: str) -> None:
        self.product.use_encryption(encryption)
        # Older releases can be tested too, and their sidecars exit if several create the task at once.
        self.product.start_serves(dict([min(self.source.stores.items())]))
        self.wait("the task exists", lambda: self.read_status() and self.status["tasks"])
        self.product.start_serves(self.source.stores)
        self.wait_logged(1)

    def check_alive(self) -> None:
        self.source.check_alive()
        self.product.check_alive()
        self.client.check_alive()

    def wait(self, what: str, condition: Callable[[], object], interval: float = 1) -> None:
        deadline = time.monotonic() + PROGRESS_SECONDS
        while True:
            self.check_alive()
            if condition():
                return
            if time.monotonic() > deadline:
                raise Failure(f"{what}: not within {PROGRESS_SECONDS} s; the last `status` gave the reason {self.status.get('because')!r}")
            time.sleep(interval)

    def read_status(self) -> bool:
        """Records what `status` offers; False if it cannot reach PD."""
        if not (status := self.product.status()):
            return False
        self.status = status
        for task in status["tasks"]:
            if task.get("difference"):
                raise Failure(f"the audit reports a difference from the cluster: {task['difference']}")
            confirmed = task.get("confirmed_at")
            if confirmed and confirmed["tso"] not in self.confirmations | self.live_comparisons:
                self.confirmations.add(confirmed["tso"])
                say(f"  the audit has confirmed the log at {confirmed['tso']}")
        for first, last in self.window():
            self.offers.add(first, last)
        for copy in status.get("copies", []):
            if latest := copy["latest"]:
                # It shows only the end of a copy, which has no gaps because the log has none.
                self.copy_offers.add(min(self.copy_offers.latest or latest["tso"], latest["tso"]), latest["tso"])
        return True

    def window(self) -> list[tuple[int, int]]:
        """What the last `status` called restorable."""
        return [(span["from"]["tso"], span["to"]["tso"]) for task in self.status["tasks"] for span in task.get("restorable", [])]

    def wait_logged(self, ts: int) -> None:
        def is_logged() -> bool:
            # A single point in time is a snapshot, and no sign that the log advances.
            return self.read_status() and self.status["protected"] and any(first < last and ts <= last for first, last in self.window())

        self.wait(f"the cluster is protected and the log reaches {ts}", is_logged, self.settings.flush_seconds / 2)

    def wait_progress(self) -> None:
        """Waits until a transaction that is committed from now on can be restored."""
        self.wait("PD answers", self.read_status)
        now = self.status["now"]["tso"]
        self.wait("the client commits", lambda: max(self.client.commits(), default=0) > now)
        self.wait_logged(next(commit for commit in self.client.commits() if commit > now))
