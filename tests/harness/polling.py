"""Scenarios for keys that begin with `r`, which run both on the playground and on a real store."""

import json
import unittest
from typing import Any

from harness.import_client import WIRE, at_ts, decode_key, encode_key, new
from harness.parts import Cluster, Sidecar
from harness.txn_client import LOCK, TxnClient, must
from harness.workplace import ANSWER_SECONDS, ROOT, Workplace

RECORDING = ROOT / "tests" / "golden" / "polling.json"
PLAINTEXT = 1
State = dict[bytes, bytes]


def commit(client: TxnClient, changes: dict[bytes, bytes | None]) -> int:
    txn, keys = client.begin(), list(changes)
    txn.ttl = ANSWER_SECONDS * 1000
    for key, value in changes.items():
        txn.prewrite(key, value, keys[0])
    return int(txn.commit(keys))


def read_all(client: TxnClient, ts: int) -> State:
    state: State = {}
    start = b""
    while True:
        state |= {pair.key: pair.value for pair in must(client.call("KvScan", start, start_key=start, limit=100_000, version=ts)).pairs}
        end = client.ask_pd("GetRegion", region_key=encode_key(start)).region.end_key
        if not end:
            return state
        start = decode_key(end)


def incremental_backup(client: TxnClient, key: bytes, after: int, until: int) -> list[object]:
    """The responses for one key, and for a second sub-range that is always empty."""
    ranges = [new("kvrpcpb.KeyRange", start_key=start, end_key=start + b"\0") for start in (key, b"rz")]
    request = new("backup.BackupRequest", cluster_id=client.cluster_id, start_key=key, end_key=b"rz\0", sub_ranges=ranges)
    request.start_version, request.end_version = after, until
    request.storage_backend.noop.SetInParent()
    request.cipher_info.cipher_type = PLAINTEXT
    store = client.store(client.ask_pd("GetRegion", region_key=encode_key(key)).leader.store_id)
    call = store.unary_stream("/backup.Backup/backup", lambda message: message.SerializeToString(), WIRE.type("backup.BackupResponse").FromString)

    def describe(response: Any) -> str:
        if response.HasField("error"):
            return "locked" if response.error.kv_error.HasField("locked") else str(response.error)
        return f"{response.start_key!r} to {response.end_key!r}: {'files' if response.files else 'no files'}"

    return [*sorted(map(describe, call(request, timeout=ANSWER_SECONDS)))]


def store_answers(client: TxnClient) -> dict[str, object]:
    """Asks a store everything that polling relies on."""
    commit(client, {b"r-deleted": b"1", b"r-old": b"1", b"r-read": b"1"})
    after = commit(client, {b"r-at-start": b"1"})
    commit(client, {b"r-deleted": None, b"r-twice": b"1", b"r-transient": b"1", b"r-then-read": b"1", b"r-then-later": b"1"})
    commit(client, {b"r-twice": b"2", b"r-transient": None})
    aborted, reader, long, still_open, one_phase = (client.begin() for _ in range(5))
    aborted.prewrite(b"r-rolled-back", b"1", b"r-rolled-back")
    aborted.roll_back([b"r-rolled-back"])
    read = [b"r-read", b"r-then-read"]
    mutations = [new("kvrpcpb.Mutation", op=LOCK, key=key) for key in read]
    must(client.call("KvPrewrite", read[0], mutations=mutations, primary_lock=read[0], start_version=reader.start_ts, lock_ttl=reader.ttl))
    reader.commit(read)
    still_open.prewrite(b"r-open", b"1", b"r-open")
    long.prewrite(b"r-at-end", b"x" * 256, b"r-at-end")
    until = long.commit([b"r-at-end"])
    commit(client, {b"r-later": b"1", b"r-then-later": b"2"})

    names = "old", "at-start", "deleted", "twice", "transient", "rolled-back", "read", "then-read", "open", "at-end", "later", "then-later"
    answers: dict[str, object] = {f"backup of r-{name}": incremental_backup(client, f"r-{name}".encode(), after, until) for name in names}
    now = client.now()
    locks = must(client.call("KvScanLock", b"r-", max_version=now, start_key=b"r-", end_key=b"s", limit=10)).locks
    answers["locks"] = [lock.key.decode() for lock in locks]
    committed = one_phase.prewrite(b"r-1pc", b"1", b"r-1pc", try_one_pc=True, min_commit_ts=one_phase.start_ts + 1).one_pc_commit_ts
    answers["an older transaction commits after the scan of locks"] = committed > now
    records = client.call("RawScan", b"r-t", cf="write", start_key=encode_key(b"r-t"), end_key=encode_key(b"s"), limit=100).kvs
    answers["write records"] = [f"{decode_key(record.key[:-8]).decode()} {record.value[:1].decode()}" for record in records]
    answers["length of a long value"] = len(client.call("RawGet", b"r-at-end", cf="default", key=at_ts(b"r-at-end", long.start_ts)).value)
    return answers


class LoggedCluster:
    """A cluster under a sidecar, with a record of what clients have committed."""

    def __init__(self, place: Workplace, cluster: Cluster) -> None:
        self.place, self.client = place, TxnClient(cluster.pd)
        self.archive = f"local://{place.path('archive')}"
        self.sidecar = Sidecar(place, cluster, self.archive)
        self.commits: list[tuple[int, dict[bytes, bytes | None]]] = []
        self.sidecar.log_start()
        self.sidecar.start()
        self.wait_logged()

    def commit(self, changes: dict[bytes, bytes | None]) -> int:
        self.commits.append((commit(self.client, changes), changes))
        return self.commits[-1][0]

    def wait_logged(self) -> None:
        self.sidecar.wait_checkpoint(self.client.now())

    def expected(self, ts: int) -> State:
        state = {key: value for committed, changes in self.commits if committed <= ts for key, value in changes.items()}
        return {key: value for key, value in state.items() if value is not None}

    def restored(self, ts: int) -> State:
        target = Cluster(self.place, "target").start()
        target.restore(self.archive, ts)
        state = read_all(TxnClient(target.pd), ts)
        target.destroy()
        return state


def check_every_version_is_logged(test: unittest.TestCase, logged: LoggedCluster) -> None:
    # The change stream omits values that end in a zero byte without an error.
    times = [logged.commit({b"reports%02d" % number: b"value\0" for number in range(30)})]
    logged.wait_logged()
    edges = b"q\xff", b"r", b"r\0\0\0", b"r" + b"k" * 3000, b"r\xff\xff", b"s"
    times += [logged.commit(dict.fromkeys(edges, value)) for value in (b"", b"s" * 255, b"l" * 256, None)]
    logged.wait_logged()

    # The client dies after it has committed the primary key, which the change stream delivers.
    txn = logged.client.begin()
    txn.ttl = ANSWER_SECONDS * 1000
    changes: dict[bytes, bytes | None] = {b"account": b"-1", b"receiver": b"+1" * 300_000}
    for key, value in changes.items():
        txn.prewrite(key, value, b"account")
    times.append(txn.commit([b"account"]))
    logged.commits.append((times[-1], changes))
    logged.wait_logged()

    # From here on, the region is so large that only its changed segments are scanned.
    bulk: dict[bytes, bytes | None] = {b"row%04d" % number: b"0" for number in range(4000)}
    txn = logged.client.begin()
    txn.ttl = ANSWER_SECONDS * 1000
    txn.put_together(list(bulk), list(bulk.values()))
    logged.commits.append((logged.client.now(), bulk))
    logged.wait_logged()
    times += [logged.commit({b"row3500": b"1"}), logged.commit({b"row3500": b"0", b"row1500": None})]
    logged.wait_logged()
    logged.sidecar.process.kill()
    logged.sidecar.process.wait()
    times.append(logged.commit({b"row2500": None}))
    logged.sidecar.start()
    logged.wait_logged()
    logged.sidecar.stop()

    test.assertEqual(json.loads(logged.place.tikv_pitr("gaps", "-s", logged.archive, "--json"))["completeness"], "proven")
    for ts in times:
        restored, expected = logged.restored(ts), logged.expected(ts)
        test.assertEqual([key[:20] for key in restored | expected if restored.get(key) != expected.get(key)], [], f"at {ts}")
