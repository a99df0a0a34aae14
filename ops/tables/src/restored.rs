//! Turns off TTL jobs and GC in a restored cluster before its TiDB starts. Otherwise TTL soon deletes the rows that have expired since the
//! restored time, and GC destroys the tables that `FLASHBACK TABLE` could still bring back.
//!
//! TiDB keeps both switches in rows of system tables. Only a column without an index changes, so one key is rewritten for each.

use bytes::Bytes;
use pitr_failure::{Code, Failure};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::{ranges, time};
use pitr_rows::catalog::{Database, Table};
use pitr_rows::keys::{self, MetaKey};
use pitr_rows::row::{Decoder, encode_strings};
use pitr_rows::value::Value;
use pitr_tikv::cluster::Cluster;

use crate::table::decoding_failure;

/// Tells the user that TTL jobs and GC are off.
pub const NOTICE: &str = "TiDB's TTL jobs and GC are turned off, so that they delete nothing before you have checked the data. Turn them on with \
                          `SET GLOBAL tidb_ttl_job_enable = ON; SET GLOBAL tidb_gc_enable = ON`";

/// A row of a table in the database `mysql`.
struct Switch<'a> {
    table: &'static str,
    name: &'static str,
    off: &'a str,
}

const TTL_JOBS: Switch = Switch {
    table: "global_variables",
    name: "tidb_ttl_job_enable",
    off: "OFF",
};
const GC: Switch = Switch {
    table: "tidb",
    name: "tikv_gc_enable",
    off: "false",
};

/// TiDB refuses to read earlier times than this row has.
const SAFE_POINT_ROW: &str = "tikv_gc_safe_point";

/// The parts of TiDB's catalog that locate the two switches.
#[derive(Default)]
struct SystemTables {
    /// The system tables with a switch that exist in this cluster.
    tables: Vec<Table>,
    /// Whether any table has an enabled TTL.
    has_ttl: bool,
}

/// Turns off TTL jobs and GC, except for a switch that the user has set since `restored`. Returns false if the cluster has no system tables of TiDB.
///
/// Unless the cluster `has_history`, it also turns off reads of earlier times, which would be wrong without an error.
pub async fn turn_off_deletions(
    cluster: &Cluster,
    restored: Ts,
    has_history: bool,
) -> Result<bool, Failure> {
    let turning_off = async {
        let system = SystemTables::read(cluster).await?;
        if system.tables.is_empty() {
            return Ok(false);
        }
        // A cluster that was upgraded from before TTL has no row for it, and runs the jobs.
        let is_ttl_off = system.turn_off(cluster, &TTL_JOBS, restored).await? || !system.has_ttl;
        let is_gc_off = system.turn_off(cluster, &GC, restored).await?;
        if !has_history {
            let at = time::timestamp(restored)
                .strftime("%Y%m%d-%H:%M:%S%.3f +0000")
                .to_string();
            let earlier_reads = Switch {
                table: GC.table,
                name: SAFE_POINT_ROW,
                off: &at,
            };
            // The row is missing if GC has never run. The message that follows a restore covers that.
            system.turn_off(cluster, &earlier_reads, restored).await?;
        }
        if is_ttl_off && is_gc_off {
            return Ok(true);
        }
        let Switch { table, name, .. } = if is_ttl_off { GC } else { TTL_JOBS };
        let what = format!("`mysql.{table}` has no row `{name}`");
        Err(Failure::new(Code::TidbNotVerified, what))
    };
    turning_off.await.map_err(|failure: Failure| {
        let what = format!("TiDB's TTL jobs and GC could not be turned off: {}", failure.what);
        Failure::new(Code::TidbNotVerified, what)
            .effect("the target matches the archive, but TiDB may delete expired rows and dropped tables soon after it starts")
            .action("immediately after TiDB starts, run `SET GLOBAL tidb_ttl_job_enable = OFF; SET GLOBAL tidb_gc_enable = OFF`")
    })
}

impl SystemTables {
    async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let (start, end) = tidb_keys::all_databases();
        let mut scan = cluster.kv().scan(start, end, cluster.now().await?);
        let mut found = SystemTables::default();
        let mut system_database = None;
        let mut candidates = Vec::new();
        while let Some(page) = scan.next_page().await? {
            for (key, value) in page {
                match MetaKey::parse(&key) {
                    Some(MetaKey::Database { id })
                        if Database::parse(&value).is_ok_and(|it| it.name.matches("mysql")) =>
                    {
                        system_database = Some(id);
                    }
                    Some(MetaKey::Table { database, .. }) => {
                        let Ok(table) = Table::parse(&value) else {
                            continue;
                        };
                        found.has_ttl |= table.ttl.as_ref().is_some_and(|ttl| ttl.enable);
                        if table.name.matches(TTL_JOBS.table) || table.name.matches(GC.table) {
                            candidates.push((database, table));
                        }
                    }
                    _ => {}
                }
            }
        }
        candidates.retain(|(database, _)| Some(*database) == system_database);
        found
            .tables
            .extend(candidates.into_iter().map(|(_, table)| table));
        Ok(found)
    }

    /// Returns false if the switch has no row.
    async fn turn_off(
        &self,
        cluster: &Cluster,
        switch: &Switch<'_>,
        restored: Ts,
    ) -> Result<bool, Failure> {
        let Some(table) = self.tables.iter().find(|it| it.name.matches(switch.table)) else {
            return Ok(false);
        };
        let decoder = Decoder::new(table).map_err(|error| decoding_failure(&error))?;
        let client = cluster.kv();
        let (start, end) = keys::rows(table.id);
        let mut scan = client.scan(start, end, cluster.now().await?);
        while let Some(page) = scan.next_page().await? {
            for (key, stored) in page {
                let rewritten = switch.rewrite(&decoder, &key, &stored);
                let Some(row) = rewritten.map_err(|error| decoding_failure(&error))? else {
                    continue;
                };
                let (start, end) = ranges::of_key(&key);
                if client
                    .written_since(start, end, restored, &[])
                    .await?
                    .is_none()
                {
                    client.put_restored(&[(key, row)]).await?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Switch<'_> {
    /// Returns a stored row with the switch turned off; `None` if it is another row. In both tables, the name and the value come first.
    fn rewrite(
        &self,
        decoder: &Decoder,
        key: &[u8],
        stored: &[u8],
    ) -> pitr_rows::Result<Option<Bytes>> {
        let values = decoder.decode(key, stored)?;
        let mut texts: Vec<_> = values.iter().map(Value::text).collect();
        let [Some(name), value, ..] = &mut texts[..] else {
            return Ok(None);
        };
        if !name.eq_ignore_ascii_case(self.name.as_bytes()) {
            return Ok(None);
        }
        *value = Some(self.off.into());
        let ids = decoder.columns().iter().map(|column| column.id);
        encode_strings(ids.zip(texts).collect()).map(|row| Some(row.into()))
    }
}
