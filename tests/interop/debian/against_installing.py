"""The commands of docs/installing.md, as they stand there, in a fresh Debian that is up. A playground stands for the cluster,
and another one for that into which it is restored; JuiceFS is who writes."""

import json
import os
import pathlib
import re
import subprocess
import tarfile
import tempfile
import textwrap
import time
import unittest

from harness.restore_worker import is_by_workers
from harness.workplace import ROOT
from interop.launchers import programs
from interop.launchers.debian import FreshDebian, Machine, contained, run

BUILT = pathlib.Path(os.environ["CARGO_TARGET_DIR"]) / "debug"
JUICEFS = pathlib.Path(os.environ["PITR_VENV"]) / "bin" / "juicefs"
CONFIGURATION = "/etc/tikv-pitr/tikv-pitr.toml"
# What scripts/package asks a program for.
STAND_IN = """#!/bin/sh
case $1 in
--version) echo tikv-pitr 1.2.3 ;;
man) echo .TH tikv-pitr 1 >"$3/tikv-pitr.1" ;;
completions) echo "# $2" ;;
esac
"""


def commands(heading: str) -> list[str]:
    """Those below a heading of the page."""
    page = (ROOT / "docs" / "installing.md").read_text()
    section = re.search(rf"^#+ {heading}\n(.*?)(?=^#+ |\Z)", page, re.M | re.S)
    return re.findall(r"^\$ (.*)", section[1], re.M)


class Installing(FreshDebian):
    def setUp(self) -> None:
        programs.program("debhelper")
        super().setUp()
        self.home = self.root / "root"
        (self.root / "etc" / "hostname").write_text("localhost\n")
        (self.root / "etc" / "hosts").write_text("127.0.0.1 localhost PD\n127.0.0.2 OTHER_PD\n")
        self.provide_packages(self.home / "dist")

    def provide_packages(self, dist: pathlib.Path) -> None:
        # A development build is large, and the default is the slowest level.
        environment = os.environ | {"PROGRAM": str(BUILT / "tikv-pitr"), "DIST": str(dist), "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
        for command in commands("Build the packages yourself"):
            run("bash", "-c", command, cwd=ROOT, env=environment)

    def test_the_page_from_the_first_command_to_the_last(self) -> None:
        self.machine = Machine(self.root, BUILT, JUICEFS)
        self.addCleanup(self.machine.stop)
        for host in ("127.0.0.1", "127.0.0.2"):
            addresses = f"--pd-addr {host}:2379 --store-addr {host}:20160"
            self.machine.run(f"systemd-run {BUILT}/tikv-pitr-playground --data-dir /srv/{host} {addresses}")
        self.protect_and_restore()
        self.upgrade()
        self.restore_through_the_service()
        self.break_the_configuration()
        self.remove()
        self.install_the_archive()
        self.machine.stop()
        self.run_in_a_container()

    def protect_and_restore(self) -> None:
        """Four commands and less than five minutes, from nothing to a restore that is proved."""
        machine, began = self.machine, time.monotonic()
        install, enable, log_start, restore = commands("Debian and Ubuntu")
        machine.run(install)
        self.assertEqual(machine.run("systemd-analyze verify --man=no tikv-pitr.service"), "")
        machine.run("systemd-analyze security --threshold=15 tikv-pitr.service")
        # So that nobody waits for three minutes.
        machine.run(f"sed -i 's/^#max-flush-interval.*/max-flush-interval = \"1s\"/' {CONFIGURATION}")
        machine.run(enable)
        machine.run(log_start)
        self.assertEqual(machine.run(f"stat --format %U /proc/{self.property('MainPID')}"), "tikv-pitr\n")
        machine.run(f"{JUICEFS} format --storage file --bucket /srv/objects/ tikv://PD:2379/photos photos")
        machine.wait("tikv-pitr log status -u PD:2379")
        written = json.loads(machine.run("tikv-pitr log status -u PD:2379 --json"))["now"]
        reached = f"import json, sys; sys.exit(json.load(sys.stdin)['tasks'][0]['checkpoint'] < {written})"
        machine.wait(f'tikv-pitr log status -u PD:2379 --json | python3 -c "{reached}"')
        self.assertRegex(machine.run(restore), "verified: +yes")
        self.assertLess(time.monotonic() - began, 300)
        self.assertIn('"photos"', machine.run("tikv-pitr volumes -u OTHER_PD:2379"))

    def upgrade(self) -> None:
        old, tree = next(self.home.glob("dist/*.deb")), self.home / "tree"
        run("dpkg-deb", "--raw-extract", old, tree)
        control = tree / "DEBIAN" / "control"
        control.write_text(re.sub("^Version: .*", "Version: 99", control.read_text(), flags=re.M))
        run("dpkg-deb", "--build", "-Znone", tree, self.home / "dist" / "tikv-pitr_99_amd64.deb", stdout=subprocess.DEVNULL)
        old.unlink()
        before = self.property("MainPID"), self.machine.run(f"cat {CONFIGURATION}")
        self.machine.run(commands("Upgrade and removal")[0])
        after = self.property("MainPID"), self.machine.run(f"cat {CONFIGURATION}")
        self.assertEqual(self.property("ActiveState"), "active")
        self.assertNotEqual(after[0], before[0])
        self.assertEqual(after[1], before[1])

    def restore_through_the_service(self) -> None:
        """Moves the service to a new cluster, with the example of a restore worker enabled."""
        machine, archive = self.machine, "/var/lib/tikv-pitr/daily"
        machine.run(f"systemd-run {BUILT}/tikv-pitr-playground --data-dir /srv/third --pd-addr 127.0.0.3:2379 --store-addr 127.0.0.3:20160")
        edits = rf"/^#\[restore]/,/^$/s/^#//; s|s3://BUCKET/prod|{archive}|; s/10.0.0.5/127.0.0.3/; s/127.0.0.1/127.0.0.3/"
        machine.run(f"sed -i '{edits}' {CONFIGURATION} && systemctl restart tikv-pitr")
        machine.wait("journalctl -u tikv-pitr | grep 'is announced in PD'")
        self.assertNotIn("same priority", machine.run("journalctl -u tikv-pitr"))
        self.assertTrue(is_by_workers(json.loads(machine.run(f"tikv-pitr restore point -u 127.0.0.3:2379 -s {archive} --json 2>/dev/null"))))

    def break_the_configuration(self) -> None:
        """No restart would mend it."""
        self.machine.run(f"echo nonsense = 1 >>{CONFIGURATION}")
        self.machine.call("systemctl restart tikv-pitr")
        self.machine.wait("systemctl is-failed tikv-pitr")
        self.assertEqual((self.property("ExecMainStatus"), self.property("NRestarts")), ("3", "0"))

    def remove(self) -> None:
        _, remove, purge = commands("Upgrade and removal")
        self.machine.run(remove)
        self.machine.run(f"! command -v tikv-pitr && cat {CONFIGURATION}")
        self.machine.run(purge)
        self.assertEqual(self.traces(), ["/var/lib/tikv-pitr"])
        self.assertEqual(self.machine.run("ls -A /var/lib/tikv-pitr"), "daily\n")

    def install_the_archive(self) -> None:
        """On what is another system then."""
        self.machine.run("userdel tikv-pitr && rm -r /var/lib/tikv-pitr")
        *install, disable, remove_files, remove_folders = commands("Other systems with systemd")
        for command in install:
            self.machine.run(command)
        self.assertEqual(self.property("ActiveState"), "active")
        for command in (disable, remove_files, remove_folders):
            self.machine.run(command)
        self.assertEqual(self.traces(), ["/etc/tikv-pitr", "/var/lib/tikv-pitr"])

    def run_in_a_container(self) -> None:
        """What a pod runs. This system with the package stands in for the image, which only a release builds."""
        self.contain(0, "sh", "-c", "dpkg --install /root/dist/tikv-pitr_*.deb")

        manifest = (ROOT / "deploy" / "packaging" / "kubernetes.yaml").read_text()
        configuration = re.search(r"^  tikv-pitr.toml: \|\n((?:    .*\n)+)", manifest, re.M)[1]
        (self.root / CONFIGURATION[1:]).write_text(textwrap.dedent(configuration))
        script = " ".join(re.search(r"^ +- >-\n(.*?)\n +env:", manifest, re.M | re.S)[1].split())
        pod = ("--read-only", "--tmpfs=/tmp:mode=1777", "--user=tikv-pitr", "--setenv=POD_NAME=tikv-0")
        # There is no PD to be found: it says so and waits.
        said = self.contain(0, *pod, "timeout", "--preserve-status", "12", "sh", "-c", script)
        self.assertIn("admin HTTP is up addr=0.0.0.0:20190", said)
        self.assertIn("waiting for PD", said)

    def contain(self, ends: int, *command: str) -> str:
        """What a command prints in a container."""
        done = subprocess.run(contained(self.root, "--pipe", *command), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True)
        self.assertEqual(done.returncode, ends, done.stdout)
        return done.stdout

    def property(self, name: str) -> str:
        """What systemd says of the service."""
        return self.machine.run(f"systemctl show --value --property {name} tikv-pitr").strip()

    def traces(self) -> list[str]:
        """All that has the name of the program."""
        return self.machine.run("find / -xdev -path /root -prune -o -name '*tikv-pitr*' -prune -print").split()


class Package(unittest.TestCase):
    def setUp(self) -> None:
        programs.program("debhelper")

    def test_the_same_program_gives_the_same_bytes_which_include_the_manual(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            program = pathlib.Path(folder, "tikv-pitr")
            program.write_text(STAND_IN)
            program.chmod(0o755)
            made = []
            for name in ("one", "another"):
                run(ROOT / "scripts" / "package", program, f"{folder}/{name}", env=os.environ | {"SOURCE_DATE_EPOCH": "1700000000"})
                made.append({path.name: path.read_bytes() for path in pathlib.Path(folder, name).iterdir()})
            self.assertEqual(sorted(made[0]), [
                "tikv-pitr-1.2.3+20231114.221320-x86_64.tar.gz", "tikv-pitr_1.2.3+20231114.221320_amd64.deb",
            ])
            self.assertTrue(made[0] == made[1])
            # The archive is made from the files of the Debian package.
            with tarfile.open(next(pathlib.Path(folder, "one").glob("*.tar.gz"))) as archive:
                manual = {name.partition("/share/doc/tikv-pitr/")[2] for name in archive.getnames()}
            self.assertLessEqual({str(page.relative_to(ROOT)) for page in ROOT.glob("docs/**/*.md")}, manual)


if __name__ == "__main__":
    unittest.main()
