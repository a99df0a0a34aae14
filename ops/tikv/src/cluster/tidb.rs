//! What users of TiDB have to know.

use std::time::Duration;

use pitr_cluster::kv::TidbSchema;
use tokio::time::timeout;

use super::Cluster;

/// A note is not worth waiting for a store that is away.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// What a log covers of a cluster with TiDB.
pub const COVERAGE: &str = "the cluster contains TiDB data. The log has its rows and its schema, but not indexes that were built by ingesting \
 files, or data that TiDB stores in PD or TiFlash. `restore point` prints the SQL that rebuilds such indexes. \
 A restore by `br` needs `br backup full` and `serve --br-backups`; see docs/tidb.md";

/// The warning of `status`.
pub const NO_FULL_BACKUP: &str = "the cluster contains TiDB data, but no full backup of BR is known. `br restore point` needs one, and retention may \
                                  delete its log: run `br backup full` regularly, and pass their location to `serve` with `--br-backups`. See docs/tidb.md";

/// The steps after a restore.
pub const BEFORE_START: &str = "the target contains TiDB data. Start the same version of TiDB as the source had, and block applications until these \
 steps are done: if `mysql.tidb` has no row `tikv_gc_safe_point`, add it with the restored \
 time; apply placement policies and resource groups again; run `ADMIN CHECK TABLE`. See docs/tidb.md";

/// The schema of TiDB, if the cluster has one and answers soon.
pub async fn schema(cluster: &Cluster) -> Option<TidbSchema> {
    timeout(READ_TIMEOUT, cluster.kv().tidb_schema())
        .await
        .ok()?
        .ok()?
}
