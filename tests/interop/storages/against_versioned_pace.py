"""A versioned bucket is flushed less often, so that no object reaches the limit of some MinIO releases."""

import json
import tempfile
import unittest

from harness.parts import Cluster
from harness.workplace import START_SECONDS, TARGET, Workplace, wait_until
from interop.launchers.storages import Minio


class VersionedPace(unittest.TestCase):
    peer = "minio"

    def test_versioning_is_found_although_it_was_enabled_after_the_start(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-versioned-pace-")
        self.addCleanup(folder.cleanup)
        place = Workplace(folder.name)
        self.addCleanup(place.stop_all)
        minio, cluster = Minio(place).start(), Cluster(place, "source").start()
        addresses = "-u", cluster.pd, "--store-address", cluster.store, "--status-addr", "127.0.0.1:0"
        place.spawn("serve", TARGET / "tikv-pitr", "serve", *addresses, "-s", minio.url("prod"), "--retention", "7d", "--send-credentials-to-tikv")

        def has_pace(seconds: int, limit: str) -> bool:
            tasks = json.loads(place.tikv_pitr("log", "status", "-u", cluster.pd, "--json", ends=(0, 10, 21)) or "{}").get("tasks", [])
            paces = [task.get("job_settings", {}).get("flush_pace") for task in tasks]
            return paces == [{"interval_seconds": seconds, "requested": True, "limited_by": limit}]

        wait_until("the pace of a plain bucket", START_SECONDS, lambda: has_pace(5, "minimum"))
        minio.keep_deleted()
        wait_until("the pace of a versioned bucket", START_SECONDS, lambda: has_pace(40, "object_versions"))
