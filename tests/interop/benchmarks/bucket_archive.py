"""An archive in MinIO, as the benchmarks inspect it. The default proof of a restore needs a bucket."""

import re
import urllib.parse
from typing import Any

from harness.import_client import new
from harness.workplace import Workplace
from interop.launchers.storages import Minio

PREFIX = "archive"


class BucketArchive:
    """Paths are relative to the archive."""

    def __init__(self, place: Workplace) -> None:
        self.server: Any = Minio(place).start()  # type: ignore[no-untyped-call,unused-ignore]
        self.url: str = self.url_of("")

    def url_of(self, folder: str) -> str:
        return str(self.server.url(f"{PREFIX}/{folder}".rstrip("/")))

    def backend_of(self, folder: str) -> Any:
        """The folder as a store is told to read it."""
        server = self.server
        location = {"endpoint": f"http://{server.addr}", "region": "us-east-1", "bucket": server.BUCKET, "prefix": f"{PREFIX}/{folder}"}
        return new("backup.StorageBackend", s3=location | {"access_key": server.KEY, "secret_access_key": server.KEY, "force_path_style": True})

    def sizes(self, prefix: str) -> dict[str, int]:
        sizes: dict[str, int] = {}
        while True:
            query = {"list-type": 2, "prefix": f"{PREFIX}/{prefix}", "start-after": f"{PREFIX}/{max(sizes, default=prefix)}"}
            page = self.server.send("s3", "GET", f"/{self.server.BUCKET}", urllib.parse.urlencode(query), b"")
            sizes |= {path: int(size) for path, size in re.findall(f"<Key>{PREFIX}/(.*?)</Key>.*?<Size>(\\d+)</Size>", page)}
            if "<IsTruncated>true" not in page:
                return sizes

    def read(self, path: str) -> bytes:
        return bytes(self.server.fetch(f"{PREFIX}/{path}"))

    def write(self, path: str, content: bytes) -> None:
        self.server.exchange("s3", "PUT", f"/{self.server.BUCKET}/{PREFIX}/{path}", "", content)

    def delete(self, path: str) -> None:
        self.server.exchange("s3", "DELETE", f"/{self.server.BUCKET}/{PREFIX}/{path}", "", b"")

    def checkpoint(self) -> int:
        return max((int.from_bytes(self.read(path), "little") for path in self.sizes("v1/global_checkpoint/")), default=0)

    def snapshots(self) -> set[str]:
        """Their folders."""
        return {path.removesuffix("/backupmeta") for path in self.sizes("bases/") if path.endswith("/backupmeta")}

    def size_of(self, snapshot: str) -> int:
        return sum(size for path, size in self.sizes(f"{snapshot}/").items() if path.endswith(".sst"))
