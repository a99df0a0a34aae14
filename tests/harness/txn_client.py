"""A client of TiKV's transactional and raw calls, made from the wire table, for what JuiceFS never does: it
drives each step of a transaction by itself and can stop in the middle."""

import random
import time

import grpc

from harness.import_client import WIRE, decode_key, encode_key, new

# What TiKV's coprocessor needs for a checksum, in the form of the wire table, which leaves the coprocessor out.
COPROCESSOR = """
KeyRange start 1 singular bytes
KeyRange end 2 singular bytes
Request context 1 singular message kvrpcpb.Context
Request tp 2 singular int64
Request ranges 4 repeated message coprocessor.KeyRange
Request start_ts 7 singular uint64
Response data 1 singular bytes
Response region_error 2 singular message errorpb.Error
Response locked 3 singular message kvrpcpb.LockInfo
Response other_error 4 singular string
Checksum checksum 1 singular uint64
Checksum total_kvs 2 singular uint64
Checksum total_bytes 3 singular uint64
"""
CHECKSUM = 105
# How TiKV compacts, and what it knows of a region from its files.
DEBUG = """
CompactRequest db 1 singular uint64
CompactRequest cf 2 singular string
CompactRequest bottommost_level_compaction 6 singular uint64
CompactResponse nothing 1 singular bytes
GetRegionPropertiesRequest region_id 1 singular uint64
GetRegionPropertiesResponse props 1 repeated message debugpb.Property
Property name 1 singular string
Property value 2 singular string
"""
KV_ENGINE, FORCE = 1, 1
# Above every key that a test writes.
LAST_KEY = b"\xff" * 16

PUT, DELETE, LOCK, PESSIMISTIC_LOCK, SHARED_PESSIMISTIC_LOCK = 0, 1, 2, 5, 8
# `do pessimistic check` of a mutation whose key was locked before.
WAS_LOCKED = 1
TIMEOUT = 10
ATTEMPTS = 60


def add_messages(package, fields):
    file = f"{package}.proto"
    rows = [line.split(" ", 4) for line in fields.split("\n") if line]
    rows = [[file, "field", f"{package}.{owner}", *rest] for owner, *rest in rows]
    WIRE.home |= {row[2]: row[0] for row in rows}
    WIRE.rows += rows
    WIRE.add_file(file)


add_messages("coprocessor", COPROCESSOR)
WIRE.methods["/tikvpb.Tikv/Coprocessor"] = ["coprocessor.Request", "coprocessor.Response"]
add_messages("debugpb", DEBUG)
for name in "Compact", "GetRegionProperties":
    WIRE.methods[f"/debugpb.Debug/{name}"] = [f"debugpb.{name}Request", f"debugpb.{name}Response"]


def unrounded(next_timestamp):
    """Skips the timestamps that could be the result of a conversion to a double, and those just after them."""
    while True:
        ts = next_timestamp()
        if ts % (1 << 18) <= 1 or (ts % 10 >= 2 and ts % 64 >= 2):
            return ts


class Refused(Exception):
    """TiKV answered with an error for a key."""


class TxnClient:
    """Calls by key; regions and leaders are asked from PD each time."""

    def __init__(self, pd, connect=grpc.insecure_channel):
        self.connect = connect
        members = self.unary(connect(pd), "/pdpb.PD/GetMembers", new("pdpb.GetMembersRequest"))
        # Only the leader gives timestamps.
        self.pd = connect(members.leader.client_urls[0].partition("://")[2])
        self.stores = {}
        self.cluster_id = members.header.cluster_id

    @staticmethod
    def unary(channel, path, request):
        answer = WIRE.type(WIRE.methods[path][1])
        return channel.unary_unary(path, lambda m: m.SerializeToString(), answer.FromString)(request, timeout=TIMEOUT)

    def ask_pd(self, method, **fields):
        request = new(WIRE.methods[f"/pdpb.PD/{method}"][0], **fields)
        request.header.cluster_id = self.cluster_id
        return self.unary(self.pd, f"/pdpb.PD/{method}", request)

    def now(self):
        """Returns a timestamp that commands accept as a point in time, as they do the one before it."""
        return unrounded(self.next_timestamp)

    def next_timestamp(self):
        request = new("pdpb.TsoRequest", count=1)
        request.header.cluster_id = self.cluster_id
        answer = WIRE.type("pdpb.TsoResponse")
        stream = self.pd.stream_stream("/pdpb.PD/Tso", lambda m: m.SerializeToString(), answer.FromString)
        ts = next(stream(iter([request]), timeout=TIMEOUT)).timestamp
        return (ts.physical << 18) + ts.logical

    def store(self, store_id):
        if store_id not in self.stores:
            address = self.ask_pd("GetStore", store_id=store_id).store.address
            self.stores[store_id] = self.connect(address)
        return self.stores[store_id]

    def call(self, method, at, /, raw=False, **fields):
        """Calls the leader of the region that holds a user key, until there is no region error."""
        path = f"/tikvpb.Tikv/{method}"
        last = None
        for _ in range(ATTEMPTS):
            try:
                found = self.ask_pd("GetRegion", region_key=at if raw else encode_key(at))
                request = new(WIRE.methods[path][0], **fields)
                request.context.region_id = found.region.id
                request.context.region_epoch.CopyFrom(found.region.region_epoch)
                request.context.peer.CopyFrom(found.leader)
                answer = self.unary(self.store(found.leader.store_id), path, request)
                if not answer.HasField("region_error"):
                    return answer
                last = answer.region_error
            except grpc.RpcError as error:
                last = error
            time.sleep(0.2)
        raise Refused(f"{method} at {at!r}: {last}")

    def raw_put(self, key, value):
        return self.call("RawPut", key, raw=True, key=key, value=value)

    def debug(self, store_id, method, **fields):
        path = f"/debugpb.Debug/{method}"
        return self.unary(self.store(store_id), path, new(WIRE.methods[path][0], **fields))

    def compact(self, store_id):
        """Writes every file of a store anew."""
        for cf in "default", "write":
            self.debug(store_id, "Compact", db=KV_ENGINE, cf=cf, bottommost_level_compaction=FORCE)

    def checksum(self, ts):
        """What TiKV itself computes over all pairs that are visible at `ts`: checksum, pairs and bytes."""
        whole, at = (0, 0, 0), b""
        while True:
            region = self.ask_pd("GetRegion", region_key=encode_key(at)).region
            end = decode_key(region.end_key) if region.end_key else LAST_KEY
            answer = self.call(
                "Coprocessor", at, tp=CHECKSUM, start_ts=ts, ranges=[new("coprocessor.KeyRange", start=at, end=end)],
            )
            if answer.HasField("locked"):
                # Whoever left the lock is gone, and a sidecar clears it away.
                time.sleep(0.5)
                continue
            if answer.other_error:
                raise Refused(answer.other_error)
            part = WIRE.type("coprocessor.Checksum").FromString(answer.data)
            whole = (whole[0] ^ part.checksum, whole[1] + part.total_kvs, whole[2] + part.total_bytes)
            if end == LAST_KEY:
                return whole
            at = end

    def begin(self):
        return Txn(self)


def must(answer):
    """Fails if the answer holds errors of keys."""
    errors = list(getattr(answer, "errors", []))
    if "error" in answer.DESCRIPTOR.fields_by_name and answer.HasField("error"):
        errors.append(answer.error)
    if errors:
        raise Refused(str(errors[0]))
    return answer


class Txn:
    """One transaction; each step is a call for one key, so that keys may lie in any regions."""

    def __init__(self, client):
        self.client, self.start_ts = client, client.now()
        self.ttl = 3000

    def lock(self, key, primary):
        """A pessimistic lock."""
        mutation = new("kvrpcpb.Mutation", op=PESSIMISTIC_LOCK, key=key)
        must(self.client.call(
            "KvPessimisticLock", key, mutations=[mutation], primary_lock=primary, start_version=self.start_ts,
            lock_ttl=self.ttl, for_update_ts=self.client.now(), wait_timeout=1000,
        ))

    def prewrite(self, key, value, primary, locked=False, **fields):
        """`value` None deletes."""
        op = DELETE if value is None else PUT
        mutation = new("kvrpcpb.Mutation", op=op, key=key, value=value or b"")
        pessimistic = {"pessimistic_actions": [WAS_LOCKED], "for_update_ts": self.client.now()} if locked else {}
        return must(self.client.call(
            "KvPrewrite", key, mutations=[mutation], primary_lock=primary, start_version=self.start_ts,
            lock_ttl=self.ttl, txn_size=1, **pessimistic, **fields,
        ))

    def put_together(self, keys, values):
        """Writes keys of one region in one request, and commits them in another."""
        mutations = [new("kvrpcpb.Mutation", op=PUT, key=key, value=value) for key, value in zip(keys, values, strict=True)]
        must(self.client.call(
            "KvPrewrite", keys[0], mutations=mutations, primary_lock=keys[0], start_version=self.start_ts,
            lock_ttl=self.ttl, txn_size=len(keys),
        ))
        must(self.client.call(
            "KvCommit", keys[0], keys=keys, start_version=self.start_ts, commit_version=self.client.now(),
        ))

    def heart_beat(self, primary):
        must(self.client.call(
            "KvTxnHeartBeat", primary, primary_lock=primary, start_version=self.start_ts, advise_lock_ttl=20000,
        ))

    def commit(self, keys, commit_ts=None):
        """The first key must be the primary."""
        commit_ts = commit_ts or self.client.now()
        for key in keys:
            must(self.client.call(
                "KvCommit", key, keys=[key], start_version=self.start_ts, commit_version=commit_ts,
            ))
        return commit_ts

    def roll_back(self, keys):
        for key in keys:
            must(self.client.call("KvBatchRollback", key, keys=[key], start_version=self.start_ts))


class Mixture:
    """Writes keys below a prefix by every kind of transaction that TiKV has, in an order that a seed decides."""

    def __init__(self, client, prefix, seed):
        self.client, self.prefix, self.random = client, prefix, random.Random(seed)
        self.kinds = [self.two_phases, self.one_phase, self.async_commit, self.pessimistic, self.rolled_back, self.deletes]
        self.done = dict.fromkeys((kind.__name__ for kind in self.kinds), 0)

    def step(self):
        kind = self.random.choice(self.kinds)
        kind(self.client.begin())
        self.done[kind.__name__] += 1

    def keys(self, count=3):
        return [b"%s%06d" % (self.prefix, n) for n in self.random.sample(range(3000), count)]

    def value(self):
        # Short values lie in the write record, longer ones beside it.
        return self.random.randbytes(self.random.choice([1, 20, 255, 256, 4000]))

    def prewrite_all(self, txn, keys, **fields):
        for key in keys:
            txn.prewrite(key, self.value(), keys[0], **fields)

    def two_phases(self, txn):
        keys = self.keys()
        self.prewrite_all(txn, keys)
        txn.commit(keys)

    def one_phase(self, txn):
        key = self.keys(1)[0]
        answer = txn.prewrite(key, self.value(), key, try_one_pc=True, min_commit_ts=txn.start_ts + 1)
        if not answer.one_pc_commit_ts:
            txn.commit([key])

    def async_commit(self, txn):
        keys = self.keys()
        answers = [
            txn.prewrite(key, self.value(), keys[0], use_async_commit=True, min_commit_ts=txn.start_ts + 1,
                         secondaries=keys[1:] if key == keys[0] else [])
            for key in keys
        ]
        least = [answer.min_commit_ts for answer in answers]
        txn.commit(keys, max(least) if all(least) else None)

    def pessimistic(self, txn):
        keys = self.keys()
        for key in keys:
            txn.lock(key, keys[0])
        self.prewrite_all(txn, keys, locked=True)
        txn.commit(keys)

    def rolled_back(self, txn):
        keys = self.keys()
        self.prewrite_all(txn, keys)
        txn.roll_back(keys)

    def deletes(self, txn):
        key = self.keys(1)[0]
        txn.prewrite(key, None, key)
        txn.commit([key])
