"""Commands about the present, on a real tikv-server that writes its own log at the default interval."""

import re
import shlex
import shutil
import subprocess
import time

from harness.polling import commit
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, say, wait_until
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv


class Present(WithTikv):
    def test_a_flush_and_a_name_have_everything_that_was_committed_before(self) -> None:
        cluster = TikvCluster(self.place, "source", own_log_backup=True)
        cluster.tikv.use_default_flush_interval()
        client, archive = TxnClient(cluster.start().pd), ("-s", self.archive("archive"))
        # Without a retention period, the coordinator requests no flushes.
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", "-u", cluster.pd, *archive, "--status-addr", "127.0.0.1:0")
        wait_until("the task", START_SECONDS, lambda: '"pitr"' in self.place.tikv_pitr("log", "list", "-u", cluster.pd, "--json"))

        for count, (command, at) in enumerate([("log flush", "latest"), ("keep pin", "pin"), ("log flush", "latest")], 1):
            commit(client, {b"key-%d" % count: b"value"})
            began = time.monotonic()
            self.place.tikv_pitr(*command.split(), "-u", cluster.pd, *archive)
            say(f"`{command}` took {time.monotonic() - began:.1f} s")
            self.assertEqual(len(self.place.tikv_pitr("scan", "--at", at, *archive, "--json").splitlines()), count)

    def test_the_command_that_check_prints_shortens_the_interval_of_an_older_archive(self) -> None:
        cluster = TikvCluster(self.place, "source", own_log_backup=True)
        cluster.tikv.use_default_flush_interval()
        flags = "-u", cluster.start().pd, "-s", self.archive("archive")
        self.place.tikv_pitr("log", "start", "--task-name", "old", *flags)
        # As after `br log start`.
        shutil.rmtree(self.place.path("archive/tikv-pitr/catalog"))
        self.place.path("archive/tikv-pitr/catalog-additions").unlink()
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *flags, "--status-addr", "127.0.0.1:0", "--set=log-backup.max-flush-interval=10s")

        def check() -> str:
            return subprocess.run([TARGET / "tikv-pitr", "check", "-u", cluster.pd], capture_output=True, text=True).stdout

        command = wait_until("the warning", START_SECONDS, lambda: re.search("`(curl .*)`", check()))[1]
        self.place.run(*shlex.split(command))
        self.assertRegex(check(), "OK +flush interval +TiKV flushes every 10s")
