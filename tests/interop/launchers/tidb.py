"""A real PD, one tikv-server and a tidb-server."""

import shutil
import signal
import tempfile
from typing import Any

import pymysql

from harness.ports import free_port
from harness.workplace import START_SECONDS, Failure, Workplace, end, wait_until
from interop.launchers.pd import RealPd
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvServer

# Statistics would only take CPU time from the test.
CONFIG = '[performance]\nstats-lease = "0s"\n'


class TidbCluster:
    def __init__(self, place: Workplace, name: str, own_log_backup: bool = False) -> None:
        self.place, self.name, self.processes = place, name, list[Any]()
        self.real_pd = RealPd(place, name)
        self.pd = self.real_pd.addr = self.proxy(self.real_pd.addr)
        self.tikv = TikvServer(place, f"{name}-tikv", self.pd, own_log_backup)

    def proxy(self, server: str, *flags: object) -> str:
        address = f"127.0.0.1:{free_port()}"
        self.processes.append(self.place.spawn(f"{self.name}-front", program("pdfront"), "-listen", address, "-to", server, *flags))
        return address

    def advertise(self, key: str, own: str, other: str) -> None:
        self.tikv.config.write_text(self.tikv.config.read_text().replace(f'{key} = "{own}"', f'{key} = "{other}"'))

    def start_storage(self) -> TidbCluster:
        self.processes += [self.real_pd.start().process, self.tikv.start().process]
        return self

    def start_tidb(self) -> TidbCluster:
        self.port, folder = free_port(), self.place.path(f"{self.name}-tidb")
        folder.mkdir()
        # TiDB builds no index on a disk that is more than 90% full.
        self.indexes = tempfile.TemporaryDirectory(dir="/dev/shm")
        (folder / "tidb.toml").write_text(f'tmp-storage-path = "{folder}"\n{CONFIG}')
        self.tidb = self.place.spawn(
            folder.name, program("tidb"), "--store=tikv", f"--path={self.pd}", "--host=127.0.0.1", "--advertise-address=127.0.0.1", "-P", self.port,
            "--status-host=127.0.0.1", f"--status={free_port()}", "--socket=", f"--temp-dir={self.indexes.name}", f"--log-slow-query={folder}/slow.log",
            f"--config={folder}/tidb.toml",
        )
        self.processes.append(self.tidb)
        self.connection = wait_until("TiDB serves", START_SECONDS, self.connect)
        return self

    def connect(self) -> Any:
        if self.tidb.poll() is not None:
            raise Failure(f"TiDB exited; see {self.place.path(self.name)}-tidb.log")
        try:
            return pymysql.connect(host="127.0.0.1", port=self.port, user="root", autocommit=True)
        except pymysql.OperationalError:
            return None

    def sql(self, statements: str) -> list[tuple[Any, ...]]:
        """Runs statements that semicolons separate, and returns the rows of the last one."""
        with self.connection.cursor() as cursor:
            for statement in filter(str.strip, statements.split(";")):
                try:
                    cursor.execute(statement)
                except pymysql.MySQLError as error:
                    raise Failure(f"{statement.strip()[:200]}: {error}") from error
            return list(cursor.fetchall())

    def destroy(self) -> None:
        for process in reversed(self.processes):
            end(process, signal.SIGKILL)
        for data in self.real_pd.data, self.tikv.data:
            shutil.rmtree(data)
