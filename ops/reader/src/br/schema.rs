//! The schemas in a backup of tables, and the rows that BR stores for each. Source: pingcap/tidb `br/pkg/backup`, `pkg/distsql`.

use bytes::Bytes;
use pitr_format::tidb_keys;
use pitr_notation::ranges::{RawRange, prefix_range};
use pitr_proto::backup;
use serde::Deserialize;
use serde_json::{Value, json};

/// BR puts it before the names of the [`SYSTEM_DATABASES`].
const TEMPORARY_PREFIX: &str = "__TiDB_BR_Temporary_";
const SYSTEM_DATABASES: [&str; 3] = ["mysql", "sys", "workload_schema"];

/// A table with its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schema {
    /// TiDB's `DBInfo` as JSON. A system database has its name in the cluster, not the one that BR gives it.
    pub db: Bytes,
    /// TiDB's `TableInfo` as JSON; `None` for a database without tables. BR omits indexes that are not public, and sets `auto_inc_id`,
    /// `auto_inc_id_extra` and `auto_rand_id` to their counters plus one.
    pub table: Option<Bytes>,
}

#[derive(Deserialize)]
struct Table {
    id: i64,
    partition: Option<Partitioning>,
}

#[derive(Deserialize)]
struct Partitioning {
    enable: bool,
    definitions: Option<Vec<Partition>>,
}

#[derive(Deserialize)]
struct Partition {
    id: i64,
}

impl Schema {
    pub(super) fn of(stored: backup::Schema) -> Result<Self, serde_json::Error> {
        let mut info: Value = serde_json::from_slice(&stored.db)?;
        let original = info["db_name"]["O"]
            .as_str()
            .and_then(|name| name.strip_prefix(TEMPORARY_PREFIX))
            .filter(|name| SYSTEM_DATABASES.contains(&name.to_lowercase().as_str()))
            .map(|name| json!({"O": name, "L": name.to_lowercase()}));
        let db = match original {
            Some(name) => {
                info["db_name"] = name;
                serde_json::to_vec(&info)?.into()
            }
            None => stored.db,
        };
        Ok(Schema {
            db,
            table: (!stored.table.is_empty()).then_some(stored.table),
        })
    }

    /// The IDs whose rows are in the backup. Those of partitions that were being added or dropped are not.
    pub(super) fn physical_ids(&self) -> Result<Vec<i64>, serde_json::Error> {
        let Some(table) = &self.table else {
            return Ok(Vec::new());
        };
        let table: Table = serde_json::from_slice(table)?;
        Ok(match table.partition {
            Some(partitioning) if partitioning.enable => {
                let partitions = partitioning.definitions.into_iter().flatten();
                partitions.map(|partition| partition.id).collect()
            }
            _ => vec![table.id],
        })
    }
}

/// The keys of the rows of a table, or of a partition.
pub fn row_range(physical_id: i64) -> RawRange {
    prefix_range(&[&tidb_keys::table(physical_id).0[..], b"_r"].concat())
}
