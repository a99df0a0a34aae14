"""Commands about the present, on a real tikv-server that writes its own log at the default interval."""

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
