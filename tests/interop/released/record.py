"""Records a small archive with a released program, on the playground, into tests/golden/released/COMMIT.

The current `tikv-pitr` does not run, and no stored byte is edited: the archive is what the release wrote."""

import argparse
import json
import os
import pathlib
import shutil
import signal
import socket
import tempfile

from harness.etcd import read_folder
from harness.import_client import new
from harness.months import CHANGING, Months, new_key
from harness.parts import Cluster, Sidecar
from harness.polling import commit
from harness.releases import (
    KEY_PREFIX,
    RECORDINGS,
    RELEASES,
    RELEASES_WITH_STANDBY,
    RELEASES_WITH_STATES,
    STANDBY_KEYS,
    archived_checkpoint,
    digest,
    log_start_flags,
)
from harness.txn_client import TxnClient
from harness.workplace import ROOT, START_SECONDS, Failure, Workplace, end, say, wait_until

# Archives may record their URL, and TMPDIR may name a user.
NEUTRAL_FOLDER = "/tmp"
# Values above 255 bytes are stored in another column family.
LONG_VALUE = "0123456789" * 30
# TiKV's change stream omits transactions with this source.
UNLOGGED_SOURCE = 1 << 16
# By key, without the prefix. None deletes.
Changes = dict[str, str | None]


class Recorder:
    def __init__(self, place: Workplace, program: str, release: str) -> None:
        self.place, self.program, self.release = place, program, release
        self.archive: pathlib.Path = place.path("archive")
        self.url = f"local://{self.archive}"
        self.cluster = Cluster(place, "source").start()
        self.client = TxnClient(self.cluster.pd)
        self.written: Changes = {}
        # By TSO: what the client had written until then.
        self.expected: dict[int, dict[str, str]] = {}
        self.standby: dict[str, object] = {}

    def record(self) -> None:
        self.start_log()
        sidecar = Sidecar(self.place, self.cluster, self.url)
        sidecar.program = pathlib.Path(self.program)
        sidecar.start()

        self.write({"unchanged": "1", "updated": "1", "deleted": "1", "recreated": "1", "long": LONG_VALUE})
        self.wait_archived(self.client.now())
        self.take_snapshot()
        first = self.add_point()

        self.write({"updated": "2", "recreated": None, "added": "2", "added-long": LONG_VALUE[::-1]})
        second = self.add_point()
        self.wait_archived(second)
        if self.release in RELEASES_WITH_STANDBY:
            self.follow_until(second)

        self.write({"updated": "3", "deleted": None, "recreated": "3", "long": "now short"})
        self.write({"updated": LONG_VALUE, "added": None})
        self.wait_archived(self.add_point())
        sidecar.stop()

        if self.is_at_least("b4ca147"):
            self.run("base", "make", "--at", second)
        if self.is_at_least("41c4b89"):
            self.run("keep", "recorded", "--at", second)
            self.run("log", "truncate", "--until", first, "--yes")
            self.require("v1_stream_trancate_safepoint.txt")
        if self.is_at_least("b4ca147"):
            self.run("log", "compact")
            self.run("verify", "restore", "--at", second)
        self.run("verify", "data")

    def is_at_least(self, release: str) -> bool:
        return RELEASES.index(self.release) >= RELEASES.index(release)

    def run(self, *command: object) -> None:
        self.place.run(self.program, *command, "-s", self.url)

    def start_log(self, *flags: str) -> None:
        self.run("log", "start", "-u", self.cluster.pd, "--task-name", "recorded", *log_start_flags(self.place, self.program), *flags)

    def take_snapshot(self) -> None:
        if not self.is_at_least("41c4b89"):
            return

        if self.is_at_least("f2dccb1b"):
            self.place.run(self.program, "snapshot", "create", "-u", self.cluster.pd)
        else:
            # For a running task, this only takes the snapshot.
            self.start_log("--with-base")
        self.require("bases/*/backupmeta")

    def follow_until(self, at: int) -> None:
        """Leaves a standby, and its pin in the archive. The source writes nothing meanwhile, so it has the data of `at`."""
        pd = Cluster(self.place, "standby").start().pd
        follower = self.place.spawn("follower", self.program, "standby", "follow", "-u", pd, "-s", self.url)

        def position() -> int:
            status = json.loads(self.place.run(self.program, "standby", "status", "-u", pd, "--json", ends=(0, 10, 20, 21)) or "{}")
            return int((status.get("position") or {}).get("tso", 0))

        wait_until("the standby has the data", START_SECONDS, lambda: position() >= at and any(self.archive.glob("tikv-pitr/holds/standby-*")))
        end(follower, signal.SIGTERM)
        keys = {key: value.decode() for key, value in read_folder(TxnClient(pd), STANDBY_KEYS).items()}
        self.standby = {"position": position(), "pd_keys": keys}

    def require(self, pattern: str) -> None:
        if not any(self.archive.glob(pattern)):
            raise Failure(f"{self.release} has not written {pattern} in {self.archive}")

    def write(self, changes: Changes) -> None:
        commit(self.client, {(KEY_PREFIX + key).encode(): None if value is None else value.encode() for key, value in changes.items()})
        self.written |= changes

    def add_point(self) -> int:
        at: int = self.client.now()
        self.expected[at] = {KEY_PREFIX + key: value for key, value in sorted(self.written.items()) if value is not None}
        return at

    def wait_archived(self, at: int) -> None:
        wait_until(f"{self.archive} has the checkpoint {at}", START_SECONDS, lambda: archived_checkpoint(self.archive) >= at)

    def save(self) -> None:
        save(RECORDINGS / self.release, [self.archive], self.expected, self.program)
        if self.standby:
            (RECORDINGS / self.release / "standby.json").write_text(json.dumps(self.standby, indent=2) + "\n")


def record_states(place: Workplace, program: str, release: str) -> None:
    """Records an encrypted archive with long-term states, and its copy.

    Two states lack a commit. `doubtful` has a stored doubt, because its log is deleted. For `found-wrong`, only the catalog has a finding."""
    months = Months(place, "--master-key", new_key(place, "master.key"), program=program)
    months.keep_a_quarter()

    def hide_commit(state: str) -> int:
        key = CHANGING + state.encode()
        txn = months.client.begin()
        txn.prewrite(key, b"1", key, context=new("kvrpcpb.Context", txn_source=UNLOGGED_SOURCE))
        txn.commit([key])
        months.serve()
        at = months.wait_archived()
        months.stop()
        months.run("keep", state, "--only", "--at", at, *months.key_flags)
        months.failure(20, "verify", "live", "-u", months.cluster.pd, "--at", at, *months.key_flags)
        return at

    hide_commit("doubtful")
    months.serve()
    months.advance_to(months.seconds + 60)
    end = months.take_snapshot()
    months.stop()
    months.run("log", "truncate", "--until", end, "--yes", *months.key_flags)
    wrong = hide_commit("found-wrong")
    months.run("archive", "copy", "--to", f"local://{place.path('copy')}")

    expected = {"digests": {name: digest(data) for name, data in months.expected.items()}, "wrong_at": wrong}
    folder = RECORDINGS / release / "states"
    save(folder, [months.archive, place.path("copy")], expected, program)
    shutil.copy(place.path("master.key"), folder)


def save(folder: pathlib.Path, archives: list[pathlib.Path], expected: object, program: str) -> None:
    files = [path for archive in archives for path in archive.rglob("*") if path.is_file()]
    # With quotes, because a short host name occurs in compressed data by chance.
    private = f'"{socket.gethostname()}"', f"{pathlib.Path.home()}/", str(ROOT), program
    leaks = [f"{text} in {file}" for file in files for text in private if text.encode() in file.read_bytes()]
    if leaks:
        raise Failure(f"the archive names this machine, and was not saved: {', '.join(leaks)}")

    if folder.exists():
        shutil.rmtree(folder)
    for archive in archives:
        shutil.copytree(archive, folder / archive.name)
    (folder / "expected.json").write_text(json.dumps(expected, indent=2) + "\n")
    say(f"{folder}: {len(files)} objects, {sum(file.stat().st_size for file in files)} bytes")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath, help="the tikv-pitr of the release")
    parser.add_argument("commit", choices=RELEASES)
    args = parser.parse_args()

    # Some objects contain local times.
    os.environ["TZ"] = "UTC"
    place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-", dir=NEUTRAL_FOLDER))
    say(f"the logs are in {place.folder}, which remains after a failure")
    states_place = Workplace(place.path("states"))
    try:
        recorder = Recorder(place, args.program, args.commit)
        recorder.record()
        recorder.save()
        if args.commit in RELEASES_WITH_STATES:
            record_states(states_place, args.program, args.commit)
    finally:
        states_place.stop_all()
        place.stop_all()
    shutil.rmtree(place.folder)


if __name__ == "__main__":
    main()
