"""What a real tikv-server sends over HTTP: checksums to S3, and compressed metrics to `serve`."""

import contextlib
import gzip
import os
import re
import select
import socket
import socketserver
import threading
import unittest
import urllib.request
from unittest import mock

from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, wait_until
from interop.launchers.kms import Kms
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv


class Recorder(socketserver.ThreadingTCPServer):
    """Forwards connections to a local port, and records what was sent and received on each."""

    daemon_threads = True

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.target = ("127.0.0.1", int(target.rpartition(":")[2]))
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.connections: list[tuple[bytearray, bytearray]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        sent, received = bytearray(), bytearray()
        self.connections.append((sent, received))
        with contextlib.suppress(OSError), socket.create_connection(self.target) as server:
            routes = {request: (server, sent), server: (request, received)}
            while True:
                for source in select.select(list(routes), [], [])[0]:
                    if not (data := source.recv(1 << 16)):
                        return
                    destination, record = routes[source]
                    record.extend(data)
                    destination.sendall(data)


class HttpTraffic(WithTikv):
    def setUp(self) -> None:
        super().setUp()
        # The AWS client of TiKV would ask the machine for its region.
        self.enterContext(mock.patch.dict(os.environ, AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1"))
        self.cluster = TikvCluster(self.place, "source", own_log_backup=True)

    def record(self, target: str) -> Recorder:
        recorder = self.enterContext(Recorder(target))
        self.addCleanup(recorder.shutdown)
        return recorder

    def serve(self, url: str) -> None:
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", "-u", self.cluster.pd, "-s", url, "--status-addr", "127.0.0.1:0")

    def test_tikv_sends_checksums_only_with_the_object_lock_flag(self) -> None:
        # moto emulates S3 too. Creating a key waits until it is ready.
        moto = Kms(self.place)
        moto.new_key()
        urllib.request.urlopen(urllib.request.Request(f"{moto.endpoint}/bucket", method="PUT"), timeout=ANSWER_SECONDS).close()
        s3 = self.record(moto.endpoint)
        options = f"endpoint=http://{s3.address}&region=us-east-1&access-key=dummy&secret-access-key=dummy"

        def uploads(folder: bytes) -> set[tuple[bytes, bool]]:
            """The suffix of each of TiKV's objects, and whether it came with any checksum."""
            pattern = rb"PUT /bucket/%s/\S+\.(sst|log|meta)\b\S* HTTP/1.1(.*?)\r\n\r\n" % folder
            found = [upload for sent, _ in s3.connections for upload in re.findall(pattern, bytes(sent), re.DOTALL)]
            return {(suffix, bool(re.search(rb"(?i)content-md5:|x-amz-checksum-", headers))) for suffix, headers in found}

        client = TxnClient(self.cluster.start().pd)
        client.begin().put_together([b"before"], [b"value"])
        self.place.tikv_pitr("backup", "txn", "-u", self.cluster.pd, "-s", f"s3://bucket/plain?{options}")
        self.assertEqual(uploads(b"plain"), {(b"sst", False)})

        self.serve(f"s3://bucket/locked?{options}&object-lock-enabled=true")
        wait_until("the first snapshot", 120, lambda: uploads(b"locked"))
        client.begin().put_together([b"after"], [b"value"])
        wait_until("a flush", 120, lambda: len(uploads(b"locked")) >= 3)
        self.assertEqual(uploads(b"locked"), {(b"sst", True), (b"log", True), (b"meta", True)})

    def test_serve_seals_the_log_from_compressed_metrics(self) -> None:
        tikv = self.cluster.tikv
        status = self.record(tikv.status)
        tikv.config.write_text(re.sub("advertise-status-addr = .*", f'advertise-status-addr = "{status.address}"', tikv.config.read_text()))
        client = TxnClient(self.cluster.start().pd)
        self.serve(self.archive("archive"))
        catalog = self.place.path("archive/tikv-pitr/catalog/current")
        wait_until("the log starts", 120, catalog.exists)
        client.begin().put_together([b"key"], [b"value"])
        wait_until("a seal has counted the log file", 120, lambda: re.search(rb'"started":\d+,"files":[1-9]', catalog.read_bytes()))

        pages = [bytes(received).partition(b"\r\n\r\n") for sent, received in status.connections if sent.startswith(b"GET /metrics")]
        complete = [body for headers, _, body in pages if re.search(rb"(?i)content-length: %d\b" % len(body), headers)]
        # A few stores that answer quickly are later asked for plain text.
        complete = [body for body in complete if not body.startswith(b"#")]
        transferred, text = sum(map(len, complete)), sum(len(gzip.decompress(body)) for body in complete)
        print(f"  {len(complete)} pages: {transferred} bytes instead of {text}", flush=True)
        self.assertLess(5 * transferred, text)


if __name__ == "__main__":
    unittest.main()
