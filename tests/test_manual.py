"""Runs the commands in the `console` blocks of the README, the tutorial and the guides against a playground.

Every command of the tutorial runs as it is written. Of the other pages, only the `tikv-pitr` commands run, with their placeholders
replaced. A block that cannot run here follows a line `<!-- not run: REASON -->`.
"""

import json
import os
import pathlib
import re
import shlex
import signal
import socket
import tempfile
import unittest

from harness.parts import Cluster, Dav, Volume
from harness.ports import free_port
from harness.standby import Standby
from harness.txn_client import TxnClient
from harness.workplace import JUICEFS, ROOT, TARGET, Failure, Workplace, end, wait_until

DOCS = ROOT / "docs"
GUIDES = DOCS / "guides"
BLOCK = re.compile(r"^( *<!-- not run: .+ -->\n)? *```console\n((?s:.*?))^ *```$", re.M)
WAIT_SECONDS = 120
PROTECT = "tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --retention 7d"

# The pages of a list share a cluster, so those that disturb the log come last.
RECOVERY = [ROOT / "README.md"] + [
    GUIDES / f"{name}.md" for name in ("read-the-past", "deleted-data", "rewind", "cluster-is-gone", "other-clients", "restore-volume")
]
OPERATION = [GUIDES / f"{name}.md" for name in ("protect", "monitor", "juicefs", "verify", "second-copy", "snapshots", "retention", "log-tasks")]
ENCRYPTION = GUIDES / "encryption.md"
OPERATE = GUIDES / "operate.md"
STANDBY = GUIDES / "standby.md"
# It needs grpcurl and ldb, so tests/interop/clients/against_restore_tools.py runs it.
RESTORE_WORKERS = GUIDES / "restore-workers.md"
# They need an archive of TiDB, so test_table_guides.py runs them.
DROPPED_TABLE, WRONG_UPDATE = GUIDES / "dropped-table.md", GUIDES / "wrong-update.md"


def blocks(page: pathlib.Path) -> list[list[str]]:
    """The commands of each block that can run, without their comments."""
    return [re.findall(r"^ *\$ (.*?)(?: +# .*)?$", text, re.M) for marker, text in BLOCK.findall(page.read_text()) if not marker]


def own_commands(page: pathlib.Path) -> list[str]:
    return [command for block in blocks(page) for command in block if command.startswith("tikv-pitr ")]


def substitute(text: str, values: dict[str, str]) -> str:
    """Replaces in one pass, and prefers the longest placeholder."""
    pattern = "|".join(re.escape(name) for name in sorted(values, key=len, reverse=True))
    return re.sub(pattern, lambda found: values[found[0]], text)


def flag(command: str, name: str) -> str:
    words = shlex.split(command)
    return words[words.index(name) + 1]


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def listens(address: str) -> bool:
    host, port = address.split(":")
    try:
        socket.create_connection((host, int(port)), 1).close()
    except OSError:
        return False
    return True


class Shell:
    """Runs commands in the folder of a workplace, and remembers the variables that they export."""

    def __init__(self, place: Workplace) -> None:
        self.place = place
        path = f"{TARGET}:{JUICEFS.parent}:{os.environ['PATH']}"
        self.prelude = [f"cd {shlex.quote(str(place.folder))}", f"export PATH={shlex.quote(path)}", 'export XDG_CACHE_HOME="$PWD/cache"']

    def run(self, command: str) -> None:
        if command.startswith("export "):
            self.prelude.append(command)
        else:
            self.place.run("bash", "-ec", "\n".join([*self.prelude, command]))

    def start(self, command: str, *addresses: str) -> None:
        """Starts a server, and waits until it listens."""
        name = f"server-{len(self.place.processes)}"
        process = self.place.spawn(name, "bash", "-ec", "\n".join([*self.prelude, f"exec {command}"]))
        wait_until(f"`{command}` listens", WAIT_SECONDS, lambda: process.poll() is not None or all(map(listens, addresses)))
        if process.poll() is not None:
            raise Failure(f"`{command}` ended with {process.returncode}:\n{self.place.path(f'{name}.log').read_text()}")


class ManualTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.shell = Shell(self.place)

    def wait_restorable(self, pd: str, archive: pathlib.Path, *keys: str) -> int:
        """Waits until the present can be restored and the cluster counts as protected. Returns that point in time."""

        def succeeds(*args: object) -> bool:
            try:
                self.place.tikv_pitr(*args)
            except Failure as failure:
                self.last_failure = failure
                return False
            return True

        def restorable(ts: int) -> bool:
            return succeeds("restore", "point", "-s", archive, "--at", ts, "--dry-run", *keys) and succeeds("status", "-u", pd)

        def has_snapshot() -> bool:
            return any(archive.glob("bases/*/backupmeta"))

        wait_until(f"a snapshot in {archive}", WAIT_SECONDS, has_snapshot)
        now: int = json.loads(self.place.tikv_pitr("log", "status", "-u", pd, "--json", ends=(0, 21)))["now"]
        try:
            wait_until(f"{now} is restorable", WAIT_SECONDS, lambda: restorable(now))
        except Failure as timeout:
            raise timeout from self.last_failure
        return now


class Tutorial(ManualTest):
    def test_every_command_succeeds(self) -> None:
        page = DOCS / "tutorial.md"
        addresses = {address: free_address() for address in set(re.findall(r"127\.0\.0\.1:\d+", page.read_text()))}
        protected = None
        for block in blocks(page):
            for command in (substitute(command, addresses) for command in block):
                server = command.partition(" >")[0]
                if command.startswith("tikv-pitr-playground "):
                    self.shell.start(server, flag(server, "--pd-addr"), flag(server, "--store-addr"))
                elif command.startswith("tikv-pitr serve "):
                    protected, status = flag(server, "-u"), free_address()
                    self.shell.start(f"{server} --status-addr {status}", status)
                else:
                    self.shell.run(command)
            # Where the reader waits for a few seconds.
            if protected and not block[0].startswith("tikv-pitr-playground "):
                self.wait_restorable(protected, self.place.path("archive"))
        self.assertEqual(self.place.path("recovered/beach.txt").read_text(), "beach\n")
        self.assertEqual(self.place.path("restored/beach.txt").read_text(), "beach\n")


class Guides(ManualTest):
    def test_the_commands_that_recover_data_succeed(self) -> None:
        self.run_pages(RECOVERY)
        self.assertEqual(self.place.path("README/photos/a").read_bytes(), b"photo")
        self.assertEqual(self.place.path("deleted-data/photos/a").read_bytes(), b"photo")

    def test_the_commands_that_operate_a_log_succeed(self) -> None:
        self.run_pages(OPERATION)

    def protect_with_key(self) -> None:
        self.source = Cluster(self.place, "source").start()
        self.values = {"PD:2379": self.source.pd, "s3://BUCKET": str(self.place.folder), "/etc/tikv-pitr": str(self.place.folder)}
        for name in ("master.key", "new.key"):
            self.place.path(name).write_text(os.urandom(32).hex() + "\n")
        self.put(b"key", b"value")
        self.serve(own_commands(ENCRYPTION)[0], self.source, self.values)
        self.wait_restorable(self.source.pd, self.place.path("prod"), "--master-key", f"local://{self.place.path('master.key')}")

    def test_the_commands_that_encrypt_an_archive_succeed(self) -> None:
        self.protect_with_key()
        for command in own_commands(ENCRYPTION)[1:]:
            self.run_command(ENCRYPTION, command)

    def test_the_commands_that_rotate_a_key_and_move_and_end_a_log_succeed(self) -> None:
        self.protect_with_key()
        self.values["s3://OTHER"] = str(self.place.path("other"))
        for command in own_commands(OPERATE):
            if not command.startswith("tikv-pitr serve "):
                self.shell.run(substitute(command, self.values))
                continue

            end(self.place.processes[-1], signal.SIGTERM)
            self.serve(command, self.source, self.values)
            keys = ["--master-key", substitute(flag(command, "--master-key"), self.values)] if "--master-key" in command else []
            self.wait_restorable(self.source.pd, pathlib.Path(substitute(flag(command, "-s"), self.values)), *keys)

    def test_the_commands_of_a_failover_and_the_way_back_succeed(self) -> None:
        self.source, first, second = (Cluster(self.place, name).start() for name in ("source", "first", "second"))
        self.values = {"PD:2379": self.source.pd, "STANDBY_PD:2379": first.pd, "NEW_PD:2379": second.pd, "s3://BUCKET": str(self.place.folder)}
        self.values["127.0.0.1:20195"] = free_address()
        self.put(b"key", b"value")
        self.serve(PROTECT, self.source, self.values)
        now = self.wait_restorable(self.source.pd, self.place.path("prod"))
        standby = Standby(self.place, first, "")
        for command in own_commands(STANDBY):
            if command.startswith("tikv-pitr serve "):
                self.serve(command, first, self.values)
                now, standby = self.wait_restorable(first.pd, self.place.path("prod-2")), Standby(self.place, second, "")
            elif " follow " in command:
                self.shell.start(substitute(command, self.values))
                standby.wait_for(now)
            else:
                self.shell.run(substitute(command, self.values))
            if " reload " in command:
                wait_until("the reload", WAIT_SECONDS, lambda shown=standby: shown.status()["reloads"] == 1)
        self.assertEqual(second.scan_digest(TxnClient(second.pd).now()), self.source.scan_digest(now))

    def run_pages(self, pages: list[pathlib.Path]) -> None:
        self.stage_accident()
        for page in pages:
            self.values |= {"/mnt/vol": str(self.place.path(page.stem)), "s3://BUCKET/prod-2": str(self.place.path(f"{page.stem}-archive"))}
            self.values.pop("NEW_PD:2379", None)
            for command in own_commands(page):
                with self.subTest(page=page.name, command=command):
                    self.run_command(page, command)

    def stage_accident(self) -> None:
        """Protects a cluster in which a key is overwritten and a folder is deleted."""
        self.source = Cluster(self.place, "source").start()
        self.values = {"PD:2379": self.source.pd, "s3://BUCKET": str(self.place.folder), "s3://OTHER/prod": str(self.place.path("second-copy"))}
        volume = Volume(self.place, self.source, "vol")
        volume.format()
        archive = self.place.path("prod")
        self.serve(PROTECT, self.source, self.values)

        def accident(dav: Dav) -> None:
            dav.must("MKCOL", "photos")
            dav.must("PUT", "photos/a", b"photo")
            self.put(b"user-0001", b"right")
            before = str(self.wait_restorable(self.source.pd, archive))
            self.values |= {"'2026-11-22 10:00:00+0000'": before, "470648220876799999": before}
            self.put(b"user-0001", b"wrong")
            dav.must("DELETE", "photos")

        volume.webdav(accident)
        self.wait_restorable(self.source.pd, archive)

    def put(self, key: bytes, value: bytes) -> None:
        transaction = TxnClient(self.source.pd).begin()
        transaction.prewrite(key, value, key)
        transaction.commit([key])

    def run_command(self, page: pathlib.Path, command: str) -> None:
        if "NEW_PD" in command and "NEW_PD:2379" not in self.values:
            self.target = Cluster(self.place, f"{page.stem}-target").start()
            self.values["NEW_PD:2379"] = self.target.pd
        if command == PROTECT:
            return
        if command.startswith("tikv-pitr serve ") and "NEW_PD" in command:
            self.serve(command, self.target, self.values)
            self.wait_restorable(self.target.pd, pathlib.Path(self.values["s3://BUCKET/prod-2"]))
        elif command.startswith("tikv-pitr serve ") or "--config" in command:
            self.run_on_another_cluster(page, command)
        elif command.startswith("tikv-pitr view "):
            address = free_address()
            self.shell.start(f"{substitute(command, self.values)} --listen {address}", address)
        else:
            self.shell.run(substitute(command, self.values))

    def run_on_another_cluster(self, page: pathlib.Path, command: str) -> None:
        """For the other ways to start `serve`: a store can have only one sidecar."""
        name = f"other-{len(self.place.processes)}"
        cluster = Cluster(self.place, name).start()
        archive = self.place.path(f"{name}-archive")
        values = {"PD:2379": cluster.pd, "10.0.0.5:20160": cluster.store, "s3://BUCKET/prod": str(archive), "s3://OTHER": f"{archive}-copies"}
        if "--config" in command:
            configuration = re.findall(r"```toml\n(.*?)```", page.read_text(), re.S)[0]
            self.place.path(flag(command, "--config")).write_text(substitute(configuration, values))
        if command.startswith("tikv-pitr serve "):
            self.serve(command, cluster, values)
            wait_until(f"`{command}` starts a log", WAIT_SECONDS, (archive / "backupmeta").exists)
        else:
            self.shell.run(command)

    def serve(self, command: str, cluster: Cluster, values: dict[str, str]) -> None:
        """Starts `serve` as a sidecar, because the playground has no log backup of its own."""
        status = free_address()
        store = "" if "--store-address" in command else f"--store-address {cluster.store}"
        self.shell.start(f"{substitute(command, values)} {store} --status-addr {status}", status)


class Pages(unittest.TestCase):
    def test_every_guide_with_commands_is_run(self) -> None:
        with_commands = {page for page in [ROOT / "README.md", *GUIDES.glob("*.md")] if own_commands(page)}
        self.assertEqual(with_commands, {*RECOVERY, *OPERATION, ENCRYPTION, OPERATE, STANDBY, RESTORE_WORKERS, DROPPED_TABLE, WRONG_UPDATE})

    def test_the_clusters_are_protected_with_the_command_of_the_readme(self) -> None:
        self.assertIn(PROTECT, own_commands(ROOT / "README.md"))


if __name__ == "__main__":
    unittest.main()
