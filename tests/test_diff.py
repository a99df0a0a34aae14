"""`tikv-pitr diff` on a JuiceFS volume says the same as the trees that `juicefs dump` printed at the two moments."""

import json
import tempfile
import unittest

from harness.manual_clock import PAUSE_SECONDS, ManualClockCluster
from harness.parts import Sidecar, Volume
from harness.workplace import Workplace


def files(tree, path=""):
    """Inode, type and length by path."""
    found = {}
    for name, entry in tree.get("entries", {}).items():
        attributes = entry["attr"]
        place = f"{path}/{name}"
        found[place] = (attributes["inode"], attributes["type"], attributes["length"])
        found |= files(entry, place)
    return found


def changes(before, after):
    """Change, path and new path of everything that differs."""
    places = {inode: path for path, (inode, *_) in after.items()}
    were = {inode for inode, *_ in before.values()}
    found = set()
    for path, (inode, kind, length) in before.items():
        if path not in after:
            moved_to = places.get(inode)
            found.add(("moved" if moved_to else "deleted", path, moved_to))
        elif after[path][0] != inode or (kind == "regular" and after[path][2] != length):
            found.add(("changed", path, None))
    found |= {("added", path, None) for path, (inode, *_) in after.items() if path not in before and inode not in were}
    return found


class Diff(unittest.TestCase):
    def test_a_diff_of_a_volume_says_what_its_dumps_say(self):
        with tempfile.TemporaryDirectory(prefix="tikv-pitr-diff-") as folder:
            place = Workplace(folder)
            self.addCleanup(place.stop_all)
            source = ManualClockCluster(place, "source").start()
            archive = f"local://{place.path('archive')}"
            sidecar = Sidecar(place, source, archive)
            sidecar.log_start()
            sidecar.start()
            volume = Volume(place, source, "photos")
            volume.format()
            volume.webdav_round("kept")
            volume.webdav_round("lost")

            def moment(label):
                return sidecar.now(), files(volume.tree(label))

            def change(dav):
                dav.must("MKCOL", "new")
                dav.must("MKCOL", "new/deeper")
                dav.must("PUT", "new/deeper/a.jpg", b"a" * 5000)
                dav.must("PUT", "kept/file-2", b"overwritten with another length")
                dav.must("MOVE", "kept/file-3", to="new/deeper/moved.jpg")
                dav.must("DELETE", "kept/file-7")
                dav.must("MOVE", "kept/file-4", to="kept/file-7")
                dav.must("DELETE", "kept/file-8")
                dav.must("DELETE", "lost")

            start, before = moment("before")
            source.advance(PAUSE_SECONDS)
            volume.webdav(change)
            source.advance(PAUSE_SECONDS)
            end, after = moment("after")
            sidecar.wait_checkpoint(end)

            def diff(*flags):
                out = place.tikv_pitr("diff", "--since", start, "--until", end, "-s", archive, "--json", *flags)
                return [json.loads(line) for line in out.splitlines()]

            *lines, total = diff("--volume", "photos")
            shown = {(line["change"], line["path"], line["moved_to"]) for line in lines if line["kind"] == "file"}
            self.assertEqual(shown, changes(before, after))
            self.assertEqual(sum(total["files"].values()), len(shown))
            lost = [line for line in lines if line.get("path") == "/lost/file-2"]
            self.assertTrue(lost[0]["in_trash"])
            self.assertEqual(lost[0]["before"]["bytes"], before["/lost/file-2"][2])

            [deleted] = diff("--deleted", "/lost")
            self.assertEqual((deleted["volume"], deleted["is_left"]), ("photos", False))
            until = deleted["complete_until"]["tso"]
            self.assertTrue(start < until < end)
            [deleted] = diff("--deleted", "kept/")
            self.assertTrue(deleted["is_left"])
            sidecar.stop()


if __name__ == "__main__":
    unittest.main()
