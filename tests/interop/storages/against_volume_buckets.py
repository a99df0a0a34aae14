"""Contents of a JuiceFS volume in a real bucket: which files of a moment could still be read, after the client has deleted them for good."""

import collections
import json
import os
import shutil
import subprocess
import tempfile
import unittest
import unittest.mock

from harness.parts import Cluster, Sidecar, View
from harness.workplace import TARGET, Workplace
from interop.launchers.storages import Gcs, Minio
from interop.storages.bucket_volumes import VolumeOnGcs, VolumeOnMinio


class DeletedContents(unittest.TestCase):
    peer = "minio"

    def setUp(self):
        folder = tempfile.mkdtemp(prefix="tikv-pitr-buckets-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)
        self.source = Cluster(self.place, "source").start()
        self.archive = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.source, self.archive)
        self.sidecar.log_start()
        self.sidecar.start()

    def check(self, at, *flags):
        """Exit code, files by state, and the last line."""
        command = [
            TARGET / "tikv-pitr", "volumes", "check", "--volume", "photos", "--at", str(at), "-s", self.archive, "--json", *flags,
        ]
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertNotIn(Minio.KEY, done.stdout + done.stderr)
        self.assertTrue(done.stdout, done.stderr)
        *files, total = map(json.loads, done.stdout.splitlines())
        states = collections.defaultdict(set)
        for file in files:
            states[file["state"]].add(file["path"])
        return done.returncode, states, total

    def said_of_volume(self, cluster):
        """What `check` and `status` say alike of the contents of the volume."""
        found = json.loads(self.place.tikv_pitr("check", "-u", cluster.pd, "--json", ends=(0, 21)))["findings"]
        said = next(finding["found"] for finding in found if finding["name"] == 'JuiceFS volume "photos"')
        self.assertIn(said, self.place.tikv_pitr("status", "-u", cluster.pd, "--verbose", ends=(0, 21)))
        return said

    def test_deleted_contents_are_hidden_in_a_bucket_with_versions_and_gone_from_another(self):
        minio = Minio(self.place).start()
        source, sidecar = self.source, self.sidecar
        volume = VolumeOnMinio(self.place, source, "photos", minio)
        volume.format()

        def write(dav):
            for folder in "kept", "gone", "hidden":
                dav.must("MKCOL", folder)
                for name in "a", "b":
                    dav.must("PUT", f"{folder}/{name}", f"{folder} {name}".encode() * 1000)

        volume.webdav(write)
        at = sidecar.now()
        sidecar.wait_checkpoint(at)
        code, states, total = self.check(at)
        self.assertEqual((code, states, total["keeps_deleted"]), (0, {}, False))
        self.assertEqual(total["files"]["intact"]["count"], 6)

        self.assertIn("the bucket does not retain them after that", self.said_of_volume(source))
        for folder, then in (("gone", minio.keep_deleted), ("hidden", lambda: None)):
            volume.webdav(lambda dav, folder=folder: dav.must("DELETE", folder))
            volume.juicefs("gc", "--delete", volume.url)
            then()
        self.assertIn("the bucket retains them after that", self.said_of_volume(source))
        minio.forget_deleted_after(30)
        self.assertIn("the bucket retains them for 30 more days", self.said_of_volume(source))
        sidecar.wait_checkpoint(sidecar.now())
        code, states, total = self.check(at)
        self.assertEqual((code, total["keeps_deleted"], total["kept_days"]), (20, True, 30))
        self.assertEqual(states, {"lost": {"/gone/a", "/gone/b"}, "hidden": {"/hidden/a", "/hidden/b"}})
        self.assertEqual(total["files"]["intact"]["count"], 2)
        code, states, _ = self.check(at, "/kept")
        self.assertEqual((code, states), (0, {}))

        undelete = "volumes", "undelete", "--volume", "photos", "--at", at, "-s", self.archive, "--json"
        shown = json.loads(self.place.tikv_pitr(*undelete, "/hidden"))
        self.assertEqual((shown["files"], shown["lost"]), (2, []))
        self.assertEqual(self.check(at)[1]["endangered"], {"/hidden/a", "/hidden/b"})
        shown = json.loads(self.place.tikv_pitr(*undelete, "/", ends=(20,)))
        self.assertEqual((shown["files"], sorted(shown["lost"])), (0, ["/gone/a", "/gone/b"]))
        view, found = View(self.place, self.archive, at), {}
        yesterday = VolumeOnMinio(self.place, view, "photos", minio)
        yesterday.webdav(lambda dav: found.update(a=dav.read("hidden/a")), "--read-only")
        self.assertEqual(found["a"], b"hidden a" * 1000)
        volume.webdav(lambda dav: self.assertEqual(dav.read("kept/a"), b"kept a" * 1000))
        sidecar.stop()

    def test_contents_come_back_on_google_cloud_storage(self):
        gcs = Gcs(self.place).start()
        gcs.keep_deleted()
        environment = unittest.mock.patch.dict(os.environ, STORAGE_EMULATOR_HOST=gcs.addr, GOOGLE_CLOUD_PROJECT="test")
        environment.start()
        self.addCleanup(environment.stop)
        source, sidecar = self.source, self.sidecar
        volume = VolumeOnGcs(self.place, source, "photos", gcs)
        volume.format()
        volume.webdav(lambda dav: dav.must("PUT", "a", b"content" * 1000))
        at = sidecar.now()
        volume.webdav(lambda dav: dav.must("DELETE", "a"))
        volume.juicefs("gc", "--delete", volume.url)
        sidecar.wait_checkpoint(sidecar.now())
        bucket = "--bucket", gcs.url("")
        code, states, total = self.check(at, *bucket)
        self.assertEqual((code, states, total["keeps_deleted"]), (20, {"hidden": {"/a"}}, True))
        where = "--volume", "photos", "--at", at, "-s", self.archive, *bucket, "--json"
        self.assertEqual(json.loads(self.place.tikv_pitr("volumes", "undelete", "/", *where))["files"], 1)
        view, found = View(self.place, self.archive, at), {}
        yesterday = VolumeOnGcs(self.place, view, "photos", gcs)
        yesterday.webdav(lambda dav: found.update(a=dav.read("a")), "--read-only")
        self.assertEqual(found["a"], b"content" * 1000)
        hide = "volumes", "hide", "--volume", "photos", "-u", source.pd, *bucket, "--json"
        self.assertEqual(json.loads(self.place.tikv_pitr(*hide))["objects"], 1)
        self.assertEqual(self.check(at, *bucket)[1], {"hidden": {"/a"}})


if __name__ == "__main__":
    unittest.main()
