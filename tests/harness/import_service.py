"""One sequence of `ImportSST` requests for TiKV and for both forms of the restore worker, built from kvproto's wire table."""

import hashlib
import json
import pathlib
import signal
import subprocess
import tempfile
import unittest
import urllib.request
import uuid
from collections.abc import Sequence
from typing import Any

import grpc  # type: ignore[import-untyped]

from harness.import_client import GOLDEN, WIRE, at_ts, encode_key, local, new, sst_meta
from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, Failure, Workplace, end, wait_until

# RocksDB's `ldb write_extern_sst` wrote the two SST files: rows 1 to 4 of table 1, committed at 11, 21, 31 and 41. Row 2 has a long value.
FILES = GOLDEN / "import-service"
RECORDING = FILES / "answers.json"
AES256_CTR, KEYSPACE = 4, 1
KEY, IV = bytes(range(32)), bytes(range(16))
CIPHER = {"cipher_type": AES256_CTR, "cipher_key": KEY}
Records = Sequence[tuple[bytes, bytes]]


def table(number: int) -> bytes:
    return b"t" + (number | 1 << 63).to_bytes(8, "big")


def row(number: int, ts: int) -> bytes:
    return bytes(at_ts(table(1) + b"_r" + number.to_bytes(8, "big"), ts))


def put(start_ts: int, value: bytes) -> bytes:
    return b"P" + bytes([start_ts]) + b"v" + bytes([len(value)]) + value


def encrypt(data: bytes) -> bytes:
    return subprocess.run(["openssl", "enc", "-aes-256-ctr", "-K", KEY.hex(), "-iv", IV.hex()], input=data, capture_output=True, check=True).stdout


def recorded() -> Any:
    return json.loads(RECORDING.read_text())


def stored_records(pd: str) -> dict[str, dict[str, str]]:
    """The records of all tables, as a store has them."""
    client = TxnClient(pd)
    scans = {cf: client.call("RawScan", b"t", start_key=b"t", end_key=b"u", limit=1000, cf=cf) for cf in ("default", "write")}
    return {cf: {pair.key.hex(): pair.value.hex() for pair in scan.kvs} for cf, scan in scans.items()}


class Worker:
    """`serve --restore-addr`, which may read the folder `source` of its workplace."""

    def __init__(self, place: Workplace, *flags: object, environment: Sequence[str] = ()) -> None:
        self.address, self.status = (f"127.0.0.1:{free_port()}" for _ in range(2))
        log = place.path(f"worker-{len(place.processes)}.log")
        self.process = place.spawn(
            log.stem, "env", *environment, TARGET / "tikv-pitr", "serve", "--restore-addr", self.address, "--status-addr", self.status,
            "--restore-from", place.path("source"), "--temp-dir", log.with_suffix(""), "--set", "temp-file-quota=16MiB", *flags,
        )
        wait_until("the worker serves", ANSWER_SECONDS, lambda: self.process.poll() is not None or "restore worker is up" in log.read_text())
        if self.process.poll() is not None:
            raise Failure(log.read_text())

    def kill(self) -> None:
        end(self.process, signal.SIGKILL)

    def metrics(self) -> str:
        with urllib.request.urlopen(f"http://{self.status}/metrics", timeout=ANSWER_SECONDS) as response:
            return str(response.read().decode())


class Driver:
    """Sends requests for the region of the tables. Without PD, it defines one itself."""

    def __init__(self, place: Workplace, address: str, pd: str | None = None) -> None:
        self.channel = grpc.insecure_channel(address)
        self.source: pathlib.Path = place.path("source")
        self.source.mkdir(exist_ok=True)
        self.region = new("metapb.Region", id=7, region_epoch={"conf_ver": 1, "version": 5})
        self.leader = new("metapb.Peer", id=8, store_id=1)
        if pd:
            client = TxnClient(pd)
            # PD splits a new cluster at `r` and at `x`.
            wait_until("the first splits", ANSWER_SECONDS, lambda: self.find_region(client))

    def find_region(self, client: TxnClient) -> bool:
        found = client.ask_pd("GetRegion", region_key=encode_key(b"t"))
        self.region, self.leader = found.region, found.leader
        return bool(self.region.start_key and self.region.end_key and self.leader.id)

    def context(self, **changed: Any) -> Any:
        return new("kvrpcpb.Context", **{"region_id": self.region.id, "region_epoch": self.region.region_epoch, "peer": self.leader, **changed})

    def call(self, method: str, **fields: Any) -> Any:
        path = f"/import_sstpb.ImportSST/{method}"
        request, response = map(WIRE.type, WIRE.methods[path])
        return self.channel.unary_unary(path, request.SerializeToString, response.FromString)(request(**fields), timeout=ANSWER_SECONDS)

    def log_slice(self, cf: str, records: Records, encrypted: bool = False, **changed: Any) -> Any:
        plain = b"".join(len(part).to_bytes(4, "little") + part for record in records for part in record)
        stored = encrypt(plain) if encrypted else plain
        name = f"{uuid.uuid4()}.log"
        (self.source / name).write_bytes(stored)
        fields = {"name": name, "cf": cf, "length": len(plain), "range_length": len(plain), "sha256": hashlib.sha256(plain).digest(), "restore_ts": 100}
        if encrypted:
            checksum = hashlib.sha256(stored).digest()
            fields["file_encryption_info"] = {"plain_text_data_key": {}, "encryption_method": AES256_CTR, "file_iv": IV, "checksum": checksum}
        return new("import_sstpb.KVMeta", **fields | changed)

    def one_row(self, **options: Any) -> Any:
        return self.log_slice("write", [(row(1, 11), put(10, b"one"))], **options)

    def apply(self, to_table: int, *metas: Any, **changed: Any) -> Any:
        rule = {"old_key_prefix": encode_key(table(1))[:10], "new_key_prefix": encode_key(table(to_table))[:10]}
        fields = {"context": self.context(), "storage_backend": local(self.source), "metas": metas, "rewrite_rules": [rule] * len(metas)}
        return self.call("Apply", **fields | changed)

    def download(self, to_table: int, cf: str, encrypted: bool = False, **rule: Any) -> tuple[Any, Any]:
        """The description of the file for its ingest, and the response."""
        data, name = (FILES / f"{cf}.sst").read_bytes(), f"{uuid.uuid4()}.sst"
        (self.source / name).write_bytes(encrypt(data) if encrypted else data)
        sst = sst_meta(self.region, cf, uuid.uuid4().bytes, length=len(data), cipher_iv=IV if encrypted else b"")
        response = self.call(
            "Download", sst=sst, name=name, storage_backend=local(self.source), cipher_info=CIPHER if encrypted else None, request_type=KEYSPACE,
            rewrite_rule={"old_key_prefix": table(1), "new_key_prefix": table(to_table), **rule},
        )
        sst.range.CopyFrom(response.range)
        return sst, response

    def ingest(self, *ssts: Any, **context: Any) -> Any:
        return self.call("MultiIngest", context=self.context(**context), ssts=ssts)


def summary(response: Any) -> str:
    """What a caller acts on: the kind of error, or else the range. IDs, paths and free text differ between servers."""
    if response.HasField("error"):
        error = getattr(response.error, "store_error", response.error)
        kinds = [field.name for field, _ in error.ListFields() if field.name != "message"]
        causes = [words for words in ("Cannot read", "wrong prefix") if words in response.error.message]
        return "error: " + " ".join(kinds or causes or [response.error.message])
    if hasattr(response, "range") and response.HasField("range"):
        return f"{response.range.start.hex()} to {response.range.end.hex()}"
    return "empty" if getattr(response, "is_empty", False) else "ok"


def data_answers(driver: Driver) -> dict[str, str]:
    """Each case writes to a table of its own."""
    log_slice, apply = driver.log_slice, driver.apply
    rows = [(row(n, n * 10 + 1), put(n * 10, b"row")) for n in (3, 1, 4, 2)]
    others = [(row(5, 51), b"P\x32"), (row(6, 61), b"D\x3c"), (row(7, 70), b"R\x46"), (row(8, 81), b"L\x50")]
    values = [(row(5, 50), b"v" * 256), (row(7, 70), b"w" * 256)]
    stale = {"conf_ver": driver.region.region_epoch.conf_ver, "version": driver.region.region_epoch.version - 1}
    answers = {
        "apply all kinds of records": apply(10, log_slice("default", values), log_slice("write", rows + others)),
        "apply deletions": apply(10, log_slice("default", [(row(7, 70), b"")], is_delete=True), log_slice("write", [(row(1, 11), b"")], is_delete=True)),
        "apply time bounds": apply(11, log_slice("write", rows, start_ts=21, restore_ts=31)),
        "apply outside the time bounds": apply(12, log_slice("write", rows, restore_ts=5)),
        "apply encrypted": apply(13, log_slice("write", rows, encrypted=True), cipher_info=CIPHER),
        "apply with a wrong key": apply(14, driver.one_row(encrypted=True), cipher_info={**CIPHER, "cipher_key": bytes(32)}),
        "apply with a stale epoch": apply(15, driver.one_row(), context=driver.context(region_epoch=stale)),
        "apply with a wrong checksum": apply(16, driver.one_row(sha256=bytes(32))),
        "apply a missing file": apply(17, driver.one_row(name="missing.log")),
        "apply with a wrong prefix": apply(18, log_slice("write", [(at_ts(table(2), 11), put(10, b"x"))])),
        "apply a put and its deletion": apply(19, log_slice("default", values), log_slice("default", [(row(5, 50), b"")], is_delete=True)),
    }
    bounds = {"ignore_before_timestamp": 15, "ignore_after_timestamp": 31}
    cases: dict[str, dict[str, Any]] = {"plain": {}, "encrypted": {"encrypted": True}, "time bounds": bounds}
    for number, (name, options) in enumerate(cases.items(), 20):
        default, answers[f"download values, {name}"] = driver.download(number, "default", **options)
        write, answers[f"download records, {name}"] = driver.download(number, "write", **options)
        answers[f"ingest with a stale epoch, {name}"] = driver.ingest(default, write, region_epoch=stale)
        answers[f"ingest, {name}"] = driver.ingest(default, write)
    _, answers["download outside the time bounds"] = driver.download(30, "write", ignore_after_timestamp=5)
    _, answers["download with a wrong prefix"] = driver.download(31, "write", old_key_prefix=table(2))
    answers["ingest a missing file"] = driver.ingest(sst_meta(driver.region, "write", uuid.uuid4().bytes, b"t", b"u"))
    driver.region.region_epoch.version -= 1
    old, answers["download with a stale epoch"] = driver.download(32, "write")
    driver.region.region_epoch.version += 1
    answers["ingest a file of a stale epoch"] = driver.ingest(old)
    return {name: summary(response) for name, response in answers.items()}


def routing_answers(driver: Driver) -> dict[str, str]:
    """Errors that only a cluster has."""
    outside = driver.log_slice("write", [(at_ts(b"a", 11), put(10, b"x"))])
    answers = {"apply outside the region": driver.apply(40, outside, rewrite_rules=[{}])}
    sst, _ = driver.download(41, "write")
    cases: dict[str, dict[str, Any]] = {"another store": {"peer": {"id": driver.leader.id, "store_id": 999}}, "an unknown region": {"region_id": 999_999}}
    for name, context in cases.items():
        answers[f"apply to {name}"] = driver.apply(42, driver.one_row(), context=driver.context(**context))
        answers[f"ingest into {name}"] = driver.ingest(sst, **context)
    return {name: summary(response) for name, response in answers.items()}


def cluster_answers(place: Workplace, address: str, pd: str) -> dict[str, Any]:
    driver = Driver(place, address, pd)
    return {"data": data_answers(driver), "routing": routing_answers(driver), "records": stored_records(pd)}


class WorkerTest(unittest.TestCase):
    maxDiff = None

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)

    def with_rocksdb(self, *flags: object, environment: Sequence[str] = ()) -> tuple[Worker, Driver]:
        worker = Worker(self.place, "--restore-to", f"rocksdb:{self.place.path('db')}", *flags, environment=environment)
        return worker, Driver(self.place, worker.address)

    def beside(self, pd: str, store: str, *flags: object) -> tuple[Worker, Driver]:
        worker = Worker(self.place, "-u", pd, "--store-address", store, *flags)
        return worker, Driver(self.place, worker.address, pd)

    def assert_ok(self, response: Any) -> None:
        self.assertFalse(response.HasField("error"), response)
