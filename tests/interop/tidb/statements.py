"""DDL statements. Each runs in a database of its own, while another session writes to the table `t`."""

from dataclasses import dataclass

COLUMNS = "id INT NOT NULL, n INT, a INT, b VARCHAR(20), d DECIMAL(10,4), e ENUM('x', 'y'), c CHAR(9), ts TIMESTAMP NULL"
ROWS = ", ".join(
    f"({id}, {id}, {id * 11 - 40}, '{id} ', {id}.5555, {id % 2 + 1}, 'c{id}', '2024-01-0{id} 01:02:03')"
    if id % 4
    else f"({id}, {id}, 0, '', NULL, NULL, NULL, NULL)"
    for id in range(1, 10)
)
KEYED, HEAP = f"({COLUMNS}, PRIMARY KEY (id))", f"({COLUMNS})"
RANGES = "PARTITION BY RANGE (id) (PARTITION p0 VALUES LESS THAN (4), PARTITION p1 VALUES LESS THAN (7), PARTITION p2 VALUES LESS THAN (100000))"
HASHES = "PARTITION BY HASH (id) PARTITIONS 2"


@dataclass
class Scenario:
    # One that begins with `!` must fail, and is rolled back.
    statements: list[str]
    definition: str = KEYED
    setup: tuple[str, ...] = ()
    # Whether the last statement leaves no table `t`, so that an export without a time returns its last rows.
    drops: bool = False


def alter(*clauses: str, definition: str = KEYED, setup: tuple[str, ...] = ()) -> Scenario:
    return Scenario([f"ALTER TABLE t {clause}" for clause in clauses], definition, setup)


SCENARIOS = {
    "drop_table": Scenario(["DROP TABLE t"], drops=True),
    "drop_partitioned": Scenario(["DROP TABLE t"], f"{HEAP} {RANGES}", drops=True),
    "drop_database": Scenario(["DROP DATABASE {db}"], setup=("CREATE TABLE u (id INT)", "INSERT INTO u VALUES (1), (2)"), drops=True),
    "drop_twice": Scenario(["DROP TABLE t", "CREATE TABLE t (id INT, n INT, other TEXT)", "INSERT INTO t VALUES (1, 1, 'second')", "DROP TABLE t"], drops=True),
    "drop_and_recover": Scenario(["DROP TABLE t", "RECOVER TABLE t"]),
    "flashback_database": Scenario(["DROP DATABASE {db}", "FLASHBACK DATABASE {db}"]),
    "truncate": Scenario(["TRUNCATE TABLE t"]),
    "truncate_and_flashback": Scenario(["TRUNCATE TABLE t", "FLASHBACK TABLE t TO earlier"], f"{KEYED} {HASHES}"),
    "rename": Scenario(["RENAME TABLE t TO u"]),
    "swap": Scenario(["RENAME TABLE t TO x, u TO t, x TO u"], setup=("CREATE TABLE u (id INT, n INT)", "INSERT INTO u VALUES (1, -1)")),
    "move": Scenario(
        ["RENAME TABLE {db}_from.u TO {db}.u", "DROP DATABASE {db}_from"],
        setup=("CREATE DATABASE {db}_from", "CREATE TABLE {db}_from.u (id INT AUTO_INCREMENT PRIMARY KEY)", "INSERT INTO {db}_from.u VALUES (), ()"),
    ),
    "add_column": alter("ADD COLUMN z INT NOT NULL DEFAULT 7 AFTER id"),
    "drop_column": alter("DROP COLUMN a", "ADD COLUMN a INT DEFAULT 5"),
    "drop_required_column": alter("DROP COLUMN z", setup=("ALTER TABLE t ADD COLUMN z INT NOT NULL DEFAULT 3 FIRST",)),
    "rename_column": alter("RENAME COLUMN a TO z", "MODIFY COLUMN b VARCHAR(20) FIRST"),
    "widen": alter("MODIFY a BIGINT", "MODIFY e ENUM('x', 'y', 'z')", "MODIFY ts TIMESTAMP(3) NULL", "MODIFY d DECIMAL(20,4)"),
    "narrow": alter("MODIFY a TINYINT", "MODIFY b VARCHAR(5)", "MODIFY b CHAR(5)", "MODIFY c VARCHAR(4)"),
    "change_sign": alter("MODIFY a INT UNSIGNED", "MODIFY a SMALLINT", setup=("UPDATE t SET a = id * 28",)),
    "not_null": alter("MODIFY a INT NOT NULL DEFAULT 9", setup=("ALTER TABLE t ALTER a SET DEFAULT 8",)),
    "rewrite": alter("MODIFY a VARCHAR(12)", "MODIFY d DECIMAL(6,1)", "MODIFY e ENUM('y', 'x')", "MODIFY ts DATETIME", definition=HEAP),
    "rewrite_indexed": alter("CHANGE a z VARCHAR(12) FIRST", definition=f"({COLUMNS}, PRIMARY KEY (id, n) CLUSTERED, KEY (a))"),
    "rewrite_rolled_back": Scenario(["!ALTER TABLE t MODIFY c INT"]),
    "charset": alter("CONVERT TO CHARACTER SET utf8mb4", definition=f"{KEYED} CHARSET utf8"),
    "several_changes": alter("ADD COLUMN z INT DEFAULT 1 FIRST, DROP COLUMN b, MODIFY a VARCHAR(12), ADD INDEX (c)"),
    "indexes": alter("ADD UNIQUE INDEX u (id, a)", "ADD INDEX x ((a + 1))", "DROP INDEX x", "ADD PRIMARY KEY (id) NONCLUSTERED", definition=HEAP),
    "add_partition": alter("ADD PARTITION (PARTITION p3 VALUES LESS THAN MAXVALUE)", definition=f"{KEYED} {RANGES}"),
    "drop_partition": alter("DROP PARTITION p0", definition=f"{KEYED} {RANGES}"),
    "truncate_partition": alter("TRUNCATE PARTITION p1", definition=f"{HEAP} {RANGES}"),
    "drop_global_partition": alter("DROP PARTITION p0", "TRUNCATE PARTITION p1", definition=f"({COLUMNS}, UNIQUE KEY (c) GLOBAL) {RANGES}"),
    # Both tables have the same hidden row IDs.
    "exchange": alter(
        "EXCHANGE PARTITION p0 WITH TABLE u", "REMOVE PARTITIONING",
        definition=f"{HEAP} {RANGES}", setup=(f"CREATE TABLE u {HEAP}", "INSERT INTO u (id, n) VALUES (-1, 0), (-2, 0), (-3, 0), (-4, 0), (-5, 0)"),
    ),
    "reorganize": alter(
        "REORGANIZE PARTITION p1, p2 INTO (PARTITION q VALUES LESS THAN (9), PARTITION r VALUES LESS THAN MAXVALUE)", definition=f"{KEYED} {RANGES}"
    ),
    "coalesce": alter("ADD PARTITION PARTITIONS 1", "COALESCE PARTITION 2", definition=f"{HEAP} {HASHES}"),
    "partition": alter(HASHES),
    "repartition": alter(RANGES, "REMOVE PARTITIONING", definition=f"{KEYED} {HASHES}"),
    "views": Scenario(["CREATE VIEW v AS SELECT id FROM t", "CREATE SEQUENCE s", "DROP VIEW v", "DROP SEQUENCE s"]),
}
