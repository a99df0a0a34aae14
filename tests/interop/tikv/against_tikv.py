"""What only a real tikv-server can judge: the demo, TiKV's own log backup, and what a log must not do to the cluster that it tails.

`make interop PEER=tikv TIKV_SERVER=/path/to/tikv-server`; without the variable each test is `absent`, which is no
failure for this peer."""

import argparse
import base64
import hashlib
import json
import os
import random
import signal
import sys
import tempfile
import threading
import time
import unittest

from harness.import_client import apply_request, at_ts, new
from harness.parts import View, Volume
from harness.txn_client import Mixture, TxnClient, encode_key
from harness.workplace import ROOT, TARGET, Workplace, end, wait_until
from interop.launchers.br import Br
from interop.launchers.fleet import http
from interop.launchers.programs import program
from interop.launchers.tikv_stores import LOG_START_FLAGS, TikvCluster, TikvFleet, processor_seconds, require_release, server, version
from interop.pd.against_pd_members import MEMBERS, replace_members
from interop.tikv.living_volume import LivingVolumes

sys.path.insert(0, str(ROOT / "examples" / "demo"))
import demo  # noqa: E402

FLUSH_SECONDS = 5
# Rounds of archive A, B, A again.
TURNS = int(os.environ.get("PITR_TURNS") or 10)


class WithTikv(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 3600

    def setUp(self):
        server(), program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tikv-"))
        self.addCleanup(self.place.stop_all)

    def start(self, stores=1, **options):
        self.fleet = TikvFleet(self.place, stores, flush=f"{FLUSH_SECONDS}s", **options).start()
        self.addCleanup(self.fleet.stop)
        self.client = TxnClient(self.fleet.pd)

    def archive(self, name: str) -> str:
        return f"local://{self.place.path(name)}"

    def log_start(self, archive, *flags, task="t"):
        start = "log", "start", "--task-name", task, "-s", self.archive(archive)
        return self.fleet.verb(*start, *LOG_START_FLAGS, *flags)

    def log_stop(self, task="t"):
        self.place.tikv_pitr("log", "stop", "--wait", "0s", "--task-name", task, "-u", self.fleet.pd)

    def wait_logged(self, task="t", seconds=120):
        """Until everything that is committed by now is in the archive."""
        ts = self.client.now()
        self.fleet.wait_checkpoint(task, ts, seconds)
        return ts

    def apply_past_log(self, key, value, start_ts, commit_ts):
        """One write, as BR has it applied from a log backup."""
        start = b""
        while start_ts > 0x7F:
            start, start_ts = start + bytes([start_ts & 0x7F | 0x80]), start_ts >> 7
        record = b""
        for part in (at_ts(key, commit_ts), b"P" + start + bytes([start_ts]) + b"v" + bytes([len(value)]) + value):
            record += len(part).to_bytes(4, "little") + part
        folder = self.place.path("log-of-br")
        folder.mkdir()
        (folder / "one.log").write_bytes(record)
        found = self.client.ask_pd("GetRegion", region_key=encode_key(key))
        meta = new(
            "import_sstpb.KVMeta", name="one.log", cf="write", restore_ts=commit_ts, length=len(record),
            sha256=hashlib.sha256(record).digest(), start_key=found.region.start_key, end_key=found.region.end_key,
        )
        request = apply_request(folder, found.region, [meta])
        store = self.client.store(found.leader.store_id)
        answer = self.client.unary(store, "/import_sstpb.ImportSST/Apply", request)
        self.assertFalse(answer.HasField("error"), answer)

    def restores_equal(self, archive, ts, name="target"):
        """Restores into another tikv-server, and compares what both TiKVs compute over what they show at `ts`."""
        expected = self.client.checksum(ts)
        target = TikvCluster(self.place, name).start()
        target.restore(self.archive(archive), ts)
        self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
        self.assertGreater(expected[1], 0)
        target.destroy()


class MainJob(WithTikv):
    def test_the_demo(self):
        print(f"  {version()}", flush=True)
        args = argparse.Namespace(real_pd=True, files=20, rounds=2)
        equal, _, _ = demo.run(self.place, args, TikvCluster)
        self.assertTrue(equal)


class WithOwnLog(WithTikv):
    """`source = "builtin"`: TiKV writes the log, one process of ours coordinates."""

    def start_builtin(self, stores=1):
        self.start(stores, own_log_backup=True)
        for sidecar in self.fleet.sidecars:
            end(sidecar, signal.SIGTERM)
        config = self.place.path("builtin.toml")
        config.write_text(
            f'pd-endpoints = ["{self.fleet.pd}"]\nsource = "builtin"\nstatus-addr = "{self.fleet.status[0]}"\n'
            f'[log-backup]\nmax-flush-interval = "{FLUSH_SECONDS}s"\n'
        )
        self.coordinator_command = TARGET / "tikv-pitr", "serve", "--config", config
        self.start_coordinator()

    def start_coordinator(self):
        self.coordinator = self.place.spawn("builtin", *self.coordinator_command)


class OwnLogBackup(WithOwnLog):
    def round(self, archive, turn):
        """A hundred keys go into an archive by a task that lives as long as that."""
        self.log_start(archive, "--source", "builtin")
        for n in range(100):
            key = b"%s/%02d/%03d" % (archive.encode(), turn, n)
            txn = self.client.begin()
            txn.prewrite(key, b"value of " + key, key)
            txn.commit([key])
        ts = self.wait_logged()
        status = self.fleet.task("t")
        self.assertEqual([store["state"] for store in status["stores"]], ["logged_by_tikv"])
        self.log_stop()
        return ts

    def test_an_archive_that_is_continued_after_another_one_lacks_no_row(self):
        self.start_builtin()
        for turn in range(TURNS):
            self.round("A", turn)
            self.round("B", turn)
        ts = self.round("A", TURNS)
        self.restores_equal("A", ts)


class Encrypted(OwnLogBackup):
    """Logs and snapshots that a real TiKV encrypted: the keys are given as br gets them."""

    test_an_archive_that_is_continued_after_another_one_lacks_no_row = None
    ANY_VERSION = "--check-requirements=false"

    def key_file(self, name, size):
        file = self.place.path(name)
        file.write_text(random.Random(size).randbytes(size).hex() + "\n")
        return file

    def test_a_log_that_tikv_encrypted_is_restored_with_its_keys(self):
        require_release((8, 4), "the encryption of logs")
        program("br")
        self.start_builtin()
        data, master = self.key_file("data-key", 32), self.key_file("master-key", 32)
        ways = {
            "data": (["--log.crypter.method", "aes256-ctr", "--log.crypter.key-file", data],) * 2,
            "master": (
                ["--master-key-crypter-method", "aes128-ctr", "--master-key", f"local://{master}"],
                ["--master-key", f"local://{master}"],
            ),
        }
        br = Br(self.place, self.fleet.pd)
        for name, (flags, ours) in ways.items():
            archive = self.archive(name)
            br.run("log", "start", "--task-name", "t", "--storage", archive, self.ANY_VERSION, *flags)
            mixture = Mixture(self.client, b"t" + name.encode(), seed=5)
            for _ in range(200):
                mixture.step()
            ts = self.wait_logged()
            br.run("log", "stop", "--task-name", "t")
            expected = self.client.checksum(ts)
            target = TikvCluster(self.place, f"target-{name}").start()
            with self.assertRaisesRegex(Exception, "PITR1408"):
                target.restore(archive, ts, "--log-only")
            target.restore(archive, ts, "--log-only", *ours)
            if name == "data":
                # The first log holds everything that there was.
                self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
            self.place.tikv_pitr("verify", "data", "-s", archive, *ours)
            view = View(self.place, archive, ts, "--log-only", *ours)
            shown = [
                json.loads(self.place.tikv_pitr("verify", "scan", "-u", pd, "--at", ts, "--json"))["digest"]
                for pd in (view.pd, target.pd)
            ]
            self.assertEqual(*shown)
            end(view.process, signal.SIGTERM)
            target.destroy()

    def test_a_snapshot_that_br_encrypted_is_restored_with_its_key(self):
        program("br")
        self.start()
        mixture = Mixture(self.client, b"mixture/", seed=6)
        for _ in range(200):
            mixture.step()
        key = ["--crypter.method", "aes128-ctr", "--crypter.key-file", self.key_file("key", 16)]
        copy = self.archive("copy")
        Br(self.place, self.fleet.pd).run("backup", "txn", "--storage", copy, self.ANY_VERSION, *key)
        expected = self.client.checksum(self.client.now())
        target = TikvCluster(self.place, "target").start()
        verb = "restore", "txn", "-u", target.pd, "-s", copy
        with self.assertRaisesRegex(Exception, "PITR1703"):
            self.place.tikv_pitr(*verb)
        self.place.tikv_pitr(*verb, *key)
        self.assertEqual(TxnClient(target.pd).checksum(TxnClient(target.pd).now()), expected)


class JuiceFs(LivingVolumes, WithTikv):
    def prepare(self):
        self.start()
        self.log = self.archive("archive")

    def now(self):
        return self.client.now()

    def protect(self):
        started = self.log_start("archive", "--with-snapshot")
        self.fleet.wait_running("t")
        return started

    def target(self):
        return TikvCluster(self.place, "target").start()

    def shown(self, cluster, ts):
        return TxnClient(cluster.pd).checksum(ts)


class Rates(WithTikv):
    """What a store writes and takes in a second."""

    MIB = 10
    MEGABYTES = 200

    def test_a_snapshot_and_its_restore_keep_to_their_rate(self):
        self.start()
        value = random.Random(8).randbytes(100_000)
        for n in range(self.MEGABYTES * 10):
            key = b"load/%08d" % n
            txn = self.client.begin()
            txn.prewrite(key, value[n % 1000:] + value[:n % 1000], key)
            txn.commit([key])
        rate = "--ratelimit", str(self.MIB), "--json"
        copy = self.archive("copy")
        taken = json.loads(self.place.tikv_pitr("backup", "txn", "-u", self.fleet.pd, "-s", copy, *rate))
        target = TikvCluster(self.place, "target").start()
        began = time.monotonic()
        restored = json.loads(self.place.tikv_pitr("restore", "txn", "-u", target.pd, "-s", copy, *rate))
        print(json.dumps({
            "backup": round(taken["stored_bytes"] / taken["seconds"] / 2**20, 2),
            "restore": round(restored["bytes_written"] / restored["seconds"] / 2**20, 2),
            "with_proof": round(time.monotonic() - began, 1),
        }), flush=True)
        self.assertLess(taken["stored_bytes"] / taken["seconds"], 1.1 * self.MIB * 2**20)
        self.assertLess(restored["bytes_written"] / restored["seconds"], 1.1 * self.MIB * 2**20)


class ExistingData(WithTikv):
    """What docs/guides/log-tasks.md says for data that is older than its log."""

    # This br is older than a TiKV that was built from master, and would refuse it for that alone.
    ANY_VERSION = "--check-requirements=false"

    def test_older_data_comes_back_by_the_log_and_then_a_copy_by_br(self):
        program("br")
        if "PD_SERVER" not in os.environ:
            self.skipTest("PD_SERVER does not name a PD that answers QueryRegion, which this br needs")
        self.start()
        mixture = Mixture(self.client, b"mixture/", seed=2)
        self.write(mixture)
        self.log_start("log")
        self.fleet.wait_running("t")
        self.write(mixture)
        copy = f"local://{self.place.path('copy')}"
        br = Br(self.place, self.fleet.pd)
        br.run("backup", "txn", "--storage", copy, self.ANY_VERSION)
        self.write(mixture)
        ts = self.wait_logged()
        expected = self.client.checksum(ts)
        target = TikvCluster(self.place, "target").start()
        target.restore(self.archive("log"), ts, "--log-only")
        self.assertNotEqual(TxnClient(target.pd).checksum(ts), expected)
        br.pd = target.pd
        # With one store PD has no place to scatter regions to, and br waits for minutes before it goes on.
        br.run("restore", "txn", "--storage", copy, self.ANY_VERSION, timeout=600)
        self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
        with self.assertRaisesRegex(Exception, "PITR1505"):
            target.restore(self.archive("log"), ts, "--log-only", "--versions", "all")

    def test_a_living_cluster_comes_back_from_its_snapshot_and_the_log(self):
        self.start(stores=3)
        mixture = Mixture(self.client, b"mixture/", seed=3)
        self.write(mixture)
        over = threading.Event()

        def load():
            while not over.is_set():
                mixture.step()

        writer = threading.Thread(target=load)
        writer.start()
        try:
            started = self.log_start("archive", "--with-snapshot")
            self.fleet.wait_running("t")
            time.sleep(10)
        finally:
            over.set()
            writer.join()
        taken, ts = started["base"]["at"]["tso"], self.wait_logged()
        for at in (taken, random.randint(taken, ts), ts):
            self.restores_equal("archive", at)

    def write(self, mixture):
        for _ in range(300):
            mixture.step()


class Targets(WithTikv):
    def test_a_target_that_only_looks_empty_is_refused_and_a_new_one_is_not(self):
        self.start()
        self.log_start("archive")
        self.fleet.wait_running("t")
        self.one_write(self.client, b"value")
        ts = self.wait_logged()
        target = TikvCluster(self.place, "emptied").start()
        # Nothing is visible there, and the delete would hide what is restored.
        self.one_write(TxnClient(target.pd), None)
        with self.assertRaisesRegex(Exception, "PITR1505"):
            target.restore(self.archive("archive"), ts)
        self.restores_equal("archive", ts)

    def one_write(self, client, value):
        txn = client.begin()
        txn.prewrite(b"key", value, b"key")
        txn.commit([b"key"])


class Traces(WithTikv):
    """What stores say of the files that a restore gave them."""

    COMPLAINTS = "Decode size properties from sst file failed", "failed to get approximate stat"
    MEGABYTES = 40

    def write(self):
        value = random.Random(9).randbytes(100_000)
        for n in range(self.MEGABYTES * 10):
            key = b"load/%08d" % n
            txn = self.client.begin()
            txn.prewrite(key, value[n:] + value[:n], key)
            txn.commit([key])
        # Several versions of a key, and deletes.
        mixture = Mixture(self.client, b"mixture/", seed=9)
        for _ in range(200):
            mixture.step()

    def complaints(self, target):
        log = self.place.path(f"{target.name}-tikv.log").read_text(errors="replace")
        return {text: log.count(text) for text in self.COMPLAINTS}

    def is_checked(self, target):
        """Whether the store has looked if the region has to be split since it holds the data: it notes the size then."""
        sizes = [line.split()[1] for line in http(f"http://{target.tikv.status}/metrics").splitlines()
                 if line.startswith("tikv_raftstore_region_size_sum")]
        return sum(map(float, sizes)) >= self.MEGABYTES * 1e6 or self.complaints(target)[self.COMPLAINTS[1]]

    def properties(self, client):
        """What the store knows from its files of the region that holds everything."""
        found = client.ask_pd("GetRegion", region_key=encode_key(b"load/"))
        told = client.debug(found.leader.store_id, "GetRegionProperties", region_id=found.region.id).props
        return {entry.name: entry.value for entry in told if entry.name.startswith(("mvcc.", "region.middle_key"))}

    def test_stores_find_in_restored_files_what_they_look_for(self):
        self.start()
        self.log_start("archive")
        self.fleet.wait_running("t")
        self.write()
        ts = self.wait_logged()
        expected = self.client.checksum(ts)
        staging, complaints, properties = self.place.path("staging"), {}, {}
        for way, flags in {"sent": [], "staged": ["--staging", f"local://{staging}"]}.items():
            target = TikvCluster(self.place, way).start()
            target.restore(self.archive("archive"), ts, *flags)
            client = TxnClient(target.pd)
            self.assertEqual(client.checksum(ts), expected)
            properties[way] = self.properties(client)
            wait_until("the region is checked", 90, lambda target=target: self.is_checked(target))
            client.compact(client.ask_pd("GetRegion", region_key=b"").leader.store_id)
            complaints[way] = self.complaints(target)
            target.destroy()
        print(json.dumps({"complaints": complaints, "properties": properties}), flush=True)
        self.assertEqual(sum(sum(counts.values()) for counts in complaints.values()), 0)
        self.assertEqual(properties["sent"], properties["staged"])
        self.assertEqual(os.listdir(staging), [])


class PdMembers(WithTikv):
    def test_members_of_pd_that_are_replaced_one_by_one_stop_no_log_of_real_stores(self):
        self.start(3)
        for _ in range(MEMBERS - 1):
            self.fleet.add_pd()
        self.log_start("archive")
        self.fleet.wait_running("t")
        volume = Volume(self.place, self.fleet, "vol")
        volume.format()
        replace_members(self, self.fleet, volume)
        self.client = TxnClient(self.fleet.pd)
        self.restores_equal("archive", self.wait_logged())


class NoHarm(WithTikv):
    def test_a_short_raw_key_is_named_before_a_log_can_end_the_store(self):
        self.start()
        self.client.raw_put(b"k1", b"v")
        with self.assertRaisesRegex(Exception, "RawKV"):
            self.log_start("archive")
        self.client.raw_put(b"k2", b"v")
        self.fleet.servers[0].must_live()

    def test_a_living_transaction_whose_first_primary_was_lost_commits(self):
        self.start()
        self.log_start("archive")
        self.fleet.wait_running("t")
        txn = self.client.begin()
        # The lock of the primary `lost` was never taken: its request failed, and the client chose another one.
        txn.lock(b"k1", b"lost")
        for key in (b"k2", b"k3"):
            txn.lock(key, b"k2")
        for key in (b"k2", b"k3"):
            txn.prewrite(key, b"v", b"k2", locked=True)
        for _ in range(15):
            txn.heart_beat(b"k2")
            time.sleep(1)
        txn.commit([b"k2", b"k3"])
        self.restores_equal("archive", self.wait_logged())


class RestoreBesideALog(WithTikv):
    """What `br restore point` does to stores whose log runs: rows with old commit timestamps, past any transaction."""

    REGISTRATION = b"/tidb/brie/import/restore/restore-0001"
    ROW = b"t\x80" + bytes(6) + b"\x63_r\x80" + bytes(6) + b"\x01"

    def register(self, call):
        self.fleet.etcd(call, {"key": base64.b64encode(self.REGISTRATION).decode()})

    def test_the_log_goes_on_and_a_snapshot_has_what_it_lacks(self):
        self.start()
        self.log_start("archive")
        self.fleet.wait_running("t")
        mixture = Mixture(self.client, b"mixture/", seed=7)
        for _ in range(100):
            mixture.step()
        old = self.wait_logged()
        self.register("kv/put")
        self.apply_past_log(self.ROW, b"old", old - 1, old)
        for _ in range(100):
            mixture.step()
        self.register("kv/deleterange")
        self.wait_logged()
        self.fleet.servers[0].must_live()
        bases = self.place.path("archive") / "bases"
        wait_until("a snapshot is taken", 90, lambda: list(bases.glob("*/backupmeta")))
        self.restores_equal("archive", self.wait_logged())


class Advancer(WithTikv):
    def test_the_checkpoint_moves_while_br_log_advancer_leads(self):
        program("br")
        self.start()
        sidecar = self.fleet.sidecars[0]
        self.log_start("archive")
        self.fleet.wait_running("t")
        end(sidecar, signal.SIGTERM)
        advancer = Br(self.place, self.fleet.pd).advancer("t")
        wait_until("stock's leads", 60, lambda: self.fleet.etcd_keys("/tidb/br-stream/owner/"))
        self.fleet.start_sidecar(0)
        self.fleet.wait_running("t")
        self.wait_logged()
        wait_until("ours leads", 60, lambda: "br log advancer" not in str(self.fleet.log_status()))
        end(advancer, signal.SIGTERM)


class Costs(WithTikv):
    """Processor seconds of store and sidecar for the same load; figures, no bounds."""

    MEGABYTES = 650
    VALUE = 100_000

    def load(self):
        before = [server.processor_seconds() for server in self.fleet.servers]
        value = random.Random(7).randbytes(self.VALUE)

        def write(part):
            client = TxnClient(self.fleet.pd)
            for n in range(part, self.MEGABYTES * 10, 4):
                key = b"load/%08d" % n
                txn = client.begin()
                txn.prewrite(key, value, key)
                txn.commit([key])

        threads = [threading.Thread(target=write, args=(part,)) for part in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return before

    def used(self, before):
        return sum(server.processor_seconds() - was for server, was in zip(self.fleet.servers, before, strict=True))

    def test_what_a_log_costs(self):
        if not os.environ.get("PITR_COSTS"):
            self.skipTest("PITR_COSTS is not set")
        self.start()
        sidecar = self.fleet.sidecars[0]
        without = self.used(self.load())
        self.log_start("archive")
        self.fleet.wait_running("t")
        ours = processor_seconds(sidecar)
        before = self.load()
        self.wait_logged()
        store, ours = self.used(before), processor_seconds(sidecar) - ours
        print(json.dumps({
            "megabytes": self.MEGABYTES, "store_without_log": round(without, 1),
            "store_with_log": round(store, 1), "sidecar": round(ours, 1),
        }), flush=True)


if __name__ == "__main__":
    unittest.main()
