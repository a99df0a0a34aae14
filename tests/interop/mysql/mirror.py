"""Tables in MySQL whose changes are also written to a playground, as TiDB would store them. MySQL computes cascades and generated columns."""

import json
import re
import struct
from typing import NamedTuple

from harness.polling import commit
from harness.tidb_imitation import PUBLIC, Record, catalog_key, name, row_key
from harness.txn_client import TxnClient
from interop.tidb.session import Session, text

PARENT, CHILD = "shop.parent", "billing.child"
DEFINITIONS = (
    "CREATE DATABASE shop",
    "CREATE DATABASE billing",
    f"CREATE TABLE {PARENT} (id BIGINT PRIMARY KEY, token BIGINT, views BIGINT, value BIGINT, paid TIMESTAMP NULL, day DATE AS (DATE(paid)) STORED)",
    f"CREATE TABLE {CHILD} (id BIGINT PRIMARY KEY, token BIGINT, views BIGINT, value BIGINT, paid TIMESTAMP NULL, day DATE,"
    f" FOREIGN KEY (value) REFERENCES {PARENT} (id) ON DELETE CASCADE ON UPDATE CASCADE)",
)
# The ids of the database and of the table.
IDS = {PARENT: (2, 100), CHILD: (3, 101)}
BIGINT, TIMESTAMP, DATE = 8, 7, 10


class Row(NamedTuple):
    id: int
    # It never changes, and no other row has it.
    token: int
    views: int
    # A price, or the id of the parent.
    value: int
    paid: str
    day: str


# By table and token.
Rows = dict[tuple[str, int], Row]


def definition(table: str) -> Record:
    columns = [
        {
            "id": offset + 1, "name": name(column), "offset": offset, "state": PUBLIC, "version": 2,
            "type": {"Tp": kind, "Flag": 3 * (offset == 0), "Flen": 20, "Decimal": 0, "Charset": "binary", "Collate": "binary"},
        }
        for offset, (column, kind) in enumerate(zip(Row._fields, [*4 * [BIGINT], TIMESTAMP, DATE], strict=True))
    ]
    record = {"id": IDS[table][1], "name": name(table.split(".")[1]), "state": PUBLIC, "version": 5, "pk_is_handle": True, "cols": columns}
    if table == PARENT:
        columns[-1] |= {"generated_expr_string": "date(`paid`)", "generated_stored": True}
        return record
    key = {"fk_name": name("f"), "state": PUBLIC, "version": 1, "cols": [name("value")], "on_delete": 2, "on_update": 2}
    return record | {"fk_info": [key | {"ref_schema": name("shop"), "ref_table": name("parent"), "ref_cols": [name("id")]}]}


def packed(time: str) -> int:
    year, month, day, hour, minute, second = [*map(int, re.findall(r"\d+", time)), 0, 0, 0][:6]
    return (year * 13 + month) << 46 | day << 41 | hour << 36 | minute << 30 | second << 24


def stored(row: Row) -> bytes:
    """Row format 2, without the handle."""
    values = row.token, row.views, row.value, packed(row.paid), packed(row.day)
    return struct.pack("<BBHH5B5H5q", 0x80, 0, 5, 0, *range(2, 7), *range(8, 48, 8), *values)


class Mirror:
    def __init__(self, port: int, client: TxnClient) -> None:
        self.client, self.rows = client, Rows()
        self.reader, self.writer = Session(port), Session(port, "time_zone = @@GLOBAL.time_zone")
        self.writer.run(*DEFINITIONS)
        records: dict[bytes, bytes | None] = {}
        for table, (database_id, table_id) in IDS.items():
            database = {"id": database_id, "db_name": name(table.split(".")[0]), "state": PUBLIC}
            records[catalog_key(b"DBs", b"DB:%d" % database_id)] = json.dumps(database).encode()
            records[catalog_key(b"DB:%d" % database_id, b"Table:%d" % table_id)] = json.dumps(definition(table)).encode()
        commit(client, records)

    def read(self, table: str, source: str | None = None) -> Rows:
        found = Rows()
        for id, token, views, value, paid, day in (map(text, row) for row in self.reader.run(f"SELECT * FROM {source or table}")):
            assert (table, int(token)) not in found, f"{table} has the row {token} twice"
            found[table, int(token)] = Row(int(id), int(token), int(views), int(value), paid, day)
        return found

    def run(self, *statements: str) -> int:
        """Runs one transaction in the zone of the server. Returns its commit."""
        self.writer.run("BEGIN", *statements, "COMMIT")
        return self.publish()

    def publish(self) -> int:
        """Writes what has changed in MySQL as one transaction. Returns its commit, or 0."""
        def pairs(rows: Rows) -> dict[bytes, bytes]:
            return {row_key(IDS[table][1], row.id): stored(row) for (table, _), row in rows.items()}

        before, self.rows = pairs(self.rows), self.read(PARENT) | self.read(CHILD)
        after = pairs(self.rows)
        changes = {key: after.get(key) for key in sorted(before | after) if before.get(key) != after.get(key)}
        return commit(self.client, changes) if changes else 0
