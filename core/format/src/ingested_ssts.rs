//! `v1/ext_backups/<name>/extbackupmeta`: BR restored tables from a snapshot into a cluster while its log ran. Stores ingest
//! such files, so no log has their rows. BR notes here which tables it touched and copies the files beside it, for its own
//! restores; a migration names the object ([`crate::migration`]).
//!
//! The name is `backup-` and the TSO at which the restore began, as 16 hex digits. The object is written again after each
//! batch of files, and says at the end that it is whole. A restore that is resumed after a failure has another name and the same
//! id. Source: pingcap/tidb `br/pkg/restore/snap_client/pitr_collector.go`, `br/pkg/stream/stream_metas.go`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pitr_proto::backup::IngestedSsTs;
use prost::Message;

use crate::ingested::Ingested;
use crate::{Class, Ts, tidb_keys};

/// Folder of these objects and of the copied files.
pub const INGESTED_SSTS_DIR: &str = "v1/ext_backups/";
/// Name of the object in the folder of a restore.
const META: &str = "/extbackupmeta";
/// Name of such a folder, before the TSO.
const RESTORE: &str = "backup-";

/// The object is not the protobuf message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the description of the files that BR ingested is damaged: {0}")]
pub struct IngestedSstsError(String);

impl IngestedSstsError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// One run of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Name of its folder.
    name: String,
    /// The same for all runs of one restore.
    id: Bytes,
    /// When it ended; `None` while it runs, and if it was cut off.
    end: Option<Ts>,
    /// The tables that it touched: all of them only once it has ended.
    tables: BTreeSet<i64>,
}

/// Whether the object describes a run.
pub fn is_meta(path: &str) -> bool {
    path.starts_with(INGESTED_SSTS_DIR) && path.ends_with(META)
}

/// Whether a note describes a run of BR, see [`notes`].
pub fn is_of_br(note: &Ingested) -> bool {
    note.restore.starts_with(RESTORE)
}

impl Run {
    /// Reads the description of a run.
    pub fn decode(path: &str, bytes: &[u8]) -> Result<Run, IngestedSstsError> {
        let ssts = IngestedSsTs::decode(bytes).map_err(|e| IngestedSstsError(e.to_string()))?;
        let renamed: BTreeMap<_, _> = ssts
            .rewritten_tables
            .iter()
            .map(|table| (table.ancestor_upstream, table.upstream))
            .collect();
        let files = ssts
            .files
            .iter()
            .filter_map(|file| tidb_keys::table_of(&file.start_key))
            .map(|table| *renamed.get(&table).unwrap_or(&table));
        let has_ended = ssts.finished && ssts.as_if_ts != 0;
        Ok(Run {
            name: name_of(path),
            id: ssts.backup_uuid,
            end: has_ended.then_some(Ts::new(ssts.as_if_ts)),
            tables: files.chain(renamed.values().copied()).collect(),
        })
    }

    /// A run whose description is missing or damaged: it may have touched any table.
    pub fn unknown(path: &str) -> Run {
        Run {
            name: name_of(path),
            id: Bytes::new(),
            end: None,
            tables: BTreeSet::new(),
        }
    }

    /// Nothing was ingested at or before it; zero if the name does not say it.
    fn begin(&self) -> Ts {
        let ts = self
            .name
            .strip_prefix(RESTORE)
            .and_then(|ts| u64::from_str_radix(ts, 16).ok());
        Ts::new(ts.unwrap_or_default())
    }
}

fn name_of(path: &str) -> String {
    let name = path.strip_prefix(INGESTED_SSTS_DIR).unwrap_or(path);
    name.strip_suffix(META).unwrap_or(name).to_owned()
}

/// What the runs mean for the log, in the form of our own notes. The description of a run that was cut off may lack its last
/// tables, so such a run concerns all of them, until the next run of the same restore has ended.
pub fn notes(runs: &[Run]) -> Vec<Ingested> {
    let note = |run: &Run| {
        let same = runs
            .iter()
            .filter(|other| !run.id.is_empty() && other.id == run.id);
        let ranges = match run.end {
            Some(_) => run.tables.iter().map(|id| tidb_keys::table(*id)).collect(),
            None => vec![tidb_keys::all_tables()],
        };
        Ingested {
            begin: run.begin(),
            end: run.end.or_else(|| same.filter_map(|other| other.end).max()),
            ranges,
            restore: run.name.clone(),
        }
    };
    let notes = runs.iter().map(note);
    notes.filter(|note| !note.ranges.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::{File, RewrittenTableId};

    use super::*;

    fn run(name: &str, ssts: &IngestedSsTs) -> Run {
        let path = format!("{INGESTED_SSTS_DIR}{name}{META}");
        assert!(is_meta(&path));
        Run::decode(&path, &ssts.encode_to_vec()).unwrap()
    }

    fn file_of(table: i64) -> File {
        File {
            start_key: [&tidb_keys::table(table).0[..], b"_r"].concat().into(),
            ..File::default()
        }
    }

    #[test]
    fn a_finished_restore_concerns_the_tables_that_it_made_and_no_others() {
        let ssts = IngestedSsTs {
            rewritten_tables: vec![RewrittenTableId {
                ancestor_upstream: 5,
                upstream: 105,
            }],
            files: vec![file_of(5), file_of(7)],
            as_if_ts: 900,
            finished: true,
            backup_uuid: vec![1; 16].into(),
            ..IngestedSsTs::default()
        };
        let found = notes(&[run("backup-00000000000000FF", &ssts)]);
        let note = Ingested {
            begin: Ts::new(255),
            end: Some(Ts::new(900)),
            ranges: vec![tidb_keys::table(7), tidb_keys::table(105)],
            restore: "backup-00000000000000FF".to_owned(),
        };
        assert!(is_of_br(&note));
        assert_eq!(found, [note]);
        // It ended before it ingested anything.
        let nothing = IngestedSsTs {
            files: Vec::new(),
            rewritten_tables: Vec::new(),
            ..ssts
        };
        assert_eq!(notes(&[run("backup-1", &nothing)]), []);
    }

    #[test]
    fn a_run_that_was_cut_off_concerns_every_table_until_the_next_one_has_ended() {
        let cut = IngestedSsTs {
            files: vec![file_of(5)],
            backup_uuid: vec![1; 16].into(),
            ..IngestedSsTs::default()
        };
        let first = run("backup-0000000000000010", &cut);
        let alone = notes(std::slice::from_ref(&first));
        assert_eq!(alone[0].ranges, [tidb_keys::all_tables()]);
        assert_eq!((alone[0].begin, alone[0].end), (Ts::new(16), None));
        let next = IngestedSsTs {
            as_if_ts: 900,
            finished: true,
            ..cut
        };
        let both = notes(&[first, run("backup-0000000000000020", &next)]);
        assert_eq!(both[0].end, Some(Ts::new(900)));
        assert_eq!(both[1].ranges, [tidb_keys::table(5)]);
        let other = Run::unknown("v1/ext_backups/backup-0000000000000030/extbackupmeta");
        let unknown = notes(&[other, run("backup-0000000000000020", &next)]);
        assert_eq!((unknown[0].begin, unknown[0].end), (Ts::new(48), None));
    }
}
