"""A logged playground in which months pass, and what its client wrote in each."""

import datetime
import json
import pathlib
import random
import signal
import subprocess
import tempfile
import time
import unittest
import urllib.request
from collections.abc import Callable
from typing import Any

from harness.import_client import encode_key, new
from harness.manual_clock import ManualClockCluster
from harness.parts import Sidecar
from harness.releases import KEY_PREFIX, archived_checkpoint
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, START_SECONDS, TARGET, Failure, Workplace, end, wait_until

# In the past, because retention counts back from the earlier of the checkpoint and the machine's clock.
YEAR = 2023
DAY_SECONDS = 24 * 3600
CURRENT = TARGET / "tikv-pitr"
STATES_DIR = "tikv-pitr/states"
# How long a simulated hour takes while a test waits for a job.
SIMULATED_HOUR_SECONDS = 3
# A region that never changes, and one that changes every month. Values above 255 bytes are stored in another column family.
STATIC, CHANGING = f"{KEY_PREFIX}a/".encode(), f"{KEY_PREFIX}z/".encode()
MONTH_KEY = CHANGING + b"month"
Data = dict[bytes, bytes]


def day(month: int, number: int) -> int:
    """The Unix time of a midnight in UTC. Month 13 is the next January, and day 0 the last one of the month before."""
    first = datetime.datetime(YEAR + (month - 1) // 12, (month - 1) % 12 + 1, 1, tzinfo=datetime.UTC)
    return int(first.timestamp()) + (number - 1) * DAY_SECONDS


def tso(seconds: int) -> int:
    return seconds * 1000 << 18


def last_second(month: int) -> int:
    return tso(day(month + 1, 1) - 1)


def monthly(month: int) -> str:
    return f"monthly-{YEAR}-{month:02}"


def size_of(folder: pathlib.Path) -> int:
    return sum(file.stat().st_size for file in folder.rglob("*") if file.is_file())


def new_key(place: Workplace, name: str) -> str:
    """Returns the URL of a new master key."""
    place.path(name).write_text(random.randbytes(32).hex() + "\n")
    return f"local://{place.path(name)}"


class Months:
    """Its clock begins on the first of January. `key_flags` are passed to the commands that read data."""

    def __init__(self, place: Workplace, *key_flags: str, program: object = CURRENT) -> None:
        self.place, self.key_flags = place, key_flags
        self.program = program
        self.archive: pathlib.Path = place.path("archive")
        self.url = f"local://{self.archive}"
        self.seconds = day(1, 1)
        self.cluster = ManualClockCluster(place, "source", self.seconds).start()
        self.client = TxnClient(self.cluster.pd)
        self.sidecar = Sidecar(place, self.cluster, self.url, flush_interval="1s")
        # Each step of the clock looks like a lag.
        self.sidecar.config.write_text('pause-lag-limit = "1000d"\n' + self.sidecar.config.read_text())
        self.random = random.Random(1)
        self.data: Data = {}
        # By the name of a state or a pin.
        self.expected: dict[str, Data] = {}

    def split(self, key: bytes) -> None:
        region = self.client.ask_pd("GetRegion", region_key=encode_key(key)).region.id
        request = urllib.request.Request(f"http://{self.cluster.admin}/regions/{region}/split?key={key.hex()}", method="POST")
        urllib.request.urlopen(request, timeout=ANSWER_SECONDS).close()

    def write(self, changes: Data) -> None:
        """The keys must be in one region."""
        txn = self.client.begin()
        txn.ttl = ANSWER_SECONDS * 1000
        txn.put_together(list(changes), list(changes.values()))
        self.data |= changes

    def write_hidden(self, key: bytes) -> None:
        """Commits a key that TiKV's change stream omits."""
        txn = self.client.begin()
        txn.prewrite(key, b"hidden", key, context=new("kvrpcpb.Context", txn_source=1 << 16))
        txn.commit([key])
        self.data[key] = b"hidden"

    def advance_to(self, seconds: int) -> None:
        while self.seconds < seconds:
            step = min(seconds - self.seconds, 31 * DAY_SECONDS)
            self.cluster.advance(step)
            self.seconds += step

    def start_log(self, prefix: str = KEY_PREFIX) -> None:
        self.run("log", "start", "-u", self.cluster.pd, "--task-name", "months", "--prefix", prefix, "--with-snapshot", *self.key_flags)

    def serve(self, *flags: object, program: object = None) -> None:
        self.process = self.place.spawn("serve", program or self.program, "serve", "--config", self.sidecar.config, *flags)

    def stop(self) -> None:
        """Stops `serve` once the archive has everything, so that no job runs beside the following commands."""
        self.wait_archived()
        end(self.process, signal.SIGTERM)

    def wait_archived(self) -> int:
        now: int = self.client.now()
        wait_until(f"{self.archive} has the checkpoint {now}", START_SECONDS, lambda: archived_checkpoint(self.archive) >= now)
        return now

    def wait_for_job(self, what: str, condition: Callable[[], object]) -> None:
        """Lets hours pass meanwhile: a job that ran before the checkpoint had followed the clock runs next in an hour."""
        hour_began = time.monotonic()

        def is_done() -> bool:
            nonlocal hour_began
            if time.monotonic() - hour_began >= SIMULATED_HOUR_SECONDS:
                self.advance_to(self.seconds + 3600)
                hour_began = time.monotonic()
            return bool(condition())

        wait_until(f"{what}; see {self.place.path('serve.log')}", START_SECONDS, is_done)

    def snapshots(self) -> list[int]:
        return sorted(int(file.parent.name) for file in self.archive.glob("bases/*/backupmeta"))

    def take_snapshot(self) -> int:
        """Returns a later time that the archive has."""
        self.run("snapshot", "create", "-u", self.cluster.pd, *self.key_flags)
        return self.wait_archived()

    def pass_month(self, month: int) -> None:
        """Ends on the second day of the next month, whose first write must not be in the state."""
        self.advance_to(day(month, 15))
        self.write({MONTH_KEY: b"%d" % month, CHANGING + b"added-%d" % month: self.random.randbytes(300)})
        self.expected[monthly(month)] = dict(self.data)
        self.advance_to(day(month + 1, 1))
        self.write({MONTH_KEY: b"too late"})
        self.advance_to(day(month + 1, 2))

    def log_a_quarter(self) -> None:
        """Logs January to March, and takes a snapshot in April. `audit_at` is a time in February."""
        self.split(CHANGING)
        self.write({STATIC + b"%02d" % number: self.random.randbytes(500) for number in range(40)})
        self.start_log()
        self.serve()
        self.pass_month(1)
        self.write({MONTH_KEY: b"audited"})
        self.audit_at: int = self.client.now()
        self.expected["audit"] = dict(self.data)
        self.pass_month(2)
        self.pass_month(3)
        self.end = self.take_snapshot()
        self.stop()

    def keep_a_quarter(self) -> None:
        """Leaves three monthly states, the state `audit`, and no log between them."""
        self.log_a_quarter()
        self.run("keep", "audit", "--only", "--at", self.audit_at, *self.key_flags)
        self.run("log", "truncate", "--until", self.end, "--keep-monthly", 12, "--yes", *self.key_flags)

    def run(self, *command: object, url: str | None = None) -> str:
        return str(self.place.run(self.program, *command, "-s", url or self.url))

    def json(self, *command: object, url: str | None = None) -> Any:
        return json.loads(self.run(*command, "--json", url=url))

    def failure(self, code: int, *command: object) -> str:
        """Returns all that a command prints, which must exit with `code`."""
        words = [str(word) for word in (self.program, *command, "-s", self.url)]
        done = subprocess.run(words, capture_output=True, text=True, timeout=START_SECONDS)
        if done.returncode != code:
            raise Failure(f"`{' '.join(words)}` exited with {done.returncode} instead of {code}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def report(self, url: str | None = None) -> Any:
        return self.json("keep", url=url).get("long_term", {"states": []})

    def names(self, url: str | None = None) -> list[str]:
        """What retains the states, oldest first."""
        return [name for state in self.report(url)["states"] for name in state["kept_by"]]

    def folder_of(self, at: int) -> pathlib.Path:
        (folder,) = self.archive.glob(f"{STATES_DIR}/{at}-*")
        return folder

    def scan(self, at: object, url: str | None = None) -> Data:
        lines = self.run("scan", "--at", at, "--temp-dir", self.place.folder, "--json", *self.key_flags, url=url).splitlines()
        return {bytes.fromhex(entry["key"]): bytes.fromhex(entry["value"]) for entry in map(json.loads, lines)}


class WithWorkplace(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-states-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)

    def assert_states(self, it: Months, names: list[str], url: str | None = None) -> None:
        """Asserts that the archive has exactly these states, each with what the client had written."""
        self.assertEqual(it.names(url), names)
        for name in names:
            self.assertEqual(it.scan(name, url), it.expected[name], name)
