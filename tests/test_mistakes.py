"""What users get after an ordinary mistake: a wrong prefix, a repeated command, a target that is in use, a stray file."""

import contextlib
import json
import os
import pathlib
import signal
import ssl
import subprocess
import tempfile
import unittest
from unittest import mock

from harness import etcd
from harness.counting_bucket import CountingBucket
from harness.manual_clock import ManualClockCluster
from harness.parts import Cluster, Sidecar, Volume
from harness.polling import commit
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace
from interop.launchers.certificates import Tls

USAGE, NOT_FOUND, CONFLICT, DAMAGED = 2, 10, 11, 20


class Scene(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-mistakes-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.archive: pathlib.Path = self.place.path("backups/eu/prod")
        self.archive.mkdir(parents=True)
        self.url = f"local://{self.archive}"

    def run_command(self, *args: object, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = subprocess.run([str(word) for word in (TARGET / "tikv-pitr", *args)], capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, code, done)
        return done


class LoggedCluster(Scene):
    def setUp(self) -> None:
        super().setUp()
        self.source = Cluster(self.place, "source").start()
        self.client, self.pd = TxnClient(self.source.pd), ("-u", self.source.pd)
        sidecar = Sidecar(self.place, self.source, self.url)
        sidecar.log_start()
        sidecar.start()
        self.write({b"key": b"value"})

    def write(self, changes: dict[bytes, bytes | None]) -> None:
        commit(self.client, changes)
        self.run_command("log", "flush", *self.pd)

    def test_every_reader_names_the_archives_below_a_wrong_prefix(self) -> None:
        empty = self.place.path("empty")
        empty.mkdir()
        (empty / ".DS_Store").touch()
        readers = ["restore point --dry-run", "gaps", "scan", "estimate", "keep", "release x", "archive stat", "archive find key", "key list"]
        readers += ["volumes", "tables ls", "log metadata", "log compact", "snapshot list", "verify data", "verify restore"]
        for reader in readers:
            with self.subTest(reader):
                self.assertIn(self.url, self.run_command(*reader.split(), "-s", self.place.path("backups"), code=NOT_FOUND).stderr)
                self.assertIn("it is empty", self.run_command(*reader.split(), "-s", empty, code=NOT_FOUND).stderr)

    def test_files_of_other_programs_are_neither_damage_nor_copied(self) -> None:
        for file in [file for file in self.archive.rglob("*") if file.is_file()]:
            for name in f"._{file.name}", f".{file.name}.Xy12Ab", f"{file.name}~", "Thumbs.db":
                file.with_name(name).write_bytes(b"\x00\x05\x16\x07")
        (self.archive / "v1/backupmeta/.#open.meta").symlink_to("user@host.1")

        self.assertEqual(json.loads(self.run_command("verify", "data", "-s", self.url, "--json").stdout)["problems"], [])
        self.run_command("verify", "restore", "--at", "latest", "-s", self.url)
        self.run_command("archive", "copy", "-s", self.url, "--to", self.place.path("copy"))
        self.assertEqual(list(self.place.path("copy").rglob("._*")), [])

    def test_a_repeated_restore_prints_its_result_until_the_target_changes(self) -> None:
        target = Cluster(self.place, "target").start()
        restore = "restore", "point", "-u", target.pd, "-s", self.url, "--json"
        first = self.run_command(*restore)
        self.write({b"later": b"value"})

        again = self.run_command(*restore)
        self.assertIn("already completed and verified", again.stderr)
        self.assertEqual(json.loads(again.stdout), json.loads(first.stdout))
        self.assertIn("already completed", self.run_command(*restore, "--dry-run").stderr)
        self.assertIn("completed and verified", self.run_command("restore", "status", "-u", target.pd).stdout)
        self.assertNotIn("already", self.run_command(*restore, "--versions", "all", code=CONFLICT).stderr)

        commit(TxnClient(target.pd), {b"key": b"new"})
        for flags in (), ("--dry-run",):
            self.assertIn("has been written to since", self.run_command(*restore, *flags, code=CONFLICT).stderr)

        into_directory = "restore", "point", "-s", self.url, "--to", f"rocksdb:{self.place.path('db')}"
        self.run_command(*into_directory)
        self.assertIn("already completed", self.run_command(*into_directory, code=USAGE).stderr)

    def test_a_repeated_restore_notices_that_a_range_of_the_target_was_deleted(self) -> None:
        self.write({b"other": b"value"})
        target = Cluster(self.place, "target").start()
        restore = "restore", "point", "-u", target.pd, "-s", self.url
        self.run_command(*restore)
        TxnClient(target.pd).call("KvDeleteRange", b"other", start_key=b"other", end_key=b"p")
        self.assertIn("the target has changed since", self.run_command(*restore, code=CONFLICT).stderr)

    def test_the_next_nightly_restore_of_the_latest_state_is_no_repetition(self) -> None:
        target = ManualClockCluster(self.place, "target")
        target.start()
        restore = "restore", "point", "-u", target.pd, "-s", self.url, "--json"
        restored = json.loads(self.run_command(*restore).stdout)["restored"]["tso"]
        self.write({b"later": b"value"})
        target.advance(24 * 3600)
        self.assertIn("now selects a later time", self.run_command(*restore, code=CONFLICT).stderr)
        self.assertIn("already completed", self.run_command(*restore, "--at", restored).stderr)

    def test_a_restore_that_is_ended_during_its_last_checks_is_completed_by_the_same_command(self) -> None:
        Volume(self.place, self.source, "data").format()
        self.write({b"later": b"value"})
        for ending in signal.SIGHUP, signal.SIGKILL:
            target = Cluster(self.place, ending.name).start()
            restore = "restore", "point", "-u", target.pd, "-s", self.url
            with subprocess.Popen([TARGET / "tikv-pitr", *restore], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as first:
                self.assertTrue(first.stderr and any("checking the file contents" in line for line in first.stderr))
                first.send_signal(ending)
                first.communicate()
            self.assertRegex(self.run_command(*restore).stdout, "verified: +yes")
            self.assertIn("already completed and verified", self.run_command(*restore).stderr)
            self.assertEqual(list(etcd.read_folder(TxnClient(target.pd), "/tikv-pitr/v1/resumable")), ["/tikv-pitr/v1/resumable/plan"])

    def pause_in_last_checks(self, target: Cluster) -> tuple[subprocess.Popen[str], tuple[str, ...]]:
        restore = "restore", "point", "-u", target.pd, "-s", self.url
        process = self.enterContext(subprocess.Popen([TARGET / "tikv-pitr", *restore], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True))
        self.addCleanup(process.kill)
        self.assertTrue(process.stderr and any("checking the file contents" in line for line in process.stderr))
        process.send_signal(signal.SIGSTOP)
        return process, restore

    def test_a_second_run_accepts_only_its_own_changes_to_a_volume(self) -> None:
        Volume(self.place, self.source, "data").format()
        self.write({b"later": b"value"})
        for name, ending in ("resumed", signal.SIGKILL), ("repeated", signal.SIGCONT):
            target = Cluster(self.place, name).start()
            process, restore = self.pause_in_last_checks(target)
            commit(TxnClient(target.pd), {b"data\xfdsetting": None})
            process.send_signal(ending)
            process.communicate()
            again = subprocess.run([TARGET / "tikv-pitr", *restore], capture_output=True, text=True, timeout=600)
            self.assertIn(again.returncode, (CONFLICT, DAMAGED), again)

    def test_a_restore_that_has_guarded_a_volume_is_resumed_with_any_counters(self) -> None:
        Volume(self.place, self.source, "data").format()
        self.write({b"later": b"value"})
        for name, flags in ("same", ()), ("kept", ("--keep-counters",)):
            target = Cluster(self.place, name).start()
            process, restore = self.pause_in_last_checks(target)
            process.kill()
            process.communicate()
            # A signal during the proof leaves the partitions unfinished, although the volume gets its guard.
            client = TxnClient(target.pd)
            self.assertTrue(etcd.read_folder(client, "/tikv-pitr/v1/resumable/done"))
            etcd.delete_folder(client, "/tikv-pitr/v1/resumable/done")

            resumed = self.run_command(*restore, *flags)
            self.assertRegex(resumed.stdout, "verified: +yes")
            self.assertIn("It deletes nothing there", resumed.stderr)
            self.assertEqual("`--keep-counters` has no effect" in resumed.stderr, bool(flags))

    def test_a_restore_with_other_counters_is_no_repetition(self) -> None:
        Volume(self.place, self.source, "data").format()
        self.write({b"later": b"value"})
        restore = "restore", "point", "-u", Cluster(self.place, "target").start().pd, "-s", self.url
        self.run_command(*restore, "--keep-counters")
        self.assertIn("left without a guard", self.run_command(*restore, code=CONFLICT).stderr)
        self.assertIn("already completed", self.run_command(*restore, "--keep-counters").stderr)

    def test_a_dry_run_fails_where_the_restore_would(self) -> None:
        target, used = Cluster(self.place, "target").start(), Cluster(self.place, "used").start()
        commit(TxnClient(used.pd), {b"other": b"value"})
        for flags in ("--dry-run",), ():
            restore = "restore", "point", "-s", self.url, *flags
            self.assertIn("not empty", self.run_command(*restore, "-u", used.pd, code=CONFLICT).stderr)
            self.assertIn("PITR1503", self.run_command(*restore, *self.pd, code=CONFLICT).stderr)

        before = self.client.now()
        self.write({b"key": None})
        for flags in ("--dry-run",), ():
            refused = self.run_command("restore", "point", "-s", self.url, "-u", target.pd, *flags, code=NOT_FOUND)
            self.assertIn("choose an earlier point in time", refused.stderr)
        self.run_command("restore", "point", "-s", self.url, "-u", target.pd, "--at", before)

    def test_the_only_task_needs_no_name_and_its_reports_go_with_it(self) -> None:
        for command in "pause", "resume":
            self.assertIn("task demo", self.run_command("log", command, *self.pd).stdout)
        report = f"/tikv-pitr/v1/jobs/99/{self.url}"
        etcd.put(self.client, report, b"{}")
        self.assertIn("task demo is stopped", self.run_command("log", "stop", *self.pd).stdout)
        self.assertNotIn(report, etcd.read_folder(self.client, "/tikv-pitr/v1/jobs"))
        self.assertIn("already stopped", self.run_command("log", "stop", *self.pd, code=NOT_FOUND).stderr)

        for name in "a", "b":
            self.run_command("log", "start", *self.pd, "--task-name", name, "--prefix", name, "-s", self.place.path(name))
        self.assertIn("several log tasks: a, b", self.run_command("log", "stop", *self.pd, code=USAGE).stderr)


class WithoutLog(Scene):
    def test_a_storage_is_checked_without_a_cluster(self) -> None:
        findings = json.loads(self.run_command("check", "-s", self.url, "--json").stdout)["findings"]
        self.assertNotIn("PD", [finding["name"] for finding in findings])

    def test_the_certificates_of_the_file_reach_a_target(self) -> None:
        tls = Tls(self.place)
        source, target, plain = (Cluster(self.place, name) for name in ("source", "target", "plain"))
        source.playground_flags = target.playground_flags = tuple(tls.playground_flags)
        for cluster in source, target, plain:
            cluster.start()
        Volume(self.place, source, "data", tls.query).format()
        file = self.place.path("serve.toml")
        file.write_text(f'pd-endpoints = ["{source.pd}"]\nstorage.url = "{self.url}"\n{tls.section}')
        config = "--config", file

        self.run_command("log", "start", "--task-name", "t", "--with-snapshot", *config)
        for address in target.pd, f"http://{plain.pd}":
            self.assertIn("space:", self.run_command("restore", "point", "--dry-run", "-u", address, *config).stdout)
        checked = subprocess.run([TARGET / "tikv-pitr", "check", "-u", target.pd, *config], capture_output=True, text=True, timeout=600)
        self.assertIn("reachable, cluster", checked.stdout)

    def test_the_authority_of_the_file_reaches_the_storage_of_a_task_and_of_a_flag(self) -> None:
        tls, context = Tls(self.place), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(tls.folder / "cert.pem", tls.folder / "key.pem")
        bucket = self.enterContext(contextlib.closing(CountingBucket()))
        bucket.socket = context.wrap_socket(bucket.socket, server_side=True)
        url = f"s3://bucket/archive?endpoint=https://127.0.0.1:{bucket.server_port}&region=us-east-1"
        self.enterContext(mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID="dummy", AWS_SECRET_ACCESS_KEY="dummy", AWS_EC2_METADATA_DISABLED="true"))
        sidecar = Sidecar(self.place, Cluster(self.place, "source").start(), url)
        sidecar.config.write_text(f'{sidecar.config.read_text()}[storage]\nca-path = "{tls.folder / "ca.pem"}"\n')
        config = "--config", sidecar.config

        self.run_command("log", "start", "--task-name", "t", "-s", url, *config)
        sidecar.start()
        self.run_command("log", "flush", *config)
        self.run_command("log", "metadata", "-s", url, *config)
