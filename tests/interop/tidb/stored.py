"""Reads the records of TiDB from TiKV, without decoding any row."""

import json
import time
from typing import Any

from harness.import_client import decode_key, encode_key
from harness.txn_client import TxnClient

PUT = 0


def meta_key(name: str, field: str | None = None) -> bytes:
    kind, rest = (b"s", b"") if field is None else (b"h", encode_key(field.encode()))
    return bytes(b"m" + encode_key(name.encode()) + kind.rjust(8, b"\0") + rest)


def schema_changes(client: TxnClient, versions: range, database: int) -> list[int]:
    """The commit TSOs of those versions of the schema that changed a database."""
    commits = []
    for key in (meta_key(f"Diff:{version}") for version in versions):
        info = client.call("MvccGetByKey", key, key=key).info
        long_values = {value.start_ts: value.value for value in info.values}
        for write in info.writes:
            if write.type == PUT and json.loads(write.short_value or long_values[write.start_ts])["schema_id"] == database:
                commits.append(write.commit_ts)
    return sorted(commits)


def scan(client: TxnClient, prefix: bytes, at: int) -> list[tuple[bytes, bytes]]:
    start, end = prefix, prefix[:-1] + bytes([prefix[-1] + 1])
    pairs: list[tuple[bytes, bytes]] = []
    while start < end:
        border = client.ask_pd("GetRegion", region_key=encode_key(start)).region.end_key
        stop = min(end, decode_key(border)) if border else end
        answer = client.call("KvScan", start, start_key=start, end_key=stop, limit=1_000_000, version=at)
        if answer.HasField("error") or any(pair.HasField("error") for pair in answer.pairs):
            # A transaction has not removed its lock yet.
            time.sleep(0.1)
            continue
        pairs += [(pair.key, pair.value) for pair in answer.pairs]
        start = stop
    return pairs


def records(client: TxnClient, name: str, at: int) -> list[Any]:
    """The databases or tables in a hash of the catalog."""
    prefix = meta_key(name, "")[:-9]
    return [json.loads(value) for _, value in scan(client, prefix, at) if value.startswith(b"{")]


def database(client: TxnClient, name: str, at: int) -> Any:
    (found,) = (record for record in records(client, "DBs", at) if record["db_name"]["O"] == name)
    return found


def rows(client: TxnClient, table: Any, at: int) -> list[tuple[bytes, bytes]]:
    ids = [definition["id"] for definition in table["partition"]["definitions"]] if table["partition"] else [table["id"]]
    return [pair for id in ids for pair in scan(client, b"t" + (id | 1 << 63).to_bytes(8, "big") + b"_r", at)]
