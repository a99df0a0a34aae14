"""Long-term states of the log and the snapshots that a real TiKV writes, restored into a real TiKV."""

import contextlib
import json
import random
import unittest
from collections.abc import Iterator

from harness.import_client import WIRE
from harness.months import STATES_DIR
from harness.polling import State, commit, read_all
from harness.txn_client import TxnClient
from interop.launchers.br import Br
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.deployment import SETTINGS, WithDeployment

# Each is a region. The first never changes.
PREFIXES = b"a/", b"m/", b"z/"
KEYS_PER_REGION = 300


def key(prefix: bytes, number: int) -> bytes:
    return prefix + b"%04d" % number


class OwnLog(WithDeployment):
    def setUp(self) -> None:
        program("br")
        super().setUp()
        self.random = random.Random(1)
        # What the client has written, beginning with the keys of the fixture.
        self.data: State = {b"older/%02d" % number: b"value" for number in range(20)}

    def test_states_that_share_files_outlast_the_log_and_are_restored_by_us_and_by_br(self) -> None:
        it = self.it
        for prefix in PREFIXES:
            it.client.call("SplitRegion", prefix, split_keys=[prefix])
        for prefix in PREFIXES:
            self.put(prefix, range(KEYS_PER_REGION))
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        self.put(b"m/", range(0, KEYS_PER_REGION, 7))
        self.delete(b"m/", range(0, KEYS_PER_REGION, 50))
        first, expected_first = it.client.now(), dict(self.data)

        # The second state begins with another snapshot, which has no file in common with that of the first.
        self.put(b"z/", range(0, KEYS_PER_REGION + 20, 3))
        between = it.client.now()
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        self.delete(b"z/", range(0, KEYS_PER_REGION, 11))
        second, expected_second = it.client.now(), dict(self.data)
        self.put(b"a/", range(5))
        it.wait_archived(it.client.now())
        for name, at in ("first", first), ("second", second):
            it.place.tikv_pitr("keep", name, "--only", "--at", at, "-s", it.url)

        old_log = it.log_files()
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        until = it.log("last")
        it.stop_serve()
        for pin in json.loads(it.place.tikv_pitr("keep", "-s", it.url, "--json"))["held"]:
            it.place.tikv_pitr("release", pin["name"], "-s", it.url)
        it.place.tikv_pitr("log", "truncate", "--until", until, "--yes", "-s", it.url)
        self.assertTrue(old_log - it.log_files(), "no file of the log was deleted")
        self.assertGreater(min(int(file.parent.name) for file in it.archive.glob("bases/*/backupmeta")), second)

        code, refusal = it.scan(between)
        self.assertEqual((code, "first" in refusal, "second" in refusal), (2, True, True), refusal)
        _, shared = json.loads(it.place.tikv_pitr("keep", "-s", it.url, "--json"))["long_term"]["states"]
        self.assertTrue(0 < shared["new_bytes"] < shared["bytes"] / 2, shared)

        for name, at, expected in ("first", first, expected_first), ("second", second, expected_second):
            self.assert_exact(at)
            with self.restored_as(name, expected) as target:
                restored = it.place.tikv_pitr("restore", "point", "-u", target.pd, "-s", it.url, "--at", name, "--json")
                self.assertTrue(json.loads(restored)["verified"])

        # The shared files must outlast the state that wrote them.
        it.place.tikv_pitr("release", "first", "-s", it.url)
        it.place.tikv_pitr("log", "truncate", "--until", until, "--yes", "-s", it.url)
        self.assertEqual(list(it.archive.glob(f"{STATES_DIR}/{first}-*/backupmeta")), [])
        folder = it.place.path("exported")
        exported = f"local://{folder}"
        it.place.tikv_pitr("snapshot", "export", "--at", "second", "--to", exported, "-s", it.url)
        with self.restored_as("by-br", expected_second) as target:
            # This br finds regions that it splits itself by a call that this PD lacks, so it is left none to split.
            client, files = TxnClient(target.pd), WIRE.type("backup.BackupMeta").FromString((folder / "backupmeta").read_bytes()).files
            for bound in sorted({file.end_key for file in files}):
                client.call("SplitRegion", bound, split_keys=[bound])
            # A build of the main branch has the version of a beta.
            Br(it.place, target.pd).run("restore", "txn", "--storage", exported, "--check-requirements=false")

    def put(self, prefix: bytes, numbers: range) -> None:
        """Values above 255 bytes are stored in another column family."""
        changes = {key(prefix, number): self.random.randbytes(self.random.randint(1, 1000)) for number in numbers}
        self.it.client.begin().put_together(list(changes), list(changes.values()))
        self.data |= changes

    def delete(self, prefix: bytes, numbers: range) -> None:
        commit(self.it.client, {key(prefix, number): None for number in numbers})
        for number in numbers:
            del self.data[key(prefix, number)]

    @contextlib.contextmanager
    def restored_as(self, name: str, expected: State) -> Iterator[TikvCluster]:
        """Yields an empty cluster, and asserts that it has exactly these keys and values afterwards."""
        target = TikvCluster(self.it.place, name).start()
        yield target
        client = TxnClient(target.pd)
        found = read_all(client, client.now())
        self.assertEqual(sorted(key for key in found | expected if found.get(key) != expected.get(key)), [], name)
        target.destroy()


class Doubts(WithDeployment):
    def test_a_state_keeps_the_doubt_about_an_unnoticed_range_delete_in_the_archive_and_its_copy(self) -> None:
        it = self.it
        copy = f"local://{it.place.path('doubted-copy')}"
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        first = it.log("doomed")
        it.stop_serve()
        it.start_serve(tuple(setting.replace("unlogged-check-interval=3s", "unlogged-check-interval=0s") for setting in SETTINGS))
        it.delete_range("doomed")
        it.place.tikv_pitr("keep", "wrong", "--only", "--at", it.log("kept"), "-s", it.url)
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        end = it.log("last")
        it.stop_serve()

        self.assertEqual(it.run("gaps", "--at", end + (8 * 3_600_000 << 18), "-s", it.url)[0], 2)
        it.place.tikv_pitr("log", "truncate", "--until", first, "--keep-daily", 1, "--yes", "-s", it.url)
        self.assertEqual(it.scan(first)[0], 0)
        it.place.tikv_pitr("archive", "copy", "--to", copy, "-s", it.url)
        for url in copy, it.url:
            it.place.tikv_pitr("log", "truncate", "--until", end, "--yes", "-s", url)
            code, printed = it.run("verify", "restore", "--at", "wrong", "-s", url)
            self.assertEqual((code, "found to differ" in printed), (0, True), printed)


if __name__ == "__main__":
    unittest.main()
