"""Reads the files of an export, strictly and without the code under test, and loads them into TiDB."""

import pathlib
import re
import urllib.parse
from dataclasses import dataclass, field

from harness.workplace import Failure
from interop.tidb.session import Row, Session, quoted

# In the order in which a loader runs them.
SCHEMAS = "-schema-create.sql", "-schema-sequence.sql", "-schema.sql", "-schema-view.sql"
NUMBER = rb"-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?"
NAME = rb"`(?:[^`]|``)+`"
SETTING = re.compile(rb"\s*/\*(?:!\d+|T!\[\w+\]) SET [^*]*\*/;")
INSERT = re.compile(rb"\s*INSERT INTO (%s) (?:\(((?:%s,)*%s)\) )?VALUES\s*" % (NAME, NAME, NAME))
SQL_VALUE = re.compile(rb"(?:(NULL)|(%s)|x'([0-9a-fA-F]*)'|'((?:[^'\\\0\n\r]|\\[0nrZ'\"\\])*)')(,|\)[,;]\s*)" % NUMBER)
CSV_VALUE = re.compile(rb'(?:(\\N)|(%s)|"((?:[^"\\\0\n\r]|\\[0nr"\\])*)")(,|\r\n)' % NUMBER)
ESCAPES = {b"0": b"\0", b"n": b"\n", b"r": b"\r", b"Z": b"\x1a"}


@dataclass
class Data:
    # `None`: the file does not name them.
    columns: list[str] | None = None
    rows: list[Row] = field(default_factory=list)


def unescaped(value: bytes) -> bytes:
    return re.sub(rb"\\(.)", lambda match: ESCAPES.get(match[1], match[1]), value)


def unquoted(name: bytes) -> str:
    return name[1:-1].replace(b"``", b"`").decode()


def expect(pattern: re.Pattern[bytes], content: bytes, at: int) -> re.Match[bytes]:
    if match := pattern.match(content, at):
        return match
    raise Failure(f"cannot parse {content[at : at + 80]!r} at byte {at}")


def parse_sql(content: bytes, table: str, data: Data) -> None:
    at = 0
    while setting := SETTING.match(content, at):
        at = setting.end()
    while content[at:].strip():
        insert = expect(INSERT, content, at)
        if unquoted(insert[1]) != table:
            raise Failure(f"it inserts into {insert[1]!r}")
        data.columns, at, end = [unquoted(name) for name in re.findall(NAME, insert[2])] if insert[2] else None, insert.end(), b""
        while not end.startswith(b");"):
            at, row, end = expect(re.compile(rb"\("), content, at).end(), list[bytes | None](), b","
            while end == b",":
                value = expect(SQL_VALUE, content, at)
                null, number, digits, string, end = value.groups()
                row.append(None if null else number or (unescaped(string) if digits is None else bytes.fromhex(digits.decode())))
                at = value.end()
            data.rows.append(tuple(row))


def parse_csv(content: bytes, data: Data) -> None:
    at, lines, line = 0, list[Row](), list[bytes | None]()
    while at < len(content) or line:
        value = expect(CSV_VALUE, content, at)
        null, number, string, end = value.groups()
        line.append(None if null else number or unescaped(string))
        at = value.end()
        if end != b",":
            lines.append(tuple(line))
            line = []
    if not lines:
        raise Failure("it has no header")
    data.columns = [(name or b"").decode() for name in lines[0]]
    data.rows += lines[1:]


class Dump:
    """The files of a folder, by the names in Dumpling's layout."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.schemas: list[tuple[str, list[str], pathlib.Path]] = []
        self.data: list[tuple[list[str], pathlib.Path]] = []
        if not (folder / "metadata").is_file():
            raise Failure("the file `metadata` is missing")
        for file in sorted(folder.iterdir()):
            if suffix := next((suffix for suffix in SCHEMAS if file.name.endswith(suffix)), None):
                self.schemas.append((suffix, names_in(file.name.removesuffix(suffix)), file))
            elif match := re.fullmatch(r"(.*)\.\d{9}\.(?:sql|csv)", file.name):
                self.data.append((names_in(match[1]), file))
            elif file.name not in ("metadata", "load.sh"):
                raise Failure(f"{file.name} is not in Dumpling's layout")
        self.schemas.sort(key=lambda schema: SCHEMAS.index(schema[0]))

    def schema(self, suffix: str, *names: str) -> bytes | None:
        return next((file.read_bytes() for *key, file in self.schemas if key == [suffix, list(names)]), None)

    def rows(self, database: str, table: str, format: str) -> Data:
        data = Data()
        for names, file in self.data:
            if names == [database, table] and file.suffix == f".{format}":
                parse_csv(file.read_bytes(), data) if format == "csv" else parse_sql(file.read_bytes(), table, data)
        return data

    def load(self, port: int) -> None:
        """Each file gets a new session whose settings are unsuitable, because it must bring its own."""
        for names, file in [*((names, file) for _, names, file in self.schemas), *self.data]:
            with Session(port, "time_zone = '+05:00'", "NAMES latin1") as session:
                if len(names) > 1:
                    session.run(f"USE {quoted(names[0])}")
                session.run(file.read_bytes())


def names_in(stem: str) -> list[str]:
    return [urllib.parse.unquote(part) for part in stem.split(".")]
