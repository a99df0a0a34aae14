"""The cases of `make bench-scale`. Each prepares what it needs, so any selection works."""

import contextlib
import dataclasses
import json
import signal
import time
from collections.abc import Iterator

from harness.ports import free_port
from harness.workplace import Failure
from interop.benchmarks.scale_cluster import Coordinator, ScaleCluster, Usage

# In the order in which they run. A snapshot precedes the writes because the stores do not keep them.
CASES = (
    "idle", "snapshot", "writes", "new-coordinator", "dead-store", "pipelined",
    "sidecar-idle", "sidecar-writes", "sidecar-restart", "rolling-restart",
    "paced", "promotion", "restore",
)  # fmt: skip
# Their counts are compared as rates.
STEADY_CASES = ("idle", "writes", "sidecar-idle", "sidecar-writes")
# The share of the regions in which a snapshot meets a lock.
LOCKED_SHARE = 0.001


class Cases:
    def __init__(self, cluster: ScaleCluster) -> None:
        self.cluster, self.settings = cluster, cluster.settings
        # Who writes the log, while its processes are known to be healthy.
        self.source: str | None = None
        self.task: str | None = None
        self.started_tasks = 0

    def run(self, case: str, usage: Usage) -> None:
        try:
            getattr(self, case.replace("-", "_"))(usage)
        except Exception:
            # The next case starts anew.
            self.source = None
            raise

    def serve(self, name: str, client: int, *flags: object) -> None:
        assert self.task
        interval = "auto" if "--retention" in flags else f"{self.settings.flush_seconds}s"
        settings = f"log-backup.max-flush-interval={interval}", f"temp-path={self.cluster.place.path(name)}"
        self.cluster.place.path(name).mkdir(exist_ok=True)
        addresses = "-s", self.cluster.archive(self.task), "--status-addr", f"127.0.0.1:{free_port()}"
        self.cluster.spawn(name, client, "serve", *addresses, *(f"--set={setting}" for setting in settings), *flags)

    def start_sidecar(self, store: int) -> None:
        self.serve(f"sidecar-{store}", store, "--store-address", self.cluster.store_address(store))

    def stop_log(self) -> None:
        self.source = None
        self.cluster.stop_all()
        self.cluster.send({"write": 0})
        if self.task:
            self.cluster.run("log", "stop", "--wait", "0s", "--task-name", self.task)
            self.task = None
        self.cluster.send("stop_imitating")

    def protect(self, source: str, *flags: str) -> None:
        """Returns once a log of this source has a snapshot and advances."""
        if self.source == source:
            return
        self.stop_log()
        if source == "cdc":
            self.cluster.send({"imitate": self.settings.sidecars})

        self.started_tasks += 1
        task = f"{source}-{self.started_tasks}"
        # Otherwise it reads every region. The source of a standby has few, and stays empty like its snapshot.
        self.cluster.send({"show_key": self.settings.regions > self.settings.stores})
        try:
            self.cluster.run("log", "start", "--task-name", task, "-s", self.cluster.archive(task), "--source", source)
        finally:
            # A standby needs an empty cluster.
            self.cluster.send({"show_key": False})
        self.task = task
        self.cluster.run("snapshot", "create")

        if source == "cdc":
            self.start_sidecar(1)
            self.cluster.wait("the first sidecar coordinates", lambda: self.cluster.coordinator() is not None)
            for store in range(2, self.settings.sidecars + 1):
                self.start_sidecar(store)
        else:
            self.serve("coordinator", 1, *flags)
        self.cluster.wait_for_checkpoint()
        self.source = source

    def coordinator(self) -> Coordinator:
        found = self.cluster.coordinator()
        if not found or found.name not in self.cluster.running:
            raise Failure("none of the running processes coordinates")
        return found

    @contextlib.contextmanager
    def measure(self, usage: Usage, *singular: int) -> Iterator[None]:
        """Fails if the coordinator changes, because its successor would be counted as many ordinary sidecars."""
        before = self.coordinator()
        usage.coordinator = before.name
        try:
            with self.cluster.measure(usage, self.weights({before.store, *singular}) if before.store else None):
                yield
        finally:
            # This also explains a wait that has timed out.
            after = self.cluster.coordinator()
            if after != before:
                raise Failure(f"the coordinator changed unexpectedly from {before.name} to {after.name if after else 'none'}: see {before.name}.log")

    def weights(self, once: set[int]) -> dict[int, float]:
        """The sidecars that do not count once represent the rest of the cluster."""
        typical = set(range(1, self.settings.sidecars + 1)) - once
        return dict.fromkeys(once, 1.0) | dict.fromkeys(typical, (self.settings.stores - len(once)) / len(typical))

    def steady(self, usage: Usage, source: str, seconds: int, write_rate: int = 0) -> None:
        self.protect(source)
        self.cluster.send({"write": write_rate})
        with self.measure(usage):
            time.sleep(seconds)
        self.cluster.send({"write": 0})

        # A log that has stalled is cheap.
        lag = time.time() - (int(self.cluster.send("checkpoint")) >> 18) / 1000
        if lag > 2 * self.settings.flush_seconds + 60:
            raise Failure(f"the checkpoint is {lag:.0f} s behind")

    def idle(self, usage: Usage) -> None:
        self.steady(usage, "builtin", self.settings.idle_seconds)

    def paced(self, usage: Usage) -> None:
        """The coordinator requests the flushes of TiKV's own log. Reports the highest lag as the time until the checkpoint advances."""
        self.source = None
        self.protect("builtin", "--retention", "7d")
        self.source, lags, until = None, [], time.time() + self.settings.audit_seconds
        self.cluster.send({"write": self.settings.write_rate})
        with self.measure(usage):
            while time.time() < until:
                lags.append(time.time() - (int(self.cluster.send("checkpoint")) >> 18) / 1000)
                time.sleep(0.5)
        usage.recovery_seconds = max(lags)

    def writes(self, usage: Usage) -> None:
        self.steady(usage, "builtin", self.settings.flush_seconds, self.settings.write_rate)

    def sidecar_idle(self, usage: Usage) -> None:
        self.steady(usage, "cdc", self.settings.audit_seconds)

    def sidecar_writes(self, usage: Usage) -> None:
        self.steady(usage, "cdc", self.settings.flush_seconds, self.settings.write_rate)

    def snapshot(self, usage: Usage) -> None:
        """Without the coordinator: `idle` has its steady cost, which would be multiplied here by a duration that grows too."""
        self.protect("builtin")
        self.cluster.stop("coordinator")
        self.source = None
        self.cluster.send({"lock": max(1, int(self.settings.regions * LOCKED_SHARE))})
        try:
            with self.cluster.measure(usage):
                self.cluster.run("snapshot", "create")
        finally:
            self.cluster.send({"lock": 0})

    def new_coordinator(self, usage: Usage) -> None:
        self.protect("builtin")
        with self.cluster.measure(usage):
            # A successor cannot know whether the pipelined transactions that the stores have counted are complete.
            self.cluster.stop("coordinator")
            self.cluster.send("pipeline")
            self.serve("coordinator", 1)
            usage.recovery_seconds = self.cluster.wait_for_checkpoint()

    def dead_store(self, usage: Usage) -> None:
        """Its regions have no leader for two flush intervals, so that they lag. It stays down until the checkpoint has advanced."""
        self.protect("builtin")
        store = self.settings.stores
        try:
            with self.measure(usage):
                self.cluster.send({"stop": store})
                time.sleep(2 * self.settings.flush_seconds)
                self.cluster.send({"evict": store})
                usage.recovery_seconds = self.cluster.wait_for_checkpoint()
        finally:
            self.cluster.send({"start": store})

    def pipelined(self, usage: Usage) -> None:
        self.protect("builtin")
        with self.measure(usage):
            self.cluster.send("pipeline")
            usage.recovery_seconds = self.cluster.wait_for_checkpoint()

    def restart(self, store: int) -> float:
        self.cluster.stop(f"sidecar-{store}")
        # The others have to notice its absence.
        time.sleep(min(5, self.settings.flush_seconds))
        self.start_sidecar(store)
        return self.cluster.wait_for_checkpoint()

    def restart_sidecars(self, usage: Usage, count: int) -> None:
        self.protect("cdc")
        coordinator = self.coordinator()
        stores = [store for store in range(1, self.settings.sidecars + 1) if store != coordinator.store]
        # Only the sidecar of the next store searches for the leaders of one that has ended.
        with self.measure(usage, *stores[: count + 1]):
            usage.recovery_seconds = max(self.restart(store) for store in stores[:count])

    def sidecar_restart(self, usage: Usage) -> None:
        self.restart_sidecars(usage, 1)

    def rolling_restart(self, usage: Usage) -> None:
        """Two sidecars in turn, which are not the coordinator. A whole upgrade costs half the number of stores times as much."""
        self.restart_sidecars(usage, 2)

    def promotion(self, usage: Usage) -> None:
        """The cluster follows the archive of another one with as many stores, and one region for each."""
        self.stop_log()
        settings = dataclasses.replace(self.settings, regions=self.settings.stores, flush_seconds=2)
        with contextlib.closing(ScaleCluster(self.cluster.place.path("source"), settings)) as other:
            other.start()
            source = Cases(other)
            source.protect("builtin")
            assert source.task
            other.stop("coordinator", signal.SIGKILL)

            # This measurement only remains if the load fails.
            with self.cluster.measure(usage):
                self.cluster.spawn("follower", 1, "standby", "follow", "-s", other.archive(source.task))
                # Each check starts a process, which competes with the load.
                self.cluster.wait("the standby is loaded", self.has_position, pause_seconds=max(2, self.settings.regions / 100_000))
            self.cluster.stop("follower")

            before = other.counts()
            with self.cluster.measure(usage):
                self.cluster.run("standby", "promote")
            archive = Usage()
            other.add_counts(archive, before, None)
            usage.totals |= {name: count for name, count in archive.totals.items() if name.startswith("storage")}

    def has_position(self) -> bool:
        status = self.cluster.run("standby", "status", "--json", ends=(0, 10, 20, 21))
        return bool(json.loads(status or "{}").get("position"))
