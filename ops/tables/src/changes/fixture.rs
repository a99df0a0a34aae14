//! A table `shop.t (id, u, n)` of integers, in which `u` is unique, and a log of its rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::scan::VersionSpan;
use pitr_rows::catalog::{self, Database};
use pitr_rows::keys::{int_handle, row_key};
use serde_json::json;

use super::Collector;
use crate::Table;

const TABLE_ID: i64 = 100;

/// Whether `id` is the primary key.
#[derive(Clone, Copy, PartialEq)]
pub enum Key {
    Clustered,
    /// Also, `u` is not unique.
    ClusteredOnly,
    Nonclustered,
    None,
}

pub fn table(key: Key) -> Table {
    let name = |name: &str| json!({"O": name, "L": name});
    let column = |offset: i64, title: &str, flag: u64| {
        json!({
            "id": offset + 1, "name": name(title), "offset": offset, "state": 5,
            "type": {"Tp": 3, "Flag": flag, "Flen": 11, "Charset": "binary", "Collate": "binary"},
        })
    };
    let index = |offset: i64, title: &str| {
        json!({
            "id": offset + 1, "idx_name": name(title), "state": 5, "is_unique": true, "is_primary": offset == 0,
            "idx_cols": [{"name": name(title), "offset": offset, "length": -1}],
        })
    };
    let mut indexes = Vec::from_iter((key != Key::ClusteredOnly).then(|| index(1, "u")));
    indexes.extend((key == Key::Nonclustered).then(|| index(0, "id")));
    let id_flag = if key == Key::None { 0 } else { 3 };
    let info = json!({
        "id": TABLE_ID, "name": name("t"), "state": 5, "version": 5, "pk_is_handle": matches!(key, Key::Clustered | Key::ClusteredOnly),
        "cols": [column(0, "id", id_flag), column(1, "u", 0), column(2, "n", 0)], "index_info": indexes,
    });
    Table {
        database: Arc::new(Database {
            name: catalog::Name::new("shop"),
            ..Database::default()
        }),
        info: Arc::new(catalog::Table::parse(info.to_string().as_bytes()).unwrap()),
    }
}

/// The start and the value of each commit.
type Commits = BTreeMap<u64, (u64, Option<Vec<u8>>)>;

/// The commits of each handle.
#[derive(Default)]
pub struct Log(BTreeMap<u8, Commits>);

impl Log {
    /// Writes a row in format 2.
    pub fn put(&mut self, at: u64, handle: u8, row: [u8; 3]) -> &mut Self {
        let header = [0x80, 0, 3, 0, 0, 0, 1, 2, 3, 1, 0, 2, 0, 3, 0];
        self.commit(at, handle, Some([&header[..], &row[..]].concat()))
    }

    /// Writes a row in format 1.
    pub fn rewrite(&mut self, at: u64, handle: u8, row: [u8; 3]) -> &mut Self {
        let datums = (1u8..).zip(row).flat_map(|(id, it)| [8, id * 2, 8, it * 2]);
        self.commit(at, handle, Some(datums.collect()))
    }

    pub fn delete(&mut self, at: u64, handle: u8) -> &mut Self {
        self.commit(at, handle, None)
    }

    /// Makes a commit that of a transaction with another start than the usual `at - 1`.
    pub fn set_start(&mut self, at: u64, handle: u8, started: u64) {
        self.0.get_mut(&handle).unwrap().get_mut(&at).unwrap().0 = started;
    }

    fn commit(&mut self, at: u64, handle: u8, value: Option<Vec<u8>>) -> &mut Self {
        let commits = self.0.entry(handle).or_default();
        commits.insert(at, (at - 1, value));
        self
    }

    pub fn replay(&self, [from, _]: [Ts; 2], to: &mut impl Collector) -> Result<(), Failure> {
        for (handle, commits) in &self.0 {
            let key = row_key(TABLE_ID, &int_handle(i64::from(*handle)));
            let mut until = Ts::MAX;
            for (at, (started, value)) in commits.iter().rev() {
                let committed = Ts::new(*at);
                let earlier = commits
                    .range(..*at)
                    .next_back()
                    .filter(|_| committed > from);
                if until > from {
                    to.add(&VersionSpan {
                        key: &key,
                        committed,
                        started: Ts::new(*started),
                        until,
                        value: value.as_deref(),
                        earlier: earlier.and_then(|(_, (_, value))| value.as_deref()),
                    })?;
                }
                until = committed;
            }
        }
        Ok(())
    }
}
