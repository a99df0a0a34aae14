"""The life cycle of an archive on each real S3 server. With TIKV_SERVER, it also runs on a real store, in both modes."""

from harness.life_cycle import MINUTES, WithBucket
from harness.parts import Cluster
from interop.launchers.s3_servers import Ceph, SeaweedFs
from interop.launchers.storages import Minio, S3Server
from interop.launchers.tikv_stores import TikvCluster, server


class WithServer(WithBucket):
    def run_on(self, kind: type[S3Server]) -> None:
        storage = kind(self.place).start()
        self.start_source(storage.url, storage.read_all)
        self.run_life_cycle()


class LifeCycleOnMinio(WithServer):
    peer = "minio"

    def test_life_cycle(self) -> None:
        self.run_on(Minio)


class LifeCycleOnCeph(WithServer):
    peer = "ceph"

    def test_life_cycle(self) -> None:
        self.run_on(Ceph)


class LifeCycleOnSeaweedFs(WithServer):
    peer = "seaweedfs"

    def test_life_cycle(self) -> None:
        self.run_on(SeaweedFs)


class LifeCycleOfTikvOnCeph(WithServer):
    peer = "tikv"

    def setUp(self) -> None:
        server()
        super().setUp()

    def new_cluster(self, name: str) -> Cluster:
        cluster = TikvCluster(self.place, name, own_log_backup=self.has_own_log)
        if MINUTES:
            cluster.tikv.use_default_flush_interval()
        return cluster

    def test_with_a_sidecar(self) -> None:
        self.run_on(Ceph)

    def test_with_its_own_log(self) -> None:
        self.has_own_log = True
        self.run_on(Ceph)
