"""One run: rounds of faults, each followed by progress of the log and by restores."""

import contextlib
import random
import time

from chaos import regions, schedule
from chaos.deployment import Deployment
from chaos.faults import FAULTS, Target
from chaos.oracle import Oracle
from chaos.restores import Restored, restore
from chaos.standby import Standby
from chaos.tally import Tally
from harness.workplace import Failure, say

INITIAL_SPLITS = 4
# A real target takes much longer to start than a playground.
ROUNDS_PER_TIKV_TARGET = 8
ROUNDS_PER_TRUNCATION = 6
# A run goes on after its duration while it lacks something, but not beyond this round.
LAST_EXTRA_ROUND = 30
# A snapshot is audited five minutes after it is complete, so a short run sees no audit.
SECONDS_WITH_AUDIT = 20 * 60


class Run:
    def __init__(self, deployment: Deployment) -> None:
        self.deployment, self.settings = deployment, deployment.settings
        self.client, self.product, self.offers = deployment.client, deployment.product, deployment.offers
        self.oracle = Oracle(self.client.journal, self.client.commit_times)
        self.chance = random.Random(f"restores {self.settings.seed}")
        self.tally, self.standby = Tally(), Standby(deployment)
        self.expects_audit = self.settings.seconds >= SECONDS_WITH_AUDIT

    def execute(self) -> None:
        self.start()
        log_start, deadline = self.offers.latest, time.monotonic() + self.settings.seconds
        for number, faults in enumerate(schedule.rounds(self.settings.seed, self.settings.faults), 1):
            self.round(number, faults)
            if time.monotonic() >= deadline:
                omissions = self.tally.omissions(self.settings, [txn for txn in self.client.journal.read() if txn.start > log_start])
                if not omissions:
                    break
                if number >= LAST_EXTRA_ROUND:
                    raise Failure(f"the run proves too little; it lacks {', '.join(omissions)}")
        self.finish()
        self.compare(self.standby.promote())

    def start(self) -> None:
        self.standby.start_cluster()
        self.deployment.start_cluster()
        for change in [regions.split, regions.move_leader] * INITIAL_SPLITS:
            regions.apply(self.deployment, change, self.chance)
        say(f"the cluster runs: PD {self.deployment.source.pd}, stores {sorted(self.deployment.source.stores)}")
        self.deployment.start_log()
        self.standby.follow()
        # A fault makes the log read regions again, which can hide that it misses changes while all is well.
        last = self.deployment.write_briefly("-quiet")
        self.deployment.wait_logged(last)
        self.client.start()
        self.compare(restore(self.deployment, last))

    def round(self, number: int, faults: list[str]) -> None:
        before = self.offers.latest
        during = self.inject(number, faults)
        healed = time.monotonic()
        self.deployment.wait_progress()
        say(f"  the log has advanced, {time.monotonic() - healed:.0f} s after the fault")
        if number % 2 == 0:
            self.standby.disturb()
        if during:
            self.compare(during)
        into_tikv = self.settings.real_tikv and number % ROUNDS_PER_TIKV_TARGET == 0
        ts = self.offers.pick(self.chance, self.client.commits(), before)
        self.compare(restore(self.deployment, ts, into_tikv=into_tikv, with_worker=number % 2 == 0))
        if number % 3 == 0:
            self.compare(restore(self.deployment, self.offers.pick(self.chance, self.client.commits())))
        if number % 3 == 2 and self.deployment.copy_offers.since(self.client.commits()[0]):
            self.compare(restore(self.deployment, self.deployment.copy_offers.pick(self.chance, self.client.commits()), from_copy=True))
        if self.settings.retention == "on":
            self.shorten_history(number)

    def inject(self, number: int, faults: list[str]) -> Restored | None:
        """Also restores the latest offered time during the faults, before a later flush can make up for a premature offer."""
        chance = random.Random(f"round {self.settings.seed} {number}")
        seconds = chance.uniform(0.5, 25 if self.settings.real_tikv else 6)
        say(f"round {number}: {' and '.join(faults)} for {seconds:.0f} s")
        with contextlib.ExitStack() as active:
            for name in faults:
                active.enter_context(contextlib.contextmanager(FAULTS[name].inject)(self.deployment, chance))
                self.tally.faults[name] += 1
            time.sleep(seconds)
            if {Target.PD, Target.STORAGE} & set(map(schedule.target, faults)):
                return None
            self.deployment.read_status()
            return restore(self.deployment, self.offers.latest)

    def compare(self, restored: Restored) -> None:
        self.oracle.check(f"the restore of the {restored.kind}", restored.ts, restored.state)
        self.tally.restores[restored.kind] += 1
        self.tally.compared_keys += len(restored.state)
        say(f"  exact at {restored.ts}: {len(restored.state)} keys, {restored.kind}")

    def shorten_history(self, number: int) -> None:
        """The shortest retention period is longer than most runs, so the test also truncates by command."""
        if number == 1:
            self.product.report("snapshot", "create", "-u", self.product.pd, "-s", self.product.archive, *self.product.key_flags, attempts=5)
        if number % ROUNDS_PER_TRUNCATION:
            return
        first = self.offers.spans[0][0]
        # What is deleted before it was copied would be a gap in the copy.
        last = min(self.offers.latest, self.deployment.copy_offers.latest) if self.product.copy else self.offers.latest
        until = first + (last - first) * 2 // 3
        if self.expects_audit:
            # The next audit starts from the snapshot of the last one, which frequent truncations would always delete first.
            until = min(until, max(self.deployment.confirmations, default=0))
        if first < until:
            report = self.product.report("log", "truncate", "-s", self.product.archive, "--until", until, "--yes", *self.product.key_flags, attempts=5)
            say(f"  truncated until {until}: {report['log_files']} log files deleted")
            self.tally.truncated_files += report["log_files"]
            self.offers.release_before(until)
            self.deployment.read_status()
            # Before the first commit there is nothing to restore, which the product rightly refuses.
            self.compare(restore(self.deployment, max(self.offers.spans[0][0], self.client.commits()[0])))

    def finish(self) -> None:
        deployment, after_faults = self.deployment, self.offers.latest
        self.client.stop()
        last = self.client.commits()[-1]
        deployment.wait_logged(last)
        self.oracle.check("the source cluster", last, self.client.dump(self.product.pd, last))
        self.compare(restore(deployment, last, into_tikv=self.settings.real_tikv))
        if self.product.copy:
            deployment.wait("the copy advances", lambda: deployment.read_status() and deployment.copy_offers.latest >= after_faults, 3)
            self.compare(restore(deployment, deployment.copy_offers.latest, from_copy=True))
        # Without this, a product could pass by never offering the times around a fault.
        gaps = self.product.report("gaps", "-s", self.product.archive, attempts=5)["gaps"]
        if gaps or self.offers.spans[0][1] < last:
            raise Failure(f"the faults have left gaps: `status` offered {self.offers.spans}, and `gaps` reports {gaps}")
        if self.expects_audit:
            deployment.wait("the audit confirms the log", lambda: deployment.read_status() and deployment.confirmations, 5)
        self.verify_live()
        deployment.check_alive()

    def verify_live(self) -> None:
        """The audit runs this comparison only after eight days without a confirmation, so the test runs it by command."""
        report = self.product.report("verify", "live", "-u", self.product.pd, "-s", self.product.archive, *self.product.key_flags, attempts=5)
        self.deployment.live_comparisons.add(report["moment"]["tso"])
        say(f"`verify live` has confirmed the log: {report['keys']} keys")
