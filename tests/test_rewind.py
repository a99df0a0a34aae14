"""`restore point` with key flags: a part of an archive in a new cluster, a copy beside the live keys, and a rewind in place."""

import itertools
import json
import random
import shlex
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.import_client import encode_key
from harness.parts import Cluster
from harness.polling import commit, read_all
from harness.tidb_imitation import SCHEMA_VERSION_KEY
from harness.txn_client import Refused, TxnClient, must
from harness.workplace import ANSWER_SECONDS, START_SECONDS, TARGET, Workplace, wait_until

State = dict[bytes, bytes]
Changes = dict[bytes, bytes | None]
PARTIAL, CONFLICT, UNVERIFIED, USAGE = 30, 11, 23, 2
# More than one transaction takes.
MANY_KEYS = 12_000
# A range delete is dated 10 s before the last reading of the counters.
DATING_SECONDS = 11
PROGRAM = TARGET / "tikv-pitr"


def applied(state: State, changes: Changes) -> State:
    return {key: value for key, value in (state | changes).items() if value is not None}


def value_of(text: str | None) -> bytes | None:
    return None if text is None else bytes.fromhex(text)


class WithLog(unittest.TestCase):
    limit_seconds = 900

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-rewind-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.cluster = self.start_cluster("source")
        self.client: Any = TxnClient(self.cluster.pd)
        self.archive = self.place.path("archive")
        self.split(b"k/", b"k/06000", b"l")
        flags = "-u", self.cluster.pd, "-s", self.archive, "--status-addr", "127.0.0.1:0", "--retention", "7d", *self.source_flags()
        self.serve = self.place.spawn("serve", PROGRAM, "serve", *flags)
        self.wait_until_protected()

    def start_cluster(self, name: str) -> Any:
        return Cluster(self.place, name).start()

    def source_flags(self) -> tuple[str, ...]:
        return "--store-address", self.cluster.store

    def split(self, *keys: bytes) -> None:
        for key in keys:
            self.client.call("SplitRegion", key, split_keys=[key])
            encoded = encode_key(key)
            wait_until("the split", START_SECONDS, lambda at=encoded: self.client.ask_pd("GetRegion", region_key=at).region.start_key == at)

    def wait_until_protected(self) -> None:
        def is_protected() -> bool:
            return "protected: yes" in self.place.tikv_pitr("status", "-u", self.cluster.pd, ends=(0, 10, 21, 22))

        wait_until("the log is protected", self.limit_seconds, is_protected)

    def flush(self) -> None:
        self.run_command("log", "flush", "-u", self.cluster.pd)

    def state(self, client: Any = None) -> State:
        client = client or self.client
        return read_all(client, client.now())

    def run_command(self, *words: object, ends: int = 0) -> subprocess.CompletedProcess[str]:
        done = subprocess.run([PROGRAM, *map(str, words)], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, ends, done.stdout[-2000:] + done.stderr)
        return done

    def restore(self, *flags: object, pd: str = "", ends: int = 0) -> subprocess.CompletedProcess[str]:
        # Without the zero, the few TSOs that look rounded are refused.
        words = [f"0{flag}" if before in ("--at", "--until") and isinstance(flag, int) else flag for before, flag in itertools.pairwise(["", *flags])]
        return self.run_command("restore", "point", "-u", pd or self.cluster.pd, "-s", self.archive, *words, ends=ends)

    def rewind(self, *flags: object) -> Any:
        return json.loads(self.restore(*flags, "--json").stdout.splitlines()[-1])

    def follow(self, command: str, ends: int = 0, *flags: str) -> list[Any]:
        """Runs a command that the program has printed."""
        return list(map(json.loads, self.run_command(*shlex.split(command)[1:], *flags, "--json", ends=ends).stdout.splitlines()))

    def put_many(self, pairs: State) -> None:
        keys = sorted(pairs)
        for start in range(0, len(keys), 1000):
            batch = keys[start : start + 1000]
            self.client.begin().put_together(batch, [pairs[key] for key in batch])

    def assert_restores_the_present(self) -> None:
        expected = self.state()
        self.flush()
        target = self.start_cluster("target")
        self.restore(pd=target.pd)
        self.assertEqual(self.state(TxnClient(target.pd)), expected)


class Rewinds(WithLog):
    def test_a_plan_is_applied_around_later_work_and_reverted(self) -> None:
        long = b"long" * 200
        commit(self.client, {b"k/deleted": long, b"k/0changed": b"1", b"k/empty": b"", b"k/again": b"1", b"k/same": b"1", b"other": b"1"})
        good, before = self.client.now(), self.state()
        commit(self.client, {b"k/deleted": None, b"k/0changed": b"2", b"k/empty": None, b"k/again": b"2", b"k/new": b"2", b"k/same": b"1"})
        split = commit(self.client, {b"k/0changed": b"3", b"other": b"3"})
        damaged = self.state()

        text = self.restore("--prefix", "k/", "--at", good).stdout
        plan = self.rewind("--prefix", "k/", "--at", good)

        self.assertEqual(self.state(), damaged)
        self.assertIn("k/0changed  3 → 1", text)
        self.assertEqual([plan[kind]["count"] for kind in ("put_back", "changed", "deleted")], [2, 2, 1])
        self.assertEqual((plan["applied"], plan["atomic"], plan["comparison_reason"]), (False, True, None))
        self.assertEqual([(it["committed"]["tso"], it["outside_key"]) for it in plan["split_transactions"]], [(split, b"other".hex())])

        later: Changes = {b"k/again": b"valid", b"k/later": b"valid"}
        commit(self.client, later)
        conflict, result = self.follow(plan["apply_command"], PARTIAL)

        self.assertEqual([value_of(conflict[name]) for name in ("key", "wanted", "undone", "present")], [b"k/again", b"1", b"2", b"valid"])
        self.assertEqual((result["applied"], result["verified"]), (True, False))
        self.assertEqual(self.state(), applied(before, later | {b"other": b"3"}))

        commit(self.client, {b"k/last": b"valid"})
        (reverted,) = self.follow(result["revert_command"], 0, "--yes")
        self.assertTrue(reverted["verified"])
        self.assertEqual(self.state(), applied(damaged, later | {b"k/last": b"valid"}))
        self.assert_restores_the_present()

    def test_a_key_that_is_deleted_again_after_the_plan_stays_deleted(self) -> None:
        good = commit(self.client, {b"k/1": b"1", b"k/2": b"1"})
        commit(self.client, {b"k/1": None})
        plan = self.rewind("--prefix", "k/", "--at", good)
        commit(self.client, {b"k/1": None})

        self.follow(plan["apply_command"], PARTIAL)

        self.assertEqual(self.state(), {b"k/2": b"1"})

    def test_a_revert_keeps_what_clients_did_between_the_plan_and_the_rewind(self) -> None:
        good = commit(self.client, {b"k/1": b"good", b"k/2": b"good"})
        commit(self.client, {b"k/1": b"bad", b"k/2": b"bad"})
        plan = self.rewind("--prefix", "k/", "--at", good)
        commit(self.client, {b"k/1": b"good"})
        commit(self.client, {b"k/3": b"valid"})
        before = self.state()

        (result,) = self.follow(plan["apply_command"])
        self.follow(result["revert_command"], 0, "--yes")

        self.assertEqual(self.state(), before)

    def test_the_locks_of_dead_clients_are_cleared_and_their_commits_kept(self) -> None:
        keys = [b"k/01", b"k/02", b"k/07", b"k/08"]
        good = commit(self.client, dict.fromkeys(keys, b"1"))
        commit(self.client, dict.fromkeys(keys, b"2"))
        plan = self.rewind("--prefix", "k/", "--at", good)
        self.client.begin().lock(b"k/07", b"k/07")
        self.client.begin().prewrite(b"k/02", b"never", b"k/02")
        half = self.client.begin()
        half.ttl = ANSWER_SECONDS * 1000
        for key in b"other", b"k/08":
            half.prewrite(key, b"committed", b"other")
        half.commit([b"other"])

        self.follow(plan["apply_command"], PARTIAL)

        self.assertEqual(self.state(), dict.fromkeys(keys, b"1") | dict.fromkeys([b"k/08", b"other"], b"committed"))

    def test_after_a_range_delete_all_keys_are_compared_and_inexact_times_are_refused(self) -> None:
        good = commit(self.client, dict.fromkeys([b"k/00", b"k/01", b"k/02", b"k/07"], b"1"))
        before = self.state()
        time.sleep(DATING_SECONDS)
        self.flush()
        self.client.call("KvDeleteRange", b"k/01", start_key=b"k/00", end_key=b"k/02")
        inexact = commit(self.client, {b"k/07": b"2"})

        plan = self.rewind("--prefix", "k/", "--at", good)
        self.assertIn("range", plan["comparison_reason"])
        self.assertIn("not exact", self.restore("--prefix", "k/", "--at", inexact, "--yes", ends=UNVERIFIED).stderr)
        later: Changes = {b"k/later": b"valid", b"k/00": None}
        commit(self.client, later)
        self.follow(plan["apply_command"], PARTIAL)

        self.assertEqual(self.state(), applied(before, later))

    def test_keys_are_put_beside_the_live_ones(self) -> None:
        good = commit(self.client, {b"k/1": b"1", b"k/2": b"2", b"used/1": b"other"})
        commit(self.client, {b"k/1": b"wrong"})
        live = self.state()

        for _ in range(2):
            self.assertTrue(self.rewind("--prefix", "k/", "--as", "old/", "--at", good)["verified"])
        self.restore("--prefix", "k/", "--as", "used/", "--at", good, "--yes", ends=CONFLICT)
        self.restore("--prefix", "k/", "--as", "old/", "--at", self.client.now(), "--yes", ends=CONFLICT)
        self.restore("--prefix", "k/", "--as", "k/old/", "--at", good, ends=USAGE)

        # What is left of a copy looks like an interrupted one.
        commit(self.client, {b"old/2": None})
        self.follow(self.rewind("--prefix", "k/", "--as", "old/", "--at", good)["apply_command"])

        self.assertEqual(self.state(), live | {b"old/1": b"1", b"old/2": b"2"})

    def test_urgent_keys_come_first_and_another_cluster_is_not_rewound(self) -> None:
        commit(self.client, {b"a": b"1", b"k/1": b"1", b"z": b"1"})
        at, expected = self.client.now(), self.state()
        self.flush()
        target = self.start_cluster("target")
        client = TxnClient(target.pd)

        for _ in range(2):
            self.assertEqual(json.loads(self.restore("--prefix", "k/", "--at", at, "--json", pd=target.pd).stdout)["keys"], 1)
        self.assertEqual(self.state(client), {b"k/1": b"1"})
        commit(client, {b"k/1": b"in use"})
        self.restore("--range", f":{b'k/'.hex()}", "--range", f"{b'k0'.hex()}:", "--at", at, pd=target.pd)
        self.restore("--prefix", "k/", "--at", at, "--yes", pd=target.pd, ends=CONFLICT)
        self.restore("--prefix", "k/", "--at", at, "--until", "-1s", "--yes", pd=target.pd, ends=CONFLICT)

        self.assertEqual(self.state(client), expected | {b"k/1": b"in use"})

    def test_mistakes_and_the_keys_of_applications_are_refused(self) -> None:
        good = commit(self.client, {b"k/1": b"1"})
        commit(self.client, {b"k/1": b"2", b"vol\xfdsetting": b"{}", b"vol\xfdA1": b"1", SCHEMA_VERSION_KEY: b"1"})
        live = self.state()

        cases: list[tuple[list[object], int, str]] = [
            (["--prefix", "k/"], USAGE, "needs a point in time"),
            (["--prefix", "k/", "--at", good, "--until", good], USAGE, "must be after"),
            (["--prefix", "k/", "--at", good, "--accept-doubts"], USAGE, "cannot be used"),
            (["--prefix", "vol", "--at", good], USAGE, "volumes undo"),
            (["--prefix", "vol\\xFDA", "--at", good], USAGE, "volumes undo"),
            (["--prefix", "t", "--at", good], USAGE, "tables undo"),
            (["--prefix", "k/typo", "--at", good], 10, "no such keys"),
            (["--prefix", "k/typo", "--at", good, "--until", good + 1], 10, "no such keys"),
        ]
        for flags, ends, text in cases:
            with self.subTest(flags):
                self.assertIn(text, self.restore(*flags, "--yes", ends=ends).stderr)
        self.assertEqual(self.state(), live)

        self.flush()
        self.run_command("log", "pause", "-u", self.cluster.pd)
        self.assertIn("paused", self.restore("--prefix", "k/", "--at", self.client.now(), ends=75).stderr)

        target = self.start_cluster("target")
        self.assertIn("keys of TiDB", self.restore("--range", ":", pd=target.pd, ends=USAGE).stderr)
        self.assertIn("JuiceFS volume", self.restore("--prefix", "vol\\xFDA", pd=target.pd, ends=USAGE).stderr)


class BusyRewinds(WithLog):
    """The model is the list of the acknowledged commits of the test."""

    def work(self, chance: random.Random, valid: Changes, stop: threading.Event) -> None:
        client: Any = TxnClient(self.cluster.pd)
        while not stop.wait(0.02):
            key = b"%s/%05d" % (chance.choice([b"k", b"k", b"other"]), chance.randrange(MANY_KEYS + 500))
            value = chance.choice([None, b"valid %d" % len(valid), b"valid %d" % len(valid)])
            try:
                # A deletion of a key that has no value changes nothing, so the rewind may take it for a part of the accident.
                if value is None and not must(client.call("KvGet", key, key=key, version=client.now())).value:
                    continue
                commit(client, {key: value})
            except Refused:
                continue
            valid[key] = value

    def rewind_with_kills(self, seed: int) -> None:
        chance = random.Random(seed)
        self.put_many({b"k/%05d" % number: chance.randbytes(chance.choice([8, 300])) for number in range(MANY_KEYS)})
        good, before = self.client.now(), self.state()
        self.put_many(dict.fromkeys(before, b"wrong"))
        for number in chance.sample(range(MANY_KEYS + 500), 40):
            commit(self.client, {b"k/%05d" % number: chance.choice([None, b"wrong"])})
        plan = self.rewind("--prefix", "k/", "--at", good)
        self.assertFalse(plan["atomic"])

        valid: Changes = {}
        stop = threading.Event()
        worker = self.enterContext(ThreadPoolExecutor()).submit(self.work, chance, valid, stop)
        try:
            for how in signal.SIGKILL, signal.SIGINT, signal.SIGKILL:
                self.interrupt(plan["apply_command"], how)
            done = subprocess.run([PROGRAM, *shlex.split(plan["apply_command"])[1:], "--json"], capture_output=True, text=True, check=False)
        finally:
            stop.set()
            worker.result()

        *conflicts, result = map(json.loads, done.stdout.splitlines())
        self.assertEqual(done.returncode, PARTIAL if conflicts else 0, done.stderr)
        self.assertGreater(result["already_rewound"], 0)
        self.assertEqual(result["reverts_clients_since"], plan["until"])
        self.assertLessEqual({value_of(conflict["key"]) for conflict in conflicts}, set(valid))
        self.assertEqual(self.state(), applied(before, valid))
        self.assert_restores_the_present()

    def interrupt(self, command: str, how: signal.Signals) -> None:
        """Ends a slow run as soon as it has written something."""

        def wrong_keys() -> int:
            answer = self.client.call("KvScan", b"k/", start_key=b"k/", end_key=b"k/06000", limit=MANY_KEYS, version=self.client.now())
            return sum(pair.value == b"wrong" for pair in answer.pairs)

        process = self.place.spawn("rewind", PROGRAM, *shlex.split(command)[1:], "--ratelimit", "64KiB")
        # The valid work replaces a few too.
        limit = wrong_keys() - 300
        wait_until("the first writes", self.limit_seconds, lambda: process.poll() is not None or wrong_keys() < limit)
        process.send_signal(how)
        process.wait()
        if how == signal.SIGINT:
            self.assertEqual(process.returncode, PARTIAL)
            self.assertIn("resume it with", self.place.path("rewind.log").read_text())

    def test_no_valid_write_is_lost_with_the_first_seed(self) -> None:
        self.rewind_with_kills(1)

    def test_no_valid_write_is_lost_with_the_second_seed(self) -> None:
        self.rewind_with_kills(2)


if __name__ == "__main__":
    unittest.main()
