"""Runs the demo and other tests with an installed program, as an ordinary user."""

import os
import pathlib
import shlex
import shutil
import sys

from harness.workplace import JUICEFS, ROOT, TARGET, Failure
from shipped.files import run

NOBODY = 65534
IS_ROOT = os.geteuid() == 0


class User:
    """The caller, or `nobody` in place of root. With `root`, the program sees that file system and the user's home."""

    def __init__(self, home: pathlib.Path, program: pathlib.Path | str, root: pathlib.Path | None = None) -> None:
        self.home = home
        uid, gid = (NOBODY, NOBODY) if IS_ROOT else (os.geteuid(), os.getegid())
        # The layout in which tests look for programs.
        programs = home / "debug"
        for folder in programs, home / "bin":
            folder.mkdir(parents=True)
        shutil.copy(TARGET / "tikv-pitr-playground", programs)
        shutil.copy(JUICEFS, home / "bin")
        os.chown(home, uid, gid)

        command = [str(program)]
        if root:
            # No step forks, so signals reach the program.
            shared = [str(home), "/dev", "/proc", "/sys"]
            for path in shared:
                (root / path[1:]).mkdir(parents=True, exist_ok=True)
            mounts = [shlex.join(["mount", "--rbind", path, f"{root}{path}"]) for path in shared]
            enter = f'exec unshare --map-user={uid} --map-group={gid} --root={shlex.quote(str(root))} --wd="$PWD" "$@"'
            command = ["unshare", "--map-root-user", "--mount", "sh", "-ec", "; ".join([*mounts, enter]), "-", *command]
        if IS_ROOT:
            command = ["setpriv", "--inh-caps=-all", "--ambient-caps=-all", *command]
        self.program = programs / "tikv-pitr"
        self.program.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        self.program.chmod(0o755)

    def run(self, *command: object) -> str:
        # Python and the checkout may be in root's home. The test may read there, but the program above gives up that right.
        switch = f"setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups --inh-caps=+dac_read_search --ambient-caps=+dac_read_search"
        environment = {name: str(self.home) for name in ("HOME", "TMPDIR", "CARGO_TARGET_DIR", "PITR_VENV")}
        environment |= {"PATH": "/usr/bin:/bin", "PYTHONPATH": str(ROOT / "tests"), "PYTHONDONTWRITEBYTECODE": "1"}
        return run(*(switch.split() if IS_ROOT else ()), *command, cwd=self.home, env=environment)

    def run_demo(self) -> None:
        printed = self.run(sys.executable, ROOT / "examples/demo/demo.py", "--files", 5, "--rounds", 1)
        if printed.splitlines()[-1] != "equal: yes":
            raise Failure(f"the demo did not restore its data:\n{printed}")

    def run_readme(self) -> None:
        self.run(sys.executable, "-m", "unittest", "test_manual.Guides.test_the_commands_that_recover_data_succeed")
