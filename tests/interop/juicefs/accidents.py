"""A user's folder, ordinary work in it, and accidents by the usual tools. Nothing here runs tikv-pitr."""

import os
import pathlib
import random
import shlex

from interop.juicefs.logged_volume import Tree, read_tree
from interop.juicefs.random_operations import WEIGHTS, Operations
from interop.juicefs.user import User
from interop.launchers.programs import program

# Each runs in the folder.
FOR_EACH_FILE = "find . -type f -print0 | sort -z | while IFS= read -r -d '' file; do {} || exit; done"
ENCRYPT_COPIES = FOR_EACH_FILE.format(r"""tr '\000-\377' '\001-\377\000' <"$file" >"$file.locked" && rm -f "$file" """)
ENCRYPT_IN_PLACE = FOR_EACH_FILE.format("""shred -n 1 --exact "$file" && mv "$file" "$file.locked" """)
OVERWRITE = "find . -type f -exec shred -n 1 --exact {} +"
# It skips symbolic and hard links, and then exits with 1 or 2.
GZIP = "gzip -r . || [ $? -le 2 ]"

# What any user may do, and what is no accident itself.
ORDINARY = {name: WEIGHTS[name] for name in ("create", "mkdir", "write", "truncate", "symlink", "link", "rename", "save_by_rename", "unlink")}
STEPS = 25
# The mode of each folder, and that of its files.
DOCUMENTS = {"": (0o755, 0o644), "letters": (0o755, 0o640), "letters/2026": (0o755, 0o644), "tools": (0o755, 0o755), "private": (0o750, 0o660)}
FILES_PER_FOLDER = 6


class Scene:
    """The user owns /home, with the folder of the accident, and /shared, but not the root of the volume."""

    PATH = "/home/my project"

    def __init__(self, root: pathlib.Path, user: User, chance: random.Random) -> None:
        self.root, self.user, self.chance = root, user, chance
        root.chmod(0o755)
        self.folder, self.shared = user.own(root / "home") / "my project", user.own(root / "shared")

    def local(self, path: bytes) -> pathlib.Path:
        return pathlib.Path(os.fsdecode(os.fsencode(self.root) + path))

    def is_inside(self, path: bytes) -> bool:
        return path.startswith(f"{self.PATH}/".encode())

    def fill(self) -> None:
        with self.user.working():
            for name, (folder_mode, file_mode) in DOCUMENTS.items():
                (self.folder / name).mkdir(mode=folder_mode)
                for number in range(FILES_PER_FOLDER):
                    file = self.folder / name / f"document {number}.dat"
                    file.write_bytes(self.chance.randbytes(self.chance.choice([10, 3000, 3000, 150_000])))
                    file.chmod(file_mode)
        self.work_in(self.folder)
        self.work_in(self.shared)

    def work_in(self, folder: pathlib.Path) -> None:
        operations, tree = Operations(folder, self.chance, ORDINARY), read_tree(folder)
        with self.user.working():
            for _ in range(STEPS):
                operations.step(tree)
                tree = read_tree(folder, tree)

    def run_in_folder(self, command: str) -> None:
        self.user.run(f"cd {shlex.quote(str(self.folder))} && {{ {command}; }}")

    def wrong_synchronization(self) -> str:
        """Makes a copy of the folder in which files are missing, different and additional. Returns the command that mirrors it."""
        rsync, copy = program("rsync"), self.user.home / "wrong"
        self.run_in_folder(f"cp -a . {shlex.quote(str(copy))}")
        files = sorted(path for path in copy.rglob("*") if path.is_file() and not path.is_symlink())
        self.chance.shuffle(files)
        with self.user.working():
            for number, file in enumerate(files[: len(files) * 3 // 4]):
                file.unlink()
                if number % 2:
                    file.write_bytes(self.chance.randbytes(77))
            (copy / "other project").mkdir()
            for name in "added 1", "added 2", "other project/added 3":
                (copy / name).write_text(name)
        return f"{rsync} -a --delete {shlex.quote(str(copy))}/ ."

    def foreign(self, tree: Tree) -> set[bytes]:
        """What a wrong synchronization has added. It replaces nothing, so it stays."""
        return {path for path in tree if path.startswith((f"{self.PATH}/added ".encode(), f"{self.PATH}/other project".encode()))}

    def work_later(self, before: Tree, after: Tree) -> tuple[Tree, set[bytes]]:
        """Works on after an accident. Returns the tree that an undo has to leave, and the paths that it has to list as kept."""

        def has_one_name(path: bytes, tree: Tree) -> bool:
            return sum(entry.inode == tree[path].inode for entry in tree.values()) == 1

        def files(tree: Tree) -> list[bytes]:
            """An empty file cannot be overwritten, and an edit of a hard link changes other paths too."""
            with_contents = [path for path, entry in sorted(tree.items()) if entry.type == "file" and entry.size]
            return [path for path in with_contents if self.is_inside(path) and has_one_name(path, tree)]

        # If the user created the private folder again, it would be right to keep its new mode.
        private = [path + b"/" for path, entry in before.items() if entry.type == "folder" and entry.mode != 0o755]
        victims = [path for path in files(before) if before[path] != after.get(path) and not path.startswith(tuple(private))]
        saved, replaced, deleted = self.chance.sample(victims, 3)
        new = os.path.dirname(self.chance.choice(victims)) + b"/new work"
        # An added file in an added folder would keep that folder too.
        added = [path for path in files(after) if path not in before and os.path.dirname(path) in before]
        appended = self.chance.sample(added, min(1, len(added)))
        with self.user.working():
            for path in saved, replaced, new:
                self.local(path).parent.mkdir(parents=True, exist_ok=True)
            self.local(saved).write_text("saved later")
            temporary = self.local(replaced).with_name(".editor.swp")
            temporary.write_text("replaced later")
            temporary.rename(self.local(replaced))
            self.local(new).write_text("created later")
            for path in appended:
                with self.local(path).open("a") as file:
                    file.write("appended later")
            self.local(deleted).unlink(missing_ok=True)
        self.work_in(self.shared)

        now, kept = read_tree(self.root), {saved, replaced, *appended}
        model = {path: entry for path, entry in before.items() if not path.startswith(b"/shared/")}
        if deleted in after:
            del model[deleted]
        # A file that was edited under the accident's name is no longer the one that comes back under its own.
        staying = {new, *kept, *self.foreign(after)}
        model |= {path: entry._replace(inode=-entry.inode) for path, entry in now.items() if path in staying or path.startswith(b"/shared/")}
        return model, kept - self.foreign(after)
