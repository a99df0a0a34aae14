"""A deployment whose archive is in MinIO, behind a proxy that can refuse or delay writes and deletions."""

import contextlib
import os
import re
import select
import signal
import socket
from collections.abc import Callable, Iterator
from unittest import mock

from harness.workplace import Workplace, end
from interop.launchers.storages import Minio
from interop.tikv.against_http_traffic import Recorder
from interop.tikv.deployment import Deployment

# The folder for the full backups of BR, and the archive below it.
BACKUPS, ARCHIVE = "tidb", "tidb/log"
# No client sends a request before it has the previous response, so each begins a read.
CHANGE = re.compile(rb"(PUT|DELETE) (/\S+) HTTP/1\.1\r\n")
# Takes the method and the target of a request. Returns the code of an S3 error, or nothing to let it pass.
Rule = Callable[[str, str], str | None]


class BucketProxy(Recorder):
    """Forwards requests to S3 unless its rule refuses them."""

    def __init__(self, target: str) -> None:
        self.rule: Rule | None = None
        self.refused: list[str] = []
        super().__init__(target)

    @contextlib.contextmanager
    def applying(self, rule: Rule) -> Iterator[None]:
        self.refused.clear()
        self.rule = rule
        try:
            yield
        finally:
            self.rule = None

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with contextlib.suppress(OSError), socket.create_connection(self.target) as server:
            while True:
                for source in select.select([request, server], [], [])[0]:
                    data = source.recv(1 << 16)
                    if not data or (source is request and self.refuse(request, data)):
                        return
                    (server if source is request else request).sendall(data)

    def refuse(self, client: socket.socket, data: bytes) -> bool:
        """Returns whether the rule has refused a request, which ends its connection."""
        change, rule = CHANGE.match(data), self.rule
        if not (change and rule):
            return False
        code = rule(change[1].decode(), change[2].decode())
        if not code:
            return False

        self.refused.append(change[2].decode())
        body = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>"
        head = f"HTTP/1.1 403 Forbidden\r\nContent-Type: application/xml\r\nContent-Length: {len(body)}\r\nConnection: close"
        client.sendall(f"{head}\r\n\r\n{body}".encode())

        # Closing with unread data would reset the connection, and discard the response.
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_WR)
            while client.recv(1 << 16):
                pass
        return True

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class BucketDeployment(Deployment):
    """In `archive`, each object is a folder of MinIO: it can be listed there, but not read."""

    def __init__(self, place: Workplace) -> None:
        self.minio: Minio = Minio(place).start()
        self.bucket = BucketProxy(self.minio.addr)

        # The AWS client of TiKV would ask the machine for its region.
        self.environment = mock.patch.dict(os.environ, AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1")
        self.environment.start()
        super().__init__(place)
        self.archive = place.path(f"minio-drive/{Minio.BUCKET}/{ARCHIVE}")
        self.url = self.url_of(ARCHIVE, self.bucket)

    def stop(self) -> None:
        super().stop()
        self.bucket.close()
        self.environment.stop()

    def url_of(self, prefix: str, proxy: BucketProxy) -> str:
        return str(self.minio.url(prefix)).replace(f"//{self.minio.addr}&", f"//{proxy.address}&")

    def wait_archived(self, at: int) -> None:
        self.wait(f"status offers {at}", lambda: self.offers(at))

    def rotate_keys(self) -> None:
        """The bucket refuses the previous keys from now on."""
        end(self.minio.process, signal.SIGTERM)
        self.minio.KEY += "new"
        self.minio.start()
        self.url = self.url_of(ARCHIVE, self.bucket)
