"""Starts the real S3 servers besides MinIO: Ceph and SeaweedFS."""

import json
import pathlib
import uuid

from harness.ports import free_port
from harness.workplace import START_SECONDS, Failure
from interop.launchers.storages import S3Server

# Without authentication between the daemons, replicas or background work. Nothing is read from or written to the folders of the system.
CEPH_CONFIG = """
[global]
fsid = {fsid}
mon host = {monitor}
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
ms async op threads = 1
keyring = /dev/null
admin socket =
run dir = {data}
crash dir = {data}
log file = /dev/null
mon cluster log file = /dev/null
plugin dir = {libraries}/ceph
erasure code dir = {libraries}/ceph/erasure-code
osd class dir = {libraries}/rados-classes

mon data = {data}/mon
mon data avail crit = 0
paxos propose interval = 0.05
osd pool default size = 1
osd pool default pg num = 1
osd pool default pgp num = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0

osd data = {data}/osd
osd objectstore = memstore
memstore device bytes = 4294967296
osd op num shards = 1
osd max scrubs = 0

rgw data = {data}
rgw frontends = beast endpoint={address}
rgw thread pool size = 16
rgw num control oids = 1
rgw gc max objs = 1
rgw lc max objs = 1
rgw data log num shards = 1
rgw reshard num logs = 1
rgw enable lc threads = false
rgw dynamic resharding = false
rgw relaxed region enforcement = true
"""


class ServerWithoutBucket(S3Server):
    """It is ready when it has created the bucket and stored an object there."""

    NAME: str

    def serves(self) -> bool:
        if self.process.poll() is not None:
            raise Failure(f"{self.NAME} exited with {self.process.returncode}:\n{self.place.path(f'{self.NAME}.log').read_text()[-2000:]}")
        try:
            if f"<Name>{self.BUCKET}</Name>" not in self.send("s3", "GET", "/", "", b""):
                self.send("s3", "PUT", f"/{self.BUCKET}", "", b"", {"Content-Type": ""})
            # On a new SeaweedFS, the second write waits about 20 s for more volumes.
            for _ in range(2):
                self.send("s3", "PUT", f"/{self.BUCKET}/ready", "", b"ready", {"Content-Type": "text/plain"})
        except OSError:
            return False
        return True


class Ceph(ServerWithoutBucket):
    """A RADOS gateway with one monitor, and one OSD that keeps its objects in memory. `program` is the root of the unpacked packages."""

    NAME, KEY = "ceph", "cephtestkey"

    def start(self) -> Ceph:
        data, root = self.place.path("ceph"), pathlib.Path(self.program)
        (data / "osd").mkdir(parents=True)
        libraries = next(root.glob("usr/lib/*/rados-classes")).parent
        self.variables = (
            f"PATH={root}/usr/bin", f"LD_LIBRARY_PATH={libraries}:{libraries}/ceph:{root}/usr/lib:{root}/lib/{libraries.name}",
            f"PYTHONPATH={root}/usr/lib/python3/dist-packages", f"CEPH_CONF={data}/ceph.conf",
        )
        fsid, osd, monitor = uuid.uuid4(), uuid.uuid4(), f"[v2:127.0.0.1:{free_port()}]"
        (data / "ceph.conf").write_text(CEPH_CONFIG.format(fsid=fsid, monitor=monitor, data=data, libraries=libraries, address=self.addr))

        self.run("monmaptool", "--create", "--fsid", fsid, "--addv", "a", monitor, data / "monmap")
        self.run("ceph-mon", "--id", "a", "--mkfs", "--monmap", data / "monmap")
        self.place.spawn("ceph-mon", "env", *self.variables, "ceph-mon", "--id", "a", "-d")

        self.run("ceph", "osd", "new", osd)
        self.run("ceph-osd", "--id", 0, "--mkfs", "--osd-uuid", osd)
        self.place.spawn("ceph-osd", "env", *self.variables, "ceph-osd", "--id", 0, "-d")

        self.run("radosgw-admin", "user", "create", "--uid=owner", "--display-name=owner", f"--access-key={self.KEY}", f"--secret={self.KEY}")
        super().start()
        return self

    def run(self, *command: object) -> None:
        self.place.run("env", *self.variables, *command, timeout=START_SECONDS)

    def command(self) -> tuple[object, ...]:
        return "env", *self.variables, "radosgw", "-d"


class SeaweedFs(ServerWithoutBucket):
    """Master, volume server, filer and S3 gateway in one process."""

    NAME, KEY = "seaweedfs", "seaweedtestkey"

    def command(self) -> tuple[object, ...]:
        data, users = self.place.path("seaweedfs"), self.place.path("seaweedfs-users.json")
        data.mkdir(exist_ok=True)
        owner = {"name": "owner", "credentials": [{"accessKey": self.KEY, "secretKey": self.KEY}], "actions": ["Admin"]}
        users.write_text(json.dumps({"identities": [owner]}))

        listeners = "master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"
        return (
            self.program, "server", "-ip=127.0.0.1", "-master.telemetry=false", f"-dir={data}", *(f"-{name}={free_port()}" for name in listeners),
            "-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0", "-volume.preStopSeconds=0",
            "-s3", f"-s3.port={self.port}", "-s3.port.iceberg=0", f"-s3.config={users}",
            f"-filer.localSocket={data}/filer.sock", f"-s3.localSocket={data}/s3.sock",
        )
