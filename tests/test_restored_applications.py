"""A restore leaves JuiceFS and TiDB in a state in which they lose nothing, and says which files have lost their contents."""

import json
import re
import subprocess
import tarfile
import time
import urllib.request
from typing import Any

from harness.months import WithWorkplace
from harness.parts import Cluster, Dav, Sidecar, View, Volume
from harness.polling import commit, read_all
from harness.standby import Standby
from harness.txn_client import TxnClient
from harness.workplace import JUICEFS, ROOT, START_SECONDS, TARGET, wait_until

FILES = [f"/photos/{number}" for number in range(10)]


def run(*command: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=START_SECONDS)


class Volumes(WithWorkplace):
    """A protected volume without a trash, with ten files in `/photos` and one beside it."""

    def setUp(self) -> None:
        super().setUp()
        self.cluster = Cluster(self.place, "source").start()
        self.client = TxnClient(self.cluster.pd)
        commit(self.client, {b"app/%02d" % number: b"sorts before the volume" for number in range(20)})
        self.volume = Volume(self.place, self.cluster, "vol")
        self.volume.format(trash_days=0)
        self.archive = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.cluster, self.archive)
        self.sidecar.use_defaults()
        self.sidecar.start()
        wait_until("the first snapshot", START_SECONDS, lambda: any(self.place.path("archive").glob("bases/*/backupmeta")))

        def fill(dav: Dav) -> None:
            dav.must("MKCOL", "photos")
            for path in *FILES, "/kept":
                dav.must("PUT", path[1:], path.encode())

        self.volume.webdav(fill)
        self.before = self.logged_now()

    def logged_now(self) -> int:
        now: int = self.client.now()
        self.sidecar.wait_checkpoint(now)
        return now

    def objects(self) -> int:
        return sum(path.is_file() for path in self.place.path("objects/vol/chunks").rglob("*"))

    def delete_photos(self, volume: Volume, remaining: int) -> None:
        def delete(dav: Dav) -> None:
            dav.must("DELETE", "photos")
            wait_until(f"{remaining} objects remain", START_SECONDS, lambda: self.objects() == remaining)

        volume.webdav(delete)

    def restore(self, name: str, at: int, *flags: str) -> tuple[int, Any]:
        target = Cluster(self.place, name).start()
        done = run(TARGET / "tikv-pitr", "restore", "point", "-u", target.pd, "-s", self.archive, "--at", at, "--json", *flags)
        self.assertTrue(done.stdout, done.stderr)
        return done.returncode, json.loads(done.stdout)

    def assert_lost(self, report: Any) -> None:
        self.assertFalse(report["verified"])
        self.assertEqual(re.findall(r"\n  lost +(\S+)", "".join(report["warnings"])), FILES)

    def status(self) -> Any:
        return json.loads(self.place.tikv_pitr("status", "-u", self.cluster.pd, "--json", ends=(0, 21)))

    def test_a_restore_names_the_files_without_contents_from_the_bucket_or_else_from_the_log(self) -> None:
        self.delete_photos(self.volume, remaining=1)
        after = self.logged_now()
        for evidence in "bucket", "log":
            with self.subTest(evidence):
                code, report = self.restore(f"{evidence}-before", self.before, "--accept-doubts")
                self.assertEqual(code, 23)
                self.assert_lost(report)
                code, report = self.restore(f"{evidence}-after", after)
                self.assertEqual((code, report["verified"]), (0, True))
            if evidence == "bucket":
                self.place.path("objects").rename(self.place.path("unreachable"))

    def test_a_stopped_log_does_not_prove_contents(self) -> None:
        self.place.tikv_pitr("log", "stop", "--task-name", "pitr", "-u", self.cluster.pd)
        self.sidecar.stop()
        self.place.path("objects").rename(self.place.path("unreachable"))
        code, report = self.restore("target", self.before)
        self.assertEqual((code, report["verified"]), (23, False))

    def test_a_promotion_names_the_files_without_contents_and_guards_the_others(self) -> None:
        standby = Standby(self.place, Cluster(self.place, "standby").start(), self.archive)
        standby.follow()
        standby.wait_for(self.before)
        self.delete_photos(self.volume, remaining=1)
        self.logged_now()
        promoted = self.place.tikv_pitr("standby", "promote", "-u", standby.cluster.pd, "--at", self.before, "--json", ends=(23,))
        self.assert_lost(json.loads(promoted))
        self.assert_cannot_delete(Volume(self.place, standby.cluster, "vol"), objects=1)

    def test_status_requires_the_contents_to_be_retained_unless_only_metadata_is_wanted(self) -> None:
        def is_refused() -> bool:
            status = self.status()
            return not status["protected"] and status["because"].startswith('JuiceFS volume "vol"')

        wait_until("the volume is the only fault", START_SECONDS, is_refused)
        printed = self.place.tikv_pitr("status", "-u", self.cluster.pd, ends=(21,))
        self.assertIn('JuiceFS volume "vol": files can be restored from', printed)
        self.assertIn("trash-days", self.place.tikv_pitr("volumes", "-u", self.cluster.pd))

        choose = "volumes", "-u", self.cluster.pd, "--metadata-only", "vol"
        self.place.tikv_pitr(*choose)
        wait_until("metadata is enough", START_SECONDS, lambda: self.status()["protected"])
        self.place.tikv_pitr(*choose, "--revoke")
        wait_until("the choice is revoked", START_SECONDS, is_refused)

        (advised,) = re.findall(r"`juicefs (config [^`]+)`", printed)
        not_retained = self.client.now()
        self.volume.juicefs(*advised.split())
        wait_until("the trash covers the period", START_SECONDS, lambda: self.status()["protected"])
        (volume,) = self.status()["volumes"]
        self.assertGreater(volume["files_restorable_from"]["tso"], not_retained)

    def test_a_search_that_lacks_the_latest_changes_is_delivered_but_changes_no_volume(self) -> None:
        self.volume.juicefs("config", "--trash-days", 8, self.volume.url)
        self.delete_photos(self.volume, remaining=11)
        self.logged_now()
        self.sidecar.stop()

        def volumes(*words: object) -> subprocess.CompletedProcess[str]:
            return run(TARGET / "tikv-pitr", "volumes", *words, "-s", self.archive, "--wait=0s", "--json")

        recover = "recover", "/photos/0", "--juicefs", JUICEFS, "--to"
        for flags, code in ((), 23), (("--accept-doubts",), 0):
            folder = self.place.path(f"recovered-{code}")
            done = volumes(*recover, folder, *flags)
            self.assertEqual((done.returncode, json.loads(done.stdout)["verified"]), (code, False), done.stderr)
            self.assertEqual((folder / "0").read_bytes(), b"/photos/0")
            found = volumes("find", "kept", *flags)
            self.assertEqual((found.returncode, json.loads(found.stdout)["path"]), (code, "/kept"), found.stderr)
        refused = volumes("undo", "/photos", "--yes")
        self.assertEqual((refused.returncode, refused.stdout), (23, ""), refused.stderr)

    def test_a_search_that_skips_a_gap_after_its_start_is_unproven(self) -> None:
        metas = self.place.path("archive/v1/backupmeta")
        earlier = set(metas.iterdir())
        self.delete_photos(self.volume, remaining=1)
        self.logged_now()
        lost = set(metas.iterdir()) - earlier
        commit(self.client, {b"app/later": b"its meta names the lost one"})
        self.logged_now()
        for meta in lost:
            meta.unlink()
        self.place.tikv_pitr("snapshot", "create", "-u", self.cluster.pd, "-s", self.archive)
        self.logged_now()
        self.place.tikv_pitr("gaps", "-s", self.archive, ends=(0, 22))

        find = TARGET / "tikv-pitr", "volumes", "find", "kept", "--since", f"0{self.before}", "--until=latest", "-s", self.archive, "--json"
        for flags, code in ((), 23), (("--accept-doubts",), 0):
            found = run(*find, *flags)
            self.assertEqual((found.returncode, json.loads(found.stdout)["path"]), (code, "/kept"), found.stderr)
            self.assertIn("changes are missing before it", found.stderr)

    def test_after_a_range_delete_readers_exit_with_23_and_nothing_is_undeleted(self) -> None:
        def volumes(at: int, *words: object) -> subprocess.CompletedProcess[str]:
            return run(TARGET / "tikv-pitr", "volumes", *words, "--volume", "vol", "--at", at, "-s", self.archive, "--json")

        self.client.call("KvDeleteRange", b"app/", start_key=b"app/", end_key=b"app0")
        after = self.logged_now()
        wait_until("the range delete is recorded", START_SECONDS, lambda: volumes(after, "ls", "/").returncode == 23)
        self.assertIn("/kept", volumes(after, "ls", "/").stdout)
        checked = volumes(after, "check")
        self.assertEqual((checked.returncode, json.loads(checked.stdout)["verified"]), (23, False))
        refused = volumes(after, "undelete", "/")
        self.assertEqual((refused.returncode, refused.stdout), (23, ""))

    def setting(self, volume: Volume) -> Any:
        # On a busy machine, the TiKV client prints warnings around the document.
        printed = volume.juicefs("status", volume.url)
        return json.JSONDecoder().raw_decode(printed, printed.index("{\n"))[0]["Setting"]

    def assert_cannot_delete(self, volume: Volume, objects: int) -> None:
        destroyed = run(JUICEFS, "destroy", "--yes", volume.url, self.setting(volume)["UUID"])
        self.assertIn("tikv-pitr volumes own", destroyed.stderr)
        collected = run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", volume.url)
        self.assertIn("invalid key", collected.stderr)
        self.assertEqual(self.objects(), objects)

    def test_nothing_is_deleted_through_a_view(self) -> None:
        self.volume.webdav(lambda dav: dav.must("PUT", "newer", b"unknown to the view"))
        past = Volume(self.place, View(self.place, self.archive, self.before), "vol")
        destroyed = run(JUICEFS, "destroy", "--yes", past.url, self.setting(past)["UUID"])
        self.assertIn("this view shares the bucket", destroyed.stderr)
        run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", past.url)
        self.assertEqual(self.objects(), 12)
        past.webdav(lambda dav: self.assertEqual(dav.read("kept"), b"/kept"), "--read-only")

    def test_the_metrics_report_contents_that_are_not_retained(self) -> None:
        def cause() -> str:
            try:
                with urllib.request.urlopen(f"http://{self.sidecar.status_addr}/metrics", timeout=START_SECONDS) as metrics:
                    return str(metrics.read().decode())
            except OSError:
                return ""

        self.sidecar.stop()
        self.sidecar.config.write_text(self.sidecar.config.read_text() + '\n[log-backup]\nmax-flush-interval = "1s"\n')
        self.sidecar.start()
        wait_until("the volume is the cause", START_SECONDS, lambda: '"volume_contents"' in cause())

    def test_a_copy_deletes_nothing_until_it_is_made_the_owner(self) -> None:
        def own(name: str, *ends: int) -> str:
            printed: str = self.place.tikv_pitr("volumes", "own", "--volume", name, "-u", self.cluster.pd, "--json", ends=ends)
            return printed

        self.volume.webdav(lambda dav: dav.must("PUT", "newer", b"unknown to the copy"))
        self.place.tikv_pitr("restore", "point", "-u", self.cluster.pd, "-s", self.archive, "--at", self.before, "--volume", "vol", "--as", "before")
        copy = Volume(self.place, self.cluster, "before")
        self.assert_cannot_delete(copy, objects=12)
        copy.webdav(lambda dav: dav.must("DELETE", "kept"))
        self.assertIn("kept", copy.juicefs("dump", copy.url).partition('"Trash"')[2])
        self.assertEqual(self.objects(), 12)

        self.volume.webdav(lambda _: own("before", 11))
        self.assertEqual(json.loads(own("before", 0)), {"volume": "before", "was_copy": True, "former_owners": ["vol"]})
        self.assertEqual(self.setting(copy)["TrashDays"], 0)
        self.assert_cannot_delete(self.volume, objects=12)
        self.delete_photos(copy, remaining=2)
        copy.juicefs("destroy", "--yes", copy.url, self.setting(copy)["UUID"])


class Tidb(WithWorkplace):
    def test_ttl_jobs_gc_and_earlier_reads_are_turned_off_and_nothing_else_is_changed(self) -> None:
        with tarfile.open(ROOT / "tests/golden/tidb/sidecar.tar.xz") as packed:
            packed.extractall(self.place.folder)
        target, at = Cluster(self.place, "target").start(), 471539998846877698
        report = json.loads(self.place.tikv_pitr("restore", "point", "-u", target.pd, "-s", self.place.path("sidecar/log"), "--at", at, "--json"))
        self.assertIn("SET GLOBAL tidb_gc_enable = ON", "".join(report["warnings"]))

        client = TxnClient(target.pd)
        restored, now = read_all(client, at), read_all(client, client.now())
        self.assertEqual(restored.keys(), now.keys())
        ttl, gc, safe_point = (key for key in now if now[key] != restored[key])
        second = time.strftime("%Y%m%d-%H:%M:%S", time.gmtime((at >> 18) // 1000))
        self.assertIn(f"tikv_gc_safe_point{second}.{(at >> 18) % 1000:03} +0000".encode(), now[safe_point])
        self.assertTrue(now[ttl].endswith(b"tidb_ttl_job_enableOFF"), now[ttl])
        self.assertIn(b"true", restored[gc])
        # Row format 2: the number of columns, their ids, their end offsets, and their values.
        self.assertEqual(now[gc], b"\x80\0\3\0\0\0\1\2\3\x0e\0\x13\0\x2b\0tikv_gc_enablefalseCurrent GC enable status")
