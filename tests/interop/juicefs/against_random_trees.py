"""JuiceFS judges `diff`, and `volumes ls`, `find`, `history`, `check` and `recover`, after random operations.

PITR_JUICEFS_SEEDS selects the seeds, as FIRST..END."""

import collections
import contextlib
import os
import random
import unittest
from typing import Any

from interop.juicefs.logged_volume import LoggedVolume, Tree, comparable, path_of, read_tree
from interop.juicefs.random_operations import Operations

FIRST, END = map(int, (os.environ.get("PITR_JUICEFS_SEEDS") or "0..4").split(".."))
OPERATIONS = 200
# More than the longest pause within a burst of deletions.
SPACING_SECONDS = 61
# Contents that `diff` says were written.
ANY = object()


def apply(tree: Tree, lines: list[dict[str, Any]]) -> dict[bytes, tuple[Any, ...]]:
    """Type, size, mode, owner and contents by path, after the changes that `diff` has printed."""
    changes = [(line["change"], path_of(line["path"]), line) for line in lines]
    gone = {path: line["moved_to"] and path_of(line["moved_to"]) for change, path, line in changes if change in ("deleted", "moved")}
    assert gone.keys() <= tree.keys(), f"not in the first tree: {gone.keys() - tree.keys()}"
    replaced = {path for change, path, line in changes if change == "changed" and line["contents_changed"]}
    result: dict[bytes, tuple[Any, ...]] = {}
    for path, entry in tree.items():
        nearest = max((above for above in gone if (path + b"/").startswith(above + b"/")), key=len, default=None)
        if nearest is not None and gone[nearest] is None:
            assert nearest == path, f"{path!r} is left in a deleted folder"
            continue
        new = path if nearest is None else gone[nearest] + path[len(nearest):]
        assert new not in result or new in replaced, f"two files are at {new!r}"
        result[new] = entry[:5]
    for wanted in "added", "changed":
        for change, path, line in changes:
            if change == wanted:
                assert (path in result) == (change == "changed"), line
                kind, after = line["file_type"], line["after"]
                size = 0 if kind == "folder" else after["bytes"]
                is_written = change == "added" or line["contents_changed"] or size != result[path][1]
                result[path] = kind, size, int(after["mode"], 8), after["uid"], ANY if is_written else result[path][4]
    return result


class RandomTrees(unittest.TestCase):
    def test_juicefs_agrees_after_random_operations(self) -> None:
        for seed in range(FIRST, END):
            with self.subTest(seed=seed), contextlib.ExitStack() as cleanups:
                self.volume, self.chance = LoggedVolume(cleanups.callback), random.Random(seed)
                self.is_spaced = seed % 4 < 2
                self.run_operations(seed)
                self.check_differences()
                self.check_deletions()
                self.check_listings()
                self.check_lifetimes()
                self.check_versions()
                self.check_contents()
                print(f"  seed {seed} holds", flush=True)

    def run_operations(self, seed: int) -> None:
        root = self.volume.format(trash_days=seed % 2)
        operations = Operations(root, self.chance)
        self.times, self.trees, self.emptied = [self.volume.now()], [Tree()], {}
        for step in range(OPERATIONS):
            _, folder = operations.step(self.trees[-1])
            if self.is_spaced:
                self.volume.pause(SPACING_SECONDS)
            self.times.append(self.volume.now())
            self.trees.append(read_tree(root, self.trees[-1]))
            if folder and len(self.trees[-1]) < len(self.trees[-2]):
                self.emptied[step] = folder
        # Nothing deletes objects from here on.
        self.volume.live.end()
        self.volume.logged()

    def check_differences(self) -> None:
        for span in 1, 3, 8, 20, 50, 120:
            first = self.chance.randrange(OPERATIONS - span)
            *lines, _ = self.volume.lines("diff", "--volume", "vol", "--since", self.times[first], "--until", self.times[first + span])
            found, expected = apply(self.trees[first], lines), self.trees[first + span]
            found = {path: (*entry[:4], expected[path].contents) if entry[4] is ANY and path in expected else entry for path, entry in found.items()}
            self.assertEqual(found, {path: entry[:5] for path, entry in expected.items()}, f"steps {first} to {first + span}: {lines}")

    def check_deletions(self) -> None:
        """Each file that a step has deleted exists at the time of a candidate. If the steps are spaced, one lies just before the step."""
        for step, folder in self.chance.sample(sorted(self.emptied.items()), min(3, len(self.emptied))):
            span = "--since", self.times[max(step - 15, 0)], "--until", self.times[min(step + 15, OPERATIONS)]
            [found] = self.volume.lines("diff", *span, "--deleted", folder.replace(b"\\", rb"\x5C"))
            candidates = [candidate["complete_until"]["tso"] for candidate in (found, *found["other_candidates"])]
            before, after = self.trees[step], self.trees[step + 1]
            lost = {entry.inode for path, entry in before.items() if path not in after and path.startswith(folder + b"/")}
            for at in (at for at in candidates if at < self.times[step + 1]):
                # The time may be within an earlier step, after that has created the file.
                began = max(number for number, time in enumerate(self.times) if time <= at)
                present = {entry.inode for entry in self.trees[began].values()}
                if began < step:
                    present |= {entry.inode for entry in self.trees[began + 1].values()}
                lost -= present
            self.assertEqual(lost, set(), f"step {step}: {found}")
            self.assertLess(min(candidates), self.times[step + 1], f"step {step}: {found}")
            if self.is_spaced:
                own = [at for at in candidates if self.times[step] <= at < self.times[step + 1]]
                self.assertTrue(own, f"step {step}: {found}")
                *lines, _ = self.volume.lines("diff", "--volume", "vol", "--since", self.times[step], "--until", min(own))
                self.assertEqual([line for line in lines if line["change"] != "changed"], [], f"step {step}: {found}")

    def check_listings(self) -> None:
        for time, tree in self.chance.sample(list(zip(self.times, self.trees, strict=True)), 3):
            folder = self.chance.choice(sorted(path.rpartition(b"/")[0] for path in tree) or [b""])
            found = []
            for line in self.volume.lines("volumes", "ls", folder.replace(b"\\", rb"\x5C") + b"/", "-l", "--at", time):
                kind, details = line["file_type"], line["attributes"]
                found.append((path_of(line["path"]), kind, 0 if kind == "folder" else details["bytes"], int(details["mode"], 8), details["uid"]))
            self.assertEqual(found, sorted((path, *entry[:4]) for path, entry in tree.items() if path.rpartition(b"/")[0] == folder))

    def check_lifetimes(self) -> None:
        lines = self.volume.lines("volumes", "find", "*")
        for time, tree in zip(self.times, self.trees, strict=True):
            found = [(path_of(line["path"]), line["file_type"]) for line in lines if line["from"]["tso"] <= time <= line["until"]["tso"]]
            self.assertEqual(sorted(found), sorted((path, entry.type) for path, entry in tree.items()))
        first = self.chance.randrange(OPERATIONS // 2)
        deleted = {path for tree in self.trees[first:] for path in tree if path[-2:] in (b"/a", b"/b")} - self.trees[-1].keys()
        lines = self.volume.lines("volumes", "find", "[ab]", "--deleted", "--since", self.times[first], ends=(0,) if deleted else (10,))
        self.assertEqual({path_of(line["path"]) for line in lines}, deleted)

    def check_versions(self) -> None:
        """A version has one content throughout. Any other state is a part of a save: the same file grows into the next version."""
        states = collections.Counter(path for path, _ in sorted({(path, entry.contents) for tree in self.trees for path, entry in tree.items()}))
        for path, _ in states.most_common(4):
            lines = self.volume.lines("volumes", "history", path.replace(b"\\", rb"\x5C"))
            # The others are those under other paths of its folders.
            versions = [line for line in reversed(lines) if path_of(line["path"]) == path]
            contents: dict[int, Any] = {}
            inodes: dict[int, int] = {}
            for time, tree in zip(self.times, self.trees, strict=True):
                version = next((version for version in versions if time <= version["until"]["tso"]), None)
                if path not in tree:
                    self.assertTrue(version is None or time < version["saved"]["tso"], versions)
                    continue
                assert version, versions
                entry, saved = tree[path], version["saved"]["tso"]
                self.assertEqual((version["file_type"], inodes.setdefault(saved, entry.inode)), (entry.type, entry.inode), versions)
                self.assertLessEqual(entry.size, version["bytes"], versions)
                if saved <= time and entry.type != "folder":
                    self.assertEqual((version["bytes"], contents.setdefault(saved, entry.contents)), (entry.size, entry.contents), versions)

    def check_contents(self) -> None:
        for block in self.volume.blocks():
            harm = self.chance.randrange(12)
            if harm == 0:
                block.unlink()
            elif harm == 1:
                written = block.stat().st_mtime
                os.truncate(block, 0)
                os.utime(block, (written, written))
        at = self.times[self.chance.randrange(OPERATIONS // 2, OPERATIONS + 1)]
        seen = read_tree(self.volume.mount_view(at, "past"))
        unreadable = {path for path, entry in seen.items() if entry.contents is None}
        *lines, total = self.volume.lines("volumes", "check", "--volume", "vol", "--at", at, ends=(20,) if unreadable else (0,))
        self.assertEqual({path_of(line["path"]) for line in lines if line["state"] != "endangered"}, unreadable)
        self.assertEqual(sum(amount["count"] for amount in total["files"].values()), sum(entry.type == "file" for entry in seen.values()))
        copy = self.volume.place.path("copy")
        *lines, _ = self.volume.lines("volumes", "recover", "/", "--to", copy, "--at", at, ends=(20,) if unreadable else (0,))
        self.assertEqual({path_of(line["path"]) for line in lines}, unreadable)
        self.assertEqual(comparable(read_tree(copy)), comparable({path: entry for path, entry in seen.items() if path not in unreadable}))
