"""What TiDB answered about a workload. It is saved next to the archive, so that the program can be checked without servers."""

import dataclasses
import json
import pathlib
from dataclasses import dataclass, field
from typing import Any

from interop.tidb.session import Column, Database, Row, Table

FILE = "answers.json"


@dataclass
class State:
    label: str
    name: str
    # `None`: what an export without a time must return.
    at: int | None
    # `None`: the database did not exist.
    database: Database | None
    # Only this table is exported.
    table: str | None = None


@dataclass
class Transaction:
    label: str
    started: int
    committed: int
    after: Database


@dataclass
class Answers:
    # The full backup of an archive that only BR wrote, relative to the folder.
    snapshot: str | None = None
    states: list[State] = field(default_factory=list)
    # From `mysql.tidb_ddl_history`, for the databases of the DDL scenarios.
    jobs: list[dict[str, Any]] = field(default_factory=list)
    # Those of the database `shop`. The first one fills it.
    transactions: list[Transaction] = field(default_factory=list)

    def save(self, folder: pathlib.Path) -> None:
        (folder / FILE).write_text(json.dumps(dataclasses.asdict(self), default=shown, ensure_ascii=False))


def shown(value: bytes) -> str | dict[str, str]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"hex": value.hex()}


def parsed(value: str | dict[str, str]) -> bytes:
    return value.encode() if isinstance(value, str) else bytes.fromhex(value["hex"])


def load(folder: pathlib.Path) -> Answers:
    def row(values: list[Any]) -> Row:
        return tuple(None if value is None else parsed(value) for value in values)

    def table(saved: Any) -> Table:
        return Table(saved["kind"], parsed(saved["create"]), [Column(**column) for column in saved["columns"]], list(map(row, saved["rows"])))

    def database(saved: Any) -> Database:
        return Database(parsed(saved["create"]), {name: table(each) for name, each in saved["tables"].items()})

    saved = json.loads((folder / FILE).read_text())
    return Answers(
        saved["snapshot"],
        [State(**state | {"database": state["database"] and database(state["database"])}) for state in saved["states"]],
        saved["jobs"],
        [Transaction(**transaction | {"after": database(transaction["after"])}) for transaction in saved["transactions"]],
    )
