"""Tables that cover each type, handle, collation and partitioning, and random ones. Each has a column `n` that the workload updates."""

import os
import random
from dataclasses import dataclass, field

from pymysql.converters import escape_string  # type: ignore[import-untyped]

from interop.launchers import tikv_stores
from interop.tidb.session import quoted


@dataclass
class Schema:
    name: str
    # What follows the name in CREATE TABLE.
    definition: str
    # The columns that `rows` fill. Unless `n` is among them, it is the number of the row.
    columns: list[str]
    rows: list[list[str]]
    # Statements that run when half of the rows exist. `{t}` is the table.
    changes: list[str] = field(default_factory=list)


def string(value: str) -> str:
    return f"'{escape_string(value)}'"


def integers(bits: int, is_signed: bool) -> list[str]:
    """The limits, and both sides of each length that the row format has."""
    low, high = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if is_signed else (0, 2**bits - 1)
    steps = {sign * 2**power + offset for power in (7, 8, 15, 16, 31, 32, 63) for sign in (1, -1) for offset in (0, -1)}
    return [str(value) for value in sorted({low, high, 0, 1, -1} | steps) if low <= value <= high]


def literals(*values: str) -> list[str]:
    return [f"'{value}'" for value in values]


def members(count: int) -> str:
    return ", ".join(f"'m{number}'" for number in range(count))


AWKWARD = [
    "", " ", "a", "A ", " a  ", "NULL", "\\N", "\\", "\\\\'", "'", '"', '""', "a,b", '","', "\0", "\n", "\r\n", "\t", "\x1a", "\b", "%_\\%", "');\n-- x",
    "/*! 1 */", "12345678", "123456789", "äÖß", "中文", "\ufeff\u2028", "😀",
]
TEXTS = [string(value) for value in AWKWARD]
BYTES = [f"x'{digits}'" for digits in ("", "00", "0000", "61", "6120", "5c4e", "27225c0a0d1a2c", "80", "ff", "c328", "ff" * 8, "000102030405060708")]
ALL_BYTES = f"x'{bytes(range(256)).hex()}'"
DATES = "0000-00-00", "0001-01-01", "1000-01-01", "2024-00-00", "2024-02-00", "2024-02-29", "2023-02-31", "9999-12-31"
DATETIMES = literals(*DATES, "1969-12-31 23:59:59.123456", "2024-03-31 02:30:00.000001", "9999-12-31 23:59:59.4")
TIMESTAMPS = literals("0000-00-00 00:00:00", "1970-01-01 00:00:01", "2024-03-31 02:30:00.000001", "2024-10-27 01:30:00.123456", "2038-01-19 03:14:07.4")
TIMES = literals("-838:59:59", "-100:00:00.5", "-00:00:01", "-00:00:00.000001", "00:00:00", "00:00:00.01", "23:59:59.999999", "24:00:00", "838:59:59")
FLOATS = "0 -0e0 1 -1.5 0.1 16777216 1234567.9 1e15 1.2345678e20 1.2345678e-20 1e-45 1.17549435e-38 3.402823466e38 -3.402823466e38".split()
DOUBLES = FLOATS + "0.30000000000000004e0 9007199254740993e0 1e21 1e23 5e-324 2.2250738585072014e-308 1.7976931348623157e308 -1.7976931348623157e308".split()
JSONS = [
    *literals("null", "true", "false", "0", "-9223372036854775808", "9223372036854775807", "18446744073709551615", "1.0", "-0.0", "0.1", "1e14"),
    *literals("1e15", "1e20", "1e21"),
    *literals("1e-7", "1.5e-15", "1e-16", "5e-324", "1.7976931348623157e308", '""', "[]", "{}", "[null, true, false, 1, 1.5, [], {}]", "[" * 90 + "]" * 90),
    *literals('{"b": 1, "aa": {"c": [1, {"d": null}]}, "": 2, "B": "x"}'),
    f"JSON_ARRAY({', '.join(TEXTS)}, {string(chr(1) + chr(12) + chr(127) + '<>&/' + chr(0x2029))})",
    f"JSON_OBJECT({', '.join(f'{key}, 1' for key in TEXTS)})",
    "JSON_ARRAY(REPEAT('x', 200), 1.50)",
    "CAST(DATE '2024-02-29' AS JSON)",
    "JSON_ARRAY(TIMESTAMP '2024-02-29 01:02:03.000004', CAST('9999-12-31 23:59:59' AS DATETIME), CAST('-838:59:59' AS TIME), CAST('01:02:03.45' AS TIME(2)))",
    "JSON_ARRAY(x'00ff', CAST('ab' AS BINARY(4)), CAST(REPEAT('z', 100) AS BINARY))",
]


def decimals(precision: int, scale: int) -> list[str]:
    digits = ("1234567890" * 7)[:precision]
    largest, smallest, mixed = (f"0{value[: precision - scale]}.{value[precision - scale :]}0" for value in ("9" * precision, "1".zfill(precision), digits))
    return literals("0", largest, f"-{largest}", smallest, f"-{smallest}", mixed, f"-{mixed}")


# Groups of column types, with their values.
TYPES: dict[str, dict[str, list[str]]] = {
    "integers": {
        **{
            f"{name}{sign}": integers(bits, not sign)
            for name, bits in (("TINYINT", 8), ("SMALLINT", 16), ("MEDIUMINT", 24), ("INT", 32), ("BIGINT", 64))
            for sign in ("", " UNSIGNED")
        },
        "BOOL": ["TRUE", "FALSE"],
        "INT(6) ZEROFILL": ["0", "42", "4294967295"],
        "YEAR": ["0", "1901", "2000", "2155"],
    },
    "floats": {"FLOAT": FLOATS, "DOUBLE": DOUBLES, "FLOAT(7,3)": ["0", "1.1", "-9999.999"], "DOUBLE(20,5) UNSIGNED": ["0", "1.1", "123456789012.34567"]},
    "decimals": {
        **{
            f"DECIMAL({precision},{scale})": decimals(precision, scale)
            for precision, scale in ((1, 0), (1, 1), (5, 2), (9, 0), (9, 9), (10, 3), (12, 4), (11, 5), (18, 9), (30, 30), (65, 0), (65, 30))
        },
        "DECIMAL(8,2) UNSIGNED ZEROFILL": ["0", "1.005", "999999.99"],
    },
    "times": {
        "DATE": literals(*DATES),
        **{f"{name}({digits})": values for name, values in (("DATETIME", DATETIMES), ("TIMESTAMP", TIMESTAMPS), ("TIME", TIMES)) for digits in (0, 1, 3, 6)},
    },
    "texts": {
        **dict.fromkeys(("CHAR(12)", "VARCHAR(20)", "TINYTEXT", "TEXT", "MEDIUMTEXT", "LONGTEXT"), TEXTS),
        "CHAR(0)": ["''"],
        "VARCHAR(20) CHARSET utf8": TEXTS[:-1],
        "VARCHAR(20) CHARSET ascii": TEXTS[:-4],
        "VARCHAR(20) CHARSET latin1": TEXTS,
    },
    # In GBK, the second byte of 昞 is a backslash.
    "chinese": {
        f"{name} CHARSET {charset}": [string(value) for value in ("", "a'", "中文", "昞", "昞'")]
        for name in ("VARCHAR(9)", "TEXT")
        for charset in ("gbk", "gb18030")
    },
    "latin1": {"VARCHAR(9) CHARSET latin1": ["x'e4f6fc'", "x'ff27'", "x'c3a4'"]},
    "binaries": {
        **dict.fromkeys(("BINARY(9)", "VARBINARY(20)", "TINYBLOB"), BYTES),
        **dict.fromkeys(("BLOB", "MEDIUMBLOB", "LONGBLOB"), [*BYTES, ALL_BYTES]),
    },
    "bits": {f"BIT({bits})": integers(bits, False) for bits in (1, 7, 8, 9, 33, 64)},
    "enums": {
        "ENUM('a', 'B', 'it''s', 'x,y', 'back\\\\slash', '中', 'NULL')": ["1", "2", "3", "4", "5", "6", "7"],
        "ENUM('2', '1', '0')": ["1", "2", "3"],
        "ENUM('', 'a')": ["1", "2"],
        # A member that does not exist is stored as 0.
        "ENUM('valid')": ["1", "'invalid'"],
        f"ENUM({members(260)})": ["1", "255", "256", "260"],
        "SET('a', 'it''s', '中', '1')": ["0", "1", "2", "8", "15"],
        f"SET({members(64)})": ["0", "1", "9223372036854775808", "18446744073709551615"],
    },
    "documents": {"JSON": JSONS},
    "vectors": {"VECTOR": literals("[]", "[0]", "[1.5,-2,0.1]", "[3.4028234e38,1e-45,16777216,1e-7,1e21]"), "VECTOR(3)": literals("[1,2,3]", "[-0.25,1e10,0]")},
}
# An older TiKV cannot read a table that has a vector.
IS_RECENT_TIKV = not os.environ.get("TIKV_SERVER") or tikv_stores.release() >= (8, 4)
if not IS_RECENT_TIKV:
    del TYPES["vectors"]
VALUES = {kind: values for group in TYPES.values() for kind, values in group.items()}
COLLATIONS = (
    "utf8mb4_bin", "utf8mb4_general_ci", "utf8mb4_unicode_ci", "utf8mb4_0900_ai_ci", "utf8mb4_0900_bin", "utf8_bin", "utf8_general_ci", "utf8_unicode_ci",
    "ascii_bin", "latin1_bin", "gbk_bin", "gbk_chinese_ci", "gb18030_bin", "gb18030_chinese_ci", "binary",
)
# The workload uses its row formats in turn, so a value that is repeated this often is stored in each.
FORMATS = 3
ODD_NAME = "Odd `names`.%/"


def can_be_key(kind: str) -> bool:
    return not any(word in kind for word in ("TEXT", "BLOB", "JSON", "VECTOR", "CHAR(0)", "'valid'"))


def types() -> list[Schema]:
    schemas = []
    for name, group in TYPES.items():
        columns = [f"c{number}" for number in range(len(group))]
        definition = ", ".join(f"{column} {kind} NULL" for column, kind in zip(columns, group, strict=True))
        count = max(map(len, group.values())) + 1
        values = [[kind[row] if row < len(kind) else "NULL" for kind in group.values()] for row in range(count) for _ in range(FORMATS)]
        schemas.append(Schema(name, f"(id INT PRIMARY KEY, n INT, {definition})", ["id", *columns], [[str(id), *row] for id, row in enumerate(values)]))
    # Row format 2 has longer offsets above 64 KiB, and longer column IDs above 255.
    wide = [f"c{number}" for number in range(260)]
    sparse = [[str(column) if (column + row) % 7 else "NULL" for column in range(260)] for row in range(6)]
    return [
        *schemas,
        Schema("long_values", "(n INT, a LONGTEXT, b LONGBLOB)", ["a", "b"], [["REPEAT('ä''', 25000)", "REPEAT(x'00ff', 300)"]] * FORMATS * 2),
        Schema("wide", f"(n INT, {', '.join(f'{c} INT' for c in wide)})", wide, sparse),
    ]


def keyed(name: str, kind: str, values: list[str], key: str = "(k) CLUSTERED") -> Schema:
    return Schema(name, f"(n INT, k {kind} NOT NULL, PRIMARY KEY {key})", ["k"], [[value] for value in values])


def handles() -> list[Schema]:
    single = (
        "TINYINT", "INT UNSIGNED", "BIGINT", "BIGINT UNSIGNED", "YEAR", "FLOAT", "DOUBLE", "DECIMAL(1,0)", "DECIMAL(65,30)", "DATE", "DATETIME(6)",
        "TIMESTAMP(3)", "TIME(6)", "CHAR(12)", "VARCHAR(20)", "BINARY(9)", "VARBINARY(20)", "BIT(9)", "BIT(64)", "ENUM('2', '1', '0')",
        "SET('a', 'it''s', '中', '1')",
    )
    several = ["BIGINT", "BIGINT UNSIGNED", "DECIMAL(5,2)", "VARCHAR(20)", "TIME(3)", "DATE", "DOUBLE"]
    names = [f"k{number}" for number in range(len(several))]
    numbers = [[str(number)] for number in range(1, 7)]
    return [
        *(keyed(f"key_{number}_{kind.split('(')[0].replace(' ', '_').lower()}", kind, VALUES[kind]) for number, kind in enumerate(single)),
        keyed("nonclustered_int", "BIGINT", VALUES["BIGINT"], "(k) NONCLUSTERED"),
        keyed("nonclustered_text", "VARCHAR(20)", TEXTS, "(k) NONCLUSTERED"),
        keyed("prefix_text", "TEXT", TEXTS, "(k(2)) CLUSTERED"),
        keyed("prefix_char", "CHAR(12)", TEXTS, "(k(3)) CLUSTERED"),
        keyed("prefix_blob", "BLOB", BYTES, "(k(2)) CLUSTERED"),
        Schema(
            "several_columns",
            f"(n INT, {', '.join(f'{name} {kind}' for name, kind in zip(names, several, strict=True))}, PRIMARY KEY ({', '.join(reversed(names))}) CLUSTERED)",
            names, [[VALUES[kind][row % len(VALUES[kind])] for kind in several] for row in range(18)],
        ),
        Schema("only_the_key", "(n INT PRIMARY KEY)", [], [[]] * 6),
        Schema("equal_rows", "(n INT)", ["n"], [["NULL"]] * 6 + [["1"]] * 3),
        Schema("sharded", "(n INT, a INT, UNIQUE KEY (a)) SHARD_ROW_ID_BITS = 4 PRE_SPLIT_REGIONS = 2", ["a"], numbers),
        Schema("auto_increment", "(id BIGINT AUTO_INCREMENT PRIMARY KEY, n INT)", ["id"], [["0"], *[["NULL"]] * 5]),
        Schema("auto_increment_uncached", "(id INT UNSIGNED AUTO_INCREMENT, n INT, KEY (id)) AUTO_ID_CACHE 1 AUTO_INCREMENT 500", ["id"], [["NULL"]] * 6),
        Schema("auto_random", "(id BIGINT AUTO_RANDOM PRIMARY KEY, n INT)", [], [[]] * 6),
        Schema("auto_random_range", "(id BIGINT UNSIGNED AUTO_RANDOM(3, 54), n INT, PRIMARY KEY (id))", [], [[]] * 6),
    ]


def collations() -> list[Schema]:
    schemas = []
    for collation in COLLATIONS:
        values = [string(value) for value in ("", "a", "B", "Ab ", " c  ", "a\t", "12345678", *(() if "ascii" in collation else ("é", "中文")))]
        columns = f"n INT, i INT, c CHAR(9) COLLATE `{collation}`, v VARCHAR(9) COLLATE `{collation}`, p VARCHAR(9) COLLATE `{collation}`"
        rows = [[str(number), value, value, value] for value in values for number in range(FORMATS)]
        schemas.append(Schema(collation, f"({columns}, PRIMARY KEY (c, v, p(1), i) CLUSTERED)", ["i", "c", "v", "p"], rows))
    return schemas


def partitions() -> list[Schema]:
    clauses = {
        "by_range": "RANGE (id) (PARTITION a VALUES LESS THAN (-1) COMMENT 'it''s', PARTITION `b ``c` VALUES LESS THAN (4), "
        "PARTITION d VALUES LESS THAN MAXVALUE)",
        "by_expression": "RANGE (YEAR(day)) (PARTITION a VALUES LESS THAN (2003), PARTITION b VALUES LESS THAN (2100))",
        "by_range_columns": "RANGE COLUMNS (word, day) (PARTITION a VALUES LESS THAN ('it''s', '2003-01-01'), "
        "PARTITION b VALUES LESS THAN (MAXVALUE, MAXVALUE))",
        "by_interval": "RANGE (id) INTERVAL (4) FIRST PARTITION LESS THAN (0) LAST PARTITION LESS THAN (8) NULL PARTITION MAXVALUE PARTITION",
        "by_list": "LIST (id) (PARTITION a VALUES IN (NULL, -3, 0), PARTITION b VALUES IN (1, 2), PARTITION c DEFAULT)",
        "by_list_columns": "LIST COLUMNS (id, word) (PARTITION a VALUES IN ((0, 'a'), (1, 'it''s')), PARTITION b VALUES IN ((2, NULL), DEFAULT))",
        "by_hash": "HASH (id) PARTITIONS 3",
        "by_named_hash": "HASH (id + 1) (PARTITION x, PARTITION y COMMENT 'why')",
        "by_key": "KEY (word, id) PARTITIONS 3",
    }
    columns, names = "n INT, id INT, word VARCHAR(9), day DATE", ["id", "word", "day"]
    rows = [[str(id), ("'a'", "'it''s'", "'z'")[id % 3], f"'{2003 + id}-01-01'"] for id in range(-3, 9)]
    return [
        *(Schema(name, f"({columns}) PARTITION BY {clause}", names, [*rows, ["NULL"] * 3]) for name, clause in clauses.items()),
        Schema("int_handle", f"({columns}, PRIMARY KEY (id)) PARTITION BY KEY () PARTITIONS 2", names, rows),
        Schema("common_handle", f"({columns}, PRIMARY KEY (word, id) CLUSTERED) PARTITION BY HASH (id) PARTITIONS 2", names, rows),
        Schema("global_index", f"({columns}, UNIQUE KEY by_day (day) GLOBAL) PARTITION BY HASH (id) PARTITIONS 2", names, rows),
    ]


def defaults() -> list[Schema]:
    """Rows that are older than a column."""
    given = [
        "TINYINT DEFAULT -128", "BIGINT UNSIGNED DEFAULT 18446744073709551615", "INT DEFAULT '12'", "INT DEFAULT 1.6", "BOOL DEFAULT TRUE", "YEAR DEFAULT 24",
        "YEAR DEFAULT '0'", "YEAR DEFAULT 0", "FLOAT DEFAULT 0.1", "FLOAT(7,3) DEFAULT 1.23456", "DOUBLE DEFAULT 1e300", "DECIMAL(10,3) DEFAULT 1.5",
        "DECIMAL(5,2) DEFAULT '-1.005'", "DECIMAL(5,0) DEFAULT 1e2", "DATE DEFAULT '2024-2-9'", "DATE DEFAULT 20240229", "DATE DEFAULT '0000-00-00'",
        "DATETIME(3) DEFAULT '2024-02-29'", "DATETIME DEFAULT '2024-02-29 23:59:59.6'", "DATETIME(6) DEFAULT CURRENT_TIMESTAMP(6)",
        "TIMESTAMP DEFAULT '2024-01-01 03:00:00'", "TIMESTAMP(3) DEFAULT CURRENT_TIMESTAMP(3) ON UPDATE CURRENT_TIMESTAMP(3)",
        "TIMESTAMP DEFAULT '0000-00-00 00:00:00'",
        "TIME(2) DEFAULT '-1:2:3.456'", "TIME DEFAULT 123", "CHAR(5) DEFAULT 'a  '", "VARCHAR(20) DEFAULT 'it''s \\\\ \"中\"\\n '", "VARCHAR(5) DEFAULT ''",
        "VARCHAR(5) DEFAULT 'NULL'", "VARCHAR(5) DEFAULT 12", "VARCHAR(20) DEFAULT 'CURRENT_TIMESTAMP'", "VARCHAR(5) CHARSET gbk DEFAULT '中'",
        "BINARY(4) DEFAULT 'a'",
        "VARBINARY(4) DEFAULT x'0061'", "BIT(1) DEFAULT 1", "BIT(9) DEFAULT b'100000001'", "BIT(16) DEFAULT 0", "BIT(64) DEFAULT x'ffffffffffffff80'",
        "ENUM('a', 'b') DEFAULT 'b'", "ENUM('2', '1') DEFAULT 1", "ENUM('a', 'b') COLLATE utf8mb4_general_ci DEFAULT 'B'", "SET('a', 'b', 'c') DEFAULT 'c,a'",
        "SET('a', 'b', 'c') DEFAULT 6", "SET('a') DEFAULT ''", "INT", "JSON",
    ]
    implied = [
        "INT", "BIGINT UNSIGNED", "YEAR", "FLOAT", "DOUBLE", "DECIMAL(6,2)", "DATE", "DATETIME(3)", "TIMESTAMP", "TIME(1)", "CHAR(3)", "VARCHAR(3)", "TEXT",
        "BINARY(3)", "VARBINARY(3)", "BLOB", "BIT(9)", "ENUM('x', 'y')", "SET('x', 'y')", "JSON",
    ]

    def added(name: str, kinds: list[str], *later: str) -> Schema:
        add = "ALTER TABLE {t} " + ", ".join(f"ADD COLUMN c{number} {kind}" for number, kind in enumerate(kinds))
        changes = ["SET time_zone = '+08:00'", add, *later, "SET time_zone = '+00:00'"]
        return Schema(name, "(id INT PRIMARY KEY, n INT)", ["id"], [[str(id)] for id in range(12)], changes)

    return [
        added("given", given),
        added("given_not_null", [f"{kind} NOT NULL" for kind in given[:-2]]),
        added("implied", [f"{kind} NOT NULL" for kind in implied]),
        added("not_utf8", ["VARBINARY(4) DEFAULT x'ff80'"]),
        *([added("empty_vector", ["VECTOR NOT NULL"])] if IS_RECENT_TIKV else []),
        added(
            "changed", ["INT DEFAULT 1", "INT", "VARCHAR(5) NOT NULL DEFAULT 'old'", "INT DEFAULT 4", "ENUM('a', 'b') DEFAULT 'b'", "INT DEFAULT 6"],
            "ALTER TABLE {t} ALTER c0 SET DEFAULT 2", "ALTER TABLE {t} ALTER c1 SET DEFAULT 3", "ALTER TABLE {t} MODIFY c2 VARCHAR(9) NOT NULL DEFAULT 'new'",
            "ALTER TABLE {t} MODIFY c3 BIGINT", "ALTER TABLE {t} MODIFY c4 ENUM('a', 'b', 'c') DEFAULT 'c'", "UPDATE {t} SET c5 = NULL WHERE id IN (3, 4)",
        ),
    ]


def features() -> list[Schema]:
    """What CREATE TABLE has to reproduce."""
    numbers = [[str(number)] for number in range(1, 7)]
    return [
        Schema(
            "generated",
            "(v INT AS (a + 1) VIRTUAL, a INT, s VARCHAR(30) AS (CONCAT(a, 'it''s \\\\')) STORED NOT NULL, n INT, j JSON AS (JSON_ARRAY(a, s)), KEY (v))",
            ["a"], numbers, ["ALTER TABLE {t} ADD COLUMN later INT AS (a * 2) AFTER a"],
        ),
        Schema("generated_key", "(a INT, k INT AS (a * 2) STORED, n INT, PRIMARY KEY (k) CLUSTERED)", ["a"], numbers),
        Schema(
            "indexes",
            "(a INT, n INT, t VARCHAR(20), j JSON, UNIQUE KEY u (a, t(3)) COMMENT 'it''s', KEY hidden (n) INVISIBLE, KEY e ((LOWER(t)), a), "
            "KEY m ((CAST(j AS SIGNED ARRAY))), KEY h (a) USING HASH)",
            ["a", "t", "j"], [[a, "'Ab'", "'[1, 2]'"] for (a,) in numbers], ["ALTER TABLE {t} ADD COLUMN after_hidden INT DEFAULT 5"],
        ),
        Schema("partial_index", "(a INT, n INT, KEY p (n) WHERE a > 2)", ["a"], numbers),
        Schema("parent", "(id INT PRIMARY KEY, n INT)", ["id"], numbers),
        Schema("child", "(p INT, n INT, CONSTRAINT `f k` FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE ON UPDATE SET NULL)", ["p"], numbers),
        Schema("checked", "(a INT CHECK (a > 0), n INT, CONSTRAINT lax CHECK (a < 3) NOT ENFORCED)", ["a"], numbers),
        Schema(
            "default_expressions",
            "(a INT, n INT, u VARCHAR(36) DEFAULT (UUID()), r DOUBLE DEFAULT (RAND()), d DATE DEFAULT (CURRENT_DATE), j JSON DEFAULT (JSON_ARRAY(1)), "
            "t DATETIME(3) DEFAULT NOW(3) ON UPDATE NOW(3), s BIGINT DEFAULT NEXTVAL(numbers))",
            ["a"], numbers,
        ),
        Schema(
            "options",
            "(a INT COMMENT 'it''s \\\\ \\n', n INT, t VARCHAR(5), u VARCHAR(5) CHARSET utf8mb4, b VARCHAR(5) BINARY, c TEXT COLLATE utf8_unicode_ci) "
            "CHARSET utf8 COLLATE utf8_general_ci COMMENT '\"x\"; it''s' AUTO_ID_CACHE 100",
            ["a"], numbers,
        ),
        # With TTL enabled, an import would lose these rows again.
        Schema("expiring", "(n INT, born DATETIME) TTL = born + INTERVAL 3 MONTH TTL_JOB_INTERVAL = '7h'", ["born"], [["'2001-01-01'"]] * 6),
        Schema("no_rows", "(n INT)", [], []),
    ]


def names() -> list[Schema]:
    columns = ["select", "a`b", "a b", 'a"b', "a,b", "a'b", "a\\b", "a\nb", "中", "1", "_Col$_x", "MiXed"]
    definition = f"(n INT, {', '.join(f'{quoted(column)} INT' for column in columns)}, g INT AS (n), KEY `k``;` (`a``b`))"
    rows = [[str(row + number) for number in range(len(columns))] for row in range(4)]
    return [Schema(name, definition, columns, rows) for name in ("a.b", "a`b", "../up", "a%2Eb", "t-schema", "MiXed", "表 '\";\\", "a\nb", "*")]


def random_schema(name: str, seed: int) -> Schema:
    rng = random.Random(seed)
    kinds = rng.choices([kind for kind in VALUES if len(kind) < 200], k=rng.randint(1, 10))
    columns = [f"c{number}" for number in range(len(kinds))]
    candidates = [column for column, kind in zip(columns, kinds, strict=True) if can_be_key(kind)]
    key = rng.sample(candidates, min(len(candidates), rng.choice((0, 1, 1, 2, 3))))
    required = {column for column in columns if column in key or rng.random() < 0.3}

    def declared(column: str, kind: str) -> str:
        collation = f" COLLATE {rng.choice(COLLATIONS[:5])}" if kind in ("CHAR(12)", "VARCHAR(20)", "TEXT") else ""
        return f"{column} {kind}{collation} {'NOT NULL' if column in required else 'NULL'}"

    def value(column: str, kind: str) -> str:
        if column not in required and rng.random() < 0.2:
            return "NULL"
        if "INT" in kind and "TEXT" not in kind and rng.random() < 0.5:
            return str(rng.getrandbits(rng.randint(1, 63)) * rng.choice((1, -1)))
        if kind.startswith(("DECIMAL", "FLOAT", "DOUBLE")) and rng.random() < 0.5:
            return f"{rng.uniform(-1, 1):.17f}e{rng.randint(-12, 12)}"
        return rng.choice(VALUES[kind])

    parts = [*map(declared, columns, kinds, strict=True), "n INT"]
    rng.shuffle(parts)
    if key:
        parts.append(f"PRIMARY KEY ({', '.join(key)}) {rng.choice(('CLUSTERED', 'CLUSTERED', 'NONCLUSTERED'))}")
    # With other types, such as a zero DATETIME, TiDB can look for a row in the wrong partition.
    hashed = [column for column, kind in zip(columns, kinds, strict=True) if column in key and ("INT" in kind or kind.endswith("(20)"))]
    partitioning = f" PARTITION BY KEY ({hashed[0]}) PARTITIONS {rng.randint(1, 4)}" if hashed and rng.random() < 0.5 else ""
    added = rng.choice([kind for kind in kinds if "VECTOR" not in kind] or ["INT"])
    changes = [
        f"ALTER TABLE {{t}} ADD COLUMN added {added} {rng.choice(('NULL', 'NOT NULL'))} FIRST",
        "ALTER TABLE {t} ADD COLUMN gone INT DEFAULT 7",
        "ALTER TABLE {t} MODIFY COLUMN n BIGINT FIRST",
    ]
    changes = rng.sample(changes, rng.randint(0, 2))
    rows = [list(map(value, columns, kinds, strict=True)) for _ in range(rng.randint(6, 30))]
    return Schema(name, f"({', '.join(parts)}){partitioning}", columns, rows, changes)


def fixed() -> dict[str, list[Schema]]:
    """The tables of each database."""
    return {
        "types": types(), "handles": handles(), "collations": collations(), "partitions": partitions(), "defaults": defaults(), "features": features(),
        ODD_NAME: names(),
    }
