//! `v1/migrations/*`: what other tools did to an archive besides writing a log, as `brpb.Migration`.
//!
//! | name | written by | content |
//! |---|---|---|
//! | `{number:08}_{hash:016X}.mgrt` | BR's restore, compaction, or us ([`crate::ingested`]) | what is to be done, or was added |
//! | `BASE` (`BASE_TMP` before it is there) | `br log truncate --clean-up-compactions`, `br operator migrate-to` | all of them merged, and carried out |
//!
//! A numbered migration changes no object of the log: compaction leaves the files that it has read. `BASE` is written before
//! files are removed, so a reader that reads it after the metas knows what may be gone. What is gone is in the tables of its
//! compactions. When BR merges migrations, it keeps the ingested files of the first one only; the others are found by their folder.
//!
//! Source: pingcap/tidb `br/pkg/stream/stream_metas.go`, tikv/tikv `components/compact-log-backup`.

use pitr_proto::backup::{LogFileCompaction, Migration, MigrationVersion};
use prost::Message;

use crate::object_name::MetaName;
use crate::{Class, Ts};

/// Largest migration that is decoded: one of a year of compactions stays far below.
pub const MAX_MIGRATION_LEN: usize = 1 << 28;

/// The merged one.
pub const BASE: &str = "v1/migrations/BASE";
/// The same before it counts.
pub const UNFINISHED_BASE: &str = "v1/migrations/BASE_TMP";

/// Why a migration cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MigrationError {
    /// Not the protobuf message, or too large for one.
    #[error("the migration is damaged: {0}")]
    Damaged(String),
    /// A later form.
    #[error("the migration has version {0}, this build reads versions up to 2: use a newer build")]
    Version(i32),
}

impl MigrationError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// A part of the log that was sorted into tables, and may be nowhere else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Folder of the objects that list the tables.
    pub lists: String,
    /// Folder of the tables.
    pub tables: String,
    /// XOR of the hashes of all that was sorted at a time; 0 = unknown.
    pub hash: u64,
    /// When its records were committed.
    pub times: Moved,
}

/// Records that are no longer in the log: after `from`, up to `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// Nothing at or before it was moved.
    pub from: Ts,
    /// Nothing after it was moved.
    pub to: Ts,
}

/// What a migration means for readers of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The log was truncated up to here.
    pub truncated_to: Ts,
    /// Sorted parts of the log that was removed, or is being removed.
    pub compactions: Vec<Compaction>,
    /// Whether metas may still name what was removed.
    pub is_unfinished: bool,
    /// Records that were removed and are in no compaction that can be found.
    pub moved: Vec<Moved>,
    /// Objects that describe files which BR ingested past the log.
    pub ingested: Vec<String>,
}

/// Reads a migration.
pub fn read(path: &str, bytes: &[u8]) -> Result<Effects, MigrationError> {
    if bytes.len() > MAX_MIGRATION_LEN {
        let what = format!("{} bytes are above the limit", bytes.len());
        return Err(MigrationError::Damaged(what));
    }
    let migration = Migration::decode(bytes).map_err(|e| MigrationError::Damaged(e.to_string()))?;
    if MigrationVersion::try_from(migration.version).is_err() {
        return Err(MigrationError::Version(migration.version));
    }
    let mut effects = Effects {
        ingested: migration.ingested_sst_paths.clone(),
        ..Effects::default()
    };
    if path == BASE {
        effects.truncated_to = Ts::new(migration.truncated_to);
        effects.is_unfinished = !migration.edit_meta.is_empty();
        (effects.compactions, effects.moved) = moved(&migration);
    }
    Ok(effects)
}

/// What a merged migration has taken out of the log, above its truncation: what the tables of compactions have, and the rest.
fn moved(migration: &Migration) -> (Vec<Compaction>, Vec<Moved>) {
    // 0 = unknown: older compactions say only which time they were asked for, or nothing.
    let known = |ts: u64, otherwise: u64| if ts == 0 { otherwise } else { ts };
    let is_needed = |times: &Moved| times.to.get() > migration.truncated_to;
    // One that found nothing to sort begins behind all time.
    let has_records = |compaction: &&LogFileCompaction| compaction.input_min_ts != u64::MAX;
    let with_records = migration.compactions.iter().filter(has_records);
    let compactions = with_records.map(|compaction| Compaction {
        lists: compaction.artifacts.clone(),
        tables: compaction.generated_files.clone(),
        hash: compaction.artifacts_hash,
        times: Moved {
            from: Ts::new(known(
                compaction.input_min_ts,
                compaction.compaction_from_ts,
            ))
            .prev(),
            to: match known(compaction.input_max_ts, compaction.compaction_until_ts) {
                0 => Ts::MAX,
                to => Ts::new(to),
            },
        },
    });
    let (all, lost): (Vec<_>, Vec<_>) = compactions
        .filter(|compaction| is_needed(&compaction.times))
        .partition(|compaction| !compaction.lists.is_empty());
    let found = join_repeated(all);
    let edits = migration.edit_meta.iter().filter(|edit| {
        let removes =
            !edit.delete_physical_files.is_empty() || !edit.delete_logical_files.is_empty();
        removes || edit.destruct_self
    });
    let edits = edits.map(|edit| match MetaName::parse(&edit.path) {
        Ok(name) if !name.max_ts.is_zero() => Moved {
            from: name.min_ts.prev(),
            to: name.max_ts,
        },
        _ => Moved {
            from: Ts::ZERO,
            to: Ts::MAX,
        },
    });
    // A compaction and the edits for it come in one migration.
    let edits = edits.filter(|edit| {
        let mut compactions = found.iter().map(|compaction| compaction.times);
        is_needed(edit) && !compactions.any(|times| times.meets(edit.from, edit.to))
    });
    let lost = lost.into_iter().map(|compaction| compaction.times);
    let moved = lost.chain(edits).collect();
    (found, join(moved))
}

/// One that was repeated has its lists in the same folder, and the hash of the last has everything.
fn join_repeated(all: Vec<Compaction>) -> Vec<Compaction> {
    let mut joined: Vec<Compaction> = Vec::new();
    for next in all {
        match joined.iter_mut().find(|one| one.lists == next.lists) {
            Some(one) => {
                one.times.from = one.times.from.min(next.times.from);
                one.times.to = one.times.to.max(next.times.to);
                one.hash = next.hash;
            }
            None => joined.push(next),
        }
    }
    joined
}

impl Moved {
    /// Whether it has records that were committed after `from` and up to `to`.
    pub fn meets(&self, from: Ts, to: Ts) -> bool {
        from < self.to && self.from < to
    }
}

/// Times that overlap are one.
fn join(mut moved: Vec<Moved>) -> Vec<Moved> {
    moved.sort_by_key(|moved| moved.from);
    let mut joined: Vec<Moved> = Vec::new();
    for next in moved {
        match joined.last_mut() {
            Some(last) if next.from <= last.to => last.to = last.to.max(next.to),
            _ => joined.push(next),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::MetaEdit;

    use super::*;

    fn compaction(min: u64, max: u64) -> LogFileCompaction {
        LogFileCompaction {
            input_min_ts: min,
            input_max_ts: max,
            ..LogFileCompaction::default()
        }
    }

    fn edit(path: &str) -> MetaEdit {
        MetaEdit {
            path: path.to_owned(),
            destruct_self: true,
            ..MetaEdit::default()
        }
    }

    #[test]
    fn only_what_was_carried_out_takes_records_out_of_the_log() {
        let meta = "v1/backupmeta/00000000000000300000000000000001-d0000000000000010l0000000000000012u0000000000000028p0000000000000000.meta";
        let with_tables = LogFileCompaction {
            artifacts: "v1/compactions/a/metas".to_owned(),
            generated_files: "v1/compactions/a/outputs".to_owned(),
            artifacts_hash: 7,
            ..compaction(0x40, 0x50)
        };
        let migration = Migration {
            compactions: vec![
                compaction(10, 20),
                with_tables.clone(),
                compaction(15, 30),
                compaction(2, 4),
                // As it is written when there was nothing to sort.
                compaction(u64::MAX, 0),
            ],
            edit_meta: vec![edit(meta), MetaEdit::default()],
            truncated_to: 5,
            ingested_sst_paths: vec!["v1/ext_backups/a/extbackupmeta".to_owned()],
            version: 2,
            ..Migration::default()
        };
        let bytes = migration.encode_to_vec();
        let pending = read("v1/migrations/00000001_00000000000000AB.mgrt", &bytes).unwrap();
        let ingested = migration.ingested_sst_paths;
        let nothing_done = Effects {
            ingested: ingested.clone(),
            ..Effects::default()
        };
        assert_eq!(pending, nothing_done);
        let times = |from, to| Moved {
            from: Ts::new(from),
            to: Ts::new(to),
        };
        let done = Effects {
            truncated_to: Ts::new(5),
            compactions: vec![Compaction {
                lists: with_tables.artifacts,
                tables: with_tables.generated_files,
                hash: 7,
                times: times(0x3f, 0x50),
            }],
            is_unfinished: true,
            moved: vec![times(9, 0x28)],
            ingested,
        };
        assert_eq!(read(BASE, &bytes), Ok(done));
    }

    #[test]
    fn a_compaction_that_was_repeated_is_one() {
        let run = |max, artifacts_hash| LogFileCompaction {
            artifacts: "a".to_owned(),
            artifacts_hash,
            ..compaction(5, max)
        };
        let migration = Migration {
            compactions: vec![run(20, 1), run(30, 2)],
            ..Migration::default()
        };
        let read = read(BASE, &migration.encode_to_vec()).unwrap();
        let [one] = &read.compactions[..] else {
            panic!("{read:?}");
        };
        assert_eq!((one.hash, one.times.to), (2, Ts::new(30)));
    }

    #[test]
    fn what_a_compaction_has_is_not_lost_by_its_edits() {
        let meta = "v1/backupmeta/00000000000000300000000000000001-d0000000000000010l0000000000000012u0000000000000028p0000000000000000.meta";
        let migration = Migration {
            compactions: vec![LogFileCompaction {
                artifacts: "a".to_owned(),
                ..compaction(0x13, 0x20)
            }],
            edit_meta: vec![edit(meta)],
            ..Migration::default()
        };
        assert_eq!(read(BASE, &migration.encode_to_vec()).unwrap().moved, []);
    }

    #[test]
    fn what_does_not_say_its_time_concerns_all_of_it() {
        for migration in [
            Migration {
                compactions: vec![compaction(0, 0)],
                ..Migration::default()
            },
            Migration {
                edit_meta: vec![edit("v1/backupmeta/000000000007-x.meta")],
                ..Migration::default()
            },
        ] {
            let all = Moved {
                from: Ts::ZERO,
                to: Ts::MAX,
            };
            assert_eq!(read(BASE, &migration.encode_to_vec()).unwrap().moved, [all]);
        }
    }

    #[test]
    fn an_empty_one_changes_nothing_and_a_newer_form_is_refused() {
        assert_eq!(read(BASE, b""), Ok(Effects::default()));
        let newer = Migration {
            version: 3,
            ..Migration::default()
        };
        let refused = read(BASE, &newer.encode_to_vec());
        assert_eq!(refused, Err(MigrationError::Version(3)));
        assert!(matches!(
            read(BASE, b"\xff"),
            Err(MigrationError::Damaged(_))
        ));
    }
}
