"""A connection to TiDB that passes statements and values on as bytes, and what SELECT says about a database at a point in time."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import CLIENT  # type: ignore[import-untyped]

from harness.txn_client import unrounded
from harness.workplace import Failure

Row = tuple[bytes | None, ...]
NO_SUCH_DATABASE, NO_SUCH_TABLE = 1049, 1146


class Rejected(Failure):
    def __init__(self, statement: bytes, error: Exception) -> None:
        super().__init__(f"{statement[:300]!r}: {error}")
        self.code = error.args[0]


@contextlib.contextmanager
def ignoring(*codes: int) -> Iterator[None]:
    try:
        yield
    except Rejected as error:
        if error.code not in codes:
            raise


@dataclass(frozen=True)
class Column:
    name: str
    # Without its length and attributes, for example `varchar`.
    type: str
    is_generated: bool


@dataclass
class Table:
    # `BASE TABLE`, `VIEW` or `SEQUENCE`.
    kind: str
    create: bytes
    columns: list[Column]
    rows: list[Row]


@dataclass
class Database:
    create: bytes
    tables: dict[str, Table]


def quoted(*names: str) -> str:
    return ".".join("`" + name.replace("`", "``") + "`" for name in names)


def text(value: bytes | None) -> str:
    assert value is not None
    return value.decode()


def sorted_rows(rows: list[Row]) -> list[Row]:
    return sorted(rows, key=lambda row: [(value is not None, value or b"") for value in row])


def exact(column: Column) -> str:
    """An expression for the whole value. TiDB prints only six digits of a large FLOAT."""
    name = quoted(column.name)
    return f"CAST({name} AS DOUBLE)" if column.type == "float" else name


class Session:
    def __init__(self, port: int, *settings: str) -> None:
        self.connection: Any = pymysql.connect(
            host="127.0.0.1", port=port, user="root", autocommit=True, use_unicode=False, conv={}, client_flag=CLIENT.MULTI_STATEMENTS
        )
        for setting in "time_zone = '+00:00'", "autocommit = 1", *settings:
            self.run(f"SET {setting}")

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.close()

    def run(self, *statements: str | bytes) -> list[Row]:
        """Returns the rows of the last statement. A string may contain several."""
        rows: list[Row] = []
        with self.connection.cursor() as cursor:
            for statement in statements:
                encoded = statement.encode() if isinstance(statement, str) else statement
                try:
                    cursor.execute(encoded)
                    rows = list(cursor.fetchall())
                    while cursor.nextset():
                        rows = list(cursor.fetchall())
                except pymysql.MySQLError as error:
                    raise Rejected(encoded, error) from error
        return rows

    def value(self, query: str) -> str:
        return text(self.run(query)[0][0])

    def now(self) -> int:
        return int(unrounded(self.next_timestamp))

    def next_timestamp(self) -> int:
        self.run("BEGIN")
        now = int(self.value("SELECT @@tidb_current_ts"))
        self.run("ROLLBACK")
        return now

    def table(self, database: str, name: str, kind: str = "BASE TABLE") -> Table:
        both = quoted(database, name)
        create = self.run(f"SHOW CREATE TABLE {both}")[0][1] or b""
        if kind != "BASE TABLE":
            return Table(kind, create, [], [])
        columns = [
            Column(text(column), text(type).split("(")[0].split()[0], text(extra) in ("VIRTUAL GENERATED", "STORED GENERATED"))
            for column, type, _, _, _, extra in self.run(f"SHOW COLUMNS FROM {both}")
        ]
        return Table(kind, create, columns, sorted_rows(self.run(f"SELECT {', '.join(map(exact, columns))} FROM {both} USE INDEX ()")))

    def database(self, name: str) -> Database | None:
        with ignoring(NO_SUCH_DATABASE):
            found = Database(self.run(f"SHOW CREATE DATABASE {quoted(name)}")[0][1] or b"", {})
            for table, kind in self.run(f"SHOW FULL TABLES FROM {quoted(name)}"):
                # While a table is being dropped, SHOW TABLES still lists it.
                with ignoring(NO_SUCH_TABLE):
                    found.tables[text(table)] = self.table(name, text(table), text(kind))
            return found
        return None
