"""Accidents in folders in which valid work goes on, the choice about added files, the trash, and volumes that are nearly full.

The models are what the valid work has written, and what a client saw before the accident. PITR_ACCIDENT_SEEDS selects the seeds."""

import contextlib
import hashlib
import json
import os
import pathlib
import random
import re
import shlex
import subprocess
import threading
from collections.abc import Iterator

from harness.workplace import wait_until
from interop.juicefs import accidents
from interop.juicefs.accidents import Scene
from interop.juicefs.against_accidents import END, FIRST, UNDO_FOLDER, AccidentTest, listed
from interop.juicefs.logged_volume import Tree, read_tree
from interop.juicefs.user import NOBODY, ROOT_USER, printed_command

MIB = 1 << 20
# The exit code of PITR1537.
VOLUME_FULL = 11


class Application:
    """Uploads files in the usual ways, and appends to a log, in the folders of an accident."""

    def __init__(self, root: pathlib.Path, folders: list[str], chance: random.Random) -> None:
        self.root, self.folders, self.chance = root, folders, chance
        self.written: dict[str, bytes] = {}

    def step(self) -> None:
        folder, number = self.chance.choice(self.folders), len(self.written)
        # Some names look like those of ransom notes, and some are the same in every folder.
        name = self.chance.choice([f"upload-{number}.jpg", f"README-{number}.txt", f"batch-{number}/index.html", "thumbs.db", "app.log"])
        path, data = f"{folder}/{name}", self.chance.randbytes(self.chance.choice([1, 500, 70_000]))
        local = self.root / path.lstrip("/")
        local.parent.mkdir(exist_ok=True)
        if path in self.written or self.chance.random() < 0.5:
            with local.open("ab") as file:
                file.write(data)
        else:
            temporary = local.with_name(f".{local.name}.{number:06}")
            temporary.write_bytes(data)
            temporary.rename(local)
        self.written[path] = self.written.get(path, b"") + data

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop, errors = threading.Event(), []

        def work() -> None:
            try:
                while not stop.wait(0.02):
                    self.step()
            except OSError as error:
                errors.append(error)

        thread = threading.Thread(target=work)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        assert not errors, errors


def digests(tree: Tree) -> dict[bytes, tuple[bytes | None, int]]:
    return {path: (entry.contents, entry.mode) for path, entry in tree.items() if entry.type == "file" and UNDO_FOLDER.encode() not in path}


class BusyFolders(AccidentTest):
    """Each accident harms one file. The application works between any two of them, and during the undo."""

    HARMS = {
        "rm": 'rm "$file"',
        "encrypt": 'tr a-z b-za <"$file" >"$file.locked" && rm "$file"',
        "gzip": 'gzip "$file"',
        "overwrite": 'shred -n 1 --exact "$file"',
        "rename": 'mv "$file" "$file.crypt"',
        "chmod": 'chmod 777 "$file"',
    }

    def test_no_valid_file_is_lost_or_moved(self) -> None:
        for seed in range(FIRST, END):
            with self.subTest(seed=seed), contextlib.ExitStack() as cleanups:
                self.start(cleanups.callback, ROOT_USER, has_trash=seed % 2 == 0)
                for name, harm in self.HARMS.items():
                    self.run_accident(f"/{name}", harm, random.Random(f"{name} {seed}"))
                print(f"  seed {seed} holds", flush=True)

    def run_accident(self, top: str, harm: str, chance: random.Random) -> None:
        folders = [top, f"{top}/a", f"{top}/a/b"][: chance.randint(1, 3)]
        old = [f"{chance.choice(folders)}/old-{number}.txt" for number in range(12)]
        chance.shuffle(old)
        for folder in folders:
            (self.root / folder[1:]).mkdir()
        for path in old:
            (self.root / path[1:]).write_text(f"the text of {path}")
        model, application = digests(read_tree(self.root)), Application(self.root, folders, chance)

        def work(steps: int) -> None:
            for _ in range(steps):
                application.step()

        self.volume.pause()
        work(10)
        earlier = set(application.written)
        for path in old[:6]:
            subprocess.run(["bash", "-c", harm], env={**os.environ, "file": str(self.root / path[1:])}, check=True)
            work(chance.randint(2, 8))
            # The log cannot distinguish a valid change from an accident of the same kind.
            if path == old[1] and "shred" not in harm:
                (self.root / old[6][1:]).write_text("edited")
                model[old[6].encode()] = hashlib.sha256(b"edited").digest(), model[old[6].encode()][1]
            elif path == old[3]:
                (self.root / old[7][1:]).rename(self.root / top[1:] / "final.txt")
                model[f"{top}/final.txt".encode()] = model.pop(old[7].encode())
        during = set(application.written) - earlier
        self.settle()

        with application.running():
            plan = self.user.run(f"tikv-pitr volumes undo {top} {self.archive}")
            done = self.user.run(printed_command(plan.stderr, "--yes"))
        found = digests(read_tree(self.root))
        for path, data in application.written.items():
            self.assertEqual(found.pop(path.encode(), (None,))[0], hashlib.sha256(data).digest(), path)
        self.assertEqual(found, model)
        for output in plan.stdout, done.stdout:
            self.assertLessEqual({path.encode() for path in during}, listed(output, "added"))


class AddedFiles(AccidentTest):
    def test_the_files_of_a_wrong_release_are_listed_and_can_be_moved_aside(self) -> None:
        self.start(self.addCleanup, NOBODY)
        self.user.own(self.root / "site")
        added = [b"/site/a-new.js", b"/site/plugins", b"/site/plugins/one.js", b"/site/plugins/two.js", b"/site/z-new.js"]
        fill = "mkdir -p $1/lib; for name in index.html app.js lib/util.js lib/style.css; do echo $1 $name >$1/$name; done"
        self.user.run(f"fill() {{ {fill}; }}; fill {self.root}/site; fill release; mkdir release/plugins; touch release/{{a-new,z-new,plugins/{{one,two}}}}.js")
        before, since = read_tree(self.root), self.volume.logged()
        self.volume.pause()
        self.user.run(f"cp -r release/. {self.root}/site")
        self.settle()
        released = read_tree(self.root)

        done = self.user.run(f"tikv-pitr volumes undo /site --since {since} --yes {self.archive}")
        self.assertEqual(listed(done.stdout, "added"), set(added))
        self.assert_tree(before | {path: released[path] for path in added})
        self.settle()
        plan = self.user.run(printed_command(done.stderr, "--exact"))
        self.assertEqual(listed(plan.stdout, "replace"), set(), "the files that are back are not copied again")
        self.user.run(printed_command(plan.stderr, "--yes"))
        self.assert_tree(before)

    def test_replacements_can_stay_and_be_moved_aside_later(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        self.user.run(f"mkdir {self.root}/data; cd {self.root}/data; for number in 1 2 3 4; do echo $number >$number.csv; done")
        before = read_tree(self.root)
        self.volume.pause()
        self.user.run(f"gzip -r {self.root}/data")
        self.settle()
        compressed = read_tree(self.root)
        plan = self.user.run(f"tikv-pitr volumes undo /data --keep-added {self.archive}")
        undo = printed_command(plan.stderr, "--yes")
        self.assertEqual(listed(self.user.run(undo).stdout, "added"), compressed.keys() - before.keys())
        self.assert_tree(before | compressed)
        self.user.run(undo.replace(" --keep-added", ""))
        self.assert_tree(before)

    def test_earlier_backups_stay_and_writes_before_a_deletion_come_back_or_are_named(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        each = f"cd {self.root}/data; for name in 1.csv 2.csv 3.csv; do"
        for command in f"mkdir {self.root}/data; {each} echo one >$name; done", f"{each} cp $name $name.bak; done", f"{each} echo two >>$name; done":
            self.user.run(command)
            self.volume.pause(900)
        before = read_tree(self.root)
        self.user.run(f"cd {self.root}/data; rm 1.csv 2.csv; echo three >>3.csv; rm 3.csv")
        self.settle()
        done = self.user.run(f"tikv-pitr volumes undo /data --yes {self.archive}")
        self.assert_tree(before)
        self.assertEqual(listed(done.stdout, "added"), {path for path in before if path.endswith(b".bak")})
        self.user.run(printed_command(done.stderr, "recover"))
        self.assertEqual((self.user.home / "DIR/3.csv").read_text(), "one\ntwo\nthree\n")

    def test_what_changes_after_the_plan_of_a_rollback_is_listed(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        self.user.run(f"cd {self.root}; mkdir -p site/inner stage; for name in a b c; do echo $name >site/$name; done; touch stage/new")
        since = self.volume.logged()
        self.volume.pause()
        self.user.run(f"rm {self.root}/site/a")
        self.settle()
        plan = self.user.run(f"tikv-pitr volumes undo /site --since {since} --exact {self.archive}")
        self.volume.pause(120)
        self.user.run(f"cd {self.root}/site; rm b; echo more >>c; mv ../stage/new .")
        self.settle()
        done = self.user.run(printed_command(plan.stderr, "--yes"))
        self.assertEqual([listed(done.stdout, state) for state in ("restore", "kept", "added")], [{b"/site/a"}, {b"/site/b", b"/site/c"}, {b"/site/new"}])

        self.user.run(f"cd {self.root}; rm -r site; mv stage site; mkdir site/inner")
        self.settle()
        refused = self.user.run(f"tikv-pitr volumes undo /site/inner --since {since} --exact --yes {self.archive}", ends=(2,))
        self.assertIn("/stage has since been renamed to /site", refused.stderr)

    def test_a_folder_becomes_exactly_as_it_was_after_any_work(self) -> None:
        for seed in range(FIRST, END + 1):
            with self.subTest(seed=seed), contextlib.ExitStack() as cleanups:
                self.start(cleanups.callback, NOBODY if seed % 2 else ROOT_USER, has_trash=seed % 4 != 1)
                self.roll_back(Scene(self.root, self.user, random.Random(f"exact {seed}")))

    def roll_back(self, scene: Scene) -> None:
        scene.fill()
        before, since = read_tree(scene.folder), self.volume.logged()
        for _ in range(3):
            self.volume.pause()
            scene.work_in(scene.folder)
        crossing = "echo in >{0}/incoming && mv {0}/incoming . && mv \"$(find . -type f -links 1 | sort | head -1)\" {0}/outgoing && echo more >>{0}/outgoing"
        scene.run_in_folder(f"{crossing.format(scene.shared)} && {accidents.GZIP}")
        self.settle()
        changed, outside = read_tree(self.root), read_tree(scene.shared)

        undo = f"tikv-pitr volumes undo {shlex.quote(scene.PATH)} --since {since} --exact {self.archive}"
        done = self.user.run(printed_command(self.user.run(undo).stderr, "--yes"))
        self.assert_tree(before, scene.folder)
        self.assertEqual(read_tree(scene.shared), outside)
        self.assert_nothing_is_deleted(changed)
        self.settle()
        again = json.loads(self.user.run(f"{undo} --json").stdout.splitlines()[-1])
        self.assertEqual([again[count] for count in ("restored", "moved_aside", "renamed", "kept")], [0] * 4)
        self.user.run(printed_command(done.stderr, "--revert"))
        self.assert_tree(changed)

    def test_a_copy_of_a_new_folder_is_no_accident(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        source = self.user.home / "source"
        self.user.run(f"mkdir -p source/{{a,b,c}}/inner; ln -s a source/link; touch source/{{a,b,c}}/file; chown -hR {NOBODY} source")
        # The steps of `cp -a` for a folder whose contents take a while.
        copy = self.root / "copy"
        for folder in copy, copy / "slow", copy / "slow/slower":
            folder.mkdir(mode=0o700)
        self.user.run(f"cp -a source {copy}/slow/slower")
        for folder in copy / "slow/slower", copy / "slow", copy:
            self.volume.pause()
            os.utime(folder, ns=(source.stat().st_atime_ns, source.stat().st_mtime_ns))
            os.chown(folder, NOBODY, NOBODY)
            folder.chmod(0o755)
        for command in "rm -r {}/slow/slower/source/[ab]", "rm {}/slow/slower/source/c/file":
            self.volume.pause(120)
            self.user.run(command.format(copy))
        self.settle()
        history = self.user.run(f"tikv-pitr volumes history --bursts {self.archive}")
        self.assertEqual((re.findall(r"(\d+) deleted", history.stdout), "permissions" in history.stdout), (["6", "1"], False))
        [likeliest] = [line for line in history.stderr.splitlines() if "most likely accident" in line]
        self.assertIn("6 restored", self.user.run(printed_command(likeliest, "undo")).stdout)


class LimitedSpace(AccidentTest):
    def juicefs(self, *words: object) -> str:
        return str(self.volume.volume.juicefs(*words))

    def fill(self, folder: pathlib.Path, count: int) -> None:
        with self.user.working():
            for number in range(count):
                (folder / f"{number}.bin").write_bytes(os.urandom(MIB))

    def mount_again(self) -> None:
        """A client reads new limits only now and then."""
        self.volume.live.end()
        self.volume.live = self.volume.mount(self.volume.volume.url, "limited", "--backup-meta", 0)
        self.root = self.volume.live.path

    def test_root_takes_files_from_the_trash_of_a_full_volume_and_another_user_is_refused(self) -> None:
        self.start(self.addCleanup, NOBODY)
        self.juicefs("config", self.volume.volume.url, "--capacity", "20M", "--yes")
        self.mount_again()
        data = self.user.own(self.root / "data")
        self.fill(data, 12)
        with self.user.working():
            os.link(data / "0.bin", data / "link")
            (data / ("long" * 63)).symlink_to("0.bin")
        before = read_tree(self.root)
        self.volume.pause()
        with (data / "1.bin").open("r+b") as still_open:
            self.user.run(f"rm {data}/*")
            self.volume.pause()
            still_open.write(b"written in the trash")
        self.settle()

        undo = f"tikv-pitr volumes undo /data {self.archive}"
        self.assertRegex(self.user.run(undo).stderr, "this plan will be refused.* is free")
        self.assertIn("PITR1537", self.user.run(f"{undo} --yes", ends=(VOLUME_FULL,)).stderr)
        self.assertEqual([path for path in read_tree(data) if UNDO_FOLDER.encode() not in path], [])
        self.user.uid = ROOT_USER
        self.assertIn("files to copy: 1 ", self.user.run(f"{undo} --yes").stderr)
        self.assert_tree(before)
        inodes = {path for path, entry in read_tree(self.root).items() if path in before and entry.inode != before[path].inode}
        self.assertEqual((inodes, (data / "2.bin").stat().st_nlink, (data / "link").stat().st_nlink), ({b"/data/1.bin"}, 1, 2))

    def test_the_quota_of_the_owner_or_group_is_checked_first(self) -> None:
        self.start(self.addCleanup, NOBODY)
        url = self.volume.volume.url
        data = self.user.own(self.root / "data")
        self.fill(data, 4)
        self.volume.pause()
        self.user.run(f"rm {data}/*")
        for option, owner in ("--uid", "user"), ("--gid", "group"):
            self.juicefs("quota", "set", url, option, NOBODY, "--capacity", "3M")
            self.settle()
            refused = self.user.run(f"tikv-pitr volumes undo /data --yes {self.archive}", ends=(VOLUME_FULL,))
            self.assertIn(f"the quota of {owner} {NOBODY}", refused.stderr)
            self.juicefs("quota", "delete", url, option, NOBODY)
        self.assertEqual([name for name in os.listdir(data) if name != UNDO_FOLDER], [])

    def test_a_quota_is_checked_first_and_a_lost_one_comes_with_its_command(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        url = self.volume.volume.url
        self.juicefs("quota", "set", url, "--path", "/team", "--create", "--capacity", "6M", "--inodes", 50)
        self.mount_again()
        team = self.root / "team"
        self.fill(team, 4)
        before = read_tree(self.root)
        self.volume.pause()
        self.user.run(f"rm {team}/*")
        self.volume.pause()
        (team / "later").write_bytes(os.urandom(4 * MIB))
        wait_until("the client has stored its usage", 60, lambda: re.search(r"4\.0 MiB.* 1 ", self.juicefs("quota", "get", url, "--path", "/team")))
        self.settle()
        undo = f"tikv-pitr volumes undo /team --yes {self.archive}"
        self.assertRegex(self.user.run(undo, ends=(VOLUME_FULL,)).stderr, r"quota.* 4\.00 MiB, but 2\.00 MiB is free")
        self.assertEqual(os.listdir(team), ["later"])
        (team / "later").rename(self.root / "later")
        wait_until("the client has noticed the free space", 60, lambda: os.statvfs(team).f_bfree == os.statvfs(team).f_blocks)
        self.user.run(undo)
        (self.root / "later").unlink()
        self.assert_tree(before)

        self.volume.pause(120)
        self.user.run(f"juicefs rmr {team}")
        self.settle()
        [command] = re.findall(r"`(juicefs quota set [^`]+)`", self.user.run(undo).stderr)
        self.assert_tree(before)
        self.user.run(command.replace("META-URL", url))
        self.assertRegex(self.juicefs("quota", "get", url, "--path", "/team"), r"/team \| 6\.0 MiB .* 50 ")
