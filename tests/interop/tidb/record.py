"""Records what a real TiDB stores and answers, for the tests that run without servers.

    python -m interop.tidb.record golden KIND      a small archive in tests/golden/tidb
    python -m interop.tidb.record full KIND FOLDER the whole workload; FOLDER/rows replaces ops/rows/tests/recorded
"""

import argparse
import contextlib
import json
import pathlib
import shutil
import signal
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from typing import Any

from harness.workplace import ROOT, Workplace, end
from interop.tidb import archives, schemas, statements, stored
from interop.tidb.answers import State, shown
from interop.tidb.table_workload import Selection, Workload, everything

GOLDEN = ROOT / "tests/golden/tidb"
SCENARIOS = "drop_table", "drop_database", "drop_twice", "drop_and_recover", "truncate", "rename", "add_column", "rewrite_indexed", "exchange", "partition"


def sample() -> Selection:
    fixed = schemas.fixed()
    databases = {
        "types": [schema for schema in fixed["types"] if schema.name != "wide"],
        "handles": fixed["handles"][3::6],
        "partitions": fixed["partitions"][-3:],
        "defaults": fixed["defaults"][-1:],
        "features": fixed["features"],
        schemas.ODD_NAME: fixed[schemas.ODD_NAME][:3],
    }
    return Selection(databases, {name: statements.SCENARIOS[name] for name in SCENARIOS})


@contextlib.contextmanager
def workplace() -> Iterator[Workplace]:
    """Its folder stays after a failure, for the logs."""
    place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tidb-"))
    try:
        yield place
    finally:
        for process in reversed(place.processes):
            end(process, signal.SIGKILL)
    shutil.rmtree(place.folder)


def stored_tables(workload: Workload, state: State) -> Iterator[dict[str, Any]]:
    assert state.at and state.database
    database = stored.database(workload.client, state.name, state.at)
    for record in stored.records(workload.client, f"DB:{database['id']}", state.at):
        if table := state.database.tables.get(record["name"]["O"]):
            yield {
                "label": f"{state.name}.{record['name']['O']}: {state.label}",
                "database": database,
                "create_database": state.database.create,
                "table": record,
                "create": table.create,
                "pairs": [[key.hex(), value.hex()] for key, value in stored.rows(workload.client, record, state.at)],
                "columns": [column.name for column in table.columns],
                "rows": table.rows,
            }


def shape(case: dict[str, Any]) -> str:
    """What makes a case differ for the decoder."""
    table = case["table"]
    columns = [(column["id"], column["state"]) for column in table["cols"] or []]
    return repr((case["create"], columns, table["partition"] and table["partition"].get("ddl_state")))


def save_rows(cases: Iterable[dict[str, Any]], folder: pathlib.Path) -> None:
    """One line for each fixed table, and for each shape that a DDL statement gave a table."""
    files: dict[str, dict[str, str]] = {}
    for case in cases:
        database = case["database"]["db_name"]["O"]
        if not database.startswith("random") and case["table"]["name"]["O"] != "long_values":
            name = "ddl" if database.startswith("ddl_") else "names" if database == schemas.ODD_NAME else database
            files.setdefault(name, {})[shape(case)] = json.dumps(case, default=shown, ensure_ascii=False, separators=(",", ":"))
    folder.mkdir(parents=True, exist_ok=True)
    for name, lines in files.items():
        (folder / f"{name}.jsonl").write_text("".join(f"{line}\n" for line in lines.values()))


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("size", choices=("golden", "full"))
    parser.add_argument("kind", choices=archives.KINDS)
    parser.add_argument("folder", type=pathlib.Path, nargs="?")
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    if (args.size == "full") != bool(args.folder):
        parser.error("`full` needs a folder, and `golden` takes none")
    with workplace() as place:
        if args.folder:
            workload = archives.record(place, args.kind, everything(args.seed), args.folder)
            states = [state for state in workload.answers.states if state.at and state.database and state.label != "changed" and state.name != "shop"]
            save_rows((case for state in states for case in stored_tables(workload, state)), args.folder / "rows")
        else:
            archives.record(place, args.kind, sample(), place.path("saved"))
            GOLDEN.mkdir(exist_ok=True)
            with tarfile.open(GOLDEN / f"{args.kind}.tar.xz", "w:xz") as packed:
                packed.add(place.path("saved"), args.kind, filter=anonymous)


if __name__ == "__main__":
    main()
