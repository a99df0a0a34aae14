"""JuiceFS volumes under load in a cluster that one command has protected: back to random seconds, and one of them undone
beside the living one. Whoever mixes this in brings the cluster."""

import os
import random
import threading

from harness.parts import Volume
from harness.workplace import wait_until


class LivingVolumes:
    # How many moments are restored.
    seconds = int(os.environ.get("PITR_SECONDS") or 3)

    def test_a_living_volume_comes_back_to_any_second(self):
        self.prepare()
        volume = self.formatted("living")
        volume.mdtest("before", 5)
        over, moments = threading.Event(), []

        def load():
            round_ = 0
            while not over.is_set():
                volume.mdtest(f"load-{round_}", 2)
                round_ += 1
                # Nobody writes at this moment, so a dump shows it.
                moments.append((self.now(), volume.tree(f"at-{round_}")))

        writer = threading.Thread(target=load)
        writer.start()
        try:
            taken = self.protect()["base"]["at"]["tso"]
            enough = lambda: sum(ts > taken for ts, _ in moments) >= self.seconds  # noqa: E731
            wait_until("there are moments to go back to", 120, enough)
        finally:
            over.set()
            writer.join()
        self.wait_logged()
        later = [moment for moment in moments if moment[0] > taken]
        for ts, tree in random.sample(later, self.seconds):
            expected = self.shown(self.fleet, ts)
            target = self.target()
            target.restore(self.log, ts, "--keep-counters")
            self.assertEqual(self.shown(target, ts), expected)
            self.assertEqual(Volume(self.place, target, "living").tree("restored"), tree)
            target.destroy()

    def test_one_of_two_volumes_stands_undone_beside_the_living_one(self):
        self.prepare()
        volumes = [self.formatted(name) for name in ("living", "other")]
        for volume in volumes:
            volume.webdav_round("kept")
        self.protect()
        living = volumes[0]
        living.webdav_round("later")
        tree, ts = living.tree("then"), self.wait_logged()
        living.webdav(lambda dav: (dav.must("PUT", "later/file-2", b"overwritten"), dav.must("DELETE", "later/file-7")))
        now = [volume.tree(f"now-{at}") for at, volume in enumerate(volumes)]
        self.wait_logged()
        name = "living-of-yesterday"
        verb = "restore", "point", "-u", self.fleet.pd, "-s", self.log, "--volume", "living", "--as", name
        self.place.tikv_pitr(*verb, "--restored-ts", ts)
        undone = Volume(self.place, self.fleet, name)
        self.assertEqual(undone.tree("undone"), tree)
        self.assertEqual([volume.tree(f"still-{at}") for at, volume in enumerate(volumes)], now)
        contents = []
        undone.webdav(lambda dav: contents.append(dav.read("later/file-2")))
        living.webdav(lambda dav: dav.must("PUT", "later/file-2-of-yesterday", contents[0]))
        living.webdav(lambda dav: contents.append(dav.read("later/file-2-of-yesterday")))
        self.assertEqual(contents, [b"later 2\n" * 101] * 2)
        # The copy goes, and the files that it shared stay.
        self.place.tikv_pitr(*verb, "--remove-volume", "--yes", "--discard-changes")
        living.webdav(lambda dav: contents.append(dav.read("later/file-2-of-yesterday")))
        self.assertEqual(contents[-1], contents[0])

    def formatted(self, name):
        volume = Volume(self.place, self.fleet, name)
        volume.format()
        return volume
