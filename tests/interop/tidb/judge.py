"""Compares the `tables` commands with the answers of TiDB in a recorded folder, and collects all differences.

    python -m interop.tidb.judge FOLDER [--only PATTERN] [--port PORT]

With `--port`, the exports are also loaded into that TiDB. This drops its databases of the same names.
"""

import argparse
import calendar
import collections
import concurrent.futures
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, TypeVar

from harness.workplace import TARGET, Failure
from interop.launchers.mysql import run_client
from interop.tidb import answers
from interop.tidb.answers import State, Transaction
from interop.tidb.dump import Dump
from interop.tidb.session import Column, Row, Session, Table, quoted

T = TypeVar("T")
SECONDS = 600
SUFFIXES = {"BASE TABLE": "-schema.sql", "VIEW": "-schema-view.sql", "SEQUENCE": "-schema-sequence.sql"}
# SHOW CREATE TABLE takes the counters from the cache of a server, and an export turns TTL off. `PARTITION BY NONE` appears during a
# repartitioning, and is not valid SQL.
VARYING = re.compile(rb"(?s)\nPARTITION BY NONE .*| AUTO_INCREMENT=\d+| /\*T!\[auto_rand_base\] AUTO_RANDOM_BASE=\d+ \*/| /\*T!\[ttl\] TTL_ENABLE='\w+' \*/")


def comparable(column: Column, value: bytes | None) -> object:
    """Floats are compared by their bits, because several texts stand for one. Everything else is compared by its bytes."""
    if value is not None and column.type in ("float", "double"):
        # No literal makes TiDB store a negative zero again.
        return struct.pack(column.type[0], float(value) + 0.0)
    if value is not None and column.type == "vector" and value[:1] + value[-1:] == b"[]":
        return tuple(struct.pack("f", float(element)) for element in value[1:-1].split(b",") if element)
    if value is not None and column.type == "vector":
        return tuple(struct.pack("f", float(element)) for element in value.strip(b"[]").split(b",") if element)
    return value


def difference(columns: list[Column], expected: Iterable[Row], found: Iterable[Row]) -> str | None:
    def unmatched(rows: list[Row], others: list[Row]) -> list[Row]:
        available, left = collections.Counter(tuple(map(comparable, columns, row, strict=True)) for row in others), []
        for row in rows:
            key = tuple(map(comparable, columns, row, strict=True))
            available[key] -= 1
            if available[key] < 0:
                left.append(row)
        return left

    expected, found = list(expected), list(found)
    if any(len(row) != len(columns) for row in found):
        return f"a row does not have {len(columns)} values"
    missing, extra = unmatched(expected, found), unmatched(found, expected)
    if not (missing and extra):
        return f"{len(missing)} rows are missing and {len(extra)} are extra: {(missing + extra)[0]!r:.300}" if missing or extra else None
    examples: dict[str, str] = {}
    for row in missing[:100]:
        nearest = max(extra[:100], key=lambda other: sum(a == b for a, b in zip(row, other, strict=True)))
        for column, a, b in zip(columns, row, nearest, strict=True):
            if comparable(column, a) != comparable(column, b):
                examples.setdefault(column.name, f"{column.name} ({column.type}): TiDB {a!r:.200}, found {b!r:.200}")
    return f"{len(missing)} rows are missing and {len(extra)} are extra; " + "; ".join(examples.values())


def by_id(table: Table) -> dict[int, Row]:
    return {int(row[0] or b""): row for row in table.rows}


def changes(before: dict[int, Row], after: dict[int, Row]) -> dict[int, str]:
    differing = (id for id in sorted(before | after) if before.get(id) != after.get(id))
    return {id: "insert" if id not in before else "delete" if id not in after else "update" for id in differing}


def answered(states: list[State]) -> Iterator[State]:
    """The states for which TiDB has an answer."""
    recovered = {state.name: state.database for state in states if "FLASHBACK recovers" in state.label}
    for state in states:
        if not re.match(r"DROP TABLE t, after [1-9]", state.label):
            yield state
        # SELECT refuses a table during its DROP, but it is still exported by name. The reference is then FLASHBACK, which recovers only the last drop.
        elif not any(other.name == state.name and (other.at or 0) > (state.at or 0) and selected(other) for other in states if other.database):
            yield dataclasses.replace(state, database=recovered[state.name], table="t")


class Judge:
    def __init__(self, folder: pathlib.Path, only: str = "") -> None:
        self.answers, self.problems = answers.load(folder), list[str]()
        self.states = [state for state in answered(self.answers.states) if re.search(only, f"{state.name}: {state.label}")]
        self.source = ["-s", f"local://{folder.resolve()}/log"]
        if self.answers.snapshot:
            self.source += ["--snapshot", f"local://{folder.resolve()}/{self.answers.snapshot}"]

    @contextlib.contextmanager
    def checking(self, subject: str) -> Iterator[None]:
        try:
            yield
        except Failure as failure:
            self.problems.append(f"{subject}: {failure}")

    def for_each(self, items: Iterable[T], check: Callable[[T], None]) -> None:
        with concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as pool:
            list(pool.map(check, items))

    def tables(self, *arguments: object) -> list[Any]:
        """A recording has ended and has built indexes, so it is unproven."""
        command = [str(argument) for argument in (TARGET / "tikv-pitr", "tables", *arguments, *self.source, "--wait=0s", "--accept-doubts", "--json")]
        done = subprocess.run(command, capture_output=True, timeout=SECONDS)
        # SELECT shows these values as strings too, so the comparison still applies.
        has_retyped_json = done.returncode == 23 and b"dates, times and binary strings in" in done.stderr.splitlines()[-1]
        if done.returncode != 0 and not has_retyped_json:
            raise Failure(f"`tables {' '.join(map(str, arguments))}` ended with {done.returncode}: {(done.stdout or done.stderr).decode().strip()[-600:]}")
        return [json.loads(line) for line in done.stdout.splitlines()]

    @contextlib.contextmanager
    def export(self, state: State, format: str) -> Iterator[tuple[Dump, list[Any]]]:
        with tempfile.TemporaryDirectory(prefix="tikv-pitr-export-") as folder:
            at = ["--at", f"0{state.at}"] if state.at else []
            report = self.tables("export", name_of(state), "--to", f"{folder}/out", "--format", format, *at)
            yield Dump(pathlib.Path(folder) / "out"), report

    def check_exports(self) -> None:
        """The states inside a DDL job are exported in one format only, in turns."""
        runs = [
            (state, format)
            for number, state in enumerate(self.states)
            for format in ([("sql", "csv")[number % 2]] if " step" in state.label else ["sql", "csv"])
        ]
        self.for_each(runs, lambda run: self.check_export(*run))

    def check_export(self, state: State, format: str) -> None:
        subject = f"{state.name} ({state.label}; {state.at}) as {format}"
        if state.database is None:
            try:
                with self.export(state, format):
                    self.problems.append(f"{subject}: TiDB had no such database")
            except Failure as failure:
                if "PITR1550" not in str(failure):
                    self.problems.append(f"{subject}: {failure}")
            return
        with self.checking(subject), self.export(state, format) as (dump, report):
            tables = selected(state)
            same("the tables", sorted(tables), sorted({names[1] for _, names, _ in dump.schemas if names[1:]} | {names[1] for names, _ in dump.data}))
            for name, table in tables.items():
                with self.checking(f"{subject}, {name}"):
                    check_table(dump, state.name, name, table, format)
            total = report[-1]
            same("the total", sum(len(table.rows) for table in tables.values()), total["rows"])

    def check_listings(self) -> None:
        def check(state: State) -> None:
            assert state.database
            with self.checking(f"ls {state.name} ({state.label}; {state.at})"):
                listed = [(line["table"], line["kind"]) for line in self.tables("ls", quoted(state.name), "--at", f"0{state.at}") if line["kind"] != "database"]
                same("the tables", sorted((name, table.kind.split()[-1].lower()) for name, table in state.database.tables.items()), sorted(listed))

        self.for_each((state for state in self.states if state.at and state.database and not state.table and " steps" not in state.label), check)
        with self.checking("ls --deleted"):
            deleted = {(line["database"], line["table"]) for line in self.tables("ls", "--deleted")}
            same("the missing tables", set(), {(state.name, state.table) for state in self.states if not state.at} - deleted)
        with self.checking("ddl"):
            jobs = {job["id"]: job for job in self.tables("ddl", "--limit", 100_000)}
            for job in self.answers.jobs:
                with self.checking(f"ddl, job {job['id']}"):
                    found = jobs.get(job["id"])
                    same("the statement", job["statement"], found and found["statement"])
                    # TiDB records the start of the job's last transaction, and we show its commit.
                    times = jobs[job["id"]]["started"]["tso"], jobs[job["id"]]["finished"]["tso"]
                    if not job["started"] <= times[0] <= job["finished"] < times[1] < job["finished"] + (SECONDS * 1000 << 18):
                        raise Failure(f"TiDB has {job}, found {times}")

    def check_history(self) -> None:
        for name in self.answers.transactions[0].after.tables:
            every = self.answers.transactions
            states = [{}, *(by_id(transaction.after.tables[name]) for transaction in every)]
            steps = [(transaction, after, changes(before, after)) for transaction, before, after in zip(every, states, states[1:], strict=False)]
            with self.checking(f"history of shop.{name}"):
                expected = [
                    (transaction.committed, transaction.started, *(list(changed.values()).count(kind) for kind in ("insert", "update", "delete")))
                    for transaction, _, changed in steps
                    if changed
                ]
                found = [
                    (line["committed"]["tso"], line["started"]["tso"], line["inserted"], line["updated"], line["deleted"])
                    for line in self.tables("history", f"shop.{name}")
                ]
                same("the transactions", expected, sorted(found))
                same("the order", sorted((sum(line[2:]) for line in found), reverse=True), [sum(line[2:]) for line in found])
            # The key of `words` ignores the case.
            keys = {"orders": {2: ["2"], 3: ["3"], 12: ["12"]}, "words": {20: ["NEW", "20"]}}.get(name, {})
            for id, key in keys.items():
                with self.checking(f"history of row {id} of shop.{name}"):
                    lines = sorted(self.tables("history", f"shop.{name}", *(f"--row={part}" for part in key)), key=lambda line: line["committed"]["tso"])
                    versions = [(transaction, after.get(id), changed[id]) for transaction, after, changed in steps if id in changed]
                    shown = [(line["committed"]["tso"], line["change"]) for line in lines]
                    same("the versions", [(transaction.committed, change) for transaction, _, change in versions], shown)
                    for (transaction, row, _), line in zip(versions, lines, strict=True):
                        columns = transaction.after.tables[name].columns
                        values = [line["values"][column.name] for column in columns] if row else []
                        same_rows(columns, filter(None, [row]), filter(None, [tuple(value and value.encode() for value in values)]))

    def check_undo(self, session: Session | None = None) -> None:
        """Undoes the wrong UPDATE and the wrong DELETE. `session` must belong to the cluster that was recorded."""
        before, update, delete, *later = self.answers.transactions
        for name, last in later[-1].after.tables.items():
            with self.checking(f"undo in shop.{name}"), tempfile.TemporaryDirectory(prefix="tikv-pitr-undo-") as folder:
                rows = by_id(last)
                for wrong, earlier in (update, before), (delete, update):
                    old, undone, conflicts = undoable(name, earlier, wrong, self.answers.transactions)
                    file = pathlib.Path(folder) / f"{wrong.committed}.sql"
                    *listed, total = self.tables("undo", f"shop.{name}", "--to", file, "--transaction", wrong.committed)
                    counts = total["updates"] + total["inserts"], total["deletes"], total["conflicts"]
                    same(f"the counts for the {wrong.label}", (len(undone), 0, len(conflicts)), counts)
                    same(f"the conflicts of the {wrong.label}", len(conflicts), len(listed))
                    if name != "heap":
                        same(f"the conflicts of the {wrong.label}", conflicts, {int(line["row"]["id"]) for line in listed})
                    rows |= {id: old[id] for id in undone}
                    if session:
                        session.run(file.read_bytes())
                if session:
                    same_rows(last.columns, rows.values(), session.table("shop", name).rows)

    def check_undo_of_every_type(self, port: int) -> None:
        """Undoes the UPDATE and DELETE statements that each table of the workload got, in the cluster that was recorded."""
        ends = {state.name: state.at for state in self.states if state.label == "changed"}
        for filled in self.states:
            if filled.label == "filled":
                with self.checking(f"undo in {filled.name}"), tempfile.TemporaryDirectory(prefix="tikv-pitr-undo-") as folder:
                    file = pathlib.Path(folder) / "undo.sql"
                    total = self.tables("undo", name_of(filled), "--to", file, "--since", f"0{filled.at}", "--until", f"0{ends[filled.name]}")[-1]
                    same("the conflicts", 0, total["conflicts"])
                    with Session(port, "time_zone = '+05:00'") as session:
                        session.run(file.read_bytes())
                    self.compare(port, f"undo in {filled.name}", filled)

    def check_imports(self, port: int) -> None:
        """Loads one state for each definition that the tables of a database had."""
        states: dict[str, dict[object, State]] = {}
        for state in self.states:
            if state.database and state.label != "changed":
                definitions = tuple(VARYING.sub(b"", table.create) for table in selected(state).values())
                states.setdefault(state.name, {}).setdefault((state.at is None, definitions), state)

        def check(name: str) -> None:
            for state in states[name].values():
                subject = f"import of {state.name} ({state.label}; {state.at})"
                with self.checking(subject), self.export(state, "sql") as (dump, _), Session(port) as session:
                    session.run(f"DROP DATABASE IF EXISTS {quoted(name)}")
                    dump.load(port)
                    self.compare(port, subject, state)
                    if name == "features":
                        same("a new number of the sequence", "1", session.value("SELECT NEXTVAL(features.numbers) > MAX(s) FROM features.default_expressions"))
            # The script, with the real client.
            for format in "sql", "csv":
                subject = f"script for {state.name} ({state.label}; {state.at}) as {format}"
                with self.checking(subject), self.export(state, format) as (dump, _), Session(port) as session:
                    session.run(f"DROP DATABASE IF EXISTS {quoted(name)}")
                    try:
                        run_client("sh", dump.folder / "load.sh", port=port)
                    except Failure as failure:
                        if "invalid dates" not in str(failure) or format != "csv" or not with_invalid_dates(state):
                            raise
                        same("the database after a refusal", None, session.database(name))
                        load_despite_invalid_dates(dump.folder / "load.sh", port)
                        self.compare(port, subject, state, except_for=with_invalid_dates(state))
                    else:
                        self.compare(port, subject, state)

        self.for_each(states, check)

    def compare(self, port: int, subject: str, state: State, except_for: Container[str] = ()) -> None:
        with Session(port) as session:
            found = session.database(state.name)
        assert found and state.database
        same("CREATE DATABASE", state.database.create, found.create)
        same("the tables", sorted(selected(state)), sorted(name for name in found.tables if state.table in (None, name)))
        for name, table in selected(state).items():
            with self.checking(f"{subject}, {name}"):
                same_definition(table.create, found.tables[name].create)
                if name not in except_for:
                    same_rows(table.columns, table.rows, found.tables[name].rows)


def name_of(state: State) -> str:
    return quoted(state.name, *filter(None, [state.table]))


def load_despite_invalid_dates(script: pathlib.Path, port: int) -> None:
    """Removes the refusal, so that the other tables can be compared."""
    script.write_bytes(script.read_bytes().replace(b"/*!99999 TRUE OR */", b""))
    try:
        run_client("sh", script, port=port)
    except Failure as failure:
        # Such dates in a key become duplicates, which the script reports after it has loaded everything.
        if "load is incomplete" not in str(failure):
            raise


def with_invalid_dates(state: State) -> set[str]:
    return {name for name, table in selected(state).items() if has_invalid_dates(table)}


def has_invalid_dates(table: Table) -> bool:
    dates = (value for row in table.rows for column, value in zip(table.columns, row, strict=True) if column.type.startswith("date"))
    parts = {tuple(map(int, value[:10].split(b"-"))) for value in dates if value}
    return any(not month or not 1 <= day <= calendar.monthrange(year or 4, month)[1] for year, month, day in parts - {(0, 0, 0)})


def selected(state: State) -> dict[str, Table]:
    database = state.database
    assert database
    return {name: table for name, table in database.tables.items() if state.table in (None, name)}


def undoable(name: str, earlier: Transaction, wrong: Transaction, every: list[Transaction]) -> tuple[dict[int, Row], set[int], set[int]]:
    """The rows before a transaction, the IDs that it was the last to change, and those that changed again."""
    old, states = by_id(earlier.after.tables[name]), [by_id(each.after.tables[name]) for each in every if each.committed >= wrong.committed]
    changed = set(changes(old, states[0]))
    again = {id for before, after in zip(states, states[1:], strict=False) for id in changes(before, after)}
    return old, changed - again, changed & again


def same(what: str, expected: object, found: object) -> None:
    if expected != found:
        raise Failure(f"{what}: TiDB {expected!r:.600}, found {found!r:.600}")


def same_rows(columns: list[Column], expected: Iterable[Row], found: Iterable[Row]) -> None:
    if problem := difference(columns, expected, found):
        raise Failure(problem)


def same_definition(expected: bytes, found: bytes) -> None:
    def lines(statement: bytes) -> list[bytes]:
        # TiDB adds parentheses to these expressions each time it runs its own statement.
        plain = re.sub(rb"(CHECK|BY HASH) .*", lambda match: match[0].translate(None, b"()"), statement)
        return VARYING.sub(b"", plain).split(b"\n")

    ours, theirs = lines(found), lines(expected)
    if ours != theirs:
        missing, extra = [line for line in theirs if line not in ours], [line for line in ours if line not in theirs]
        raise Failure(f"the definition: TiDB {missing!r:.900}, found {extra!r:.900}")


def check_table(dump: Dump, database: str, name: str, table: Table, format: str) -> None:
    schema = dump.schema(SUFFIXES[table.kind], database, name)
    if schema is None:
        raise Failure("it has no schema file")
    if b"TTL_ENABLE='ON'" in schema:
        raise Failure("TTL would delete the rows again")
    data = dump.rows(database, name, format)
    stored = [at for at, column in enumerate(table.columns) if not column.is_generated]
    columns = [table.columns[at] for at in stored]
    if data.rows:
        same("the columns", [column.name for column in columns], data.columns or [column.name for column in table.columns])
    same_rows(columns, (tuple(row[at] for at in stored) for row in table.rows), data.rows)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--only", default="", help="a regular expression for `DATABASE: LABEL`; history and undo run if it matches `shop`")
    parser.add_argument("--port", type=int, help="of a TiDB on 127.0.0.1")
    args = parser.parse_args()
    judge = Judge(args.folder, args.only)
    judge.check_exports()
    judge.check_listings()
    if re.search(args.only, "shop"):
        judge.check_history()
        judge.check_undo()
    if args.port:
        judge.check_imports(args.port)
    print(*sorted(judge.problems), f"{len(judge.states)} states, {len(judge.problems)} differences", sep="\n")
    return bool(judge.problems)


if __name__ == "__main__":
    sys.exit(main())
