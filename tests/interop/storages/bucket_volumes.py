"""JuiceFS volumes whose contents are in a bucket, and mounts of them."""

import hashlib
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from harness.parts import Cluster, Sidecar, Volume
from harness.ports import free_port
from harness.workplace import JUICEFS, Workplace
from interop.launchers.storages import Minio


class VolumeOnMinio(Volume):
    """A volume without a trash, whose bucket is on a MinIO."""

    def __init__(self, place, cluster, name, minio):
        super().__init__(place, cluster, name)
        self.minio = minio

    def format(self):
        self.juicefs(
            "format", "--storage", "minio", "--bucket", f"http://{self.minio.addr}/{self.minio.BUCKET}", "--trash-days", 0,
            "--access-key", self.minio.KEY, "--secret-key", self.minio.KEY, self.url, self.name,
        )


class VolumeOnGcs(Volume):
    """A volume without a trash, whose bucket is on a stand-in for Google Cloud Storage. The environment says where that is."""

    def __init__(self, place, cluster, name, gcs):
        super().__init__(place, cluster, name)
        self.gcs = gcs

    def format(self):
        self.juicefs("format", "--storage", "gs", "--bucket", f"gs://{self.gcs.BUCKET}", "--trash-days", 0, self.url, self.name)


class Mount:
    """A mounted volume: a folder of this machine. It keeps no contents of its own, so that all of them come from the bucket."""

    def __init__(self, place, url, name, *flags):
        if not os.access("/dev/fuse", os.R_OK | os.W_OK) or os.geteuid() != 0:
            raise unittest.SkipTest("mounting needs /dev/fuse, and root")
        self.place, self.url, self.path = place, url, place.path(f"mount-{name}")
        self.path.mkdir()
        place.run(JUICEFS, "mount", "-d", *self.flags(name), *flags, url, self.path)

    def flags(self, name):
        """What a mount on a test machine needs."""
        folders = "--cache-dir", self.place.path(f"cache-{name}"), "--log", self.place.path(f"mount-{name}.log")
        words = "--no-usage-report", "--metrics", f"127.0.0.1:{free_port()}", "--cache-size", 0, *folders
        return [str(word) for word in words]

    def __truediv__(self, name) -> pathlib.Path:
        return self.path / name

    def end(self):
        if self.path.is_mount():
            self.place.run(JUICEFS, "umount", "--force", self.path)
            # A mount namespace that another test created meanwhile has a copy of the mount, which keeps the client and its session
            # alive. Removing the mount point detaches it in all namespaces.
            self.path.rmdir()
            self.path.mkdir()


def digests(folder):
    """The digests of all files in a folder, by their paths there; None for one that cannot be read."""

    def digest(path):
        try:
            with open(path, "rb") as file:
                return hashlib.sha256(file.read()).hexdigest()
        except OSError:
            return None

    paths = [os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names]
    # Each read waits for the bucket.
    with ThreadPoolExecutor(16) as readers:
        return {os.path.relpath(path, folder): found for path, found in zip(paths, readers.map(digest, paths), strict=True)}


class VolumeTest(unittest.TestCase):
    """A mounted volume without a trash in a cluster with a log. Its bucket keeps what is deleted."""

    peer = "minio"
    NAME = "photos"
    CLUSTER: type[Cluster] = Cluster

    def setUp(self):
        folder = tempfile.mkdtemp(prefix="tikv-pitr-folders-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)
        self.minio = Minio(self.place).start()
        self.minio.keep_deleted()
        self.source = self.CLUSTER(self.place, "source").start()
        self.archive = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.source, self.archive)
        self.sidecar.log_start()
        self.sidecar.start()
        self.volume = VolumeOnMinio(self.place, self.source, self.NAME, self.minio)
        self.volume.format()
        self.live = self.mount(self.volume.url, "live")

    def mount(self, url, name, *flags):
        mount = Mount(self.place, url, name, *flags)
        self.addCleanup(mount.end)
        return mount

    def sync(self, source, target, **volumes):
        """Copies a folder with the client's own tool; `jfs://NAME/` is the volume that is given for the name."""
        environment = os.environ | volumes
        command = [JUICEFS, "sync", "--inplace", "--threads", "50", source, target]
        return subprocess.run([str(part) for part in command], env=environment, capture_output=True, text=True)

    def collect_garbage(self, *flags):
        """Deletes every object to which the volume does not refer, however young it is."""
        self.place.run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", *flags, self.volume.url)
