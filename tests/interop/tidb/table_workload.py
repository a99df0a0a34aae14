"""Writes the tables and runs the DDL statements that the `tables` commands are judged by, and asks TiDB what they contained."""

import concurrent.futures
import itertools
import json
import queue
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from harness.txn_client import TxnClient
from harness.workplace import Failure, say
from interop.tidb import schemas, statements, stored
from interop.tidb.answers import Answers, State, Transaction
from interop.tidb.schemas import Schema
from interop.tidb.session import NO_SUCH_TABLE, Session, ignoring, quoted, text

LAX = "sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'"
UNFIT_FOR_NEW_TYPE, SCHEMA_CHANGED = 1105, 8028
THREADS = 6
# They write row format 1, row format 2, and format 2 with checksums.
Writers = tuple[Session, Session, Session]
# How long a transaction stays open beside a DDL job. The job cannot advance by more than one state meanwhile.
HOLD_SECONDS = 0.1
SHOP = {
    "orders": "(id INT PRIMARY KEY, n INT, note VARCHAR(40), price DECIMAL(8,2), seen TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6))",
    "words": "(id INT, n INT, note VARCHAR(40) COLLATE utf8mb4_general_ci, price FLOAT, PRIMARY KEY (note, id) CLUSTERED) PARTITION BY HASH (id) PARTITIONS 2",
    "uniques": "(id INT NOT NULL, n INT, note BLOB, price DOUBLE, twice INT AS (n * 2) STORED, UNIQUE KEY (id))",
    "heap": "(id INT, n INT, note TEXT, price DECIMAL(8,2))",
}
INSERT = "INSERT INTO {t} (id, n, note, price) VALUES "
# A row that is inserted again has a new hidden ID, so only a table with a key can show that as a conflict.
TRANSACTIONS = {
    "fill": [INSERT + ", ".join(f"({id}, {id}, CONCAT('w{id}', {schemas.TEXTS[id + 6]}), {id}.1)" for id in range(1, 17))],
    "wrong update": ["UPDATE {t} SET n = 0, price = NULL WHERE id <= 9"],
    "wrong delete": ["DELETE FROM {t} WHERE id > 11"],
    "later update": ["UPDATE {t} SET n = 1000 WHERE id IN (2, 10)"],
    "later changes": ["DELETE FROM {t} WHERE id = 3", INSERT + "(20, 20, 'new', 2)", "UPDATE {t} SET price = 7 WHERE id = 2"],
    "later insert": ["INSERT INTO {t} (id, n, note, price) SELECT 12, -1, CONCAT('w12', " + schemas.TEXTS[18] + "), 0 FROM DUAL WHERE '{t}' != 'heap'"],
}


@dataclass
class Selection:
    databases: dict[str, list[Schema]]
    scenarios: dict[str, statements.Scenario]


def everything(seed: int) -> Selection:
    randoms = [schemas.random_schema(f"seed_{seed + number}", seed + number) for number in range(40)]
    return Selection(schemas.fixed() | {"random_old": randoms[:20], "random_new": randoms[20:]}, statements.SCENARIOS)


class Workload:
    """The caller runs `create`, starts the log, runs `prepare`, takes the backup, runs `change` and `ask`, saves the archive, and runs `ask_dropped`."""

    def __init__(self, port: int, client: TxnClient, selection: Selection, parity: int) -> None:
        """Every second scenario has a table that is older than the backup; `parity` selects which."""
        self.port, self.client, self.selection, self.answers = port, client, selection, Answers()
        self.old_scenarios = list(selection.scenarios)[parity::2]
        # The states inside DDL jobs, which are read afterwards.
        self.unanswered: list[State] = []
        self.session = Session(port)
        for setting in "tidb_gc_life_time = '24h'", "tidb_ttl_job_enable = OFF", "tidb_enable_check_constraint = ON", "tidb_enable_auto_analyze = OFF":
            self.session.run(f"SET GLOBAL {setting}")
        # Reads of the past and FLASHBACK need a safe point, which only the first run of GC writes.
        self.session.run("INSERT IGNORE INTO mysql.tidb VALUES ('tikv_gc_safe_point', '20200101-00:00:00.000 +0000', '')")
        # A session takes this setting when it connects.
        self.session.run("SET GLOBAL tidb_enable_row_level_checksum = ON")
        with_checksums = [Session(port, LAX) for _ in range(THREADS)]
        self.session.run("SET GLOBAL tidb_enable_row_level_checksum = OFF")
        self.idle = queue.SimpleQueue[Writers]()
        for last in with_checksums:
            self.idle.put((Session(port, LAX, "tidb_row_format_version = 1"), Session(port, LAX), last))

    def for_each(self, names: Iterable[str], step: Callable[[Writers, str], None]) -> None:
        """DDL jobs mostly wait, so several run at a time."""

        def run(name: str) -> None:
            writers = self.idle.get()
            try:
                step(writers, name)
            finally:
                self.idle.put(writers)

        with concurrent.futures.ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(run, names))

    def mark(self, session: Session, label: str, database: str) -> None:
        self.answers.states.append(State(label, database, session.now(), session.database(database)))

    def create(self) -> None:
        self.for_each((name for name in self.selection.databases if name != "random_new"), self.create_database)
        say("the tables exist")

    def create_database(self, writers: Writers, database: str) -> None:
        session, options = writers[1], "CHARSET utf8 COLLATE utf8_general_ci" if database == "partitions" else ""
        session.run(f"CREATE DATABASE {quoted(database)} {options}", f"USE {quoted(database)}")
        if database == "features":
            session.run("CREATE SEQUENCE numbers START 5 INCREMENT 3 CACHE 10", "CREATE GLOBAL TEMPORARY TABLE scratch (a INT) ON COMMIT DELETE ROWS")
        for schema in self.selection.databases[database]:
            session.run(f"CREATE TABLE {quoted(schema.name)} {schema.definition}")
            insert(writers, database, schema, range(len(schema.rows) // 2))
        if database == "features":
            session.run("CREATE VIEW z_view (x, `y y`) AS SELECT id, 'it''s' FROM parent", "CREATE VIEW a_view AS SELECT x FROM z_view")

    def prepare(self) -> None:
        self.for_each(self.old_scenarios, self.set_up)

    def set_up(self, writers: Writers, name: str) -> None:
        scenario = self.selection.scenarios[name]
        writers[1].run(f"CREATE DATABASE ddl_{name}", f"USE ddl_{name}", f"CREATE TABLE t {scenario.definition}")
        writers[0].run(f"INSERT INTO ddl_{name}.t VALUES {statements.ROWS}")
        writers[1].run("UPDATE t SET n = -n WHERE id % 2", *(statement.format(db=f"ddl_{name}") for statement in scenario.setup))

    def change(self) -> None:
        self.first_version = schema_version(self.session)
        self.for_each(self.selection.databases, self.change_database)
        self.run_transactions()
        say("the tables are filled")
        self.for_each(self.selection.scenarios, self.run_scenario)
        say("the DDL statements are complete")

    def change_database(self, writers: Writers, database: str) -> None:
        session, tables = writers[1], self.selection.databases[database]
        if database == "random_new":
            self.create_database(writers, database)
        session.run(f"USE {quoted(database)}")
        for schema in tables:
            session.run(*(change.format(t=quoted(schema.name)) for change in schema.changes))
            insert(writers, database, schema, range(len(schema.rows) // 2, len(schema.rows)))
        self.mark(session, "filled", database)
        for number, schema in enumerate(tables):
            table = quoted(database, schema.name)
            writers[number % len(writers)].run(f"UPDATE {table} SET n = n + 1000 WHERE n % 2 = 1", f"DELETE FROM {table} WHERE n % 8 = 2")
        self.mark(session, "changed", database)

    def run_transactions(self) -> None:
        self.session.run("CREATE DATABASE shop", "USE shop", *(f"CREATE TABLE {table} {definition}" for table, definition in SHOP.items()))
        for label, steps in TRANSACTIONS.items():
            self.session.run("BEGIN", *(step.replace("{t}", table) for table in SHOP for step in steps), "COMMIT")
            info, after = json.loads(self.session.value("SELECT @@tidb_last_txn_info")), self.session.database("shop")
            assert after
            self.answers.transactions.append(Transaction(label, info["start_ts"], info["commit_ts"], after))
        wrong = self.answers.transactions[1].committed
        self.unanswered += [State("before the wrong update", "shop", wrong - 1, None), State("the wrong update", "shop", wrong, None)]
        self.mark(self.session, "last", "shop")

    def run_scenario(self, writers: Writers, name: str) -> None:
        if name not in self.old_scenarios:
            self.set_up(writers, name)
        database, row_ids = f"ddl_{name}", itertools.count(10)
        with Session(self.port) as ddl, concurrent.futures.ThreadPoolExecutor(1) as pool:
            ddl.run(f"USE {database}")
            id = stored.database(self.client, database, ddl.now())["id"]
            for statement in self.selection.scenarios[name].statements:
                statement, first, job = statement.format(db=database), schema_version(ddl), None
                while job is None or not job.done():
                    row = next(row_ids)
                    writer = writers[row % len(writers)]
                    writer.run("BEGIN")
                    with ignoring(NO_SUCH_TABLE, UNFIT_FOR_NEW_TYPE, SCHEMA_CHANGED):
                        writer.run(f"INSERT INTO {database}.t (id, n) VALUES ({row}, 0)", f"UPDATE {database}.t SET n = {row} WHERE id = {row % 3 * 3 + 1}")
                        writer.run(f"DELETE FROM {database}.t WHERE id BETWEEN 10 AND {row - 3}")
                    job = job or pool.submit(ddl.run, statement.removeprefix("!"))
                    time.sleep(HOLD_SECONDS)
                    with ignoring(SCHEMA_CHANGED):
                        writer.run("COMMIT")
                if (job.exception() is not None) != statement.startswith("!"):
                    raise Failure(f"{statement}: {job.exception() or 'it should have failed'}")
                commits = stored.schema_changes(self.client, range(first + 1, schema_version(ddl) + 1), id)
                times = {f"after {step} of {len(commits)} steps": commit - 1 for step, commit in enumerate(commits)}
                if commits:
                    times["at its last step"] = commits[-1]
                self.unanswered += [State(f"{statement}, {step}", database, at, None) for step, at in times.items()]
            self.mark(ddl, "at the end", database)

    def ask(self) -> None:
        with Session(self.port) as reader:
            for state in sorted(self.unanswered, key=lambda state: state.at or 0):
                reader.run(f"SET tidb_snapshot = '{state.at}'")
                state.database = reader.database(state.name)
                self.answers.states.append(state)
                if state.label == "TRUNCATE TABLE t, after 0 of 1 steps":
                    self.answers.states.append(State("before TRUNCATE", state.name, None, state.database, "t"))
        self.answers.states.sort(key=lambda state: (state.name, state.at or 0))
        for (meta,) in self.session.run("SELECT job_meta FROM mysql.tidb_ddl_history ORDER BY job_id"):
            job = json.loads(text(meta))
            if job["schema_name"].startswith("ddl_") and job["binlog"]["SchemaVersion"] > self.first_version:
                self.answers.jobs.append({"id": job["id"], "statement": job["query"], "started": job["start_ts"], "finished": job["binlog"]["FinishedTS"]})
        say(f"TiDB has answered for {len(self.answers.states)} points in time")

    def ask_dropped(self) -> None:
        """SELECT cannot show rows that were committed while the drop ran, so FLASHBACK is the reference."""
        for name, scenario in self.selection.scenarios.items():
            if scenario.drops:
                database, is_whole = f"ddl_{name}", "DATABASE" in scenario.statements[-1]
                self.session.run(f"FLASHBACK DATABASE {database}" if is_whole else f"FLASHBACK TABLE {database}.t")
                recovered = self.session.database(database)
                for table in (None, "t") if is_whole else ("t",):
                    self.answers.states.append(State("as FLASHBACK recovers it", database, None, recovered, table))


def schema_version(session: Session) -> int:
    return int(session.value("ADMIN SHOW DDL"))


def insert(writers: Writers, database: str, schema: Schema, numbers: range) -> None:
    """IGNORE skips values that are equal as keys."""
    counter = [] if "n" in schema.columns else ["n"]
    columns = ", ".join(map(quoted, schema.columns + counter))
    for turn, writer in enumerate(writers):
        rows = [", ".join(schema.rows[number] + [str(number) for _ in counter]) for number in numbers if number % len(writers) == turn]
        if rows:
            writer.run(f"INSERT IGNORE INTO {quoted(database, schema.name)} ({columns}) VALUES ({'), ('.join(rows)})")
