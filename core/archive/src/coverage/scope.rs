//! What is left to prove of a plan, and which metas may count for it.

use pitr_format::{EncodedRange, Ts};
use pitr_storage::{ObjectInfo, StorageError};

use super::bounds::begin_of;
use super::name_map::{NameList, NameMap};
use super::outline::{Logs, NeededLogs, checksum};
use super::past_log::PastLog;
use super::proof::{Coverage, Proof};
use super::uncaptured::Uncaptured;
use crate::meta_index::reader::Metas;
use crate::migrations::Migrations;
use crate::open::{Archive, ArchiveError};

/// What has to be there for one restore. [`plan_with_scope`](crate::plan::plan_with_scope) returns it.
#[derive(Clone, Debug)]
pub struct ProofScope {
    pub(super) until: Ts,
    /// The caller has found no notes since it opened the archive. A restore that begins later concerns no time up to the checkpoint.
    pub(crate) has_no_notes: bool,
    planned: Planned,
}

/// What a plan has seen of the metas.
#[derive(Clone, Debug)]
enum Planned {
    /// There is no plan.
    Nothing,
    /// So many metas, whose chain proves that they have every change after this ts, in these log objects.
    Proven {
        after: Ts,
        metas: u64,
        logs: NeededLogs,
        uncaptured: Uncaptured,
        /// The ranges that matter; empty for all.
        keys: Vec<EncodedRange>,
    },
    /// Those with these checksums of their names, which may not be all.
    Listed(NameMap<()>),
}

impl ProofScope {
    /// The whole log up to `until`.
    pub fn up_to(until: Ts) -> Self {
        ProofScope {
            until,
            has_no_notes: false,
            planned: Planned::Nothing,
        }
    }

    /// No change at all: for a restore to the moment of a snapshot.
    pub fn of_snapshot(at: Ts) -> Self {
        ProofScope::of_proven(at, at, 0, NeededLogs::default(), Uncaptured::default())
    }

    pub(super) fn of_proven(
        after: Ts,
        until: Ts,
        metas: u64,
        logs: NeededLogs,
        uncaptured: Uncaptured,
    ) -> Self {
        ProofScope {
            until,
            has_no_notes: false,
            planned: Planned::Proven {
                after,
                metas,
                logs,
                uncaptured,
                keys: Vec::new(),
            },
        }
    }

    /// For a plan that was made of these metas. Others must not count: the restore will not read them, even if the index has a copy
    /// of them, or if a second listing shows them.
    pub(crate) fn of_listed(until: Ts, metas: &Metas) -> Result<Self, StorageError> {
        let mut names = NameList::default();
        metas.for_each_listed(|meta| names.push(checksum(meta.path.as_bytes()), ()))?;
        Ok(ProofScope {
            until,
            has_no_notes: false,
            planned: Planned::Listed(names.into_map()),
        })
    }

    /// Narrows the scope of a proven plan to some ranges, whose reader checks the log files itself.
    pub(crate) fn for_keys(mut self, ranges: &[EncodedRange]) -> Self {
        if let Planned::Proven { logs, keys, .. } = &mut self.planned {
            (*logs, *keys) = (NeededLogs::default(), ranges.to_vec());
        }
        self
    }

    pub(super) fn is_limited(&self) -> bool {
        matches!(self.planned, Planned::Listed(_))
    }

    pub(super) fn excludes(&self, meta: &ObjectInfo) -> bool {
        matches!(&self.planned, Planned::Listed(names) if names.get(checksum(meta.path.as_bytes())).is_none())
    }

    /// Completes the proof of a plan that has proven its metas: their log objects are there, and nothing went past the log. `None`
    /// if there is any doubt, which a look at all metas has to explain.
    pub(super) async fn confirm(&self, archive: &Archive) -> Result<Option<Proof>, ArchiveError> {
        let Planned::Proven {
            after,
            metas,
            logs,
            uncaptured,
            keys,
        } = &self.planned
        else {
            return Ok(None);
        };
        let storage = archive.storage().as_ref();
        let end = archive.info.log_max.unwrap_or_default().max(self.until);
        if !logs.is_empty()
            && !Logs::list_since(archive.storage(), *after, end)
                .await?
                .has_all(logs)
        {
            return Ok(None);
        }
        // A compaction may have begun since then.
        let clock = archive.env().clock.as_ref();
        let past_log = if self.has_no_notes
            && Migrations::read(storage, clock).await? == Migrations::default()
        {
            PastLog::default()
        } else {
            PastLog::of(archive).await?
        };
        let is_bypassed = past_log.stretches(*after).iter().any(|stretch| {
            stretch.from < self.until
                && (keys.is_empty()
                    || keys
                        .iter()
                        .any(|keys| keys.intersect(&stretch.range).is_some()))
        });
        if is_bypassed || !past_log.compactions.is_empty() || !past_log.damage.is_empty() {
            return Ok(None);
        }
        let objects = Coverage {
            start: begin_of(&archive.info),
            until: self.until,
            metas: *metas,
            holes: Vec::new(),
            unproven: Vec::new(),
            missing: Vec::new(),
            damage: Vec::new(),
            damage_times: Vec::new(),
            ingested: past_log.ingested,
        };
        Ok(Some(Proof {
            objects,
            uncaptured: uncaptured.stretches(&archive.info, self.until),
        }))
    }
}
