"""The source cluster: a real PD with three real stores, or with those of the playground."""

import abc
import json
import signal
import subprocess
import urllib.request
from typing import Any

from chaos.settings import BUILTIN, PROGRESS_SECONDS, Settings
from chaos.small_tikv import SmallTikv
from harness.workplace import ANSWER_SECONDS, Failure, Workplace, end, wait_until
from interop.launchers.fleet import Fleet, http
from interop.launchers.tikv_stores import TikvFleet

REPLICAS = 3


class Source(abc.ABC):
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.pd: str = fleet.pd
        # The address of each store, by its ID.
        self.stores: dict[int, str] = {}
        self.stopped: set[int] = set()

    def ask_pd(self, path: str, body: object = None, method: str | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.pd}/pd/api/v1/{path}", data, method=method)

        def answer() -> bytes | None:
            try:
                with urllib.request.urlopen(request, timeout=ANSWER_SECONDS) as response:
                    return bytes(response.read())
            except OSError:
                self.check_alive()
                return None

        return json.loads(wait_until(f"PD accepts {path}", PROGRESS_SECONDS, answer))

    def regions(self) -> list[dict[str, Any]]:
        return sorted(self.ask_pd("regions")["regions"] or [], key=lambda region: region["start_key"])

    def is_replicated(self) -> bool:
        """Whether every region would survive the loss of a store."""
        voters = [sum(not peer.get("role") for peer in region["peers"]) for region in self.regions()]
        return min(voters, default=0) >= REPLICAS

    def start(self) -> None:
        self.fleet.pd_server.start()
        # By default, PD checks all regions a hundred times a second.
        self.ask_pd("config", {"schedule.patrol-region-interval": "500ms"})
        self.start_stores()

    @abc.abstractmethod
    def start_stores(self) -> None: ...

    @abc.abstractmethod
    def process(self, store: int) -> subprocess.Popen[bytes]: ...

    @abc.abstractmethod
    def stop_store(self, store: int, how: signal.Signals) -> None: ...

    @abc.abstractmethod
    def restart_store(self, store: int) -> None: ...

    @abc.abstractmethod
    def check_alive(self) -> None:
        """Fails if a store has ended that the test did not stop."""


class TikvSource(Source):
    def __init__(self, place: Workplace, settings: Settings) -> None:
        super().__init__(TikvFleet(place, REPLICAS))
        self.place, self.own_log_backup = place, settings.mode == BUILTIN
        self.has_default_interval = settings.flushes == "default"
        self.servers: dict[int, SmallTikv] = {}

    def start_stores(self) -> None:
        for _ in range(REPLICAS):
            self.add_store()

    def add_store(self) -> int:
        server = SmallTikv(self.place, f"tikv-{len(self.servers)}", self.pd, self.own_log_backup)
        if self.has_default_interval:
            server.use_default_flush_interval()
        server.start()
        store: int = next(entry["store"]["id"] for entry in self.ask_pd("stores")["stores"] if entry["store"]["address"] == server.store)
        self.servers[store], self.stores[store] = server, server.store
        # By default, PD moves only 15 replicas a minute.
        self.ask_pd("stores/limit", {"rate": 200})
        return store

    def process(self, store: int) -> subprocess.Popen[bytes]:
        process: subprocess.Popen[bytes] = self.servers[store].process
        return process

    def stop_store(self, store: int, how: signal.Signals) -> None:
        self.check_alive()
        self.stopped.add(store)
        end(self.process(store), how)

    def restart_store(self, store: int) -> None:
        self.servers[store].start()
        self.stopped.remove(store)

    def check_alive(self) -> None:
        for store, server in self.servers.items():
            if store not in self.stopped and server.process.poll() is not None:
                lines = self.place.path(f"{server.name}.log").read_text(errors="replace").splitlines()
                reason = next((line for line in reversed(lines) if "[FATAL]" in line), lines[-1])
                raise Failure(f"store {store} ({server.name}) aborted with status {server.process.returncode}: {reason.partition(' [backtrace')[0][:400]}")


class PlaygroundSource(Source):
    def __init__(self, place: Workplace, settings: Settings) -> None:
        super().__init__(Fleet(place, REPLICAS, fronts=False))
        self.fleet.playground_program = settings.playground

    def start_stores(self) -> None:
        self.fleet.start_stores()
        self.stores = {store["id"]: store["store_addr"] for store in self.fleet.stores}

    def process(self, store: int) -> subprocess.Popen[bytes]:
        assert self.fleet.playground
        process: subprocess.Popen[bytes] = self.fleet.playground
        return process

    def stop_store(self, store: int, how: signal.Signals) -> None:
        self.check_alive()
        self.stopped.add(store)
        http(f"http://{self.fleet.admin}/stores/{store}/{'crash' if how == signal.SIGKILL else 'stop'}", "POST")

    def restart_store(self, store: int) -> None:
        http(f"http://{self.fleet.admin}/stores/{store}/start", "POST")
        self.stopped.remove(store)

    def check_alive(self) -> None:
        if not self.fleet.playground:
            return
        if self.fleet.playground.poll() is not None:
            raise Failure("the playground aborted; see stores.log")
        for store in json.loads(http(f"http://{self.fleet.admin}/stores")):
            if not store["up"] and store["id"] not in self.stopped:
                raise Failure(f"store {store['id']} aborted; see stores.log")
