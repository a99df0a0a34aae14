"""The ImportSST calls of a `br restore point`, with the files that they read and the records that TiKV stored for them."""

import gzip
import json
import pathlib
import shutil
from collections.abc import Callable
from typing import Any

from harness.import_client import WIRE, decode_key, encode_key, local
from harness.import_service import FILES, Driver, Worker
from harness.parts import Cluster
from harness.txn_client import TxnClient
from harness.workplace import Failure, Workplace

RECORDING = FILES / "br-restore-point.json.gz"
GRPC_HEADER = 5
TS_DIGITS = 16


def parse(method: str, data: bytes) -> Any:
    return WIRE.type(WIRE.methods[f"/import_sstpb.ImportSST/{method}"][0]).FromString(data)


def table_of(encoded: bytes) -> int:
    return int.from_bytes(encoded[2:8] + encoded[9:10], "big")


def table_records(pd: str, is_wanted: Callable[[bytes], bool]) -> dict[str, str]:
    client, records = TxnClient(pd), {}
    for found in client.ask_pd("ScanRegions", start_key=b"t", end_key=b"u").regions:
        start, end = found.region.start_key, found.region.end_key
        for cf in "default", "write":
            pairs = client.call("RawScan", decode_key(start), start_key=start, end_key=end, limit=100_000, cf=cf).kvs
            records |= {f"{cf} {pair.key.hex()}": pair.value.hex() for pair in pairs if pair.key.startswith(b"t") and is_wanted(pair.key)}
    return records


def collect(folder: pathlib.Path, pd: str, tables: set[int], restored_ts: int) -> dict[str, Any]:
    """Selects the calls for some tables of the target. Later versions belong to indexes that BR has rebuilt through SQL."""
    calls, files, downloaded = [], [], set()
    for path in sorted(folder.iterdir()):
        method = path.suffix[1:]
        request = parse(method, path.read_bytes()[GRPC_HEADER:])
        if method == "Download" and table_of(encode_key(request.rewrite_rule.new_key_prefix)) in tables:
            downloaded.add(request.sst.uuid)
            parts = [(request.name, 0, None)]
        elif method == "Apply" and table_of(request.rewrite_rules[0].new_key_prefix) in tables:
            parts = [(meta.name, meta.range_offset, meta.range_offset + meta.range_length) for meta in request.metas]
        elif method == "MultiIngest" and (ssts := [sst for sst in request.ssts if sst.uuid in downloaded]):
            request, parts = type(request)(context=request.context, ssts=ssts), []
        else:
            continue
        files += [(name, start, pathlib.Path(request.storage_backend.local.path, name).read_bytes()[start:end].hex()) for name, start, end in parts]
        if parts:
            request.ClearField("storage_backend")
        calls.append((method, request.SerializeToString().hex()))
    records = table_records(pd, lambda key: table_of(key) in tables and ~int.from_bytes(key[-8:], "big", signed=True) <= restored_ts)
    return {"calls": calls, "files": files, "records": records}


def load() -> Any:
    return json.loads(gzip.decompress(RECORDING.read_bytes()))


def save(recording: dict[str, Any]) -> None:
    RECORDING.write_bytes(gzip.compress(json.dumps(recording, indent=0).encode(), mtime=0))


def replay(place: Workplace, recording: dict[str, Any]) -> dict[str, str]:
    """Returns the records that a restore worker stores for the calls.

    Of several versions of a key in one batch, TiKV writes only the newest, and a worker all. Those older ones are left out."""
    worker = Worker(place, "--restore-to", f"rocksdb:{place.path('db')}")
    driver = Driver(place, worker.address)
    for name, offset, data in recording["files"]:
        path = driver.source / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        with path.open("r+b") as file:
            file.seek(offset)
            file.write(bytes.fromhex(data))
    for method, data in recording["calls"]:
        request = parse(method, bytes.fromhex(data))
        if method != "MultiIngest":
            request.storage_backend.CopyFrom(local(driver.source))
        response = TxnClient.unary(driver.channel, f"/import_sstpb.ImportSST/{method}", request)
        if response.HasField("error"):
            raise Failure(f"{method} failed with {response.error}: {request}")
    worker.kill()
    reader = Cluster(place, "reader")
    shutil.copytree(place.path("db"), reader.data / "store")
    of_tikv = recording["records"]
    newest = {key[:-TS_DIGITS]: key for key in sorted(of_tikv, reverse=True)}
    stored = table_records(reader.start().pd, bool)
    return {key: value for key, value in stored.items() if key in of_tikv or key <= newest.get(key[:-TS_DIGITS], key)}
