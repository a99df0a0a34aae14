"""SeaweedFS with the metadata of its filer in TiKV."""

import json
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, START_SECONDS, Failure, Workplace, wait_until
from interop.launchers.programs import program

PEER = "seaweedfs-tikv"


def request(method: str, url: str, body: bytes | None = None) -> bytes:
    headers = {"Accept": "application/json", "Content-Type": "application/octet-stream"}
    with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=ANSWER_SECONDS) as answer:
        return bytes(answer.read())


class Weed:
    """A process of SeaweedFS, which reads its configuration files from its own folder."""

    def __init__(self, place: Workplace, name: str) -> None:
        self.place, self.name, self.folder = place, name, place.path(name)
        self.folder.mkdir()

    def start(self, ready_url: str, *arguments: str) -> None:
        command = program(PEER), f"-config_dir={self.folder}", "-logtostderr", *arguments, "-ip=127.0.0.1"
        self.process = self.place.spawn(self.name, "env", "SENTRY_DSN=", *command)
        wait_until(f"{self.name} serves", START_SECONDS, lambda: self.answers(ready_url))

    def answers(self, url: str) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} exited with {self.process.returncode}:\n{self.place.path(f'{self.name}.log').read_text()[-2000:]}")
        try:
            request("GET", url)
        except OSError:
            return False
        return True


class ChunkServer(Weed):
    """A master and a volume server, which hold the contents of files. They vacuum only on request."""

    def __init__(self, place: Workplace) -> None:
        super().__init__(place, "chunks")
        master, master_grpc, volume = free_port(), free_port(), free_port()
        self.master, self.master_url, self.volume_url = f"127.0.0.1:{master}.{master_grpc}", f"http://127.0.0.1:{master}", f"http://127.0.0.1:{volume}"
        self.start(
            f"{self.master_url}/dir/assign", "server", f"-dir={self.folder}", "-master.telemetry=false", "-master.peers=none",
            f"-master.port={master}", f"-master.port.grpc={master_grpc}", f"-volume.port={volume}", f"-volume.port.grpc={free_port()}",
            "-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0", "-volume.preStopSeconds=0", "-master.garbageThreshold=2",
        )

    def has(self, chunk: str, even_deleted: bool = False) -> bool:
        try:
            request("GET", f"{self.volume_url}/{chunk}?readDeleted={str(even_deleted).lower()}")
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return False
        return True

    def vacuum(self) -> None:
        request("GET", f"{self.master_url}/vol/vacuum?garbageThreshold=0.000001")


class Filer(Weed):
    """A filer on the cluster of `pd`. It has a group of its own, because the filers of a group exchange their changes."""

    def __init__(self, place: Workplace, name: str, pd: str, chunks: ChunkServer) -> None:
        super().__init__(place, name)
        (self.folder / "filer.toml").write_text(f'[tikv]\nenabled = true\npdaddrs = "{pd}"\n')
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.start(
            f"{self.url}/", "filer", f"-master={chunks.master}", f"-filerGroup={name}", f"-port={port}", f"-port.grpc={free_port()}",
            f"-localSocket={self.folder}/socket", "-maxMB=1",
        )

    def send(self, method: str, path: str, query: dict[str, str] | None = None, body: bytes | None = None) -> bytes:
        return request(method, f"{self.url}{urllib.parse.quote(path)}?{urllib.parse.urlencode(query or {})}", body)

    def entries(self, folder: str) -> Iterator[Any]:
        page: Any = {"LastFileName": "", "ShouldDisplayLoadMore": True}
        while page["ShouldDisplayLoadMore"]:
            page = json.loads(self.send("GET", f"{folder}/", {"lastFileName": page["LastFileName"]}))
            yield from page["Entries"] or []

    def chunks(self, file: str) -> list[str]:
        return [chunk["file_id"] for chunk in json.loads(self.send("GET", file, {"metadata": "true"}))["chunks"]]
