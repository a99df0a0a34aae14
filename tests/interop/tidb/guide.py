"""A protected TiDB cluster, and the commands of docs/tidb.md for it."""

import json
import re
import shlex
import signal
import time
from typing import Any

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import ROOT, TARGET, Workplace, end, wait_until
from interop.launchers.br import Br
from interop.launchers.tidb import TidbCluster

TEXT = (ROOT / "docs/tidb.md").read_text()
SECONDS = 1800


class Guide:
    def __init__(self, place: Workplace, has_sidecar: bool, *serve_flags: str, program: object = TARGET / "tikv-pitr") -> None:
        self.program = program
        self.place, self.source = place, TidbCluster(place, "origin", own_log_backup=not has_sidecar)
        self.br, self.archive, tikv = Br(place, self.source.pd), f"local://{place.path('log')}", self.source.tikv
        flags = ["--status-addr", f"127.0.0.1:{free_port()}", "--set", "log-backup.max-flush-interval=5s", "--set", "unlogged-check-interval=5s"]
        if has_sidecar:
            front = f"127.0.0.1:{free_port()}"
            self.source.advertise("advertise-status-addr", tikv.status, front)
            flags += ["--store-address", tikv.store, "--set", f"front-status-addr={front}", "--set", f"store-status-addr={tikv.status}"]
        # TiDB comes first, so that its advancer leads.
        self.source.start_storage().start_tidb()
        self.client = TxnClient(self.source.pd)
        if has_sidecar:
            first = place.spawn("serve", program, "serve", "-u", self.source.pd, *flags)
            wait_until("the sidecar runs", SECONDS, lambda: self.status()["sidecars"])
        self.run("br log start")
        if has_sidecar:
            end(first, signal.SIGTERM)
        place.path("full").mkdir()
        self.serve = place.spawn("serve", *self.command("tikv-pitr serve"), *flags, *serve_flags)
        wait_until("the first listing", SECONDS, lambda: self.task().get("br") and self.task().get("snapshots"))

    def command(self, start: str, **values: object) -> list[object]:
        (line,) = re.findall(rf"^ *\$ ({start} .*)", TEXT, re.M)
        known = {"NEW_PD:2379": values.pop("target", ""), "PD:2379": self.source.pd, "s3://BUCKET": f"local://{self.place.folder}", **values}
        name, *args = shlex.split(re.sub("|".join(known), lambda match: str(known[match[0]]), line))
        return self.br.command(*args) if name == "br" else [self.program, *args]

    def run(self, start: str, *flags: object, ends: tuple[int, ...] = (0,), **values: object) -> str:
        return str(self.place.run(*self.command(start, **values), *flags, ends=ends, timeout=SECONDS))

    def status(self) -> Any:
        # Callers poll, and each call reads the metrics of the store.
        time.sleep(1)
        return json.loads(self.run("tikv-pitr status", "--json", ends=(0, 21)))

    def task(self) -> Any:
        return self.status()["tasks"][0]

    def wait_offered(self) -> int:
        """Waits until `status` offers the present to BR."""
        now: int = self.client.now()
        wait_until("BR can restore the present", 300, lambda: any(period["to"]["tso"] >= now for period in self.task()["br"]["periods"]))
        return now

    def wait_for_schema_check(self) -> None:
        """A change counts until the check that notices it, so only a later snapshot makes a restore exact."""
        checked = self.client.now() + (15_000 << 18)
        wait_until("the next check", 300, lambda: self.wait_offered() > checked)

    def lose_source(self) -> None:
        end(self.serve, signal.SIGKILL)
        self.source.destroy()
