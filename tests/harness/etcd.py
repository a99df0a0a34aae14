"""Reads and writes the etcd of a PD, or that of the playground."""

from harness.import_client import WIRE, new
from harness.txn_client import TxnClient, add_messages

add_messages("etcdserverpb", """
RangeRequest key 1 singular bytes
RangeRequest range_end 2 singular bytes
RangeResponse kvs 2 repeated message etcdserverpb.KeyValue
PutRequest key 1 singular bytes
PutRequest value 2 singular bytes
KeyValue key 1 singular bytes
KeyValue value 5 singular bytes
""")
WIRE.methods["/etcdserverpb.KV/Range"] = ["etcdserverpb.RangeRequest", "etcdserverpb.RangeResponse"]
# No member of the response is read.
WIRE.methods["/etcdserverpb.KV/Put"] = ["etcdserverpb.PutRequest", "etcdserverpb.RangeRequest"]
# Its request begins with the same two fields as that of a read.
WIRE.methods["/etcdserverpb.KV/DeleteRange"] = ["etcdserverpb.RangeRequest", "etcdserverpb.RangeRequest"]


def read_folder(client: TxnClient, folder: str) -> dict[str, bytes]:
    """Returns the keys below `folder`, which has no slash at its end."""
    request = new("etcdserverpb.RangeRequest", key=f"{folder}/".encode(), range_end=f"{folder}0".encode())
    return {pair.key.decode(): pair.value for pair in client.unary(client.pd, "/etcdserverpb.KV/Range", request).kvs}


def delete_folder(client: TxnClient, folder: str) -> None:
    request = new("etcdserverpb.RangeRequest", key=f"{folder}/".encode(), range_end=f"{folder}0".encode())
    client.unary(client.pd, "/etcdserverpb.KV/DeleteRange", request)


def put(client: TxnClient, key: str, value: bytes) -> None:
    client.unary(client.pd, "/etcdserverpb.KV/Put", new("etcdserverpb.PutRequest", key=key.encode(), value=value))
