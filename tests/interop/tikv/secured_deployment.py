"""A real TiKV with TLS and encryption at rest, under load, whose archive is in a MinIO that checks signatures."""

import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable
from typing import Any
from unittest import mock

import grpc  # type: ignore[import-untyped]

from harness.ports import free_port
from harness.txn_client import Refused, TxnClient
from harness.workplace import TARGET, Failure, Workplace, end, wait_until
from interop.launchers.authority import Authority
from interop.launchers.pd import RealPd
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import TikvServer

# It only ends a test that hangs. TiKV retries an upload without credentials for seven minutes, and takes no other snapshot meanwhile.
LIMIT = 900
ENCRYPTION = """
[security.encryption]
data-encryption-method = "aes256-ctr"

[security.encryption.master-key]
type = "file"
path = "{path}"
"""


def new_key(place: Workplace, name: str) -> str:
    place.path(name).write_text(os.urandom(32).hex() + "\n")
    return str(place.path(name))


class SecuredCluster:
    """One PD and one store, which encrypts with a key of its own."""

    def __init__(self, place: Workplace, name: str, authority: Authority, own_log_backup: bool) -> None:
        self.place = place
        self.name = name
        self.trusted = place.path(f"{name}-trusted.pem")
        self.trusted.write_text(authority.certificate.read_text())
        self.issue(authority)

        self.pd = RealPd(place, name, self.tls).start().addr
        lines = self.tls.section + ENCRYPTION.format(path=new_key(place, f"{name}-at-rest.key"))
        self.tikv = TikvServer(place, f"{name}-tikv", self.pd, own_log_backup, lines)
        self.tikv.use_default_flush_interval()
        self.tikv.answers = self.is_serving  # type: ignore[method-assign]
        self.tikv.start_seconds = LIMIT
        self.tikv.start()

    def issue(self, authority: Authority) -> None:
        """Replaces the certificates of the servers and of `serve`, and that of the commands."""
        self.tls = authority.issue(f"{self.name}-server", trusted=self.trusted)
        self.flags = authority.issue(f"{self.name}-client", "clientAuth", self.trusted).flags

    def is_serving(self) -> bool:
        self.tikv.must_live()
        try:
            urllib.request.urlopen(f"https://{self.tikv.status}/status", timeout=10, context=self.tls.context).close()
        except OSError:
            return False
        return True

    def client(self) -> TxnClient:
        ca, certificate, key = (self.place.path(str(file)).read_bytes() for file in self.flags[1::2])
        credentials = grpc.ssl_channel_credentials(ca, key, certificate)
        return TxnClient(self.pd, lambda address: grpc.secure_channel(address, credentials))

    def run(self, *arguments: object, ends: tuple[int, ...] = (0,)) -> Any:
        return json.loads(self.place.tikv_pitr(*arguments, "-u", self.pd, *self.flags, "--json", ends=ends))


class SecuredDeployment:
    """`serve` reads its credentials from a profile, and gives them to the store, which has none."""

    def __init__(self, place: Workplace, has_sidecar: bool) -> None:
        self.place = place
        self.has_sidecar = has_sidecar
        self.environment = mock.patch.dict(os.environ)
        self.environment.start()
        self.minio = Minio(place).start()
        self.url = self.minio.url_without_keys("prod")
        self.profile = place.path("credentials")
        self.master_key = f"local://{new_key(place, 'master.key')}"
        # The AWS clients would ask the machine for its identity.
        os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1")

        self.authority = Authority(place)
        self.cluster = SecuredCluster(place, "source", self.authority, own_log_backup=not has_sidecar)
        # After the start of the store, which must not find the profile.
        os.environ["AWS_SHARED_CREDENTIALS_FILE"] = str(self.profile)
        self.client = self.cluster.client()
        self.serve: subprocess.Popen[bytes] | None = None
        self.commits: list[int] = []
        # The local time at which each checkpoint was first seen.
        self.checkpoints: dict[int, float] = {}
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=work) for work in (self.write, self.watch_checkpoint)]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.stop_load()
        for process in reversed(self.place.processes):
            end(process, signal.SIGKILL)
        self.environment.stop()

    def stop_load(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def write(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(0.02):
                return
            keys = [f"key/{number:07}/{part}".encode() for part in range(5)]
            try:
                self.client.begin().put_together(keys, [os.urandom(300) for _ in keys])
                self.commits.append(self.client.now())
            except Refused, grpc.RpcError:
                continue

    def watch_checkpoint(self) -> None:
        while not self.stopping.wait(1):
            try:
                self.checkpoints.setdefault(self.checkpoint(), time.monotonic())
            except OSError:
                continue

    def checkpoint(self) -> int:
        """The end of the log, as the bucket has it."""
        listed = self.minio.send("s3", "GET", f"/{Minio.BUCKET}", "list-type=2&prefix=prod%2Fv1%2Fglobal_checkpoint%2F", b"")
        names = re.findall("<Key>(.*?)</Key>", listed)
        return max((int.from_bytes(self.minio.fetch(name), "little") for name in names), default=0)

    def longest_standstill(self, since: float) -> float:
        changes = [since, *(seen for seen in list(self.checkpoints.values()) if seen > since), time.monotonic()]
        return max(later - earlier for earlier, later in itertools.pairwise(changes))

    def give_keys(self, user: str) -> None:
        self.minio.add_user(user)
        self.profile.write_text(f"[default]\naws_access_key_id = {user}\naws_secret_access_key = {user}\n")

    def start_serve(self, *flags: str) -> None:
        sidecar = ["--store-address", self.cluster.tikv.store, "--allow-unsafe-version"] if self.has_sidecar else []
        command = "serve", "-u", self.cluster.pd, "-s", self.url, "--retention", "7d", "--status-addr", f"127.0.0.1:{free_port()}"
        options = *self.cluster.tls.flags, "--master-key", self.master_key, *sidecar, *flags
        self.serve = self.place.spawn("serve", TARGET / "tikv-pitr", *command, *options)

    def stop_serve(self, how: signal.Signals = signal.SIGTERM) -> None:
        assert self.serve
        end(self.serve, how)

    def said(self) -> str:
        return str(self.place.path("serve.log").read_text())

    def status(self) -> str:
        command = "status", "-u", self.cluster.pd, *self.cluster.flags, "-s", self.minio.url("prod")
        return str(self.place.tikv_pitr(*command, ends=(0, 10, 12, 21, 22, 75)))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def is_met() -> object:
            time.sleep(0.5)
            return condition()

        try:
            wait_until(what, LIMIT, is_met)
        except Failure as failure:
            raise Failure(f"{failure}\n{self.status()}\n{self.said()[-3000:]}") from None

    def wait_logged(self) -> None:
        """Waits until the archive has the present, and the cluster counts as protected."""
        now = self.client.now()
        self.wait("the checkpoint passes the present", lambda: self.checkpoint() > now)
        self.wait("the cluster is protected", lambda: "protected: yes" in self.status())
