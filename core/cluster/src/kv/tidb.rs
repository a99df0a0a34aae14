//! Reads the few keys of TiDB that show whether its schema has changed or is changing.

use bytes::Bytes;
use pitr_format::{Ts, tidb_keys};

use super::error::KvError;
use super::scan::KvClient;

/// The state of the schema of TiDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TidbSchema {
    /// When its version was written last; `None` while a transaction writes it.
    pub changed_at: Option<Ts>,
    /// Whether a DDL statement is queued or running.
    pub has_open_job: bool,
}

impl KvClient {
    /// The schema as it is now; `None` if no TiDB has written to the cluster.
    pub async fn tidb_schema(&self) -> Result<Option<TidbSchema>, KvError> {
        let key = tidb_keys::schema_version();
        let end = Bytes::from([&key[..], &[0]].concat());
        let Some(version) = self.written_since(key, end, Ts::ZERO, &[]).await? else {
            return Ok(None);
        };
        let now = self.pd().tso().await?;
        let (start, end) = tidb_keys::ddl_jobs();
        Ok(Some(TidbSchema {
            changed_at: version.commit_ts,
            has_open_job: !self.first_keys(start, end, now, 1).await?.is_empty(),
        }))
    }
}
