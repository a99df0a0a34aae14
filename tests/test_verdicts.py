"""The verdict on snapshots of every kind, where months have to pass or the archive is one of TiDB. The laws for all causes are in
`sidecar/tests/it/agreement`."""

import itertools
import json
import pathlib
import shutil
import signal
import struct
import subprocess
import tarfile
import unittest
from collections.abc import Callable

from harness.manual_clock import ManualClockCluster
from harness.months import CHANGING, CURRENT, MONTH_KEY, STATES_DIR, STATIC, Months, WithWorkplace, day, last_second, monthly, tso
from harness.workplace import ROOT, START_SECONDS, end, wait_until


def run(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(word) for word in (CURRENT, *words)], capture_output=True, text=True, timeout=START_SECONDS)


def verdict_of(url: str, at: object) -> str:
    """The verdict of `gaps`, whose exit code has to agree with it."""
    done = run("gaps", "--json", "-s", url, "--at", at)
    verdict = str(json.loads(done.stdout)["verdict"])
    assert done.returncode == (0 if verdict == "exact" else 23), done
    return verdict


class Audits(WithWorkplace):
    def setUp(self) -> None:
        super().setUp()
        self.it = it = Months(self.place)
        # Otherwise a check of `serve` may find a hidden write before the command under test does.
        it.sidecar.config.write_text('unlogged-check-interval = "0s"\nverify-restore-interval = "0s"\n' + it.sidecar.config.read_text())
        it.write({STATIC: b"old", MONTH_KEY: b"0"})
        it.start_log()
        it.serve()
        it.advance_to(day(1, 20))
        it.wait_archived()

    def test_a_truncation_runs_the_audit_that_a_new_state_needs(self) -> None:
        it = self.it
        it.write_hidden(CHANGING + b"hidden")
        it.advance_to(day(2, 2))
        it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--keep-daily", 1, "--keep-monthly", 12, "--yes")
        self.assertNotIn(last_second(1), [state["at"]["tso"] for state in it.report()["states"]])
        self.assertEqual(it.scan(monthly(1)), it.data)

    def test_the_audit_reaches_a_state_behind_a_derived_snapshot_in_a_copy_too(self) -> None:
        it, copy = self.it, f"local://{self.place.path('copy')}"
        it.write_hidden(CHANGING + b"hidden")
        it.advance_to(day(2, 2))
        it.run("snapshot", "create", "--from-archive", "--at", it.wait_archived())
        truncate = "log", "truncate", "--keep-daily", 1, "--keep-monthly", 12, "--yes"
        it.run(*truncate)
        it.take_snapshot()
        it.stop()
        for url in it.url, copy:
            it.run("archive", "copy", "--to", copy)
            it.run(*truncate, url=url)
            self.assertEqual(verdict_of(url, monthly(1)), "inexact")

    def test_a_state_inherits_an_unnoticed_range_delete(self) -> None:
        it = self.it
        it.client.call("KvDeleteRange", STATIC, start_key=STATIC, end_key=CHANGING)
        it.run("keep", "wrong", "--only", "--at", it.wait_archived())
        it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--keep-daily", 1, "--yes")
        self.assertEqual(verdict_of(it.url, "wrong"), "unproven")
        self.assertIn("found to differ", it.failure(23, "verify", "restore", "--at", "wrong"))

    def test_a_standby_that_has_stopped_at_a_wrong_state_is_not_promoted_as_sound(self) -> None:
        it, target = self.it, ManualClockCluster(self.place, "standby", day(6, 1)).start()

        def position() -> int:
            status = json.loads(run("standby", "status", "--json", "-u", target.pd).stdout or "{}")
            return int((status.get("position") or {}).get("tso", 0))

        it.write_hidden(CHANGING + b"hidden")
        wrong = it.wait_archived()
        follower = self.place.spawn("follow", CURRENT, "standby", "follow", "-u", target.pd, "-s", it.url, "--interval", "1s")
        wait_until("the standby has loaded the log", START_SECONDS, lambda: position() >= wrong)
        end(follower, signal.SIGTERM)
        it.run("keep", "wrong", "--only", "--at", position())
        it.advance_to(day(2, 5))
        until = it.take_snapshot()
        it.stop()
        for pin in it.json("keep")["held"]:
            it.run("release", pin["name"])
        it.run("log", "truncate", "--until", until, "--yes")
        it.failure(23, "verify", "restore", "--at", "wrong")
        promoted = run("standby", "promote", "-u", target.pd, "--at", "wrong")
        self.assertEqual(promoted.returncode, 23, promoted.stderr)

    def test_the_log_is_unproven_from_a_repeated_difference_until_the_next_confirmation(self) -> None:
        it = self.it
        for number, verdict in enumerate(["exact", "unproven", "unproven", "exact"]):
            if number < 3:
                it.write_hidden(CHANGING + b"%d" % number)
            it.take_snapshot()
            examined = b'"examined":%d' % it.snapshots()[-1]
            it.wait_for_job("the audit", lambda: examined in (it.archive / "tikv-pitr/catalog/current").read_bytes())  # noqa: B023
            self.assertEqual(verdict_of(it.url, it.wait_archived()), verdict)


class LostStates(WithWorkplace):
    def test_the_loss_of_all_states_is_reported_until_they_are_repaired_or_released(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        copy, states = f"local://{self.place.path('copy')}", it.report()["states"]
        it.run("archive", "copy", "--to", copy)
        for remedy in [("archive", "repair", "--from", copy)], [("release", state["at"]["tso"]) for state in states]:
            shutil.rmtree(it.archive / STATES_DIR)
            # Neither the report nor the policy ends with a new index.
            it.run("log", "truncate", "--until", it.end, "--yes")
            self.assertEqual(it.report()["policy"]["monthly"], 12)
            for printed in run("status", "-u", it.cluster.pd).stdout, it.run("gaps"), it.failure(20, "verify", "data"):
                self.assertIn("is missing, with its entry", printed)
            for command in remedy:
                it.run(*command)
            it.run("verify", "data")

    def test_one_repair_replaces_a_damaged_state_with_one_that_the_copy_has_created(self) -> None:
        it, copy = Months(self.place), f"local://{self.place.path('copy')}"
        it.log_a_quarter()
        it.run("archive", "copy", "--to", copy)
        truncate = "log", "truncate", "--until", it.end, "--keep-monthly", 12, "--yes"
        for url in copy, it.url:
            it.run(*truncate, url=url)
        min(it.folder_of(last_second(1)).rglob("*.sst")).unlink()
        self.assertIn("let the next truncation delete them", it.failure(20, "archive", "repair", "--from", copy))
        self.assertEqual(it.scan(monthly(1)), it.expected[monthly(1)])
        it.run(*truncate)
        it.run("archive", "repair", "--from", copy)

    def test_lost_files_are_reported_while_the_log_has_the_time_and_afterwards(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()

        def lose_files() -> None:
            for file in (it.archive / STATES_DIR).rglob("*.sst"):
                file.unlink()

        it.run("keep", "audit", "--only", "--at", it.audit_at)
        lose_files()
        self.assertIn("keep NAME --only", it.failure(20, "verify", "restore", "--at", "audit"))
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        it.run("verify", "restore", "--at", "audit")
        it.run("log", "truncate", "--until", it.end, "--yes")
        lose_files()
        self.assertEqual(len(it.json("gaps")["damaged_states"]), 1)
        it.failure(20, "gaps", "--at", "audit")


DAMAGE: dict[str, Callable[[bytes], bytes | None]] = {
    "missing": lambda data: None,
    "shortened": lambda data: data[:-1],
    "lengthened": lambda data: data + b"x",
    "changed": lambda data: bytes([data[0] ^ 1]) + data[1:],
}


class DamagedObjects(WithWorkplace):
    def test_all_kinds_of_snapshot_are_checked_copied_and_repaired_alike(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        it.run("snapshot", "create", "--from-archive", "--at", last_second(2))
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        intact, copy = self.place.path("intact"), self.place.path("copy")
        it.run("archive", "copy", "--to", f"local://{intact}")
        self.assertNotIn(None, [entry["object_type"] for url in (it.url, f"local://{intact}") for entry in it.json("archive", "ls", url=url)["objects"]])
        url = f"local://{copy}"
        lists = f"bases/{it.snapshots()[-1]}/backupmeta", "tikv-pitr/bases/*/files", f"{STATES_DIR}/*/backupmeta"
        remedies = ("archive", "copy", "-s", it.url, "--to", url), ("archive", "repair", "-s", url, "--from", it.url)
        for pattern, is_list, damage, remedy in itertools.product(lists, (False, True), DAMAGE, remedies):
            with self.subTest(snapshot=pattern, is_list=is_list, damage=damage, remedy=remedy[1]):
                shutil.rmtree(copy, ignore_errors=True)
                shutil.copytree(intact, copy)
                (file,) = copy.glob(pattern)
                file = file if is_list else min(file.parent.rglob("*.sst"))
                data = file.read_bytes()
                file.unlink()
                if (wrong := DAMAGE[damage](data)) is not None:
                    file.write_bytes(wrong)
                results = [run(*command) for command in (("verify", "data", "-s", url), remedy, ("gaps", "-s", url))]
                self.assertEqual([done.returncode for done in results], [20, 0, 0], [done.stderr for done in results])
                self.assertEqual(file.read_bytes(), data)
                self.assertNotIn("damaged", results[-1].stdout)


class RecordedTidb(WithWorkplace):
    def unpack(self, kind: str) -> pathlib.Path:
        folder: pathlib.Path = self.place.path(kind)
        shutil.rmtree(folder, ignore_errors=True)
        with tarfile.open(ROOT / f"tests/golden/tidb/{kind}.tar.xz") as packed:
            packed.extractall(self.place.folder)
        return folder

    def test_all_commands_agree_after_a_harmless_job(self) -> None:
        for command, expected in [
            (("restore", "point", "--to", f"rocksdb:{self.place.path('db')}"), "verified:    yes\n"),
            (("gaps", "--json"), '"verdict": "exact"'),
            (("snapshot", "create", "--from-archive", "--json"), "471539998846877698"),
            (("keep", "pin"), "protects"),
            (("keep", "state", "--only"), "retains only"),
        ]:
            (head,) = self.unpack("sidecar").glob("*/backupmeta")
            done = run(*command, "-s", f"local://{head.parent}", "--at", 471539998846877698)
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertIn(expected, done.stdout)
            self.assertNotIn("may be wrong", done.stderr)

    def test_a_question_about_a_later_time_does_not_hide_a_running_job(self) -> None:
        archive = "-s", f"local://{self.unpack('sidecar')}/log"
        self.assertIn('"verdict": "exact"', run("gaps", "--json", *archive, "--at", 471539998846877698).stdout)
        during = *archive, "--at", 471539995949924353
        self.assertIn('"verdict": "inexact"', run("gaps", "--json", *during).stdout)
        for command, code in (("verify", "restore"), 23), (("keep", "state", "--only"), 11), (("snapshot", "create", "--from-archive"), 11):
            self.assertEqual(run(*command, *during).returncode, code, command)

    def test_a_wrong_checkpoint_spreads_neither_by_a_copy_nor_by_a_repair(self) -> None:
        folder = self.unpack("stock-br")
        (file,) = folder.glob("log/v1/global_checkpoint/*.ts")
        (real,) = struct.unpack("<Q", file.read_bytes())
        source, copy = f"local://{folder}/log", f"local://{folder}/copy"
        for checkpoint, code in (real | 1 << 62, 22), (real, 0):
            file.write_bytes(struct.pack("<Q", checkpoint))
            self.assertEqual(run("archive", "copy", "-s", source, "--to", copy).returncode, code)

        file.write_bytes(struct.pack("<Q", real | 1 << 62))
        self.assertIn("replace `v1/global_checkpoint/`", run("archive", "repair", "-s", source, "--from", copy).stderr)
        shutil.rmtree(file.parent)
        shutil.copytree(folder / "copy/v1/global_checkpoint", file.parent)
        (folder / "copy/v1/global_checkpoint" / file.name).write_bytes(struct.pack("<Q", real | 1 << 62))
        run("archive", "repair", "-s", source, "--from", copy)
        self.assertEqual(run("gaps", "--accept-doubts", "-s", source).returncode, 0)

    def test_no_time_is_offered_between_the_last_flush_and_a_checkpoint_far_after_it(self) -> None:
        folder = self.unpack("stock-br")
        (file,) = folder.glob("log/v1/global_checkpoint/*.ts")
        (real,) = struct.unpack("<Q", file.read_bytes())
        archive = "-s", f"local://{folder}/log"
        restore = "restore", "point", "--dry-run", "--log-only", "--accept-doubts", *archive
        for wrong in real + tso(3600), real | 1 << 62:
            file.write_bytes(struct.pack("<Q", wrong))
            gaps, refused = run("gaps", "--json", *archive), run(*restore)
            self.assertEqual((gaps.returncode, refused.returncode), (22, 22), gaps.stderr + refused.stderr)
            last = json.loads(gaps.stdout)["complete_until"]["tso"]
            self.assertLess(abs(last - real), tso(60))
            self.assertRegex(refused.stderr, f"--at 0?{last}")
            # The recording has built an index.
            self.assertIn("error[PITR1529]", run(*restore, "--at", last).stderr)

    def test_gaps_and_a_restore_agree_on_a_lost_meta(self) -> None:
        folder = self.unpack("stock-br")
        sorted(folder.glob("log/v1/backupmeta/*.meta"))[4].unlink()
        archive = "-s", f"local://{folder}/log"
        restored = run("restore", "point", "--log-only", "--to", f"rocksdb:{folder}/db", *archive)
        self.assertEqual(restored.returncode, 23, restored.stderr)
        for printed in restored.stderr, run("gaps", *archive).stdout:
            self.assertIn("meta is probably lost", printed)


if __name__ == "__main__":
    unittest.main()
