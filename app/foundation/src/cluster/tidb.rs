//! What users of TiDB have to know. A restore copies keys, and knows nothing of SQL.

use std::time::Duration;

use pitr_cluster::kv::TidbSchema;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use tokio::time::timeout;

use super::Cluster;

/// A note is not worth waiting for a store that is away.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// What a log covers of a cluster with TiDB.
pub const COVERAGE: &str = "the cluster contains TiDB data. The log has its rows and its schema, but not indexes that were built by ingesting \
 files, or data that TiDB stores in PD or TiFlash. A restore is verified only if the schema has not changed since a \
 snapshot. SQL data is best restored by `br`, which needs `br backup full` and `serve --br-backups`; see docs/tidb.md";

/// The warning of `status`.
pub const NO_FULL_BACKUP: &str = "the cluster contains TiDB data, but no full backup of BR is known. `br restore point` needs one, and retention may \
                                  delete its log: run `br backup full` regularly, and pass their location to `serve` with `--br-backups`. See docs/tidb.md";

/// The steps after a restore.
pub const BEFORE_START: &str = "the target contains TiDB data. Start the same version of TiDB as the source had, and block applications until these \
 steps are done: `SET GLOBAL tidb_ttl_job_enable = OFF`; set `tikv_gc_safe_point` in `mysql.tidb` to the restored \
 time; apply placement policies, resource groups and TiFlash replicas again; run `ADMIN CHECK TABLE`. See docs/tidb.md";

/// The schema of TiDB, if the cluster has one and answers soon.
pub async fn schema(cluster: &Cluster) -> Option<TidbSchema> {
    timeout(READ_TIMEOUT, cluster.kv().tidb_schema())
        .await
        .ok()?
        .ok()?
}

/// Fails if TiDB may be wrong on keys that were restored correctly, from a snapshot of this time or from the log alone.
pub fn judge(schema: &TidbSchema, snapshot: Option<Ts>) -> Result<(), Failure> {
    let why = if schema.has_open_job {
        "a TiDB DDL job was running at that time, and TiDB will continue it, even if it drops a table"
    } else if schema.changed_at.is_none_or(|at| Some(at) > snapshot) {
        "the schema of TiDB has changed since the snapshot, so a new index or a changed column may lack its data"
    } else {
        return Ok(());
    };
    Err(Failure::new(
        Code::TidbNotVerified,
        format!("restored, but not verified: {why}"),
    ))
}
