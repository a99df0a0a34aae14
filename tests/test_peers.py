"""scripts/interop tells a peer that is absent from one whose build has failed. Go is replaced by a script that prints what Go printed."""

import os
import pathlib
import subprocess
import tempfile
import unittest

from harness.workplace import ROOT
from interop.launchers.programs import ABSENT

GO = """#!/usr/bin/env bash
case "$1 $2" in
'env GOVERSION') echo go1.27.0 ;;
'env GOPROXY') echo "$GOPROXY" ;;
list*) echo "$GOPROXY" >>"$HOME/requests"; [ -z "$DOWNLOAD_ERROR" ] || { echo "$DOWNLOAD_ERROR" >&2; exit 1; } ;;
build*) [ -z "$BUILD_ERROR" ] || { echo "$BUILD_ERROR" >&2; exit 1; }; touch "${@: -2:1}" ;;
esac
"""
MICROMAMBA = """#!/usr/bin/env bash
while [ "$1" != --prefix ]; do shift; done
install -D "$HOME/go" "$2/bin/go"
"""
REGISTRY = "http://127.0.0.1:9"
READING = f"github.com/pingcap/tidb@v1.1.0: reading {REGISTRY}/github.com/pingcap/tidb/@v/v1.1.0.zip"


class Peers(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        for name, script in ("go", GO), ("micromamba", MICROMAMBA):
            (self.home / name).write_text(script)
            (self.home / name).chmod(0o755)

    def interop(self, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = {"HOME": str(self.home), "PATH": f"{self.home}:{os.environ['PATH']}", "GOPROXY": f"{REGISTRY},direct"} | variables
        return subprocess.run([ROOT / "scripts" / "interop", *arguments], env=environment, capture_output=True, text=True)

    def test_a_refused_peer_is_absent_with_the_reason_and_is_not_requested_again_or_elsewhere(self) -> None:
        refusal = f"{READING}: 403 Forbidden"
        for done in (self.interop("build", "br", DOWNLOAD_ERROR=refusal), self.interop("path", "br"), self.interop("build", "br")):
            self.assertEqual(done.returncode, ABSENT, done.stderr)
            self.assertIn(refusal, done.stderr)
        self.assertEqual((self.home / "requests").read_text().split(), [REGISTRY])
        # The advice in the message works.
        pathlib.Path(done.stderr.rpartition("remove ")[2].split()[0]).unlink()
        self.assertEqual([self.interop(verb, "br").returncode for verb in ("build", "path")], [0, 0])

    def test_a_peer_is_absent_only_while_downloads_are_switched_off(self) -> None:
        switched_off = {"GOPROXY": "off", "DOWNLOAD_ERROR": "go: module lookup disabled by GOPROXY=off"}
        self.assertEqual([self.interop(verb, "br", **switched_off).returncode for verb in ("build", "path")], [ABSENT, ABSENT])
        self.assertEqual(self.interop("build", "br", "pd", **switched_off).returncode, 0)
        self.assertEqual([self.interop(verb, "br").returncode for verb in ("build", "path")], [0, 0])

    def test_any_other_error_is_a_failure_also_for_the_tests_that_need_the_peer(self) -> None:
        for errors in (
            {"DOWNLOAD_ERROR": f"{READING}: 502 Bad Gateway"},
            {"DOWNLOAD_ERROR": f"{READING}: 403 Forbidden\nverifying github.com/pingcap/tidb@v1.1.0: checksum mismatch"},
            {"BUILD_ERROR": 'main.go:3:1: cannot use "403 Forbidden" as int value'},
        ):
            with self.subTest(errors):
                # An earlier absence must not hide it.
                self.interop("build", "br", DOWNLOAD_ERROR="go: module lookup disabled by GOPROXY=off")
                for arguments in (["build", "br"], ["path", "br"], ["build", "br", "pd"]):
                    self.assertEqual(self.interop(*arguments, **errors).returncode, 1, arguments)

    def test_the_programs_of_tidb_are_absent_without_a_tikv_server_and_required_with_one(self) -> None:
        for peer in ("tidb", "dumpling", "pdfront"):
            with self.subTest(peer):
                without = self.interop("path", peer)
                self.assertEqual(without.returncode, ABSENT, without.stderr)
                self.assertIn("TIKV_SERVER", without.stderr)
                self.assertEqual(self.interop("path", peer, TIKV_SERVER="tikv-server").returncode, 1)
                self.assertEqual([self.interop(verb, peer).returncode for verb in ("build", "path")], [0, 0])

    def test_a_supplied_program_is_used_and_a_wrong_path_is_a_failure(self) -> None:
        program = self.home / "go"
        self.assertEqual(self.interop("build", "br", BR=str(program)).returncode, 0)
        self.assertEqual(self.interop("path", "br", BR=str(program)).stdout, f"{program.resolve()}\n")
        self.assertFalse((self.home / "requests").exists())
        wrong = self.interop("path", "br", BR=str(self.home / "missing"))
        self.assertEqual(wrong.returncode, 1)
        self.assertIn("is not an executable file", wrong.stderr)
