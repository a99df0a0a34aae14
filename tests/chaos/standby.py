"""A standby that follows the whole run, and takes over at its end."""

import contextlib
import json
import random
import re
import signal
import subprocess
from typing import Any

from chaos.clusters import REPLICAS
from chaos.deployment import Deployment
from chaos.restores import Restored
from chaos.settings import PROGRESS_SECONDS
from chaos.small_tikv import SmallTikv
from harness.parts import Cluster
from harness.workplace import Failure, end, say, wait_until
from interop.launchers.fleet import http
from interop.launchers.pd import RealPd


class Standby:
    pd: str
    follower: subprocess.Popen[bytes]

    def __init__(self, deployment: Deployment) -> None:
        self.deployment, self.product, self.settings = deployment, deployment.product, deployment.settings
        self.chance = random.Random(f"standby {self.settings.seed}")
        self.servers: list[SmallTikv] = []

    def start_cluster(self) -> None:
        place = self.deployment.place
        if self.settings.real_tikv:
            self.pd = RealPd(place, "standby").start().addr
            self.servers = [SmallTikv(place, f"standby-tikv-{number}", self.pd) for number in range(REPLICAS)]
            for server in self.servers:
                server.start()
        else:
            cluster = Cluster(place, "standby")
            cluster.program = self.settings.playground
            with contextlib.redirect_stdout(None):
                self.pd = cluster.start().pd

    def follow(self) -> None:
        # The run truncates the log sooner than a pin would advance.
        flags = "-u", self.pd, "-s", self.product.archive, "--no-pin", "--compare-interval", "1m", *self.product.key_flags
        self.follower = self.deployment.place.spawn("follower", *self.product.command, "standby", "follow", *flags)

    def position(self) -> int:
        """Fails if the follower or a store has ended, or if the standby reports wrong data."""
        if self.follower.poll() is not None:
            raise Failure(f"the follower exited with {self.follower.returncode}; see follower.log")
        for server in self.servers:
            server.must_live()
        status = json.loads(self.product.run("standby", "status", "-u", self.pd).stdout or "{}")
        if status.get("divergence"):
            raise Failure(f"the standby has diverged: {status['divergence']}")
        return int((status.get("position") or {}).get("tso", 0))

    def wait_for(self, ts: int) -> None:
        self.deployment.wait(f"the standby reaches {ts}", lambda: self.position() >= ts, 3)

    def disturb(self) -> None:
        """Kills the follower or a store, and starts it again."""
        self.position()
        if self.servers and self.chance.random() < 0.3:
            server = self.chance.choice(self.servers)
            end(server.process, signal.SIGKILL)
            server.start()
        else:
            end(self.follower, signal.SIGKILL)
            self.follow()
            # A follower exits if the storage is down when it starts.
            self.wait_for(self.position() + 1)

    def ask_pd(self, subject: str) -> list[dict[str, Any]]:
        return list(json.loads(http(f"http://{self.pd}/pd/api/v1/{subject}"))[subject] or [])

    def kill_leader(self) -> None:
        def is_replicated() -> bool:
            return all(sum(not peer.get("role") for peer in region["peers"]) >= REPLICAS for region in self.ask_pd("regions"))

        self.deployment.wait("every region of the standby has three replicas", is_replicated)
        address = max(self.ask_pd("stores"), key=lambda store: store["status"].get("leader_count", 0))["store"]["address"]
        server = next(server for server in self.servers if server.store == address)
        self.servers.remove(server)
        end(server.process, signal.SIGKILL)

    def try_promotion(self, flags: list[str]) -> dict[str, Any] | None:
        """The client may exit before it has released its last locks. Until they expire, a planned switch must assume that it runs."""
        try:
            return self.product.report("standby", "promote", "-u", self.pd, *flags, *self.product.key_flags, attempts=3)
        except Failure as refusal:
            if not re.search("clients still write to the source: the key .* was locked", str(refusal)):
                raise
            say("repeating the promotion, because the source still has a lock")
            return None

    def promote(self) -> Restored:
        """Four consecutive seeds have both kinds of promotion, each with and without a store that is down."""
        deployment, source = self.deployment, self.deployment.source
        is_planned, is_degraded = self.settings.seed % 2 == 1, self.settings.seed % 4 >= 2 and bool(self.servers)
        self.wait_for(deployment.offers.latest)
        # The promotion has to apply the rest itself.
        end(self.follower, signal.SIGKILL)
        if is_degraded:
            self.kill_leader()
        last = deployment.write_briefly()
        lost_stores = [] if is_planned else sorted(source.stores.keys() - source.stopped)
        if not is_planned:
            deployment.wait_logged(last)
            deployment.write_briefly()
        for store in lost_stores:
            source.stop_store(store, signal.SIGKILL)
        flags = ["--source-pd", source.pd] if is_planned else []
        report = wait_until("the locks of the stopped client expire", PROGRESS_SECONDS, lambda: self.try_promotion(flags))
        kind = f"standby after a {'planned switch' if is_planned else 'failover'}{' with a store down' if is_degraded else ''}"
        say(f"{kind}: {report['keys_written']} keys in {report['seconds']:.1f} s; warnings: {report['warnings']}")
        ts = report["promoted_at"]["tso"]
        # The counters of a store that is down or has restarted cannot rule out a range delete.
        is_proven = is_planned and not re.search("cannot be read|restarted", str(report["warnings"]))
        if ts < last or report["nothing_lost"] != is_proven or ("is down" in str(report["warnings"])) < is_degraded:
            raise Failure(f"the last commit is {last}, but the promotion reports {report}")
        # The oracle asks the source for the outcome of unknown commits.
        for store in lost_stores:
            source.restart_store(store)
        return Restored(kind, ts, deployment.client.dump(self.pd))
