"""Random operations on a mounted JuiceFS volume."""

import errno
import os
import random
import shutil
import subprocess

from harness.workplace import JUICEFS
from interop.juicefs.logged_volume import Tree

NAMES = [b"a", b"b", b"c", b"d.txt", b"e f", "ü".encode(), b"\xfc", b"\xe4", b"new\nline", b"\x1b[2J", rb"\xFC"]
# What a random choice of names may run into.
REFUSALS = {errno.EEXIST, errno.EISDIR, errno.ENOTDIR, errno.ENOTEMPTY, errno.EINVAL}
# Beyond so many names, nothing is cloned.
LARGE_TREE = 40
WEIGHTS = {
    "create": 8, "mkdir": 5, "write": 4, "truncate": 1, "chmod": 1, "symlink": 1, "link": 4, "rename": 6, "save_by_rename": 2, "unlink": 3,
    "clone": 1, "remove_tree": 1, "find_delete": 1, "out_of_trash": 1,
}


class Operations:
    def __init__(self, root: os.PathLike[str], chance: random.Random, weights: dict[str, int] = WEIGHTS) -> None:
        self.root, self.chance, self.weights, self.tree = os.fsencode(root), chance, weights, Tree()

    def step(self, tree: Tree) -> tuple[str, bytes | None]:
        """Runs one operation on the volume, which has this tree. Returns its name, and the folder that it has emptied, if any."""
        self.tree = tree
        [name] = self.chance.choices(list(self.weights), list(self.weights.values()))
        try:
            return name, getattr(self, name)()
        except IndexError:
            return "nothing", None
        except OSError as error:
            if error.errno not in REFUSALS:
                raise
            return "refused", None

    def existing(self, *types: str) -> bytes:
        return self.root + self.chance.choice(sorted(path for path, entry in self.tree.items() if entry.type in types))

    def any_name(self) -> bytes:
        folders = sorted(path for path, entry in self.tree.items() if entry.type == "folder")
        return self.root + self.chance.choice([b"", *folders]) + b"/" + self.chance.choice(NAMES)

    def fill(self, path: bytes, mode: str, offset: int = 0) -> None:
        with open(path, mode) as file:
            file.seek(offset)
            file.write(self.chance.randbytes(self.chance.choice([0, 10, 3000, 3000, 150_000])))

    def create(self) -> None:
        self.fill(self.any_name(), "xb")

    def mkdir(self) -> None:
        os.mkdir(self.any_name())

    def write(self) -> None:
        self.fill(self.existing("file"), "r+b", self.chance.choice([0, 0, 5, 70_000]))

    def truncate(self) -> None:
        os.truncate(self.existing("file"), self.chance.choice([0, 7, 66_000]))

    def chmod(self) -> None:
        path = self.existing("file", "folder")
        os.chown(path, self.chance.randrange(3), 0)
        os.chmod(path, self.chance.choice([0o700, 0o755, 0o664]))

    def symlink(self) -> None:
        os.symlink(self.chance.choice(NAMES), self.any_name())

    def link(self) -> None:
        os.link(self.existing("file", "link"), self.any_name(), follow_symlinks=False)

    def rename(self) -> None:
        onto = self.any_name() if self.chance.random() < 0.6 else self.existing("file", "folder", "link")
        os.rename(self.existing("file", "folder", "link"), onto)

    def save_by_rename(self) -> None:
        path = self.existing("file")
        temporary = os.path.dirname(path) + b"/temporary"
        self.fill(temporary, "xb")
        if self.chance.random() < 0.5:
            os.rename(path, path + b"~")
        os.rename(temporary, path)

    def unlink(self) -> None:
        os.unlink(self.existing("file", "link"))

    def clone(self) -> None:
        source, target = self.existing("file", "folder"), self.any_name()
        if len(self.tree) < LARGE_TREE and not target.startswith(source + b"/") and target[len(self.root):] not in self.tree:
            subprocess.run([JUICEFS, "clone", "--preserve", source, target], check=True, capture_output=True)

    def remove_tree(self) -> bytes:
        folder = self.existing("folder")
        shutil.rmtree(folder)
        return folder[len(self.root):]

    def find_delete(self) -> bytes:
        folder = self.existing("folder")
        subprocess.run(["find", folder, "-type", "f", "-delete"], check=True)
        return folder[len(self.root):]

    def out_of_trash(self) -> None:
        trash = self.root + b"/.trash"
        hours = sorted(os.listdir(trash)) if os.path.isdir(trash) else []
        hour = trash + b"/" + self.chance.choice(hours)
        os.rename(hour + b"/" + self.chance.choice(sorted(os.listdir(hour))), self.any_name())
