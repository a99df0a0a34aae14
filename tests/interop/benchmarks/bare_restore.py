"""The least that any tool must do to restore a snapshot: the store downloads and ingests its files, and computes the checksum of the result.

The requests are those of `br restore txn`. No code or choice of tikv-pitr takes part."""

import functools
import operator
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.import_client import WIRE, encode_key, new, sst_meta
from harness.txn_client import CHECKSUM, LAST_KEY, TxnClient
from harness.workplace import START_SECONDS, Failure, wait_until
from interop.benchmarks.bucket_archive import BucketArchive

# TiKV's default `import.num-threads`.
CONCURRENCY = 8
KEYS_PER_SPLIT = 256
NORMAL_MODE, IMPORT_MODE = 0, 1
CALL_SECONDS = 600


class BareRestore:
    """Restores into a cluster with one store."""

    def __init__(self, pd: str, archive: BucketArchive, snapshot: str) -> None:
        self.client: Any = TxnClient(pd)  # type: ignore[no-untyped-call,unused-ignore]
        self.backend = archive.backend_of(snapshot)
        self.files: dict[tuple[bytes, bytes], list[Any]] = defaultdict(list)
        for file in WIRE.type("backup.BackupMeta").FromString(archive.read(f"{snapshot}/backupmeta")).files:
            self.files[file.start_key, file.end_key].append(file)

    def region_of(self, key: bytes) -> Any:
        return self.client.ask_pd("GetRegion", region_key=encode_key(key))

    def call(self, found: Any, path: str, **fields: Any) -> Any:
        request, response = map(WIRE.type, WIRE.methods[path])
        send = self.client.store(found.leader.store_id).unary_unary(path, request.SerializeToString, response.FromString)
        answer = send(request(**fields), timeout=CALL_SECONDS)
        for name in {"error", "region_error"} & set(answer.DESCRIPTOR.fields_by_name):
            if answer.HasField(name):
                raise Failure(f"{path}: {getattr(answer, name)}")
        return answer

    def split(self) -> None:
        left = sorted(start for start, _ in self.files if start)
        while left:
            region = self.region_of(left[0]).region
            keys = [key for key in left[:KEYS_PER_SPLIT] if not region.end_key or encode_key(key) < region.end_key]
            left = left[len(keys):]
            keys = [key for key in keys if encode_key(key) != region.start_key]
            if keys:
                self.client.call("SplitRegion", keys[0], split_keys=keys)

    def wait_for_region(self, start: bytes, end: bytes) -> Any:
        def reported() -> Any:
            found = self.region_of(start)
            is_split = not start or found.region.start_key == encode_key(start)
            return is_split and (not end or encode_key(end) >= found.region.end_key > b"") and found.leader.id and found

        return wait_until("PD knows the new region", START_SECONDS, reported)

    def ingest(self, keys: tuple[bytes, bytes]) -> None:
        found = self.region_of(keys[0]) if keys == max(self.files) else self.wait_for_region(keys[0], self.next_start[keys[0]])
        ssts = []
        for file in self.files[keys]:
            sst = sst_meta(found.region, file.cf, uuid.uuid4().bytes, found.region.start_key, found.region.end_key, length=file.size, end_key_exclusive=True)
            answer = self.call(found, "/import_sstpb.ImportSST/Download", sst=sst, name=file.name, storage_backend=self.backend, rewrite_rule={})
            sst.range.CopyFrom(answer.range)
            sst.end_key_exclusive = False
            ssts.append(sst)
        self.call(found, "/import_sstpb.ImportSST/MultiIngest", context=context_of(found), ssts=ssts)

    def restore(self) -> None:
        starts = sorted(start for start, _ in self.files)
        self.next_start = dict(zip(starts, starts[1:], strict=False))
        first = self.region_of(starts[0])
        self.call(first, "/import_sstpb.ImportSST/SwitchMode", mode=IMPORT_MODE)
        self.split()
        self.wait_for_region(starts[-1], b"")
        with ThreadPoolExecutor(CONCURRENCY) as pool:
            list(pool.map(self.ingest, self.files))
        self.call(first, "/import_sstpb.ImportSST/SwitchMode", mode=NORMAL_MODE)

    def compare_checksums(self) -> None:
        now = self.client.now()

        def compare(keys: tuple[bytes, bytes]) -> None:
            found, files = self.region_of(keys[0]), self.files[keys]
            ranges = [new("coprocessor.KeyRange", start=keys[0], end=keys[1] or LAST_KEY)]
            answer = self.call(found, "/tikvpb.Tikv/Coprocessor", context=context_of(found), tp=CHECKSUM, start_ts=now, ranges=ranges)
            seen = WIRE.type("coprocessor.Checksum").FromString(answer.data)
            expected = functools.reduce(operator.xor, (file.crc64xor for file in files)), sum(file.total_kvs for file in files)
            if (seen.checksum, seen.total_kvs) != expected:
                raise Failure(f"the checksum of {keys} differs from the snapshot: {answer}")

        with ThreadPoolExecutor(CONCURRENCY) as pool:
            list(pool.map(compare, self.files))


def context_of(found: Any) -> Any:
    return new("kvrpcpb.Context", region_id=found.region.id, region_epoch=found.region.region_epoch, peer=found.leader, not_fill_cache=True)
