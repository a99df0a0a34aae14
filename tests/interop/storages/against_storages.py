"""Real storage servers from end to end: a task whose log lies there, and a restore from there; what its keys must allow."""

import json
import re
import shutil
import signal
import tempfile
import unittest
import urllib.parse

from harness.parts import Cluster, Sidecar, Volume
from harness.workplace import ROOT, TARGET, Failure, Workplace, end, wait_until
from interop.launchers.storages import Azurite, Gcs, Minio


class WithServer:
    """The server of a class, in a workplace of each test."""

    def setUp(self):
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)
        self.server = self.kind(self.place).start()


class WholeWay(WithServer):
    def test_a_juicefs_volume_is_logged_there_and_restored_from_there(self):
        source = Cluster(self.place, "source").start()
        archive = self.server.url("pitr/one")
        sidecar = Sidecar(self.place, source, archive)
        sidecar.log_start()
        sidecar.start()
        sidecar.wait_running()
        volume = Volume(self.place, source, "vol")
        volume.format()
        volume.mdtest("kept", 5)
        ts = sidecar.now()
        volume.mdtest("later", 2)
        sidecar.wait_checkpoint(ts)
        expected = source.scan_digest(ts)
        sidecar.stop()
        metadata = json.loads(self.place.tikv_pitr("log", "metadata", "-s", archive, "--json"))
        self.assertLessEqual(ts, metadata["max"]["tso"])

        target = Cluster(self.place, "target").start()
        target.restore(archive, ts)
        self.assertEqual(target.scan_digest(ts), expected)
        report = json.loads(self.place.tikv_pitr("verify", "data", "-s", archive, "--json"))
        self.assertEqual((report["problems"], report["unreferenced"]), ([], []))
        self.assertGreater(report["records"], 0)
        for log in self.place.folder.glob("*.log"):
            self.assertNotIn(self.server.KEY, log.read_text(), log.name)


class OnMinio(WholeWay, unittest.TestCase):
    peer, kind = "minio", Minio


class KeysThatEnded(WithServer, unittest.TestCase):
    """MinIO forgets temporary keys when they end, which takes 15 minutes at least: another one never knew them."""

    peer, kind = "minio", Minio

    def test_temporary_keys_that_a_server_does_not_know_any_more_are_said_to_have_ended(self):
        everything = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}]}
        keys = self.server.keys_for(everything)
        elsewhere = Workplace(self.place.path("elsewhere"))
        self.addCleanup(elsewhere.stop_all)
        url = Minio(elsewhere).start().url_without_keys("pitr/one")
        command = ["env", *(f"{name}={value}" for name, value in keys.items()), TARGET / "tikv-pitr", "archive", "stat", "-s", url]
        with self.assertRaisesRegex(Failure, "have expired"):
            self.place.run(*command)


class OnGcs(WholeWay, unittest.TestCase):
    peer, kind = "gcs", Gcs


class OnAzurite(WholeWay, unittest.TestCase):
    peer, kind = "azurite", Azurite


class LeastPermissions(WithServer):
    """What a page of docs/storages says that each verb needs is enough; for S3 no part of it is too much either."""

    ARCHIVE = "pitr/one"
    VERBS = ("gaps", "verify data", "log metadata", "archive stat", "archive ls")
    # Those that are tried with one permission less, each in turn.
    STRIPPED = ()
    DELETES = True

    def test_the_permissions_that_the_manual_names_are_the_least(self):
        rows = re.findall(self.ROW, (ROOT / "docs" / "storages" / self.PAGE).read_text(), re.M)
        self.needs = {
            verb: set(re.findall(self.PERMISSION, cell)) for verbs, cell in rows for verb in re.findall(r"`([^`]+)`", verbs)
        }
        self.cluster = Cluster(self.place, "source").start()
        url = self.server.url_without_keys(self.ARCHIVE)
        self.verb("log start", "-u", self.cluster.pd, "--task-name", "t", "-s", url)
        sidecar = Sidecar(self.place, self.cluster, url)
        for missing in self.stripped("serve"):
            self.serve(sidecar, self.needs["serve"] - {missing})
            wait_until(f"a sidecar without {missing} fails", 30, lambda: self.state(sidecar) == "failing")
            # It would try to write for a while.
            end(sidecar.process, signal.SIGKILL)
        self.serve(sidecar, self.needs["serve"])
        sidecar.wait_running()
        volume = Volume(self.place, self.cluster, "vol")
        volume.format()
        self.wait_logged()
        keys = self.url_with(self.keys(self.needs["backup txn"]), url)
        self.verb("log start", "-u", self.cluster.pd, "--task-name", "t", "-s", keys, "--with-snapshot")
        ts = self.wait_logged()
        self.verb("status", "-u", self.cluster.pd)
        sidecar.stop()

        for verb in self.VERBS:
            self.verb(verb, "-s", url)
        self.snapshots(url)
        target = Cluster(self.place, "target").start()
        restore = ("-u", target.pd, "-s", url, "--restored-ts", ts)
        for missing in self.stripped("restore point"):
            with self.assertRaisesRegex(Failure, "PITR1202", msg=f"without {missing}"):
                self.verb("restore point", *restore, without=missing)
        self.verb("restore point", *restore)
        self.assertEqual(target.scan_digest(ts), self.cluster.scan_digest(ts))
        if self.DELETES:
            removed = json.loads(self.verb("log truncate", "-s", url, "--until", ts, "--yes", "--json"))
            self.assertTrue(removed["done"] and removed["flushes"], removed)

    def wait_logged(self):
        ts = self.log_status()["now"]
        wait_until("the log reaches this moment", 60, lambda: self.log_status()["tasks"][0]["checkpoint"] >= ts)
        return ts

    def snapshots(self, url):
        """The stores get the keys of the command, as with `br`."""
        keys = self.url_with(self.keys(self.needs["backup txn"]), url.replace(self.ARCHIVE, f"{self.ARCHIVE}/alone"))
        self.verb("backup txn", "-u", self.cluster.pd, "-s", keys)
        target = Cluster(self.place, "alone").start()
        self.verb("restore txn", "-u", target.pd, "-s", url.replace(self.ARCHIVE, f"{self.ARCHIVE}/alone"))
        target.process.terminate()

    def stripped(self, verb):
        return sorted(self.needs[verb]) if verb in self.STRIPPED else []

    def verb(self, verb, *args, without=None, ends=(0,)):
        needs = self.needs.get(verb) or self.needs[verb.split()[0]]
        return self.place.run(*self.allowed(needs - {without}), TARGET / "tikv-pitr", *verb.split(), *args, ends=ends)

    def serve(self, sidecar, permissions):
        command = TARGET / "tikv-pitr", "serve", "--config", sidecar.config
        sidecar.process = self.place.spawn("sidecar", *self.allowed(permissions), *command)

    def allowed(self, permissions):
        """Begins the command of somebody who may do this and no more."""
        return ["env", *(f"{name}={value}" for name, value in self.keys(permissions).items())]

    def log_status(self):
        return json.loads(self.verb("log status", "-u", self.cluster.pd, "--json", ends=(0, 21)))

    def state(self, sidecar):
        try:
            tasks = sidecar.status()["tasks"]
        except OSError:
            return None
        return tasks[0]["state"] if tasks else None


class PermissionsOfS3(LeastPermissions, unittest.TestCase):
    peer, kind = "minio", Minio
    PAGE, ROW, PERMISSION = "s3.md", r"^\| (`.*?`) \| (`s3:.*`) \|$", r"s3:\w+"
    VERBS = (*LeastPermissions.VERBS, "speed-test")
    STRIPPED = ("serve", "restore point")

    def keys(self, permissions):
        if permissions == self.needs["serve"]:
            page = (ROOT / "docs" / "storages" / self.PAGE).read_text()
            policy = re.search(r"```json\n(.*?)```", page, re.S)[1]
            policy = policy.replace("BUCKET/prod", f"{self.server.BUCKET}/{self.ARCHIVE}").replace("BUCKET", self.server.BUCKET)
            return self.server.keys_for(json.loads(policy))
        of_bucket = permissions & {"s3:ListBucket"}
        bucket = f"arn:aws:s3:::{self.server.BUCKET}"
        parts = (of_bucket, bucket), (permissions - of_bucket, f"{bucket}/{self.ARCHIVE}/*")
        statements = [{"Effect": "Allow", "Action": sorted(part), "Resource": where} for part, where in parts if part]
        return self.server.keys_for({"Version": "2012-10-17", "Statement": statements})


    def url_with(self, keys, url):
        names = {"AWS_ACCESS_KEY_ID": "access-key", "AWS_SECRET_ACCESS_KEY": "secret-access-key", "AWS_SESSION_TOKEN": "session-token"}
        return f"{url}&{urllib.parse.urlencode({names[name]: value for name, value in keys.items()})}"


class PermissionsOfAzure(LeastPermissions, unittest.TestCase):
    """Without `speed-test` and `log truncate`: they delete by a batch, and Azurite takes no signature for one."""

    peer, kind = "azurite", Azurite
    DELETES = False
    PAGE, ROW, PERMISSION = "azure.md", r"^\| (`.*?`) \| .* \| `(\w+)` \|$", r"\w"

    def keys(self, permissions):
        return self.server.keys_for("".join(p for p in "rwdl" if p in permissions))

    def url_with(self, keys, url):
        return f"{url}&{urllib.parse.urlencode({'sas-token': keys['AZURE_STORAGE_SAS_TOKEN']})}"


if __name__ == "__main__":
    unittest.main()
