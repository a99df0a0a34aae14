//! `v1/log_restore_tables_blocklists/R{end:016X}_S{begin:016X}.meta`: tables and databases that `br restore point` brought into
//! a cluster while its log ran. The log lacks their rows, and BR refuses to restore them from it unless it begins with a
//! snapshot that is younger.
//!
//! | field | content |
//! |---|---|
//! | 1 | when the restore had ended |
//! | 2 | older form: moment of the snapshot with which it began; a restore up to there is not concerned |
//! | 3, 5 | tables with their partitions, databases |
//! | 4 | SHA-256 of the other numbers, each as 8 bytes (little endian): 1, 7 or 2, 6, tables, databases |
//! | 6 | ts of the schema that was written |
//! | 7 | when the restore began; a restore to an earlier moment is not concerned |
//!
//! Source: pingcap/tidb `br/pkg/restore/misc.go`. Written by BR alone.

use prost::Message;
use sha2::{Digest, Sha256};

use crate::ingested::Ingested;
use crate::{Class, Ts, tidb_keys};

/// Folder of the lists.
pub const BLOCKLIST_DIR: &str = "v1/log_restore_tables_blocklists/";
const SUFFIX: &str = ".meta";

/// The object is none that BR writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the list of tables that the log does not cover is damaged: {0}")]
pub struct BlocklistError(String);

impl BlocklistError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

#[derive(Clone, PartialEq, Message)]
struct Blocklist {
    #[prost(uint64, tag = "1")]
    restore_commit_ts: u64,
    #[prost(uint64, tag = "2")]
    snapshot_backup_ts: u64,
    #[prost(int64, repeated, tag = "3")]
    table_ids: Vec<i64>,
    #[prost(bytes = "vec", tag = "4")]
    checksum: Vec<u8>,
    #[prost(int64, repeated, tag = "5")]
    db_ids: Vec<i64>,
    #[prost(uint64, tag = "6")]
    rewrite_ts: u64,
    #[prost(uint64, tag = "7")]
    restore_start_ts: u64,
}

impl Blocklist {
    fn is_sound(&self) -> bool {
        let begin = self.restore_start_ts.max(self.snapshot_backup_ts);
        let ids: Vec<_> = self
            .table_ids
            .iter()
            .chain(&self.db_ids)
            .map(|id| *id as u64)
            .collect();
        let sum = |head: &[u64]| {
            let numbers = head.iter().chain(&ids).flat_map(|n| n.to_le_bytes());
            Sha256::digest(numbers.collect::<Vec<_>>()).to_vec()
        };
        // The first form had no field 6.
        let first_form = self.rewrite_ts == 0 && self.db_ids.is_empty();
        self.checksum == sum(&[self.restore_commit_ts, begin, self.rewrite_ts])
            || first_form && self.checksum == sum(&[self.restore_commit_ts, begin])
    }
}

/// When a restore began and had ended, by the name of its list.
fn times(path: &str) -> Option<(Ts, Ts)> {
    let name = path.strip_prefix(BLOCKLIST_DIR)?.strip_suffix(SUFFIX)?;
    let (end, begin) = name.strip_prefix('R')?.split_once("_S")?;
    let ts = |hex: &str| u64::from_str_radix(hex, 16).ok().map(Ts::new);
    Some((ts(begin)?, ts(end)?))
}

/// Nothing in the list matters to a restore that begins here or later; `None` if the name does not say it.
pub fn end_of(path: &str) -> Option<Ts> {
    times(path).map(|(_, end)| end)
}

/// The content of a list in the form of our own notes. A damaged one concerns every table, in the time that its name has.
pub fn read(path: &str, bytes: &[u8]) -> Result<Ingested, BlocklistError> {
    let restore = path.strip_prefix(BLOCKLIST_DIR).unwrap_or(path).to_owned();
    let list = Blocklist::decode(bytes)
        .map_err(|e| BlocklistError(e.to_string()))
        .and_then(|list| {
            if list.is_sound() {
                Ok(list)
            } else {
                Err(BlocklistError("its checksum differs".to_owned()))
            }
        });
    let list = match (list, times(path)) {
        (Ok(list), _) => list,
        (Err(_), Some((begin, end))) => {
            return Ok(Ingested {
                begin: begin.prev(),
                end: Some(end),
                ranges: vec![tidb_keys::all_databases(), tidb_keys::all_tables()],
                restore,
            });
        }
        (Err(error), None) => return Err(error),
    };
    let tables = list.table_ids.iter().map(|id| tidb_keys::table(*id));
    let databases = list.db_ids.iter().flat_map(|id| tidb_keys::database(*id));
    Ok(Ingested {
        // The older form names the last moment that is not concerned, the newer one the first that is.
        begin: match list.restore_start_ts {
            0 => Ts::new(list.snapshot_backup_ts),
            begin => Ts::new(begin).prev(),
        },
        end: Some(Ts::new(list.restore_commit_ts)),
        ranges: databases.chain(tables).collect(),
        restore,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "v1/log_restore_tables_blocklists/R0000000000000384_S0000000000000064.meta";

    fn signed(list: Blocklist, head: &[u64]) -> Vec<u8> {
        let ids = list.table_ids.iter().chain(&list.db_ids);
        let numbers = head.iter().copied().chain(ids.map(|id| *id as u64));
        let bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        Blocklist {
            checksum: Sha256::digest(bytes).to_vec(),
            ..list
        }
        .encode_to_vec()
    }

    fn list() -> Blocklist {
        Blocklist {
            restore_commit_ts: 900,
            table_ids: vec![7],
            db_ids: vec![4],
            rewrite_ts: 50,
            restore_start_ts: 100,
            ..Blocklist::default()
        }
    }

    #[test]
    fn a_list_concerns_its_tables_and_databases_from_the_begin_of_the_restore_to_its_end() {
        let note = read(PATH, &signed(list(), &[900, 100, 50])).unwrap();
        assert_eq!((note.begin, note.end), (Ts::new(99), Some(Ts::new(900))));
        let [entry, tables] = tidb_keys::database(4);
        assert_eq!(note.ranges, [entry, tables, tidb_keys::table(7)]);
        assert_eq!(end_of(PATH), Some(Ts::new(900)));
    }

    #[test]
    fn both_older_forms_are_read() {
        let older = Blocklist {
            snapshot_backup_ts: 100,
            restore_start_ts: 0,
            ..list()
        };
        let note = read(PATH, &signed(older.clone(), &[900, 100, 50])).unwrap();
        assert_eq!(note.begin, Ts::new(100));
        let oldest = Blocklist {
            rewrite_ts: 0,
            db_ids: Vec::new(),
            ..older
        };
        let note = read(PATH, &signed(oldest, &[900, 100])).unwrap();
        assert_eq!(note.ranges, [tidb_keys::table(7)]);
    }

    #[test]
    fn a_damaged_list_concerns_every_table() {
        for bytes in [&b"\xff"[..], b"", &signed(list(), &[900, 100, 51])] {
            let note = read(PATH, bytes).unwrap();
            assert_eq!((note.begin, note.end), (Ts::new(99), Some(Ts::new(900))));
            let everything = [tidb_keys::all_databases(), tidb_keys::all_tables()];
            assert_eq!(note.ranges, everything);
            assert!(read("v1/log_restore_tables_blocklists/x", bytes).is_err());
        }
    }
}
