"""SQL statements. Each runs in a database that is older than the full backup, and in a newer one."""

from typing import Any

from interop.launchers.tidb import TidbCluster

TABLES = """
CREATE DATABASE {db}; CREATE DATABASE {db}_dropped; CREATE TABLE {db}_dropped.t (id INT); INSERT INTO {db}_dropped.t VALUES (1); USE {db};
CREATE SEQUENCE numbers;
CREATE TABLE accounts (id BIGINT AUTO_INCREMENT PRIMARY KEY, n INT, note TEXT, KEY by_n (n));
CREATE TABLE randoms (id BIGINT AUTO_RANDOM PRIMARY KEY, n INT);
CREATE TABLE heap (id INT DEFAULT NEXTVAL(numbers), n INT);
CREATE TABLE changed (id INT PRIMARY KEY NONCLUSTERED, n INT, note TEXT, extra INT, KEY by_n (n), KEY by_extra (extra));
CREATE TABLE indexed (id INT NOT NULL, n INT, note VARCHAR(400), tags JSON);
CREATE TABLE parts (id INT, n INT) PARTITION BY RANGE (id)
    (PARTITION a VALUES LESS THAN (5), PARTITION b VALUES LESS THAN (10), PARTITION c VALUES LESS THAN (1000));
CREATE TABLE hashed (id INT, n INT) PARTITION BY HASH (id) PARTITIONS 2;
CREATE TABLE dropped LIKE accounts; CREATE TABLE truncated LIKE accounts;
INSERT INTO accounts (n, note) WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 20) SELECT n, REPEAT('x', n * 20) FROM c;
INSERT INTO randoms (n) SELECT n FROM accounts; INSERT INTO heap (n) SELECT n FROM accounts;
INSERT INTO changed SELECT id, n, note, n FROM accounts; INSERT INTO indexed SELECT id, n, note, JSON_ARRAY(n, n + 1) FROM accounts;
INSERT INTO parts SELECT id, n FROM accounts; INSERT INTO hashed SELECT id, n FROM accounts;
INSERT INTO dropped SELECT * FROM accounts; INSERT INTO truncated SELECT * FROM accounts
"""

DDL = """
USE {db}; DROP DATABASE {db}_dropped; DROP TABLE dropped; TRUNCATE TABLE truncated; INSERT INTO truncated (n) VALUES (1);
ALTER TABLE parts DROP PARTITION a; ALTER TABLE parts TRUNCATE PARTITION b;
ALTER TABLE parts REORGANIZE PARTITION c INTO (PARTITION d VALUES LESS THAN (15), PARTITION e VALUES LESS THAN (1000));
ALTER TABLE parts MODIFY COLUMN n VARCHAR(10); ALTER TABLE parts ADD INDEX by_n (n);
ALTER TABLE hashed PARTITION BY KEY (id) PARTITIONS 3; ALTER TABLE hashed REMOVE PARTITIONING;
ALTER TABLE changed DROP INDEX by_extra; ALTER TABLE changed DROP PRIMARY KEY; ALTER TABLE changed DROP COLUMN extra;
ALTER TABLE changed MODIFY COLUMN n VARCHAR(10);
ALTER TABLE indexed ADD PRIMARY KEY (id) NONCLUSTERED;
ALTER TABLE indexed ADD UNIQUE INDEX by_n (n), ADD INDEX prefix (note(8)), ADD INDEX hidden (id, note) INVISIBLE, ADD INDEX gone (note);
ALTER TABLE indexed ADD INDEX lowered ((LOWER(note))); ALTER TABLE indexed ADD INDEX tagged ((CAST(tags AS SIGNED ARRAY)));
ALTER TABLE indexed DROP INDEX gone; ALTER TABLE indexed RENAME INDEX prefix TO renamed; ALTER TABLE indexed MODIFY COLUMN n VARCHAR(10)
"""

DML = """
USE {db}; BEGIN; UPDATE accounts SET n = n + 100 WHERE id % 3 = 0; DELETE FROM accounts ORDER BY id LIMIT 1; COMMIT;
INSERT INTO accounts (n) VALUES (7); INSERT INTO randoms (n) VALUES (7); INSERT INTO heap (n) VALUES (7);
UPDATE indexed SET note = LEFT(CONCAT('y', note), 400) WHERE id < 4
"""

DATABASES = "shop_old", "shop_new"
# The part of each kind of ID that a counter provides.
COUNTERS = ("accounts", "id"), ("randoms", "id & 0xFFFFFFFF"), ("heap", "id"), ("heap", "_tidb_rowid")


def contents(cluster: TidbCluster) -> dict[str, Any]:
    """The rows and the indexes of every table."""
    names = "SELECT CONCAT(table_schema, '.', table_name) FROM information_schema.tables"
    tables = cluster.sql(f"{names} WHERE table_schema LIKE 'shop%' AND table_type = 'BASE TABLE'")
    return {
        table: (sorted(cluster.sql(f"SELECT * FROM {table}")), sorted(index[1:4] for index in cluster.sql(f"SHOW INDEX FROM {table}")))
        for (table,) in tables
    }
