"""A MySQL server and its client. They judge SQL that was written for TiDB a second time."""

import os
import pathlib
import subprocess

import pymysql  # type: ignore[import-untyped]

from harness.ports import free_port
from harness.workplace import START_SECONDS, Failure, Workplace, wait_until
from interop.launchers.programs import program

# Each of these has changed what a file loads.
UNUSUAL = "--default-time-zone=+08:00", "--autocommit=0"
SMALL = "--skip-log-bin", "--mysqlx=0", "--performance-schema=0", "--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=0"


def client_environment() -> dict[str, str]:
    return os.environ | {"PATH": f"{program('mysql')}{os.pathsep}{os.environ['PATH']}"}


def run_client(*command: object, port: int, stdin: bytes = b"") -> str:
    """Runs `mysql`, or a script that passes its arguments on to it."""
    options = "--no-defaults", "-h", "127.0.0.1", "-P", port, "-u", "root", "--skip-column-names"
    done = subprocess.run([str(part) for part in (*command, *options)], input=stdin, capture_output=True, env=client_environment(), timeout=3600)
    if done.returncode != 0:
        raise Failure(f"{command} ended with {done.returncode}: {done.stderr.decode(errors='replace')[-600:]}")
    return done.stdout.decode()


def run_undo(file: pathlib.Path, port: int) -> tuple[int, int]:
    """Returns the restored and the skipped rows."""
    restored, skipped = run_client("mysql", port=port, stdin=file.read_bytes()).split()
    return int(restored), int(skipped)


class Mysql:
    def __init__(self, place: Workplace) -> None:
        self.port, data = free_port(), place.path("mysql")
        server = f"{program('mysql')}/mysqld", "--no-defaults", f"--datadir={data}", *SMALL, *(["--user=root"] if os.getuid() == 0 else [])
        place.run(*server, "--initialize-insecure")
        addresses = "--bind-address=127.0.0.1", f"--port={self.port}", "--socket=mysql.sock"
        self.process = place.spawn("mysql", *server, *addresses, *UNUSUAL, "--local-infile=1")
        wait_until("MySQL serves", START_SECONDS, self.answers)

    def answers(self) -> bool:
        if self.process.poll() is not None:
            raise Failure("MySQL exited; see mysql.log")
        try:
            pymysql.connect(host="127.0.0.1", port=self.port, user="root").close()
        except pymysql.OperationalError:
            return False
        return True
