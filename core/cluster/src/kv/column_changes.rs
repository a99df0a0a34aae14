//! Finds the tables whose rows TiDB rewrites, or has rewritten since the GC safepoint.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use pitr_format::key::split_versioned;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{EncodedKey, Ts, tidb_keys};

use super::error::KvError;
use super::record_page::user_key;
use super::scan::KvClient;

/// The result of [`ColumnChangeReader::read`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ColumnChanges {
    /// No other table was rewritten up to this time.
    pub until: Ts,
    /// The end of the last rewrite of each table or partition; [`Ts::MAX`] while it is running.
    pub tables: BTreeMap<i64, Ts>,
}

/// Reads all versions of [`tidb_keys::reorg_rows`]. TiDB commits one before it rewrites a table, and replaces it afterwards.
pub(crate) struct ColumnChangeReader {
    client: KvClient,
    /// The table of each write record of the previous pass, so that its value is fetched once.
    cache: HashMap<Bytes, Option<i64>>,
}

impl ColumnChangeReader {
    pub fn new(client: KvClient) -> Self {
        ColumnChangeReader {
            client: client.caching_last_region(),
            cache: HashMap::new(),
        }
    }

    pub async fn read(&mut self) -> Result<ColumnChanges, KvError> {
        let (start, end) = tidb_keys::reorg_rows();
        let until = self.client.pd().tso().await?;
        let mut tables = BTreeMap::new();
        // Unlike the records below, this includes a committed row that still has its lock.
        let mut running = self.client.scan(start.clone(), end.clone(), until);
        while let Some(rows) = running.next_page().await? {
            tables.extend(
                rows.iter()
                    .filter_map(|(_, row)| Some((tidb_keys::rewritten_table(row)?, Ts::MAX))),
            );
        }
        let (mut cache, mut newer) = (HashMap::new(), (Bytes::new(), Ts::MAX));
        let mut pages = self.client.write_records(start, end);
        while let Some(records) = pages.next().await? {
            for record in records {
                let (Ok((key, commit_ts)), Ok(write)) = (
                    split_versioned(&record.key),
                    WriteView::parse(&record.value),
                ) else {
                    continue;
                };
                let key = user_key(key);
                let table = match (write.kind, self.cache.get(&record.key)) {
                    (WriteType::Lock | WriteType::Rollback, _) => continue,
                    (WriteType::Delete, _) => None,
                    (WriteType::Put, Some(table)) => *table,
                    (WriteType::Put, None) => self.table_of(&key, &write).await?,
                };
                if let Some(table) = table {
                    let last = tables.entry(table).or_default();
                    *last = if newer.0 == key {
                        newer.1.max(*last)
                    } else {
                        Ts::MAX
                    };
                }
                cache.insert(Bytes::copy_from_slice(&record.key), table);
                newer = (key, commit_ts);
            }
        }
        self.cache = cache;
        Ok(ColumnChanges { until, tables })
    }

    async fn table_of(&self, key: &Bytes, write: &WriteView<'_>) -> Result<Option<i64>, KvError> {
        if let Some(row) = write.short_value {
            return Ok(tidb_keys::rewritten_table(row));
        }
        let stored = EncodedKey::encode(key).at(write.start_ts).into_bytes();
        let (values, _) = self
            .client
            .record_page("default", 1, key, &stored, &tidb_keys::reorg_rows().1)
            .await?;
        // GC removes only values that were replaced before the checkpoint.
        Ok(values
            .first()
            .filter(|value| value.key == stored)
            .and_then(|value| tidb_keys::rewritten_table(&value.value)))
    }
}
