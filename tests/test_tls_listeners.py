"""Every port that `serve` and `view` open with TLS refuses every route to a client without a certificate, or with a name that is not allowed."""

import contextlib
import json
import pathlib
import re
import socket
import ssl
import subprocess
import tempfile
import unittest

import grpc  # type: ignore[import-untyped]

from harness.parts import Cluster, Volume
from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, ROOT, START_SECONDS, TARGET, Workplace, wait_until
from interop.launchers.certificates import Tls

OWN_NAME = "tikv-pitr-playground"
LISTEN_STATE = "0A"
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


def listening_ports(process: subprocess.Popen[bytes]) -> set[int]:
    """Asks the kernel, so that a new listener cannot be forgotten."""
    sockets = set()
    for descriptor in pathlib.Path(f"/proc/{process.pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            sockets.add(descriptor.readlink().name)
    tables = pathlib.Path("/proc/net").glob("tcp*")
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return {int(row[1].partition(":")[2], 16) for row in rows if row[3] == LISTEN_STATE and f"socket:[{row[9]}]" in sockets}


def http_requests() -> list[bytes]:
    paths = re.findall(r'\.route\("(.*?)"', (ROOT / "sidecar/daemon/src/admin/http.rs").read_text())
    return [f"{method} {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode() for path in paths for method in ("GET", "PUT")]


def grpc_methods() -> list[str]:
    methods = []
    for file in (ROOT / "proto").glob("proto*/*.proto"):
        text = file.read_text()
        package = re.findall(r"^package (\w+);", text, re.M)[0]
        for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.M | re.S):
            methods += [f"/{package}.{service}/{method}" for method in re.findall(r"rpc (\w+)", body)]
    return methods


def is_answered(port: int, context: ssl.SSLContext | None, request: bytes) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), ANSWER_SECONDS) as plain:
            with context.wrap_socket(plain, server_hostname="127.0.0.1") if context else plain as connection:
                connection.sendall(request)
                # TLS rejects plaintext with an alert record.
                return connection.recv(1) not in (b"", b"\x15")
    except (ssl.SSLError, ConnectionError):
        return False


class Listeners(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-listeners-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.tls = Tls(self.place)
        self.cluster = Cluster(self.place, "source")
        self.cluster.playground_flags = tuple(self.tls.playground_flags)
        self.cluster.start()
        Volume(self.place, self.cluster, "data", self.tls.query).format()
        self.archive = f"local://{self.place.path('archive')}"
        self.place.tikv_pitr("log", "start", "-u", self.cluster.pd, "--task-name", "t", "-s", self.archive, "--with-snapshot", *self.tls.flags)

    def start(self, allowed_name: str) -> tuple[set[int], list[subprocess.Popen[bytes]]]:
        """Starts `serve` with all its listeners, and a view. Returns their ports."""
        config = self.place.path(f"{allowed_name}.toml")
        config.write_text(
            f'pd-endpoints = ["{self.cluster.pd}"]\nstore-address = "{self.cluster.store}"\nstatus-addr = "127.0.0.1:0"\nrelay = true\n'
            f'front-status-addr = "127.0.0.1:{free_port()}"\nstore-status-addr = "127.0.0.1:{free_port()}"\n'
            f"{self.tls.section}cert-allowed-cn = {json.dumps([allowed_name])}\n"
        )
        program = TARGET / "tikv-pitr"
        serve = self.place.spawn("serve", program, "serve", "--config", config, "--restore-addr", "127.0.0.1:0", "--restore-from", self.archive)
        view = self.place.spawn("view", program, "view", "-s", self.archive, "--listen", "127.0.0.1:0", "--config", config, *self.tls.flags)
        wait_until("all listeners", START_SECONDS, lambda: self.listens(serve, 4) and self.listens(view, 1))
        return listening_ports(serve) | listening_ports(view), [serve, view]

    def listens(self, process: subprocess.Popen[bytes], ports: int) -> bool:
        self.assertIsNone(process.poll(), [log.read_text()[-1000:] for log in self.place.folder.glob("*.log")])
        return len(listening_ports(process)) >= ports

    def refused_methods(self, port: int, has_certificate: bool, methods: list[str]) -> list[str]:
        ca, key, cert = ((self.tls.folder / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem"))
        credentials = grpc.ssl_channel_credentials(ca, key, cert) if has_certificate else grpc.ssl_channel_credentials(ca)
        refused = []
        for method in methods:
            with grpc.secure_channel(f"127.0.0.1:{port}", credentials, [("grpc.use_local_subchannel_pool", 1)]) as channel:
                try:
                    channel.unary_unary(method)(b"", timeout=ANSWER_SECONDS)
                except grpc.RpcError as error:
                    refused += [method] if error.code() == grpc.StatusCode.UNAVAILABLE else []
        return refused

    def test_only_an_allowed_name_gets_an_answer(self) -> None:
        requests, methods = [*http_requests(), HTTP2_PREFACE], grpc_methods()
        self.assertIn(b"PUT /loglevel HTTP/1.1\r\nHost: x\r\n\r\n", requests)
        self.assertIn("/tikvpb.Tikv/KvPrewrite", methods)
        anonymous = ssl.create_default_context(cafile=str(self.tls.folder / "ca.pem"))

        ports, processes = self.start(OWN_NAME)
        for port in ports:
            with self.subTest(port=port, client="allowed"):
                self.assertTrue(is_answered(port, self.tls.context, HTTP2_PREFACE))
            with self.subTest(port=port, client="without a certificate"):
                self.assertEqual([it for it in requests if is_answered(port, anonymous, it) or is_answered(port, None, it)], [])
                self.assertEqual(self.refused_methods(port, False, methods), methods)
        for process in processes:
            process.terminate()
            process.wait(ANSWER_SECONDS)

        for port in self.start("another name")[0]:
            with self.subTest(port=port, client="wrong name"):
                self.assertEqual([it for it in requests if is_answered(port, self.tls.context, it)], [])
                self.assertEqual(self.refused_methods(port, True, methods), methods)


if __name__ == "__main__":
    unittest.main()
