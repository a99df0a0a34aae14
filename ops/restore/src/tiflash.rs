//! The SQL that recreates the TiFlash replicas of a restored TiDB. Its schema lists them, but their data and their rules in PD are gone.

use std::collections::BTreeMap;

use pitr_failure::{Advice, Failure};
use pitr_format::tidb_keys;
use pitr_rows::catalog::{Database, Name};
use pitr_rows::keys::MetaKey;
use pitr_rows::sql;
use pitr_rows::value::Value;
use pitr_tikv::cluster::Cluster;
use serde::Deserialize;

#[derive(Deserialize)]
struct Table {
    name: Name,
    tiflash_replica: Option<Replicas>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Replicas {
    count: u64,
    location_labels: Option<Vec<String>>,
}

/// The names of the databases, and the tables that have replicas.
#[derive(Default)]
struct Schema {
    databases: BTreeMap<i64, String>,
    tables: Vec<(i64, String, Replicas)>,
}

/// Returns `None` if no table has a replica.
pub(super) async fn warning(cluster: &Cluster) -> Option<Advice> {
    let text = match Schema::read(cluster)
        .await
        .map(|schema| schema.statements())
    {
        Ok(statements) if statements.is_empty() => return None,
        Ok(statements) => format!(
            "the TiFlash replicas are not restored. To recreate them, start TiFlash and run:\n  {}",
            statements.join("\n  ")
        ),
        Err(failure) => format!(
            "the TiFlash replicas cannot be listed: {}. Recreate those in `information_schema.tiflash_replica`",
            failure.what
        ),
    };
    Some(text.into())
}

impl Schema {
    async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let (start, end) = tidb_keys::all_databases();
        let mut scan = cluster.kv().scan(start, end, cluster.now().await?);
        let mut schema = Schema::default();
        while let Some(page) = scan.next_page().await? {
            for (key, value) in &page {
                schema.add(key, value)?;
            }
        }
        Ok(schema)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        match MetaKey::parse(key) {
            Some(MetaKey::Database { id }) => {
                let database = Database::parse(value).map_err(Failure::internal)?;
                self.databases.insert(id, database.name.original);
            }
            Some(MetaKey::Table { database, .. }) => {
                let table: Table = serde_json::from_slice(value).map_err(Failure::internal)?;
                if let Some(replicas) = table.tiflash_replica.filter(|it| it.count > 0) {
                    self.tables.push((database, table.name.original, replicas));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Each count is set to 0 first. Otherwise TiDB would keep the replicas marked as available, and send queries to empty ones.
    fn statements(&self) -> Vec<String> {
        let mut statements = Vec::new();
        for (database, table, replicas) in &self.tables {
            let Some(database) = self.databases.get(database) else {
                continue;
            };
            let table = sql::qualified(database, table);
            let labels = replicas.location_labels.iter().flatten();
            let labels: Vec<_> = labels
                .map(|label| sql::portable_literal(&Value::Text(label.as_bytes().into())))
                .collect();
            let mut setting = replicas.count.to_string();
            if !labels.is_empty() {
                setting += &format!(" LOCATION LABELS {}", labels.join(", "));
            }
            for setting in ["0", &setting] {
                statements.push(format!(
                    "ALTER TABLE {table} SET TIFLASH REPLICA {setting};"
                ));
            }
        }
        statements
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tables_with_replicas_get_statements() {
        let mut schema = Schema::default();
        let database =
            r#"{"id":2,"db_name":{"O":"Shop","L":"shop"},"charset":"","collate":"","state":5}"#;
        let key = MetaKey::Database { id: 2 }.encode();
        schema.add(&key, database.as_bytes()).unwrap();
        for (id, name, replicas) in [
            (3, "plain", "null"),
            (
                4,
                "a`b",
                r#"{"Count":2,"LocationLabels":["zone"],"Available":true}"#,
            ),
            (
                5,
                "one",
                r#"{"Count":1,"LocationLabels":null,"Available":true}"#,
            ),
        ] {
            let key = MetaKey::Table { database: 2, id }.encode();
            let table =
                format!(r#"{{"name":{{"O":"{name}","L":"{name}"}},"tiflash_replica":{replicas}}}"#);
            schema.add(&key, table.as_bytes()).unwrap();
        }

        assert_eq!(
            schema.statements(),
            [
                "ALTER TABLE `Shop`.`a``b` SET TIFLASH REPLICA 0;",
                "ALTER TABLE `Shop`.`a``b` SET TIFLASH REPLICA 2 LOCATION LABELS 'zone';",
                "ALTER TABLE `Shop`.`one` SET TIFLASH REPLICA 0;",
                "ALTER TABLE `Shop`.`one` SET TIFLASH REPLICA 1;",
            ]
        );
    }
}
