"""The checksum requests that `--verify checksum` relies on, for the playground and for a real store."""

from harness.import_client import WIRE, encode_key, new
from harness.polling import commit
from harness.txn_client import CHECKSUM, TxnClient
from harness.workplace import ROOT

RECORDING = ROOT / "tests" / "golden" / "checksums.json"
# What tikv-pitr sends for a range without an end.
NO_END = b"\xff" * 8193


def ask(client: TxnClient, start: bytes, end: bytes, ts: int, stale_by: int = 0) -> str:
    found = client.ask_pd("GetRegion", region_key=encode_key(start))
    found.region.region_epoch.version += stale_by
    context = new("kvrpcpb.Context", region_id=found.region.id, region_epoch=found.region.region_epoch, peer=found.leader)
    request = new("coprocessor.Request", context=context, tp=CHECKSUM, start_ts=ts, ranges=[new("coprocessor.KeyRange", start=start, end=end)])
    answer = client.unary(client.store(found.leader.store_id), "/tikvpb.Tikv/Coprocessor", request)
    if answer.HasField("region_error"):
        return "epoch not match" if answer.region_error.HasField("epoch_not_match") else str(answer.region_error)
    if answer.HasField("locked"):
        return f"locked: {answer.locked.key.decode()}"
    total = WIRE.type("coprocessor.Checksum").FromString(answer.data)
    return str(answer.other_error) or f"{total.checksum:016x} of {total.total_kvs} pairs and {total.total_bytes} bytes, in {len(answer.data)} bytes"


def store_answers(client: TxnClient) -> dict[str, str]:
    """All keys are in the last region."""
    first = commit(client, {b"z-a": b"1", b"z-b": b"2", b"z-long": b"x" * 300, b"z-deleted": b"1", b"\xff" * 20: b"last"})
    swapped = commit(client, {b"z-a": b"2", b"z-b": b"1"})
    changed = commit(client, {b"z-a": b"3", b"z-deleted": None})
    still_open = client.begin()
    still_open.prewrite(b"z-open", b"1", b"z-open")
    now = client.now()
    return {
        "one pair": ask(client, b"z-a", b"z-b", first),
        "a long value": ask(client, b"z-l", b"z-m", first),
        "no pairs": ask(client, b"z-x", b"z-y", first),
        "before the first commit": ask(client, b"z", NO_END, first - 1),
        "everything": ask(client, b"z", NO_END, first),
        "everything, with two values swapped": ask(client, b"z", NO_END, swapped),
        "everything, after a change and a deletion": ask(client, b"z", NO_END, changed),
        "an empty end": ask(client, b"z", b"", first),
        "a lock": ask(client, b"z", NO_END, now),
        "beside a lock": ask(client, b"z", b"z-open", now),
        "another epoch": ask(client, b"z", NO_END, first, stale_by=1),
    }
