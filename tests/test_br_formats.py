"""What stock br reads of ours equals what br and TiKV wrote themselves: tasks, metas and snapshots.

This guards the promise where br is absent. The bytes are decoded by the wire table, not by the product."""

import functools
import hashlib
import json
import operator
import pathlib
import re
import shutil
import tempfile
import unittest

from google.protobuf.message import Message

from harness.etcd import read_folder
from harness.import_client import GOLDEN, WIRE
from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import Workplace

BR_LOG = GOLDEN / "br-log"
BR_SNAPSHOT = GOLDEN / "txn-snapshot" / "archive"
TIKV_LOG = GOLDEN / "log-basic" / "archive"
# br takes the times from a meta's name, and ignores tags that it does not know.
META_NAME = re.compile(r"[0-9A-F]{16}([0-9A-F]{16})-((?:[A-Za-z][0-9A-F]{16})+)\.meta")


def decode(kind: str, data: bytes) -> Message:
    """br refuses a `backupmeta` with fields that it does not know, and drops them from a meta that it rewrites."""
    message = WIRE.type(f"backup.{kind}").FromString(data)
    size = message.ByteSize()
    message.DiscardUnknownFields()
    if message.ByteSize() != size:
        raise AssertionError(f"{kind} has unknown fields")
    return message


def without(message: Message, *fields: str) -> Message:
    copy = type(message).FromString(message.SerializeToString())
    for field in fields:
        copy.ClearField(field)
    return copy


def fields_set(messages: list[Message]) -> set[str]:
    """The paths of all fields that are set in at least one of the messages."""
    paths = set()
    for message in messages:
        for field, value in message.ListFields():
            paths.add(field.name)
            if field.message_type:
                paths |= {f"{field.name}.{path}" for path in fields_set([value] if isinstance(value, Message) else list(value))}
    return paths


def metas(archive: pathlib.Path) -> dict[str, Message]:
    return {path.name: decode("Metadata", path.read_bytes()) for path in (archive / "v1" / "backupmeta").iterdir()}


class WithCluster(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "cluster").start()
        self.client = TxnClient(self.cluster.pd)
        self.archive = self.place.path("archive")

    def verb(self, *arguments: object) -> str:
        return self.place.tikv_pitr(*arguments, "-u", self.cluster.pd)

    def write(self, key: bytes, value: bytes) -> int:
        """Returns a timestamp after the commit."""
        self.client.begin().put_together([key], [value])
        return self.client.now()


class Tasks(WithCluster):
    def pd_keys(self) -> dict[str, bytes]:
        return read_folder(self.client, "/tidb/br-stream")

    def test_the_commands_write_and_remove_the_keys_that_br_does(self) -> None:
        lines = re.findall(r'^PUT "(\S+/pitr\b\S*)" (\w+)$', (GOLDEN / "br-pd-keys.txt").read_text(), re.M)
        theirs = {key: bytes.fromhex(value) for key, value in lines}
        task, info, pause = ("--task-name", "pitr"), "/tidb/br-stream/info/pitr", "/tidb/br-stream/pause/pitr"
        before = self.client.now()
        self.verb("log", "start", *task, "-s", f"local://{self.archive}", "--prefix", "m", "--prefix", "t")
        self.verb("log", "pause", *task)
        ours = self.pd_keys()
        self.assertEqual(ours.keys(), theirs.keys())
        self.assertEqual({key: ours[key] for key in ours.keys() - {info, pause}}, {key: theirs[key] for key in theirs.keys() - {info, pause}})

        our_task, their_task = (decode("StreamBackupTaskInfo", keys[info]) for keys in (ours, theirs))
        # An empty `security_config`, as br writes it, means the same as none.
        self.assertEqual(without(our_task, "storage", "start_ts"), without(their_task, "storage", "start_ts", "security_config"))
        self.assertEqual(our_task.storage.local.path, str(self.archive))
        self.assertTrue(before <= our_task.start_ts <= self.client.now())

        our_pause, their_pause = (json.loads(keys[pause]) for keys in (ours, theirs))
        self.assertEqual({name: type(value) for name, value in our_pause.items()}, {name: type(value) for name, value in their_pause.items()})
        self.assertEqual(our_pause["severity"], their_pause["severity"])

        self.verb("log", "resume", *task)
        self.assertEqual(self.pd_keys().keys(), theirs.keys() - {pause})
        self.verb("log", "stop", "--wait", "0s", *task)
        self.assertEqual(self.pd_keys(), {})

    def test_a_new_archive_begins_with_the_objects_that_br_writes(self) -> None:
        self.verb("log", "start", "--task-name", "pitr", "-s", f"local://{self.archive}")
        # br takes a storage with this object for one that holds a log, whatever its text.
        self.assertTrue(all((folder / "backup.lock").is_file() for folder in (self.archive, BR_LOG / "archive")))
        ours, theirs = (decode("BackupMeta", (folder / "backupmeta").read_bytes()) for folder in (self.archive, BR_LOG / "archive"))
        varying = "cluster_id", "cluster_version", "start_version"
        # These describe snapshots only; br writes them into every `backupmeta`.
        theirs = without(theirs, "ddls", "backup_size")
        self.assertEqual(without(ours, *varying), without(theirs, *varying))
        self.assertEqual(fields_set([ours]), fields_set([theirs]))
        task = decode("StreamBackupTaskInfo", self.pd_keys()["/tidb/br-stream/info/pitr"])
        self.assertEqual((ours.cluster_id, ours.start_version), (self.client.cluster_id, task.start_ts))


class Metas(WithCluster):
    def assert_names_agree_with_contents(self, archive: pathlib.Path) -> None:
        checked = 0
        for name, meta in metas(archive).items():
            parts = META_NAME.fullmatch(name)
            assert parts, name
            tags = {tag: int(value, 16) for tag, value in re.findall("(.)(.{16})", parts[2])}
            self.assertEqual((int(parts[1], 16), len(tags)), (meta.store_id, len(parts[2]) // 17), name)
            self.assertLessEqual(set("dlu"), tags.keys(), name)
            if meta.file_groups:
                self.assertEqual((tags["l"], tags["u"]), (meta.min_ts, meta.max_ts), name)
                self.assertTrue(0 < tags["d"] <= tags["l"], name)
                checked += 1
        self.assertGreater(checked, 0)

    def test_a_sidecar_sets_every_field_that_tikv_sets(self) -> None:
        sidecar = Sidecar(self.place, self.cluster, f"local://{self.archive}")
        self.client.call("SplitRegion", b"n", split_keys=[b"n"])
        sidecar.log_start()
        sidecar.start()
        # Slices have a resolved ts only after the store has reported one.
        sidecar.wait_checkpoint(self.client.now())
        self.write(b"mDB:1", b"a key of TiDB's schema")
        ts = self.write(b"t\x80\0\0\0\0\0\0\x07_r1", b"a row that is too long for the write record" * 10)
        sidecar.wait_checkpoint(ts)
        sidecar.stop()

        ours, theirs = list(metas(self.archive).values()), list(metas(TIKV_LOG).values())
        self.assertEqual(fields_set(theirs) - fields_set(ours), set())
        self.assertEqual({meta.meta_version for meta in ours}, {meta.meta_version for meta in theirs})
        for archive in (TIKV_LOG, self.archive):
            self.assert_names_agree_with_contents(archive)
        (checkpoint,) = (self.archive / "v1" / "global_checkpoint").iterdir()
        self.assertEqual((checkpoint.name, checkpoint.stat().st_size), (f"{ours[0].store_id}.ts", 8))
        self.assertTrue(ts <= int.from_bytes(checkpoint.read_bytes(), "little") <= self.client.now())


class Snapshots(WithCluster):
    def assert_is_like_that_of_br(self, folder: pathlib.Path) -> None:
        """The cluster has the rows of br's snapshot, so the sums of TiKV must be found again."""
        ours, theirs = (decode("BackupMeta", (path / "backupmeta").read_bytes()) for path in (folder, BR_SNAPSHOT))
        varying = "cluster_id", "cluster_version", "files", "end_version", "br_version", "backup_size"
        # br refuses a schema version above its own, and takes none for the oldest.
        self.assertEqual(without(ours, *varying), without(theirs, *varying, "backup_schema_version"))
        # TiKV sets an initialization vector also where it does not encrypt.
        self.assertEqual(fields_set([theirs]) - fields_set([ours]) - {"files.cipher_iv"}, {"backup_schema_version"})

        def sums(meta: Message) -> tuple[int, int, int]:
            checksum = functools.reduce(operator.xor, (file.crc64xor for file in meta.files))
            return sum(file.total_kvs for file in meta.files), sum(file.total_bytes for file in meta.files), checksum

        self.assertEqual(sums(ours), sums(theirs))
        for file in ours.files:
            # br takes the column family from the name, and fetches the file from the snapshot's own folder.
            self.assertTrue(file.name.endswith(f"_{file.cf}.sst") and ".." not in file.name, file.name)
            data = (folder / file.name).read_bytes()
            self.assertEqual((file.size, file.sha256), (len(data), hashlib.sha256(data).digest()), file.name)
        ranges = sorted({(file.start_key, file.end_key) for file in ours.files})
        for (_, end), (start, _) in zip(ranges, ranges[1:], strict=False):
            self.assertTrue(b"" < end <= start, "br refuses files whose ranges overlap")

    def setUp(self) -> None:
        super().setUp()
        copy = shutil.copytree(BR_SNAPSHOT, self.place.path("snapshot-of-br"))
        self.verb("restore", "txn", "-s", copy, "--keep-counters")

    def test_a_snapshot_of_the_cluster(self) -> None:
        self.verb("backup", "txn", "-s", self.place.path("ours"))
        self.assert_is_like_that_of_br(self.place.path("ours"))

    def test_the_export_of_a_snapshot_that_was_made_of_the_archive(self) -> None:
        url, export = f"local://{self.archive}", self.place.path("export")
        sidecar = Sidecar(self.place, self.cluster, url)
        self.verb("log", "start", "--task-name", "demo", "-s", url, "--with-snapshot")
        sidecar.start()
        # The same value again: the rows stay equal, and our own code has to write their file.
        key = b"val/000256"
        ts = self.write(key, self.client.call("KvGet", key, key=key, version=self.client.now()).value)
        sidecar.wait_checkpoint(ts)
        made = json.loads(self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", url, "--at", ts, "--json"))
        self.assertGreater(made["files"], made["referenced_files"], made)
        self.place.tikv_pitr("snapshot", "export", "-s", url, "--to", f"local://{export}")
        self.assert_is_like_that_of_br(export)


class Truncation(unittest.TestCase):
    def test_a_log_of_ours_that_br_truncated_is_proven_and_has_the_bounds_that_br_printed(self) -> None:
        recorded = json.loads((BR_LOG / "answers.json").read_text())
        with tempfile.TemporaryDirectory() as folder:
            place = Workplace(folder)
            url = f"local://{shutil.copytree(BR_LOG / 'archive', place.path('archive'))}"
            gaps = json.loads(place.tikv_pitr("gaps", "-s", url, "--json"))
            self.assertEqual((gaps["completeness"], gaps["start"]["tso"]), ("proven", recorded["truncated_until"]))
            bounds = json.loads(place.tikv_pitr("log", "metadata", "-s", url, "--json"))
            self.assertEqual((bounds["min"]["tso"], bounds["max"]["tso"]), (recorded["log_min_ts"], recorded["log_max_ts"]))
