"""Makes `tests/golden/br-log`: a log that br starts, a sidecar writes, and br truncates. With PITR_RECORD=1 the recording is replaced."""

import json
import os
import re
import shutil

from harness.import_client import GOLDEN
from harness.txn_client import TxnClient
from interop.br.against_br import TASK, WithBr

RECORDING = GOLDEN / "br-log"


class Recording(WithBr):
    def test_br_starts_and_truncates_a_log_as_it_was_recorded(self) -> None:
        self.start()
        archive, client = self.place.path("archive"), TxnClient(self.fleet.pd)
        storage = "--storage", f"local://{archive}"
        self.br.run("log", "start", "--task-name", TASK, *storage)
        self.fleet.wait_running(TASK)
        ends = []
        for key in (b"t-truncated", b"t-kept"):
            client.begin().put_together([key], [b"value"])
            ends.append(client.now())
            self.wait_checkpoint(ends[-1])
        self.fleet.stop()
        files = len(list(archive.rglob("*.log")))
        self.br.run("log", "truncate", *storage, "--until", str(ends[0]), "--yes", pd=False)
        # A region that PD splits meanwhile may log a record twice.
        self.assertTrue(0 < len(list(archive.rglob("*.log"))) < files)
        printed = self.br.run("log", "metadata", *storage, pd=False)
        answers = {f"log_{bound}_ts": int(ts) for bound, ts in re.findall(r"log-(min|max)-ts=(\d+)", printed)}
        self.assertEqual(answers["log_min_ts"], ends[0])

        if os.environ.get("PITR_RECORD"):
            shutil.rmtree(RECORDING, ignore_errors=True)
            # Our own objects name the machine, and br does not read them.
            shutil.copytree(archive, RECORDING / "archive", ignore=shutil.ignore_patterns("tikv-pitr"))
            version = re.search(r"Release Version: (\S+)", self.br.run("--version", pd=False))
            assert version
            (RECORDING / "answers.json").write_text(json.dumps({"br": version[1], "truncated_until": ends[0], **answers}, indent=2) + "\n")
        self.assertEqual((archive / "backup.lock").read_bytes(), (RECORDING / "archive" / "backup.lock").read_bytes())
