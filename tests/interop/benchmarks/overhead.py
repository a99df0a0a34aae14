"""Measures what a log costs the tikv-server in TIKV_SERVER, at a fixed rate of transactions that is half of its capacity.

Each setting has its own cluster. All of them run throughout, and the load alternates between them. All have default
intervals. TiKV's log alone flushes every 145 s, so a shorter window usually omits that cost, which favors it."""

import argparse
import collections
import contextlib
import dataclasses
import json
import pathlib
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, START_SECONDS, TARGET, Failure, Workplace, end, wait_until
from interop.launchers.programs import program
from interop.launchers.server_logs import ServerLog
from interop.launchers.tikv_stores import LOG_START_FLAGS, TikvCluster, processor_seconds, version

NO_LOG, ALONE, COORDINATOR, SIDECAR = SETTINGS = "no log", "TiKV's log alone", "with our coordinator", "sidecar"
# The highest acceptable ratio of the total CPU time to that of TiKV's log alone.
GOALS = {COORDINATOR: 1.05, SIDECAR: 1.05}
SERVERS = "TiKV", "PD", "ours"
WARM_UP_SECONDS = 2
ROWS, ROW_BYTES = 20_000, 250


@dataclasses.dataclass
class Window:
    rate: float
    p99_ms: float
    # CPU microseconds per transaction, by process.
    cpu: dict[str, float]
    warnings: collections.Counter[str]

    @property
    def total(self) -> float:
        """Excludes the client, whose share would make every ratio look better."""
        return sum(self.cpu.get(name, 0) for name in SERVERS)

    @property
    def calibrated(self) -> float:
        """The client does the same work in every setting, so its time measures how fast the machine was during this window."""
        return self.total / self.cpu["client"]


class Setting:
    """A cluster with one store, and one of the SETTINGS."""

    def __init__(self, name: str, place: Workplace, own_program: object) -> None:
        self.name, self.place, self.program = name, place, own_program
        self.cluster = TikvCluster(place, "source", own_log_backup=name in (ALONE, COORDINATOR))
        self.cluster.tikv.start_seconds = START_SECONDS
        self.url = f"local://{place.path('archive')}"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

        self.cluster.tikv.use_default_flush_interval()
        store = ["--store-address", self.cluster.store] if name == SIDECAR else []
        self.serve_flags = "-u", self.cluster.pd, "--status-addr", f"127.0.0.1:{free_port()}", *store

    def start(self) -> None:
        pd = self.cluster.start().pd
        assert self.cluster.real_pd
        self.processes = {"TiKV": self.cluster.tikv.process, "PD": self.cluster.real_pd.process}
        self.place.run(program("client-go"), "load", pd, "-count", ROWS, "-row-bytes", ROW_BYTES)
        if self.name != NO_LOG:
            self.place.run(self.program, "log", "start", "-u", pd, "--task-name", "bench", "-s", self.url, *LOG_START_FLAGS)

        if self.name in (COORDINATOR, SIDECAR):
            flags = *self.serve_flags, "-s", self.url, "--retention", "7d"
            self.processes["ours"] = self.place.spawn("serve", self.program, "serve", *flags)
            wait_until(f"{self.name}: protected", START_SECONDS, self.is_protected)

    def is_protected(self) -> bool:
        time.sleep(1)
        return "protected: yes" in self.place.run(self.program, "status", "-u", self.cluster.pd, ends=(0, 21, 22))

    def checkpoint_seconds(self) -> float:
        files = self.place.path("archive").glob("v1/global_checkpoint/*.ts")
        return max((int.from_bytes(file.read_bytes(), "little") >> 18 for file in files), default=0) / 1000

    @contextlib.contextmanager
    def profile(self, number: int) -> Iterator[None]:
        file = self.place.path(f"tikv-{number}.perf")
        recorder = self.place.spawn("perf", "perf", "record", "-F", 199, "-p", self.processes["TiKV"].pid, "-o", file)
        try:
            yield
            if recorder.poll() is not None:
                raise Failure(f"perf ended with {recorder.returncode}; see {self.place.path('perf.log')}")
        finally:
            end(recorder, signal.SIGINT)
        print(f"{self.name}: perf report --sort comm,symbol -i {file}")

    @contextlib.contextmanager
    def load(self, rate: float) -> Iterator[tuple[subprocess.Popen[str], Callable[[], dict[str, float]]]]:
        """Yields the client, and a function that reports the transactions since its previous call."""
        command = program("client-go"), "steady", self.cluster.pd, f"-rate={rate}", f"-rows={ROWS}", f"-row-bytes={ROW_BYTES}"
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

            def report() -> dict[str, float]:
                assert client.stdin and client.stdout
                if client.poll() is not None:
                    raise Failure(f"{self.name}: client-go ended with {client.returncode}")

                print(file=client.stdin, flush=True)
                return dict(json.loads(client.stdout.readline()))

            report()
            yield client, report
            client.communicate()

    def measure(self, rate: float, duration: int) -> Window:
        """A rate of zero saturates the store."""
        with self.load(rate) as (client, report):
            processes = {**self.processes, "client": client}
            time.sleep(WARM_UP_SECONDS)
            report()
            began_at = time.time()
            logs = {"TiKV": ServerLog(self.place.path("source-tikv.log")), "PD": ServerLog(self.place.path("source-pd.log"))}
            began, before = time.monotonic(), {name: processor_seconds(process) for name, process in processes.items()}
            time.sleep(duration)

            seconds, used = time.monotonic() - began, {name: processor_seconds(process) - before[name] for name, process in processes.items()}
            done = report()
            warnings = {f"{server}: {message}": count for server, log in logs.items() for message, count in log.warnings().items()}

        if "ours" in self.processes:
            # A `serve` that has ended or stalled would look cheap.
            wait_until(f"{self.name}: the checkpoint advances", ANSWER_SECONDS, lambda: self.checkpoint_seconds() > began_at)

        cpu = {name: 1e6 * time_used / done["transactions"] for name, time_used in used.items()}
        return Window(done["transactions"] / seconds, done["p99_ms"], cpu, collections.Counter(warnings))


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def mean(values: list[float]) -> str:
    """TiKV's log alone flushes in only some windows, whose cost a median would leave out."""
    error = statistics.stdev(values) / len(values) ** 0.5 if len(values) > 1 else float("nan")
    return f"mean {statistics.mean(values):.3f}, standard error {error:.3f}"


def show(windows: dict[str, list[Window]]) -> None:
    columns = *SERVERS, "client"
    print("\nCPU microseconds per transaction: median (lowest to highest). The total excludes the client.")
    print(f"{'':21}", *(f"{column:>7}" for column in columns), f" {'total':24} p99, ms")
    for name, runs in windows.items():
        medians = (f"{statistics.median(run.cpu.get(column, 0) for run in runs):7.0f}" for column in columns)
        print(f"{name:21}", *medians, f" {spread([run.total for run in runs], 0):24} {spread([run.p99_ms for run in runs], 1)}")

    print(f"\nRatios to {ALONE} in the same round:")
    for name in NO_LOG, COORDINATOR, SIDECAR:
        pairs = list(zip(windows[name], windows[ALONE], strict=True))
        goal = f"; goal for the total: at most {GOALS[name]}" if name in GOALS else ""
        print(f"{name:21} total {spread([a.total / b.total for a, b in pairs], 3)}, p99 {spread([a.p99_ms / b.p99_ms for a, b in pairs], 2)}{goal}")
        calibrated = [a.calibrated / b.calibrated for a, b in pairs]
        print(f"{'':21} total, relative to the client's time: {spread(calibrated, 3)}; {mean(calibrated)}")

    print("\nWarnings and errors in the logs of the servers, in all windows:")
    for name, runs in windows.items():
        warnings = sum((run.warnings for run in runs), collections.Counter[str]())
        print(f"{name:21} {warnings.total()}")
        for message, count in warnings.most_common():
            print(f"{count:8} {message}")


def compare(settings: list[Setting], args: argparse.Namespace) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(Setting.start, settings))

    rate = args.rate or settings[0].measure(0, 10).rate / 2
    print(f"\n{rate:.0f} transactions a second, each with one read and four writes of {ROW_BYTES} bytes; {version()}", flush=True)

    windows: dict[str, list[Window]] = {setting.name: [] for setting in settings}
    for number in range(args.rounds):
        # Reversing the order cancels a steady drift in the speed of the machine.
        for setting in reversed(settings) if number % 2 else settings:
            with setting.profile(number + 1) if args.perf else contextlib.nullcontext():
                window = setting.measure(rate, args.seconds)
            windows[setting.name].append(window)
            times = ", ".join(f"{process} {used:.0f}" for process, used in window.cpu.items())
            print(f"round {number + 1}, {setting.name}: {window.rate:.0f} a second, {times} microseconds, p99 {window.p99_ms:.1f} ms", flush=True)

    show(windows)


def measure(args: argparse.Namespace) -> None:
    folder = pathlib.Path(tempfile.mkdtemp(prefix="tikv-pitr-bench-"))
    settings = [Setting(name, Workplace(folder / str(number)), args.program) for number, name in enumerate(SETTINGS)]
    try:
        compare(settings, args)
    except BaseException:
        print(f"the logs are in {folder}")
        raise
    finally:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Workplace.stop_all, (setting.place for setting in settings)))

    if args.keep or args.perf:
        print(f"the archives and the logs are in {folder}")
    else:
        shutil.rmtree(folder)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=4, help="how often the overhead of each setting is measured")
    parser.add_argument("--seconds", type=int, default=30, help="the length of one such window; a multiple of 5")
    parser.add_argument("--rate", type=float, help="transactions a second; by default, half of what the store achieves without a log")
    parser.add_argument("--program", default=TARGET.parent / "release" / "tikv-pitr")
    parser.add_argument("--perf", action="store_true", help="record a profile of the store in each window of the overhead; implies --keep for it")
    parser.add_argument("--keep", action="store_true", help="do not delete the archives and the logs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_arguments(parser)
    measure(parser.parse_args())


if __name__ == "__main__":
    main()
