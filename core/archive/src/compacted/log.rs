//! All compactions of a log of which something may be gone from it.

use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::migration::Compaction;
use pitr_storage::{Storage, StorageError};

use super::lists::{self, FoundTable, Sources};
use crate::damage::Damage;
use crate::fetch::FetchError;
use crate::migrations::Migrations;
use crate::slices::Slice;

/// What only tables may have of a log.
#[derive(Default)]
pub struct CompactedLog {
    /// Parts of the log.
    pub compactions: Vec<Compaction>,
    /// The tables that were asked for.
    pub tables: Vec<FoundTable>,
    /// Missing lists of tables, with the time of the records.
    pub damage: Vec<(Damage, (Ts, Ts))>,
    /// What metas may still name although it is gone.
    removed: Sources,
}

impl CompactedLog {
    /// Reads the lists of all compactions, and keeps the tables that are wanted.
    pub async fn read(
        storage: &dyn Storage,
        clock: &dyn Clock,
        is_wanted: impl Fn(&FoundTable) -> bool,
    ) -> Result<Self, StorageError> {
        let migrations = Migrations::read(storage, clock).await?;
        let mut log = CompactedLog::default();
        for compaction in &migrations.compactions {
            let (tables, removed) = (&mut log.tables, &mut log.removed);
            let read = lists::read(storage, clock, compaction, |sorted| {
                if migrations.is_unfinished {
                    removed.add(&sorted.sources);
                }
                tables.extend(sorted.tables.into_iter().filter(&is_wanted));
                Ok::<_, FetchError>(())
            });
            match read.await {
                Err(FetchError::Damage(damage)) => {
                    let times = (compaction.times.from, compaction.times.to);
                    log.damage.push((damage, times));
                }
                Err(FetchError::Storage(error)) => return Err(error),
                Ok(()) => {}
            }
        }
        log.compactions = migrations.compactions;
        Ok(log)
    }

    /// Whether a compaction has records that were committed after `from` and up to `to`.
    pub fn meets(&self, from: Ts, to: Ts) -> bool {
        let mut compactions = self.compactions.iter();
        compactions.any(|compaction| compaction.times.meets(from, to))
    }

    /// Whether a slice that a meta names is in a table, and may be gone.
    pub fn has(&self, slice: &Slice) -> bool {
        self.removed.has(slice)
    }

    /// The same of a log object.
    pub fn has_log(&self, object: &str) -> bool {
        self.removed.meet(object)
    }
}
