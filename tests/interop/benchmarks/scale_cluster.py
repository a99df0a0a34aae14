"""A real PD with the simulated stores of `tests/scale`, the processes that use it, and what they cost."""

import collections
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping

from harness.ports import free_port
from harness.workplace import Failure, Workplace, end
from interop.launchers.pd import RealPd
from interop.launchers.tikv_stores import processor_seconds

SERVERS = ("pd", "etcd", "stores", "storage")
# The method by which a sidecar reads the regions of one store.
STORE_REGIONS = "/pd/api/v1/regions/store"
# Nothing may move, because the stores ignore operators.
PD_CONFIG = """
[log]
level = "warn"
[schedule]
leader-schedule-limit = 0
region-schedule-limit = 0
replica-schedule-limit = 0
merge-schedule-limit = 0
hot-region-schedule-limit = 0
patrol-region-interval = "1s"
"""

# The server, the number of the client or of the store, the method, and the unit.
Counts = dict[tuple[str, int, str, str], int]


@dataclasses.dataclass(frozen=True)
class Settings:
    program: pathlib.Path
    simulator: pathlib.Path
    stores: int
    regions: int
    sidecars: int
    latency_ms: int
    flush_seconds: int
    idle_seconds: int
    audit_seconds: int
    write_rate: int
    timeout_seconds: int


@dataclasses.dataclass(frozen=True)
class Coordinator:
    # Differs if the same process is elected again.
    revision: int
    # Zero unless it is a sidecar.
    store: int

    @property
    def name(self) -> str:
        return f"sidecar-{self.store}" if self.store else "coordinator"


@dataclasses.dataclass
class Usage:
    """What our processes have cost in one case."""

    seconds: float = 0
    # By server and unit, such as "pd requests".
    totals: dict[str, float] = dataclasses.field(default_factory=dict)
    # Requests by server and method.
    methods: dict[str, float] = dataclasses.field(default_factory=dict)
    # The part of "pd regions" that the sidecars which represent the others have read from the lists of stores.
    audited_regions: float = 0
    # The requests for the list of a store by all sidecars, and their part of "pd bytes".
    audits: float = 0
    audit_bytes: float = 0
    # By the name of the process.
    cpu_seconds: dict[str, float] = dataclasses.field(default_factory=dict)
    peak_mib: dict[str, int] = dataclasses.field(default_factory=dict)
    # The name of the process that coordinated throughout.
    coordinator: str = ""
    # From the end of a disturbance until the checkpoint had passed it.
    recovery_seconds: float | None = None

    def total(self, unit: str, *servers: str) -> float:
        return sum(self.totals.get(f"{server} {unit}", 0) for server in servers or SERVERS)


class ScaleCluster:
    """Client N has its own front of PD and its own access key; as a sidecar it serves store N. The last client runs the commands."""

    def __init__(self, folder: pathlib.Path, settings: Settings) -> None:
        self.place, self.settings = Workplace(folder), settings
        self.folder: pathlib.Path = self.place.folder
        self.front_ports = [free_port() for _ in range(settings.sidecars + 1)]
        self.store_ports = [(free_port(), free_port()) for _ in range(settings.stores)]
        self.storage_port = free_port()
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.usage = Usage()

    def start(self) -> None:
        config = self.place.path("pd.toml")
        config.write_text(PD_CONFIG)
        self.pd = RealPd(self.place, "scale")
        self.pd.flags = [f"--config={config}"]
        self.pd.start()

        with self.place.path("stores.log").open("ab") as log:
            self.simulator = subprocess.Popen([self.settings.simulator], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        self.place.processes.append(self.simulator)
        ports = {"pd_port": self.pd.client, "front_ports": self.front_ports, "storage_port": self.storage_port, "store_ports": self.store_ports}
        sizes = {"regions": self.settings.regions, "latency_ms": self.settings.latency_ms, "flush_seconds": self.settings.flush_seconds}
        self.send({**ports, **sizes, "identity_port": free_port()})
        self.wait("PD has all regions", lambda: self.regions_in_pd() == self.settings.regions)

    def close(self) -> None:
        for process in reversed(self.place.processes):
            end(process, signal.SIGKILL)
            for pipe in filter(None, (process.stdin, process.stdout)):
                with contextlib.suppress(BrokenPipeError):
                    pipe.close()

    def regions_in_pd(self) -> int:
        with urllib.request.urlopen(f"http://{self.pd.addr}/pd/api/v1/regions/count", timeout=self.settings.timeout_seconds) as response:
            return int(json.load(response)["count"])

    def send(self, command: object) -> bytes:
        """Sends one of the commands in `tests/scale/src/main.rs`."""
        assert self.simulator.stdin and self.simulator.stdout
        self.simulator.stdin.write(json.dumps(command).encode() + b"\n")
        self.simulator.stdin.flush()
        reply = self.simulator.stdout.readline()
        if not reply:
            raise Failure(f"the simulated stores ended: {self.last_lines('stores')}")
        return reply

    def last_lines(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")[-1000:].strip()

    def archive(self, name: str) -> str:
        return f"s3://scale/{name}?endpoint=http://127.0.0.1:{self.storage_port}&region=us-east-1"

    def store_address(self, store: int) -> str:
        return f"127.0.0.1:{self.store_ports[store - 1][0]}"

    def command(self, client: int, *arguments: object) -> list[str]:
        """The keys and the region keep the program from asking a metadata service."""
        variables = f"AWS_ACCESS_KEY_ID={client}", "AWS_SECRET_ACCESS_KEY=unchecked", "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true"
        program = "env", *variables, f"TMPDIR={self.folder}", self.settings.program
        return [*map(str, (*program, *arguments)), "-u", f"127.0.0.1:{self.front_ports[client - 1]}"]

    def spawn(self, name: str, client: int, *arguments: object) -> None:
        self.running[name] = self.place.spawn(name, *self.command(client, *arguments))

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        end(self.running.pop(name), how)

    def stop_all(self) -> None:
        for process in self.running.values():
            process.terminate()
        for name in list(self.running):
            self.stop(name)

    def run(self, *arguments: object, ends: tuple[int, ...] = (0,)) -> str:
        """Runs a command of the program, and adds it to the current measurement."""
        name = " ".join(map(str, arguments[:2]))
        output = self.folder / "command.out"
        with output.open("wb") as printed, self.place.path("command.log").open("wb") as log:
            process = subprocess.Popen(self.command(len(self.front_ports), *arguments), stdout=printed, stderr=log)

        def has_ended() -> bool:
            pid, status, resources = os.wait4(process.pid, os.WNOHANG)
            if pid:
                process.returncode = os.waitstatus_to_exitcode(status)
                self.usage.cpu_seconds[name] = resources.ru_utime + resources.ru_stime
                self.usage.peak_mib[name] = resources.ru_maxrss >> 10
            return pid != 0

        try:
            self.wait(f"`{name}` ends", has_ended)
        finally:
            end(process, signal.SIGKILL)
        if process.returncode not in ends:
            raise Failure(f"`{name}` ended with {process.returncode}: {self.last_lines('command')}")
        return output.read_text()

    def wait(self, what: str, condition: Callable[[], bool], pause_seconds: float = 0.1) -> None:
        deadline = time.monotonic() + self.settings.timeout_seconds
        while not condition():
            self.check_processes()
            if time.monotonic() > deadline:
                raise Failure(f"{what}: not within {self.settings.timeout_seconds} s")
            time.sleep(pause_seconds)

    def check_processes(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                raise Failure(f"{name} ended with {process.returncode}: {self.last_lines(name)}")

    def wait_for_checkpoint(self) -> float:
        """Returns how long the global checkpoint took to pass the present."""
        began = time.time()
        self.wait("the checkpoint advances", lambda: int(self.send("checkpoint")) >> 18 > began * 1000)
        return time.time() - began

    def coordinator(self) -> Coordinator | None:
        found = json.loads(self.send("coordinator"))
        return Coordinator(*found) if found else None

    def counts(self) -> Counts:
        return {(server, number, method, unit): count for (server, number, method), units in json.loads(self.send("counts")) for unit, count in units.items()}

    @contextlib.contextmanager
    def measure(self, usage: Usage, weights: Mapping[int, float] | None = None) -> Iterator[None]:
        """Fills `usage`, also if the block fails. With `weights`, only these clients and stores count, each that many times."""
        self.usage = usage
        usage.cpu_seconds, usage.peak_mib = {}, {}
        cpu_before = {process.pid: processor_seconds(process) for process in self.running.values()}
        for pid in cpu_before:
            # Resets the peak of the resident memory.
            pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")
        before, began = self.counts(), time.monotonic()
        try:
            yield
            self.check_processes()
        finally:
            usage.seconds = time.monotonic() - began
            self.usage = Usage()
            self.add_counts(usage, before, weights)
            for name, process in self.running.items():
                if process.poll() is None:
                    usage.cpu_seconds[name] = processor_seconds(process) - cpu_before.get(process.pid, 0)
                    peak = re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())
                    usage.peak_mib[name] = int(peak[1]) >> 10 if peak else 0

    def add_counts(self, usage: Usage, before: Counts, weights: Mapping[int, float] | None) -> None:
        totals: dict[str, float] = collections.defaultdict(float)
        methods: dict[str, float] = collections.defaultdict(float)
        usage.audited_regions = usage.audits = usage.audit_bytes = 0
        for key, count in self.counts().items():
            server, number, method, unit = key
            added = (count - before.get(key, 0)) * (1 if weights is None else weights.get(number, 0))
            totals[f"{server} {unit}"] += added
            if unit == "requests" and added:
                methods[f"{server} {method}"] += added
            if (method, unit) == (STORE_REGIONS, "regions") and weights and weights.get(number, 0) > 1:
                usage.audited_regions += added
            if (method, unit) == (STORE_REGIONS, "requests"):
                usage.audits += added
            if (method, unit) == (STORE_REGIONS, "bytes"):
                usage.audit_bytes += added
        usage.totals, usage.methods = dict(totals), dict(methods)
