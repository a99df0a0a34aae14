"""The container that the manifests add to the pods of TiKV. A pod is ready only while all its containers are, and upgrades wait for that."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import tempfile
import textwrap
import unittest

from harness.workplace import ROOT, Workplace

OPERATOR_MANIFESTS = sorted((ROOT / "deploy" / "packaging" / "tidb-operator").glob("*.yaml"))
MANIFESTS = [ROOT / "deploy" / "packaging" / "kubernetes.yaml", *OPERATOR_MANIFESTS]
# Fails twice, and then ignores the request to stop.
FAILING_SIDECAR = """#!/bin/sh
echo >>starts
[ "$(wc -l <starts)" -gt 2 ] || exit 2
trap '' TERM
echo hangs
exec tail -f /dev/null
"""


def block(manifest: pathlib.Path, start: str) -> str:
    """The text of the block scalar that begins with this line."""
    found = re.findall(rf"^( +){re.escape(start)}\n((?:\1 +.*\n)+)", manifest.read_text(), re.M)
    return textwrap.dedent(found[0][1])


class SidecarContainer(unittest.TestCase):
    def folder(self) -> pathlib.Path:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        return pathlib.Path(folder.name)

    def test_it_has_no_probe(self) -> None:
        self.assertEqual(len(MANIFESTS), 3)
        self.assertEqual([manifest.name for manifest in MANIFESTS if "Probe:" in manifest.read_text()], [])

    def test_it_outlives_a_sidecar_that_fails_and_stops_despite_one_that_hangs(self) -> None:
        for manifest in MANIFESTS:
            with self.subTest(manifest=manifest.name):
                folder = self.folder()
                for name, text in {"tikv-pitr": FAILING_SIDECAR, "sleep": "#!/bin/sh\n", "sed": "#!/bin/sh\n"}.items():
                    (folder / name).write_text(text)
                    (folder / name).chmod(0o755)
                script = " ".join(block(manifest, "- >-").split()).replace("/tmp/", "./")
                environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
                with subprocess.Popen(["sh", "-c", script], cwd=folder, env=environment, stdout=subprocess.PIPE, start_new_session=True) as shell:
                    try:
                        assert shell.stdout
                        self.assertEqual(shell.stdout.readline(), b"hangs\n")
                        shell.terminate()
                        self.assertEqual(shell.wait(60), 0)
                    finally:
                        with contextlib.suppress(ProcessLookupError):
                            os.killpg(shell.pid, signal.SIGKILL)

    def test_its_settings_for_tidb_operator_are_valid(self) -> None:
        for manifest in OPERATOR_MANIFESTS:
            with self.subTest(manifest=manifest.name):
                place = Workplace(str(self.folder()))
                self.addCleanup(place.stop_all)
                key, certificate = place.path("tls.key"), place.path("tls.crt")
                place.run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=tikv", "-keyout", key, "-out", certificate)
                place.path("ca.crt").write_bytes(certificate.read_bytes())
                settings = block(manifest, "value: |").replace("$(POD_NAME)", "tikv-0").replace("$(NAMESPACE)", "db").replace("BUCKET", "bucket")
                self.assertEqual(settings.count("/var/lib/tikv-tls/"), 3)
                place.path("settings.toml").write_text(settings.replace("/var/lib/tikv-tls", str(place.folder)))
                place.tikv_pitr("config", "check", "--config", place.path("settings.toml"))


if __name__ == "__main__":
    unittest.main()
